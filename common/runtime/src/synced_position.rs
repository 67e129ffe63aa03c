//! Records how far a database has been synced, so that the next start notices a truncated file. The database alone
//! takes any truncation for a torn write.
//!
//! The record is written after the sync, and is not synced itself. It can therefore be outdated or missing after a
//! power failure, but it is never ahead of an intact database. It consists of the position and its complement, both as
//! little-endian u64.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

const FILE: &str = "SYNCED";

/// The record in the directory of a database.
pub struct SyncedPosition {
    path: PathBuf,
    file: OnceLock<File>,
}

impl SyncedPosition {
    /// Returns the record of a directory, without accessing the disk.
    pub fn of(directory: &Path) -> Self {
        Self { path: directory.join(FILE), file: OnceLock::new() }
    }

    /// Returns a position that the database has reached, or 0 if there is no intact record.
    pub fn read(&self) -> u64 {
        match std::fs::read(&self.path).unwrap_or_default().as_chunks().0 {
            [position, complement, ..] if u64::from_le_bytes(*position) == !u64::from_le_bytes(*complement) => {
                u64::from_le_bytes(*position)
            }
            _ => 0,
        }
    }

    /// Records a position that is on stable storage. A failure leaves an earlier record or none.
    pub fn record(&self, position: u64) {
        let open = || File::options().write(true).create(true).truncate(false).open(&self.path);
        let file = self.file.get().map_or_else(|| open().map(|file| self.file.get_or_init(|| file)), Ok);
        let bytes = [position.to_le_bytes(), (!position).to_le_bytes()];
        if let Err(error) = file.and_then(|file| file.write_all_at(bytes.as_flattened(), 0)) {
            tracing::debug!(%error, file = %self.path.display(), "cannot record the synced position");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_or_damaged_record_claims_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let synced = SyncedPosition::of(directory.path());
        assert_eq!(synced.read(), 0);
        [7, 300].into_iter().for_each(|position| synced.record(position));
        assert_eq!(SyncedPosition::of(directory.path()).read(), 300);
        let intact = std::fs::read(&synced.path).unwrap();
        for at in 0..intact.len() {
            let mut flipped = intact.clone();
            flipped[at] ^= 0x40;
            for bytes in [&flipped[..], &intact[..at], &[0; 16]] {
                std::fs::write(&synced.path, bytes).unwrap();
                assert_eq!(synced.read(), 0, "{bytes:?}");
            }
        }
    }
}
