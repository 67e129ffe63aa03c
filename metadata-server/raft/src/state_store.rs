//! The applied state on disk and its snapshots.
//!
//! `state/CURRENT` contains the name of the subdirectory of `state/` that holds the engine. A received snapshot is
//! copied to a new subdirectory, and `CURRENT` is replaced durably once the copy is complete. A crash at any point
//! leaves either the old state or the new state intact, and the next start removes any leftovers. After a crash, the
//! engine contains all committed transactions up to some point, but may lack the latest transactions. A snapshot is
//! durable by the time it is returned.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use cairn_proto::clock::Timestamp;
use cairn_proto::codec;
use cairn_runtime::service_notify::DiskWait;
use cairn_runtime::{durable_file, page_cache};
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use uuid::Uuid;

use super::damage::damage;
use super::disk_space::Room;
use super::records::Recorded;
use super::snapshot_directory::{SnapshotDirectory, copy_database};
use super::types::{LogId, SnapshotMeta, StoredMembership};
use crate::stalls::{self, Activity};
use cairn_meta_namespace::storage::{Mark, OpenEngine, StorageEngine};

const CURRENT_FILE: &str = "CURRENT";
/// The name of a marker file in the data directory. The marker shows that the Raft log and the state were created. If
/// the marker exists and the log or the state is missing, data was lost.
pub(super) const CREATED_FILE: &str = "CREATED";

/// Describes how much of the Raft log has been applied to the state. The storage engine stores this value in its
/// [`Mark`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Applied {
    /// The last entry that is part of the state.
    pub last: Option<LogId>,
    /// The last configuration in the applied entries.
    pub membership: StoredMembership,
    /// The latest timestamp of the applied commands. After a restart, the clock must not fall behind this timestamp.
    pub time: Timestamp,
}

impl Applied {
    /// Returns the mark to store in the engine.
    pub(super) fn mark(&self) -> io::Result<Mark> {
        let detail = codec::encode(&self.record()).map_err(io::Error::other)?;
        Ok(Mark { index: self.last.map_or(0, |last| last.index), detail: detail.into() })
    }

    pub(super) fn of(mark: Option<&Mark>) -> io::Result<Self> {
        let Some(mark) = mark else { return Ok(Self::default()) };
        let record = codec::decode(&mark.detail).map_err(io::Error::other)?;
        let applied = Self::restore(record).map_err(io::Error::other)?;
        match applied.last {
            Some(last) if last.index == mark.index => Ok(applied),
            _ => Err(io::Error::other(format!(
                "the applied mark of the metadata state is inconsistent at index {}",
                mark.index
            ))),
        }
    }
}

/// Durably records that the log and the state exist, so that every later start requires them.
pub fn mark_created(data: &Path) -> io::Result<()> {
    let file = data.join(CREATED_FILE);
    if file.exists() {
        return Ok(());
    }
    durable_file::write(&file, b"1\n").map_err(io::Error::other)
}

/// How long a snapshot that was taken on demand is kept. Raft asks for it at each attempt to reach a member that is down.
const DEMAND_LASTS: Duration = Duration::from_secs(30);

/// The state of this server.
pub struct StateStore {
    state: PathBuf,
    snapshots: PathBuf,
    open: OpenEngine,
    engine: RwLock<Arc<dyn StorageEngine>>,
    snapshot: Mutex<Option<Arc<SnapshotDirectory>>>,
    /// Whether a snapshot has been dropped for lack of space.
    has_dropped_snapshot: AtomicBool,
    /// When the last snapshot was taken on demand.
    demanded: Mutex<Option<Instant>>,
    room: Mutex<Option<Room>>,
    /// The newest entry for which the log has no room, or 0.
    excess: watch::Sender<u64>,
    applied_bytes: AtomicU64,
    bytes_since_snapshot: AtomicU64,
    earliest_stamp: Mutex<Option<Timestamp>>,
    disk: DiskWait,
}

impl StateStore {
    /// Opens the state in a data directory, or creates an empty state.
    pub fn open(data: &Path, open: OpenEngine) -> io::Result<Self> {
        let (state, snapshots) = (data.join("state"), data.join("snapshots"));
        durable_file::create_directory(&state).map_err(io::Error::other)?;
        durable_file::create_directory(&snapshots).map_err(io::Error::other)?;
        let directory = match current_directory(data)? {
            Some(directory) => directory,
            None => {
                let name = new_name();
                durable_file::create_directory(&state.join(&name)).map_err(io::Error::other)?;
                write_current(&state, &name)?;
                state.join(name)
            }
        };
        remove_others(&state, &directory)?;
        // A previous process may have flushed the state. Make sure that this flush has reached the disk, because the
        // Raft log is purged up to the flushed position.
        page_cache::settle_folder(&directory)?;
        let engine = open(&directory).map_err(io::Error::other)?;
        let snapshot = newest_snapshot(&snapshots)?;
        Ok(Self {
            state,
            snapshots,
            open,
            engine: RwLock::new(engine),
            snapshot: Mutex::new(snapshot),
            has_dropped_snapshot: AtomicBool::new(false),
            demanded: Mutex::new(None),
            room: Mutex::new(None),
            excess: watch::Sender::new(0),
            applied_bytes: AtomicU64::new(0),
            bytes_since_snapshot: AtomicU64::new(0),
            earliest_stamp: Mutex::new(None),
            disk: DiskWait::default(),
        })
    }

    /// Returns the current engine. Installing a snapshot replaces the engine.
    pub fn engine(&self) -> Arc<dyn StorageEngine> {
        self.engine.read().clone()
    }

    /// Returns the indicator that shows whether an operation on the state is waiting for the disk.
    pub fn disk_wait(&self) -> &DiskWait {
        &self.disk
    }

    /// Returns how much of the log the current engine has applied.
    pub fn applied(&self) -> io::Result<Applied> {
        Applied::of(self.engine().mark().as_ref())
    }

    /// Returns the newest complete snapshot.
    pub fn current_snapshot(&self) -> Option<Arc<SnapshotDirectory>> {
        self.snapshot.lock().clone()
    }

    /// Returns the newest snapshot, or takes one if that has been dropped. See [`Self::take_snapshot`].
    pub(super) fn snapshot_to_send(&self) -> io::Result<Option<Arc<SnapshotDirectory>>> {
        match self.current_snapshot() {
            None if self.has_dropped_snapshot.load(Ordering::Acquire) => {
                *self.demanded.lock() = Some(Instant::now());
                self.take_snapshot().map(Some)
            }
            current => Ok(current),
        }
    }

    /// Returns the last measurement of the disk.
    pub(super) fn room(&self) -> Option<Room> {
        *self.room.lock()
    }

    /// Records a measurement, and drops the snapshot if the disk cannot afford it. The state is durable without the
    /// snapshot. Blocks for the duration of the I/O.
    pub(super) fn set_room(&self, room: Room) {
        *self.room.lock() = Some(room);
        if room.for_transfer() > 0 && self.demanded.lock().is_some_and(|at| at.elapsed() < DEMAND_LASTS) {
            return;
        }
        let dropped = self.snapshot.lock().take_if(|_| {
            self.has_dropped_snapshot.fetch_or(!room.keeps_snapshot(), Ordering::Release);
            !room.keeps_snapshot()
        });
        if let Some(snapshot) = dropped {
            snapshot.retire();
        }
    }

    /// Asks for the purge of the log up to an entry, for lack of space.
    pub(super) fn shorten_log(&self, upto: u64) {
        self.excess.send_replace(upto);
    }

    /// Returns a channel with the argument of the last call of [`Self::shorten_log`].
    pub(super) fn log_excess(&self) -> watch::Receiver<u64> {
        self.excess.subscribe()
    }

    /// Returns the total size of the entries that this process has applied.
    pub(super) fn applied_bytes(&self) -> u64 {
        self.applied_bytes.load(Ordering::Relaxed)
    }

    /// Counts the size of an entry that was applied.
    pub(super) fn count_applied(&self, bytes: usize) {
        self.applied_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        self.bytes_since_snapshot.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Notes that the state is about to get data with this timestamp.
    pub(super) fn note_stamp(&self, time: Timestamp) {
        let mut earliest = self.earliest_stamp.lock();
        *earliest = Some(earliest.map_or(time, |earliest| earliest.min(time)));
    }

    /// Returns the earliest timestamp that was noted since the last call.
    pub(super) fn take_earliest_stamp(&self) -> Option<Timestamp> {
        self.earliest_stamp.lock().take()
    }

    /// Returns the size of the entries that were applied since the last snapshot or the start, whichever is later.
    pub fn bytes_since_snapshot(&self) -> u64 {
        self.bytes_since_snapshot.load(Ordering::Relaxed)
    }

    /// Takes a snapshot of the applied state. Blocks for the duration of the I/O, and the caller must not apply entries
    /// during that time.
    pub fn take_snapshot(&self) -> io::Result<Arc<SnapshotDirectory>> {
        let _waiting = (self.disk.begin(), stalls::begin(Activity::Checkpoint));
        let directory = self.new_snapshot_directory(SnapshotMeta::default())?;
        let mark = self.engine().checkpoint(&directory.database()).map_err(io::Error::other)?;
        let Applied { last, membership, .. } = Applied::of(mark.as_ref())?;
        let snapshot = directory.complete(SnapshotMeta { last_log_id: last, last_membership: membership })?;
        self.replace_snapshot(snapshot.clone());
        Ok(snapshot)
    }

    /// Creates a directory for a new snapshot.
    pub fn new_snapshot_directory(&self, meta: SnapshotMeta) -> io::Result<SnapshotDirectory> {
        SnapshotDirectory::create(self.snapshots.join(new_name()), meta)
    }

    /// Replaces the state with the snapshot. Blocks for the duration of the I/O.
    pub fn install(&self, meta: &SnapshotMeta, snapshot: &Arc<SnapshotDirectory>) -> io::Result<()> {
        let _waiting = self.disk.begin();
        let name = new_name();
        let directory = self.state.join(&name);
        copy_database(&snapshot.database(), &directory)?;
        let engine = (self.open)(&directory).map_err(io::Error::other)?;
        let found = Applied::of(engine.mark().as_ref())?;
        if found.last != meta.last_log_id || found.membership != meta.last_membership {
            engine.retire();
            return Err(io::Error::other(format!("the snapshot contains {found:?}, but its description says {meta}")));
        }
        let kept = if snapshot.path().parent() == Some(&self.snapshots) {
            snapshot.clone()
        } else {
            let own = self.new_snapshot_directory(meta.clone())?;
            copy_database(&snapshot.database(), &own.database())?;
            own.complete(meta.clone())?
        };
        // The commands that the snapshot replaces may have had any timestamp.
        self.note_stamp(Timestamp::default());
        write_current(&self.state, &name)?;
        let old = std::mem::replace(&mut *self.engine.write(), engine);
        old.retire();
        self.replace_snapshot(kept);
        Ok(())
    }

    /// Completes the installation of a snapshot that a crash has interrupted, as openraft does at a start.
    pub(super) fn install_newer_snapshot(&self) -> io::Result<()> {
        let applied = self.applied()?.last;
        let newer = self.current_snapshot().filter(|snapshot| snapshot.meta().last_log_id > applied);
        newer.map_or(Ok(()), |snapshot| self.install(snapshot.meta(), &snapshot))
    }

    fn replace_snapshot(&self, new: Arc<SnapshotDirectory>) {
        self.bytes_since_snapshot.store(0, Ordering::Relaxed);
        let mut current = self.snapshot.lock();
        match current.as_ref() {
            // An older snapshot may be finished after a newer snapshot was installed. The older snapshot is then
            // discarded.
            Some(current) if current.meta().last_log_id > new.meta().last_log_id => new.retire(),
            Some(same) if Arc::ptr_eq(same, &new) => {}
            _ => {
                if let Some(old) = current.replace(new) {
                    old.retire();
                }
            }
        }
    }
}

fn new_name() -> String {
    Uuid::new_v4().simple().to_string()
}

/// Writes `CURRENT`, which is one line with the format version 1 and the name of the directory.
fn write_current(state: &Path, name: &str) -> io::Result<()> {
    durable_file::write(&state.join(CURRENT_FILE), format!("1 {name}\n").as_bytes()).map_err(io::Error::other)
}

/// Returns the directory of the engine, or `None` if `CURRENT` does not exist.
pub(super) fn current_directory(data: &Path) -> io::Result<Option<PathBuf>> {
    let file = data.join("state").join(CURRENT_FILE);
    let text = match durable_file::read_settled(&file) {
        Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
        Err(error) if error.is_not_found() => return Ok(None),
        Err(error) => return Err(io::Error::other(error)),
    };
    let name = text.strip_prefix("1 ").and_then(|rest| rest.strip_suffix('\n'));
    let Some(name) = name.filter(|name| name.len() == 32 && name.bytes().all(|b| b.is_ascii_hexdigit())) else {
        return Err(damage(format!("{} is corrupt: {text:?}", file.display())));
    };
    let directory = file.with_file_name(name);
    match directory.try_exists()? {
        true => Ok(Some(directory)),
        false => Err(damage(format!("{} refers to {}, which is missing", file.display(), directory.display()))),
    }
}

fn remove_others(state: &Path, current: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(state)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() && entry.path() != current {
            tracing::info!(
                folder = %entry.path().display(),
                "removing files left by an interrupted snapshot installation"
            );
            std::fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(())
}

fn newest_snapshot(snapshots: &Path) -> io::Result<Option<Arc<SnapshotDirectory>>> {
    let mut newest: Option<SnapshotDirectory> = None;
    for entry in std::fs::read_dir(snapshots)? {
        let path = entry?.path();
        match SnapshotDirectory::open(path.clone())? {
            None => std::fs::remove_dir_all(&path)?,
            Some(found) if newest.as_ref().is_some_and(|best| best.meta().last_log_id > found.meta().last_log_id) => {
                found.retire();
            }
            Some(found) => {
                if let Some(older) = newest.replace(found) {
                    older.retire();
                }
            }
        }
    }
    Ok(newest.map(Arc::new))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;
    use openraft::vote::RaftLeaderId;

    use super::*;
    use crate::rocksdb_engine::RocksEngine;
    use cairn_meta_namespace::storage::ReadView;

    fn open(data: &Path) -> io::Result<StateStore> {
        StateStore::open(data, RocksEngine::offline_opener())
    }

    /// Commits one key and marks the entries up to `index` as applied.
    fn fill(store: &StateStore, index: u64) {
        let leader = openraft::impls::leader_id_std::LeaderId { term: 1, voted_for: 1 };
        let last = Some(LogId::new(leader.to_committed(), index));
        let changes = BTreeMap::from([(Bytes::from(vec![1, index as u8]), Some(Bytes::from_static(b"x")))]);
        store.engine().commit(changes, &Applied { last, ..Applied::default() }.mark().unwrap()).unwrap();
    }

    fn keys(view: &dyn ReadView) -> Vec<u8> {
        let mut keys = Vec::new();
        let mut visit = |key: &[u8], _: &[u8]| {
            keys.push(key[1]);
            std::ops::ControlFlow::Continue(())
        };
        view.scan(&[1], &[2], &mut visit).unwrap();
        keys
    }

    fn entries(directory: &Path) -> usize {
        std::fs::read_dir(directory).unwrap().count()
    }

    #[test]
    fn a_snapshot_takes_the_place_of_the_state_for_good() {
        let directory = tempfile::tempdir().unwrap();
        let (from, to) = (directory.path().join("from"), directory.path().join("to"));
        let source = open(&from).unwrap();
        fill(&source, 5);
        fill(&source, 6);
        let snapshot = source.take_snapshot().unwrap();
        assert_eq!(snapshot.meta().last_log_id.unwrap().index, 6);
        fill(&source, 7);

        let target = open(&to).unwrap();
        fill(&target, 1);
        let before = target.engine().view();
        target.install(snapshot.meta(), &snapshot).unwrap();
        assert_eq!(keys(&*before), [1], "a view is not pulled away");
        drop(before);
        assert_eq!(keys(&*target.engine().view()), [5, 6]);
        assert_eq!(target.engine().durable_index(), 6);
        assert_eq!((entries(&to.join("state")), entries(&to.join("snapshots"))), (2, 1));
        drop(target);
        let target = open(&to).unwrap();
        assert_eq!(keys(&*target.engine().view()), [5, 6]);
        assert_eq!(target.current_snapshot().unwrap().meta(), snapshot.meta());

        // A newer snapshot replaces an older snapshot. The older snapshot's files are removed once it is no longer in
        // use.
        let newer = source.take_snapshot().unwrap();
        assert_eq!(newer.meta().last_log_id.unwrap().index, 7);
        assert_eq!(entries(&from.join("snapshots")), 2, "the old one is still held here");
        drop(snapshot);
        assert_eq!(entries(&from.join("snapshots")), 1);
    }

    #[test]
    fn a_full_disk_keeps_no_snapshot_and_takes_one_on_demand() {
        let data = tempfile::tempdir().unwrap();
        let store = open(data.path()).unwrap();
        store.set_room(Room::with_free(0));
        assert!(store.snapshot_to_send().unwrap().is_none(), "there has never been one");
        fill(&store, 3);
        drop(store.take_snapshot().unwrap());
        fill(&store, 4);
        let sent = || store.snapshot_to_send().unwrap().unwrap().meta().last_log_id.unwrap().index;
        store.set_room(Room::with_free(1 << 30));
        assert_eq!(sent(), 3);
        store.set_room(Room::with_free(0));
        assert_eq!(entries(&data.path().join("snapshots")), 0);
        assert_eq!(sent(), 4);
        fill(&store, 5);
        for (free_mib, index) in [(11, 4), (10, 5)] {
            store.set_room(Room::with_free(free_mib << 20));
            assert_eq!(sent(), index, "it serves further attempts while half of the floor is free");
        }
    }

    #[test]
    fn what_an_interruption_leaves_is_removed() {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path();
        let store = open(data).unwrap();
        fill(&store, 3);
        let snapshot = store.take_snapshot().unwrap();
        drop(store);
        // Create a state directory that never became current, and a snapshot without its `META` file.
        copy_database(&snapshot.database(), &data.join("state").join(new_name())).unwrap();
        let half = data.join("snapshots").join(new_name());
        std::fs::create_dir(&half).unwrap();
        copy_database(&snapshot.database(), &half.join("db")).unwrap();
        // Opening the store again removes the two incomplete directories and keeps the complete snapshot.
        let second = open(data).unwrap();
        assert_eq!((entries(&data.join("state")), entries(&data.join("snapshots"))), (2, 1));
        assert_eq!(keys(&*second.engine().view()), [3]);
    }
}
