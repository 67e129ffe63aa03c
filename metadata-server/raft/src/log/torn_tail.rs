//! Tells a torn write at the end of RocksDB's write-ahead log from damage. RocksDB cannot do that: in every recovery
//! mode, it skips the rest of a block after a header of zeros.
//!
//! After a power loss, any subset of the sectors of the last, unacknowledged write may have reached the disk. Every
//! write is synced before the next write begins ([`super::writer`]). If another write follows a damaged write, the
//! damaged write must therefore have reached the disk intact. A power loss cannot have caused that damage.
//!
//! The format is RocksDB's (`db/log_format.h`): blocks of 32 KiB contain little-endian records of the form `{checksum
//! u32}{length u16}{type u8}{bytes}`. The checksum is a masked CRC-32C of the type and the bytes. A write that crosses
//! blocks is split into first, middle and last records. If fewer than 7 bytes remain in a block, they are unused. A
//! write begins with its sequence number (u64), which grows by less than the length of the previous write.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crc_fast::crc32_iscsi;

use crate::damage::damage;

const BLOCK_BYTES: usize = 32 << 10;
const HEADER_BYTES: usize = 7;
const FULL: u8 = 1;
const FIRST: u8 = 2;
const MIDDLE: u8 = 3;
const LAST: u8 = 4;
/// The types of the records in recycled files, which Cairn does not use.
const RECYCLED: [u8; 6] = [5, 6, 7, 8, 11, 131];

/// A torn write that has been cut from a write-ahead log, because RocksDB can loop forever on it. Dropping this value
/// puts the write back, so that a refusal leaves the file as it was.
pub(super) struct TornWrite {
    path: PathBuf,
    file: File,
    offset: u64,
    bytes: Vec<u8>,
}

impl TornWrite {
    fn cut(path: &Path, offset: u64, bytes: Vec<u8>) -> io::Result<Self> {
        let file = File::options().write(true).open(path)?;
        file.set_len(offset)?;
        Ok(Self { path: path.to_owned(), file, offset, bytes })
    }

    /// Makes the cut final and durable.
    pub(super) fn discard(mut self) -> io::Result<()> {
        tracing::warn!(
            file = %self.path.display(), offset = self.offset,
            "discarding the last write to the raft log, which was interrupted and was never acknowledged");
        self.bytes.clear();
        self.file.sync_all()
    }
}

impl Drop for TornWrite {
    fn drop(&mut self) {
        if let Err(error) = self.file.write_all_at(&self.bytes, self.offset) {
            tracing::warn!(%error, file = %self.path.display(), "cannot put back the incomplete last write");
        }
    }
}

/// Reports damage if a header in a manifest, which has the same format, would make RocksDB loop forever.
pub(crate) fn check_manifest(path: &Path) -> io::Result<()> {
    // RocksDB reports a file that cannot be read.
    let manifest = std::fs::read(path).unwrap_or_default();
    for block in manifest.chunks(BLOCK_BYTES) {
        let mut at = 0;
        while let Some((_, bytes)) = record(block, at) {
            at += bytes;
        }
        if block.get(at + 6).is_some_and(|kind| RECYCLED.contains(kind)) {
            return Err(damage(format!("{} has a damaged record", path.display())));
        }
    }
    Ok(())
}

/// Verifies the write-ahead logs, which are sorted by age, and cuts the torn write if there is one.
pub(super) fn find(logs: &[PathBuf]) -> io::Result<Option<TornWrite>> {
    let mut torn: Option<(&PathBuf, u64, Vec<u8>)> = None;
    let damaged = |file: &Path, offset| damage(format!("{} is damaged after byte {offset}", file.display()));
    for file in logs {
        let log = std::fs::read(file)?;
        if let Some((earlier, offset, _)) = torn.as_ref().filter(|_| !log.is_empty()) {
            return Err(damaged(earlier, *offset));
        }
        match end_of(&log) {
            End::Intact => {}
            End::Torn(offset) => torn = Some((file, offset as u64, log[offset..].to_vec())),
            End::Damaged(offset) => return Err(damaged(file, offset as u64)),
        }
    }
    torn.map(|(file, offset, bytes)| TornWrite::cut(file, offset, bytes)).transpose()
}

/// Returns the write-ahead logs in a directory, oldest first.
pub(super) fn write_ahead_logs(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut logs = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        let number = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".log")?.parse::<u64>().ok());
        logs.extend(number.map(|number| (number, path)));
    }
    logs.sort();
    Ok(logs.into_iter().map(|(_, path)| path).collect())
}

/// What follows the intact writes at the start of a file, which end at the given offset.
#[derive(Debug, PartialEq, Eq)]
enum End {
    Intact,
    Torn(usize),
    Damaged(usize),
}

fn end_of(log: &[u8]) -> End {
    let (mut at, mut intact, mut last_sequence) = (0, 0, None);
    while at < log.len() {
        let left = BLOCK_BYTES - at % BLOCK_BYTES;
        if left < HEADER_BYTES {
            at += left;
            continue;
        }
        let Some((kind, bytes)) = record(log, at) else { break };
        if kind != MIDDLE && kind != LAST {
            last_sequence = sequence(&log[at..at + bytes]).or(last_sequence);
        }
        at += bytes;
        if kind != FIRST && kind != MIDDLE {
            intact = at;
        }
    }
    match (at + 1..log.len()).any(|at| begins_write(log, at, last_sequence)) {
        true => End::Damaged(intact),
        false if intact < log.len() => End::Torn(intact),
        false => End::Intact,
    }
}

/// Returns whether a write starts at `at` that can follow the one with the sequence number `earlier`. A record with
/// another number belongs to a user's small file, whose contents are part of the torn write.
fn begins_write(log: &[u8], at: usize, earlier: Option<u64>) -> bool {
    // This runs for every offset, so the checksum comes last.
    let Some([_, _, _, _, low, high, FULL | FIRST, ..]) = log.get(at..) else { return false };
    let Some(bytes) = log.get(at..at + HEADER_BYTES + usize::from(u16::from_le_bytes([*low, *high]))) else {
        return false;
    };
    earlier.zip(sequence(bytes)).is_none_or(|(earlier, own)| own > earlier && own - earlier < at as u64)
        && record(log, at).is_some()
}

/// Returns the sequence number in the first record of a write, unless the record is too short for it.
fn sequence(record: &[u8]) -> Option<u64> {
    record[HEADER_BYTES..].first_chunk().copied().map(u64::from_le_bytes)
}

/// Returns the type and the length of the record at `at`, or `None` if the record is not intact. The length includes
/// the header.
fn record(log: &[u8], at: usize) -> Option<(u8, usize)> {
    let header = log.get(at..at + HEADER_BYTES)?;
    let checksum = u32::from_le_bytes([header[0], header[1], header[2], header[3]]);
    let length = usize::from(u16::from_le_bytes([header[4], header[5]]));
    let fits = at % BLOCK_BYTES + HEADER_BYTES + length <= BLOCK_BYTES;
    let bytes = log.get(at + 6..at + HEADER_BYTES + length).filter(|_| fits)?;
    (header[6] != 0 && masked(crc32_iscsi(bytes)) == checksum).then_some((header[6], HEADER_BYTES + length))
}

/// Masks a CRC as RocksDB does, because a plain CRC works poorly on data that contains its own CRC.
fn masked(crc: u32) -> u32 {
    crc.rotate_right(15).wrapping_add(0xa282_ead8)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(log: &mut Vec<u8>, kind: u8, bytes: &[u8]) {
        let checked = [&[kind], bytes].concat();
        log.extend(masked(crc32_iscsi(&checked)).to_le_bytes());
        log.extend((bytes.len() as u16).to_le_bytes());
        log.extend(checked);
    }

    fn write(sequence: u64, bytes: usize) -> Vec<u8> {
        [sequence.to_le_bytes().to_vec(), vec![9; bytes - 8]].concat()
    }

    #[test]
    fn only_the_last_write_is_cut() {
        let mut log = Vec::new();
        put(&mut log, 1, &write(1, 1_000));
        let second = log.len();
        put(&mut log, FIRST, &write(2, BLOCK_BYTES - 1_000 - 2 * HEADER_BYTES));
        put(&mut log, LAST, &[3; 5_000]);
        assert_eq!(end_of(&log), End::Intact);
        for hole in [second, second + 600, BLOCK_BYTES - 512, BLOCK_BYTES, BLOCK_BYTES + 3_000] {
            let mut torn = log.clone();
            torn[hole..hole + 512].fill(0);
            assert_eq!(end_of(&torn), End::Torn(second), "hole at {hole}");
            assert_eq!(end_of(&log[..hole + 3]), End::Torn(second), "end after {hole}");
            put(&mut torn, 1, &write(3, 20));
            assert_eq!(end_of(&torn), End::Damaged(second), "more was written behind the hole at {hole}");
        }
        assert_eq!(end_of(&log[..BLOCK_BYTES]), End::Torn(second));
        for at in [0, 5, 6, 500] {
            let mut damaged = log.clone();
            damaged[at] ^= 0x80;
            assert_eq!(end_of(&damaged), End::Damaged(0), "byte {at}");
        }
    }

    #[test]
    fn a_log_of_a_user_inside_a_torn_write_is_no_later_write() {
        for (sequence, end) in [(70, End::Torn(107)), (71, End::Damaged(107)), (9_000, End::Torn(107))] {
            let (mut log, mut contents) = (Vec::new(), write(71, 20));
            put(&mut log, 1, &write(70, 100));
            put(&mut contents, 1, &write(sequence, 20));
            contents.extend([5; 10]);
            put(&mut log, 1, &contents);
            assert_eq!(end_of(&log[..log.len() - 1]), end);
        }
    }
}
