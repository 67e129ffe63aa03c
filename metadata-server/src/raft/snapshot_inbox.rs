//! Receives a snapshot piece by piece. A snapshot is passed to Raft only after every piece has matched its hash and all
//! of its files are on stable storage. Unfinished snapshots are removed.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use cairn_runtime::durable_file;
use parking_lot::Mutex;

use super::snapshot_directory::SnapshotDirectory;
use super::state_store::StateStore;
use super::types::SnapshotMeta;

/// The maximum number of files in a snapshot.
const MAX_FILES: usize = 100_000;

/// The snapshot that this server is receiving. There is at most one at a time.
pub(super) struct SnapshotInbox {
    store: Arc<StateStore>,
    arriving: Mutex<Option<Arrival>>,
}

struct Arrival {
    transfer: u128,
    directory: SnapshotDirectory,
    meta: SnapshotMeta,
    files: Vec<Arriving>,
}

struct Arriving {
    file: Arc<File>,
    bytes: u64,
    received: u64,
}

impl SnapshotInbox {
    pub(super) fn new(store: Arc<StateStore>) -> Self {
        Self { store, arriving: Mutex::new(None) }
    }

    /// Begins to receive a snapshot. Blocks for the duration of the I/O.
    pub(super) fn begin(&self, transfer: u128, meta: SnapshotMeta, files: Vec<(String, u64)>) -> io::Result<()> {
        if files.len() > MAX_FILES {
            return Err(invalid(format!("the snapshot has too many files: {}", files.len())));
        }
        // First remove the remains of an interrupted transfer.
        drop(self.arriving.lock().take());
        let directory = self.store.new_snapshot_directory(meta.clone())?;
        let database = directory.database();
        std::fs::create_dir(&database)?;
        let mut arriving = Vec::with_capacity(files.len());
        for (name, bytes) in files {
            if Path::new(&name).file_name() != Some(name.as_ref()) {
                return Err(invalid(format!("{name:?} is not a valid file name")));
            }
            let file = OpenOptions::new().write(true).create_new(true).open(database.join(name))?;
            arriving.push(Arriving { file: Arc::new(file), bytes, received: 0 });
        }
        *self.arriving.lock() = Some(Arrival { transfer, directory, meta, files: arriving });
        Ok(())
    }

    /// Verifies a piece and writes it at its offset. Blocks for the duration of the I/O.
    pub(super) fn piece(
        &self,
        transfer: u128,
        file: u32,
        offset: u64,
        hash: [u8; 32],
        piece: &Bytes,
    ) -> io::Result<()> {
        if blake3::hash(piece) != hash {
            return Err(invalid(format!("the piece of file {file} at offset {offset} does not match its hash")));
        }
        let target = {
            let arriving = self.arriving.lock();
            let arrival = current(arriving.as_ref(), transfer)?;
            let target =
                arrival.files.get(file as usize).ok_or_else(|| invalid(format!("the snapshot has no file {file}")))?;
            if offset > target.received || offset + piece.len() as u64 > target.bytes {
                let (received, bytes) = (target.received, target.bytes);
                return Err(invalid(format!(
                    "unexpected piece at offset {offset}: {received} of {bytes} bytes have been received"
                )));
            }
            target.file.clone()
        };
        target.write_all_at(piece, offset)?;
        if let Some(arrival) = self.arriving.lock().as_mut().filter(|arrival| arrival.transfer == transfer) {
            let target = &mut arrival.files[file as usize];
            target.received = target.received.max(offset + piece.len() as u64);
        }
        Ok(())
    }

    /// Makes a completely received snapshot durable and returns it. Blocks for the duration of the I/O.
    pub(super) fn finish(&self, transfer: u128) -> io::Result<Arc<SnapshotDirectory>> {
        let arrival = {
            let mut arriving = self.arriving.lock();
            let arrival = current(arriving.as_ref(), transfer)?;
            if let Some(number) = arrival.files.iter().position(|file| file.received < file.bytes) {
                return Err(invalid(format!("file {number} is not complete")));
            }
            arriving.take().ok_or_else(|| unknown(transfer))?
        };
        for arriving in &arrival.files {
            arriving.file.sync_all()?;
        }
        durable_file::sync_directory(&arrival.directory.database()).map_err(io::Error::other)?;
        arrival.directory.complete(arrival.meta)
    }

    /// Discards a received snapshot if Raft did not install it. Returns whether the snapshot was discarded.
    pub(super) fn discard_unused(&self, snapshot: &Arc<SnapshotDirectory>) -> bool {
        let unused = !self.store.current_snapshot().is_some_and(|current| Arc::ptr_eq(&current, snapshot));
        if unused {
            snapshot.retire();
        }
        unused
    }
}

fn current(arriving: Option<&Arrival>, transfer: u128) -> io::Result<&Arrival> {
    arriving.filter(|arrival| arrival.transfer == transfer).ok_or_else(|| unknown(transfer))
}

fn unknown(transfer: u128) -> io::Error {
    invalid(format!("snapshot transfer {transfer:x} is not in progress on this server; it must be restarted"))
}

fn invalid(reason: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, reason)
}

#[cfg(test)]
mod tests {
    use rocksdb::Cache;

    use super::*;
    use crate::storage::RocksEngine;

    #[test]
    fn only_whole_and_true_snapshots_come_through() {
        let directory = tempfile::tempdir().unwrap();
        let open = RocksEngine::opener(Cache::new_lru_cache(1 << 20));
        let inbox = SnapshotInbox::new(Arc::new(StateStore::open(directory.path(), open).unwrap()));
        let snapshots = || std::fs::read_dir(directory.path().join("snapshots")).unwrap().count();
        let hash = |piece: &Bytes| *blake3::hash(piece).as_bytes();
        let (one, two) = (Bytes::from_static(b"first piece, "), Bytes::from_static(b"second"));
        let files = vec![("a.sst".to_owned(), 19), ("empty".to_owned(), 0)];

        assert!(inbox.begin(1, SnapshotMeta::default(), vec![("../escape".into(), 1)]).is_err());
        inbox.begin(1, SnapshotMeta::default(), files.clone()).unwrap();
        inbox.piece(1, 0, 0, hash(&one), &one).unwrap();
        assert!(inbox.piece(1, 0, 13, hash(&one), &two).is_err(), "a wrong hash");
        assert!(inbox.piece(1, 0, 15, hash(&two), &two).is_err(), "a gap, and beyond the end");
        assert!(inbox.piece(1, 2, 0, hash(&one), &one).is_err(), "no such file");
        assert!(inbox.finish(1).is_err(), "a piece is missing");
        assert!(inbox.piece(9, 0, 13, hash(&two), &two).is_err(), "another transfer");

        // The sender starts again, which discards the earlier transfer.
        inbox.begin(2, SnapshotMeta::default(), files).unwrap();
        assert_eq!(snapshots(), 1);
        assert!(inbox.piece(1, 0, 13, hash(&two), &two).is_err());
        inbox.piece(2, 0, 0, hash(&one), &one).unwrap();
        inbox.piece(2, 0, 0, hash(&one), &one).unwrap();
        inbox.piece(2, 0, 13, hash(&two), &two).unwrap();
        let snapshot = inbox.finish(2).unwrap();
        assert_eq!(std::fs::read(snapshot.database().join("a.sst")).unwrap(), b"first piece, second");
        assert!(inbox.finish(2).is_err(), "only once");
        assert!(SnapshotDirectory::open(snapshot.path().to_owned()).unwrap().is_some());
    }
}
