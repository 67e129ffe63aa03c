//! One mount at a time uses a database that needs shared memory. The tests make the calls of SQLite and LMDB.

use std::future::pending;
use std::sync::Arc;

use cairn_client::cluster::ClientError;
use cairn_client::filesystem::gate::{Access, Need};
use cairn_client::filesystem::locks::Locked;
use cairn_client::filesystem::{Caller, Filesystem};
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::locks::{LockRange, LockRequest};
use cairn_proto::shared_memory::{LMDB_TABLE, SQLITE_INDEX, SQLITE_READERS};
use cairn_runtime::boxed;
use tokio::time::sleep;

use super::absence_support::{Absence, Scene};
use super::handover::hand_over;
use super::handover_support::{REQUEST, SECOND, lock};
use crate::memory_cluster::{MemoryCluster, caller, create_synced, mount, name, read_write, two_mounts};

const BUSY: ClientError = ClientError::Fs(FsError::Locked);

/// A process that has a file open.
struct Process {
    core: Arc<Filesystem>,
    inode: InodeId,
    handle: u64,
    id: u64,
}

impl Process {
    #[boxed]
    async fn open(core: Arc<Filesystem>, inode: InodeId, id: u64) -> Self {
        let handle = core.handles.open(caller(), inode, read_write()).await.expect("open");
        Self { core, inode, handle, id }
    }

    fn request(&self, range: LockRange, write: bool) -> LockRequest {
        LockRequest { range, write, ..lock(self.inode, self.id, 0) }
    }

    #[boxed]
    async fn lock(&self, range: LockRange, write: bool) -> Result<(), ClientError> {
        self.core.lock(REQUEST, self.handle, self.request(range, write)).await
    }

    #[boxed]
    async fn join(&self) -> Result<Locked, ClientError> {
        self.core.lock_waiting(REQUEST, self.handle, self.request(LMDB_TABLE, false), pending()).await
    }

    /// Opens a lock table as LMDB does, and returns whether this process has initialized it.
    #[boxed]
    async fn open_table(&self) -> bool {
        let first = self.core.lock_table(REQUEST, self.handle, self.request(LMDB_TABLE, true), pending()).await;
        if first == Ok(Locked::Granted) {
            self.lock(LMDB_TABLE, false).await.expect("a downgrade");
            return true;
        }
        assert_eq!((first, self.join().await), (Err(BUSY), Ok(Locked::Granted)));
        false
    }

    #[boxed]
    async fn close(&self) {
        self.core.locks.close_locks(REQUEST, self.inode, self.id).await;
    }
}

/// Returns the first bytes of a SQLite database.
fn header(version: u8) -> Vec<u8> {
    [&b"SQLite format 3\0\x10\0"[..], &[version; 2][..]].concat()
}

#[tokio::test(start_paused = true)]
async fn only_a_database_in_wal_mode_is_busy_for_the_readers_of_another_mount() {
    for (contents, is_wal) in [(header(2), true), (header(1), false), (vec![2; 20], false), (vec![2], false)] {
        let (_cluster, one, two) = two_mounts().await;
        let (inode, _) = create_synced(&one, "db", &contents).await;
        let (first, neighbor) = (Process::open(one.clone(), inode, 1).await, Process::open(one, inode, 2).await);
        first.lock(SQLITE_READERS, false).await.expect("the first reader");
        let remote = Process::open(two, inode, 1).await;
        assert_eq!(remote.lock(SQLITE_READERS, false).await, if is_wal { Err(BUSY) } else { Ok(()) });
        neighbor.lock(SQLITE_READERS, false).await.expect("a reader on the same mount");
        first.close().await;
        assert_eq!(remote.lock(SQLITE_READERS, false).await.is_err(), is_wal);
        neighbor.close().await;
        remote.lock(SQLITE_READERS, false).await.expect("the first mount has closed the database");
        remote.lock(SQLITE_READERS, true).await.expect("the lock for the last checkpoint");
    }
}

#[tokio::test(start_paused = true)]
async fn one_of_two_mounts_that_open_a_database_at_once_gets_it() {
    let (_cluster, one, two) = two_mounts().await;
    let (inode, _) = create_synced(&one, "db", &header(2)).await;
    let (here, there) = (Process::open(one, inode, 1).await, Process::open(two, inode, 1).await);
    let results = tokio::join!(here.lock(SQLITE_READERS, false), there.lock(SQLITE_READERS, false));
    assert!(results == (Ok(()), Err(BUSY)) || results == (Err(BUSY), Ok(())), "{results:?}");
}

#[tokio::test(start_paused = true)]
async fn the_index_of_a_database_stays_with_its_mount_through_a_handover() {
    let cluster = MemoryCluster::start().await;
    let (one, two) = (mount(&cluster).await, mount(&cluster).await);
    let (inode, _) = create_synced(&one.filesystem, "db-shm", b"index").await;
    let first = Process::open(one.filesystem.clone(), inode, 1).await;
    for write in [true, false] {
        first.lock(SQLITE_INDEX, write).await.expect("the first user");
    }
    let successor = hand_over(&one).await;
    let first = Process { core: successor.filesystem.clone(), ..first };
    let remote = Process::open(two.filesystem.clone(), inode, 1).await;
    let found = remote.core.locks.lock_in_the_way(REQUEST, remote.request(SQLITE_INDEX, true)).await;
    assert!(matches!(found, Ok(Some((held, false))) if held.write), "SQLite would join a reader: {found:?}");
    assert_eq!(remote.lock(SQLITE_INDEX, false).await, Err(BUSY));
    first.close().await;
    remote.lock(SQLITE_INDEX, true).await.expect("the first mount has closed the file");
}

#[tokio::test(start_paused = true)]
async fn the_openers_of_a_lock_table_wait_for_another_mount_and_one_of_them_initializes_it() {
    for (text, size) in [("lock.mdb", 1), ("data-lock", 8192)] {
        let (_cluster, one, two) = two_mounts().await;
        let (inode, _) = create_synced(&one, text, &vec![1; size]).await;
        let (first, neighbor) = (Process::open(one.clone(), inode, 1).await, Process::open(one, inode, 2).await);
        assert_eq!((first.open_table().await, neighbor.open_table().await), (true, false));
        let (second, third) = (Process::open(two.clone(), inode, 1).await, Process::open(two, inode, 2).await);
        assert_eq!(second.join().await, Err(BUSY), "a late joiner would not initialize the table");
        let mut opening = Box::pin(async { tokio::join!(second.open_table(), third.open_table()) });
        for user in [&first, &neighbor] {
            assert!(tokio::time::timeout(10 * SECOND, &mut opening).await.is_err(), "{text} is in use");
            user.close().await;
        }
        let initialized = opening.await;
        assert!(initialized.0 != initialized.1, "{text}: {initialized:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_ordinary_lock_file_is_shared_and_refused_at_once() {
    let (_cluster, one, two) = two_mounts().await;
    let (inode, _) = create_synced(&one, "foo-lock", b"4711\n").await;
    let (here, there) = (Process::open(one, inode, 1).await, Process::open(two, inode, 1).await);
    here.lock(LMDB_TABLE, false).await.expect("a free byte");
    assert!(!there.open_table().await);
}

#[tokio::test(start_paused = true)]
async fn a_lock_table_is_initialized_again_after_an_expiry_and_its_former_user_is_stopped() {
    let mut scene = Scene::lazy().await;
    let (core, user) = (scene.client.core(), Caller { uid: 1000, ..caller() });
    let created = core.handles.create(user, scene.directory, name("lock.mdb"), 0o666, read_write()).await;
    let (made, handle) = created.expect("create");
    core.writeback.sync_directory(caller()).await.expect("fsync");
    assert!(Process { core, inode: made.inode, handle, id: 1 }.open_table().await);
    sleep(SECOND).await;
    let remote = Process::open(scene.other.clone(), made.inode, 1).await;
    let (is_first, ()) = tokio::join!(remote.open_table(), Box::pin(scene.client.leave(Absence::Expiry)));
    assert!(is_first);
    scene.client.come_back(Absence::Expiry).await;
    let change = Access { user: Some(user.uid), need: Need::Change(InodeId::ROOT) };
    assert!(scene.client.core().gate.admit(&change).await.is_err(), "it may be in a write transaction");
}
