//! Receives a snapshot piece by piece. A snapshot is passed to Raft only after every piece has matched its hash and all
//! of its files are on stable storage. Unfinished snapshots are removed.
//!
//! A transfer can reuse the files of an interrupted transfer and of the current snapshot. A local file is a *candidate*
//! for reuse if it has the same name and length as a file of the sender. The contents may still differ, because every
//! member numbers its table files independently. A candidate is used only if its hash equals the hash of the sender's
//! file.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use cairn_runtime::durable_file;
use parking_lot::Mutex;

use super::snapshot_directory::{SnapshotDirectory, hash_file};
use super::state_store::StateStore;
use super::types::SnapshotMeta;

/// The maximum number of files in a snapshot.
const MAX_FILES: usize = 100_000;
/// The subdirectory of an unfinished snapshot that holds hard links to the candidates.
const CANDIDATES_DIRECTORY: &str = "candidates";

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
    name: String,
    file: Arc<File>,
    bytes: u64,
    received: u64,
    has_candidate: bool,
}

impl Arrival {
    fn candidates(&self) -> PathBuf {
        self.directory.path().join(CANDIDATES_DIRECTORY)
    }

    fn file(&self, file: u32) -> io::Result<&Arriving> {
        self.files.get(file as usize).ok_or_else(|| invalid(format!("the snapshot has no file {file}")))
    }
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
        // The remains of an interrupted transfer are removed when this function returns.
        let (interrupted, installed) = (self.arriving.lock().take(), self.store.current_snapshot());
        let mut earlier: Vec<PathBuf> =
            interrupted.iter().flat_map(|old| [old.directory.database(), old.candidates()]).collect();
        earlier.extend(installed.iter().map(|snapshot| snapshot.database()));
        let directory = self.store.new_snapshot_directory(meta.clone())?;
        let database = directory.database();
        std::fs::create_dir(&database)?;
        let candidates = directory.path().join(CANDIDATES_DIRECTORY);
        std::fs::create_dir(&candidates)?;
        let mut arriving = Vec::with_capacity(files.len());
        for (name, bytes) in files {
            if Path::new(&name).file_name() != Some(name.as_ref()) {
                return Err(invalid(format!("{name:?} is not a valid file name")));
            }
            let file = OpenOptions::new().write(true).create_new(true).open(database.join(&name))?;
            let has_candidate = earlier.iter().map(|directory| directory.join(&name)).any(|old| {
                old.metadata().is_ok_and(|old| old.len() == bytes)
                    && std::fs::hard_link(&old, candidates.join(&name)).is_ok()
            });
            arriving.push(Arriving { name, file: Arc::new(file), bytes, received: 0, has_candidate });
        }
        let needed =
            arriving.iter().filter(|file| !file.has_candidate).map(|file| file.bytes).fold(0, u64::saturating_add);
        if self.store.room().is_some_and(|room| needed > room.for_transfer()) {
            let reason = format!(
                "the disk of {} has no room for a snapshot of {needed} bytes; free up space there, or delete files",
                directory.path().display()
            );
            return Err(io::Error::new(io::ErrorKind::StorageFull, reason));
        }
        *self.arriving.lock() = Some(Arrival { transfer, directory, meta, files: arriving });
        Ok(())
    }

    /// Returns the indexes of the transfer's files for which this server has a candidate (a local file with the same
    /// name and length).
    pub(super) fn candidates(&self, transfer: u128) -> io::Result<Vec<u32>> {
        let arriving = self.arriving.lock();
        let files = (0..).zip(&current(arriving.as_ref(), transfer)?.files);
        Ok(files.filter(|(_, file)| file.has_candidate).map(|(number, _)| number).collect())
    }

    /// Uses the candidate (a local file with the same name and length) instead of receiving `file`, if the candidate's
    /// hash equals `hash`. Returns whether the candidate was used. Blocks for the duration of the I/O.
    pub(super) fn reuse(&self, transfer: u128, file: u32, hash: [u8; 32]) -> io::Result<bool> {
        let (candidate, path) = {
            let arriving = self.arriving.lock();
            let arrival = current(arriving.as_ref(), transfer)?;
            let name = &arrival.file(file)?.name;
            (arrival.candidates().join(name), arrival.directory.database().join(name))
        };
        // The candidate may be a hard link to a file of the current state. It is therefore opened read-only, so that no
        // received piece can overwrite it. The sync detects whether an earlier writeback has failed. After such a
        // failure, the hash could cover data that is in the page cache but not on the disk.
        let is_same = |old: &File| old.sync_all().and_then(|()| hash_file(old)).is_ok_and(|found| found == hash);
        let Some(old) = File::open(&candidate).ok().filter(is_same) else {
            let _ = std::fs::remove_file(&candidate);
            return Ok(false);
        };
        let mut arriving = self.arriving.lock();
        let arrival =
            arriving.as_mut().filter(|arrival| arrival.transfer == transfer).ok_or_else(|| unknown(transfer))?;
        let target = &mut arrival.files[file as usize];
        // If the link fails, the file stays incomplete.
        (target.file, target.received) = (Arc::new(old), 0);
        std::fs::remove_file(&path)?;
        std::fs::hard_link(&candidate, &path)?;
        target.received = target.bytes;
        Ok(true)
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
            let target = current(arriving.as_ref(), transfer)?.file(file)?;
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
        std::fs::remove_dir_all(arrival.candidates())?;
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
    use super::*;
    use crate::disk_space::Room;
    use crate::rocksdb_engine::RocksEngine;

    #[test]
    fn a_snapshot_must_leave_half_of_the_floor_free() {
        let directory = tempfile::tempdir().unwrap();
        let inbox = open_inbox(directory.path());
        inbox.store.set_room(Room::with_free((10 << 20) + 500));
        let begin = |bytes| inbox.begin(1, SnapshotMeta::default(), vec![("a.sst".into(), bytes)]);
        begin(500).unwrap();
        assert_eq!(begin(501).unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert_eq!(std::fs::read_dir(directory.path().join("snapshots")).unwrap().count(), 0);
    }

    #[test]
    fn only_whole_and_true_snapshots_come_through() {
        let directory = tempfile::tempdir().unwrap();
        let inbox = open_inbox(directory.path());
        let snapshots = || std::fs::read_dir(directory.path().join("snapshots")).unwrap().count();
        let (one, two) = (Bytes::from_static(b"first piece, "), Bytes::from_static(b"second"));
        let files = vec![("a.sst".to_owned(), 19), ("empty".to_owned(), 0)];

        assert!(inbox.begin(1, SnapshotMeta::default(), vec![("../escape".into(), 1)]).is_err());
        inbox.begin(1, SnapshotMeta::default(), files.clone()).unwrap();
        inbox.piece(1, 0, 0, hash_of(&one), &one).unwrap();
        assert!(inbox.piece(1, 0, 13, hash_of(&one), &two).is_err(), "a wrong hash");
        assert!(inbox.piece(1, 0, 15, hash_of(&two), &two).is_err(), "a gap, and beyond the end");
        assert!(inbox.piece(1, 2, 0, hash_of(&one), &one).is_err(), "no such file");
        assert!(inbox.finish(1).is_err(), "a piece is missing");
        assert!(inbox.piece(9, 0, 13, hash_of(&two), &two).is_err(), "another transfer");

        // The sender starts again, which discards the earlier transfer.
        inbox.begin(2, SnapshotMeta::default(), files).unwrap();
        assert_eq!(snapshots(), 1);
        assert!(inbox.piece(1, 0, 13, hash_of(&two), &two).is_err());
        inbox.piece(2, 0, 0, hash_of(&one), &one).unwrap();
        inbox.piece(2, 0, 0, hash_of(&one), &one).unwrap();
        inbox.piece(2, 0, 13, hash_of(&two), &two).unwrap();
        let snapshot = inbox.finish(2).unwrap();
        assert_eq!(std::fs::read(snapshot.database().join("a.sst")).unwrap(), b"first piece, second");
        assert!(inbox.finish(2).is_err(), "only once");
        assert!(SnapshotDirectory::open(snapshot.path().to_owned()).unwrap().is_some());
    }

    fn open_inbox(directory: &Path) -> SnapshotInbox {
        let open = RocksEngine::offline_opener();
        SnapshotInbox::new(Arc::new(StateStore::open(directory, open).unwrap()))
    }

    fn hash_of(bytes: &[u8]) -> [u8; 32] {
        *blake3::hash(bytes).as_bytes()
    }

    fn send(inbox: &SnapshotInbox, transfer: u128, file: u32, bytes: &[u8]) -> io::Result<()> {
        inbox.piece(transfer, file, 0, hash_of(bytes), &Bytes::copy_from_slice(bytes))
    }

    #[test]
    fn a_file_of_an_interrupted_transfer_is_reused_only_if_its_contents_are_the_same() {
        let directory = tempfile::tempdir().unwrap();
        let inbox = open_inbox(directory.path());
        let names = ["same.sst", "other.sst", "partial.sst"];
        let begin =
            |transfer| inbox.begin(transfer, SnapshotMeta::default(), names.map(|name| (name.into(), 4)).into());
        begin(1).unwrap();
        assert!(inbox.candidates(1).unwrap().is_empty());
        for (file, bytes) in (0..).zip(["aaaa", "bbbb", "cc"]) {
            send(&inbox, 1, file, bytes.as_bytes()).unwrap();
        }
        // The second transfer is interrupted before it has used its candidates.
        begin(2).unwrap();
        begin(3).unwrap();
        assert_eq!(inbox.candidates(3).unwrap(), [0, 1]);
        assert!(inbox.reuse(2, 0, hash_of(b"aaaa")).is_err(), "another transfer");
        assert!(inbox.reuse(3, 3, hash_of(b"aaaa")).is_err(), "no such file");
        assert!(inbox.reuse(3, 0, hash_of(b"aaaa")).unwrap());
        assert!(!inbox.reuse(3, 1, hash_of(b"BBBB")).unwrap(), "another member's file has the same name and length");
        assert!(!inbox.reuse(3, 2, hash_of(b"cc")).unwrap());
        assert!(send(&inbox, 3, 0, b"xxxx").is_err(), "a reused file is never written");
        send(&inbox, 3, 2, b"cccc").unwrap();
        assert!(inbox.finish(3).is_err(), "the rejected file is missing");
        send(&inbox, 3, 1, b"BBBB").unwrap();
        let snapshot = inbox.finish(3).unwrap();
        let read = |name| std::fs::read_to_string(snapshot.database().join(name)).unwrap();
        assert_eq!(names.map(read), ["aaaa", "BBBB", "cccc"]);
        assert_eq!(std::fs::read_dir(snapshot.path()).unwrap().count(), 2, "only the database and `META` remain");
    }

    #[test]
    fn a_file_of_the_current_snapshot_is_reused() {
        let directory = tempfile::tempdir().unwrap();
        let inbox = open_inbox(directory.path());
        let bytes = std::fs::read(inbox.store.take_snapshot().unwrap().database().join("CURRENT")).unwrap();
        inbox.begin(1, SnapshotMeta::default(), vec![("CURRENT".into(), bytes.len() as u64)]).unwrap();
        assert!(inbox.reuse(1, 0, hash_of(&bytes)).unwrap());
        assert_eq!(std::fs::read(inbox.finish(1).unwrap().database().join("CURRENT")).unwrap(), bytes);
    }
}
