//! The ledger, a file with the number of bytes in each subdirectory. All clients of a directory hold its lock while
//! they add or evict files. It is never synced, so each counter has a check value, and a bad counter is counted again.

use std::io;

use super::disk::{OpenFile, SUBDIRECTORIES};

const COUNTER_BYTES: usize = 8;
/// The low bits of a counter hold the bytes, and the rest holds the check value.
const VALUE_MASK: u64 = (1 << 44) - 1;

/// The locked ledger.
pub(super) struct Ledger<'d> {
    file: OpenFile<'d>,
    counters: Vec<Option<u64>>,
}

impl<'d> Ledger<'d> {
    pub(super) fn read(file: OpenFile<'d>) -> io::Result<Self> {
        let bytes = file.read(0..(SUBDIRECTORIES * COUNTER_BYTES) as u64)?;
        let words = bytes.as_chunks().0.iter().map(|word| u64::from_le_bytes(*word));
        let mut counters = Vec::from_iter(words.map(|word| (word == encode(word)).then_some(word & VALUE_MASK)));
        counters.resize(SUBDIRECTORIES, None);
        Ok(Self { file, counters })
    }

    /// Returns the subdirectories whose counters are missing or damaged.
    pub(super) fn unknown(&self) -> Vec<usize> {
        (0..SUBDIRECTORIES).filter(|index| self.counters[*index].is_none()).collect()
    }

    pub(super) fn total(&self) -> u64 {
        self.counters.iter().flatten().sum()
    }

    pub(super) fn set(&mut self, subdirectory: usize, bytes: u64) -> io::Result<()> {
        if self.counters[subdirectory].replace(bytes) == Some(bytes) {
            return Ok(());
        }
        self.file.write((subdirectory * COUNTER_BYTES) as u64, &encode(bytes).to_le_bytes())
    }

    pub(super) fn add(&mut self, subdirectory: usize, bytes: i64) -> io::Result<()> {
        self.set(subdirectory, self.counters[subdirectory].unwrap_or(0).saturating_add_signed(bytes))
    }
}

/// Adds the check value. A word of zeros is not valid.
fn encode(bytes: u64) -> u64 {
    let value = bytes & VALUE_MASK;
    value | (value + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) & !VALUE_MASK
}
