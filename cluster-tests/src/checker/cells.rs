//! The file contents in checked histories. A file consists of cells of equal length, and each write fills its cells
//! with a unique value. A read therefore shows which write it saw, and a mix of two writes is detected.

use super::history::Value;

/// Returns the bytes of `cells` cells that hold this value. Each cell is `cell_bytes` long.
pub fn fill(value: Value, cells: u32, cell_bytes: usize) -> Vec<u8> {
    let mut cell = Vec::with_capacity(cell_bytes);
    for position in 0..cell_bytes / 8 {
        cell.extend_from_slice(&(u64::from(value) << 32 | position as u64).to_le_bytes());
    }
    cell.repeat(cells as usize)
}

/// Decodes the value of each cell. Fails if a cell is incomplete or holds data that no single write produced.
pub fn values(bytes: &[u8], cell_bytes: usize) -> Result<Vec<Value>, String> {
    if !bytes.len().is_multiple_of(cell_bytes) {
        return Err(format!("{} bytes, which is no number of cells of {cell_bytes}", bytes.len()));
    }
    bytes
        .chunks_exact(cell_bytes)
        .enumerate()
        .map(|(index, cell)| value(cell).ok_or(index))
        .collect::<Result<_, _>>()
        .map_err(|index| format!("cell {index} holds a mix of writes, or bytes that nobody wrote"))
}

fn value(cell: &[u8]) -> Option<Value> {
    if cell.iter().all(|byte| *byte == 0) {
        return Some(0);
    }
    let (words, []) = cell.as_chunks::<8>() else { return None };
    let value = (u64::from_le_bytes(*words.first()?) >> 32) as u32;
    let expected = |position: usize| u64::from(value) << 32 | position as u64;
    // The loop has no early exit, so the compiler can vectorize it.
    let differing = words
        .iter()
        .enumerate()
        .fold(0, |differing, (position, word)| differing | (u64::from_le_bytes(*word) ^ expected(position)));
    (differing == 0).then_some(value)
}
