//! Two clients use one database in turn, with the calls of SQLite. The locks travel with the exclusive lease.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::memory_cluster::{
    MemoryCluster, Mount, caller, create_in, look_up, make_directory, mount, mount_under, name, read, read_write,
    store_file, sync, write,
};
use cairn_client::cluster::ClientError;
use cairn_client::settings::MountSettings;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::locks::{LockRange, LockRequest};
use cairn_runtime::boxed;
use tokio::time::sleep;

use super::handover::hand_over;
use super::handover_support::{REQUEST, SECOND, lock, open};

const PAGE: usize = 4096;
const PENDING: LockRange = LockRange { start: 0, end: 0 };
const RESERVED: LockRange = LockRange { start: 1, end: 1 };
const SHARED: LockRange = LockRange { start: 2, end: 511 };
const LOCKED: Result<(), ClientError> = Err(ClientError::Fs(FsError::Locked));
const FAST: Duration = Duration::from_millis(5);

/// A file of two pages, each byte of which is the number of inserts.
pub(super) struct Database {
    cluster: Arc<MemoryCluster>,
    directory: InodeId,
    inode: InodeId,
    clients: Vec<(Mount, u64)>,
    inserts: u8,
}

impl Database {
    /// The certificate `limited` has a grant for the database's directory only.
    #[boxed]
    pub(super) async fn open(cluster: Arc<MemoryCluster>, certificate: &'static str) -> Self {
        let creator = mount(&cluster).await.filesystem;
        let directory = make_directory(&creator, InodeId::ROOT, "data", 0o755).await;
        let inode = store_file(&creator, directory, "db", 0o644, &[0; 2 * PAGE]).await;
        cluster.grant("limited", "/data", false, (0, u32::MAX)).await;
        let mut clients = Vec::new();
        for _ in 0..2 {
            let client = mount_under(&cluster, certificate, MountSettings::default()).await;
            assert_eq!(look_up(&client.filesystem, directory, "db").await, Some(inode));
            let handle = client.filesystem.handles.open(caller(), inode, read_write()).await.expect("open");
            clients.push((client, handle));
        }
        let mut database = Self { cluster, directory, inode, clients, inserts: 0 };
        database.alternate(6, SECOND / 2).await;
        database
    }

    async fn lock(&self, client: usize, range: LockRange, write: bool) -> Result<(), ClientError> {
        let (client, handle) = &self.clients[client];
        client.filesystem.lock(REQUEST, *handle, LockRequest { range, write, ..lock(self.inode, 1, 0) }).await
    }

    async fn unlock(&self, client: usize, range: LockRange) {
        let owner = lock(self.inode, 1, 0).owner;
        self.clients[client].0.filesystem.locks.unlock(REQUEST, self.inode, owner, range).await.expect("unlock");
    }

    /// Performs an insert up to the fsync of the database.
    #[boxed]
    async fn begin(&self, client: usize) {
        let (filesystem, handle) = (&self.clients[client].0.filesystem, self.clients[client].1);
        for range in [PENDING, SHARED] {
            self.lock(client, range, false).await.expect("a read lock");
        }
        self.unlock(client, PENDING).await;
        assert_eq!(look_up(filesystem, self.directory, "journal").await, None);
        assert!(read(filesystem, handle).await == [self.inserts; 2 * PAGE], "after {} inserts", self.inserts);
        self.lock(client, RESERVED, true).await.expect("a write lock");
        assert_eq!(look_up(filesystem, self.directory, "db").await, Some(self.inode));
        let (_, journal) = create_in(filesystem, self.directory, "journal", 0o644).await;
        write(filesystem, journal, 0, &[self.inserts; 2 * PAGE + 528]).await;
        for range in [PENDING, SHARED] {
            self.lock(client, range, true).await.expect("a write lock");
        }
        sync(filesystem, journal).await.expect("fsync");
        filesystem.writeback.sync_directory(caller()).await.expect("fsync");
        write(filesystem, journal, 0, &[1; 12]).await;
        sync(filesystem, journal).await.expect("fsync");
        for offset in [0, PAGE as u64] {
            write(filesystem, handle, offset, &[self.inserts + 1; PAGE]).await;
        }
        filesystem.handles.release(journal);
    }

    #[boxed]
    async fn commit(&mut self, client: usize) {
        self.inserts += 1;
        let (filesystem, handle) = (&self.clients[client].0.filesystem, self.clients[client].1);
        sync(filesystem, handle).await.expect("fsync");
        assert!(self.cluster.contents(self.inode) == [self.inserts; 2 * PAGE], "insert {}", self.inserts);
        filesystem.names.unlink(caller(), self.directory, name("journal")).await.expect("unlink");
        self.lock(client, SHARED, false).await.expect("a downgrade");
        self.unlock(client, LockRange { end: RESERVED.end, ..PENDING }).await;
        self.unlock(client, LockRange::WHOLE).await;
    }

    pub(super) async fn insert(&mut self, client: usize) {
        self.begin(client).await;
        self.commit(client).await;
    }

    async fn alternate(&mut self, inserts: u64, pause: Duration) {
        for client in (0..2).cycle().take(inserts as usize) {
            self.insert(client).await;
            sleep(pause).await;
        }
    }

    /// Checks what inserts cost, including the work that they leave for later.
    #[boxed]
    async fn assert_cost(&mut self, inserts: u64, pause: Duration) {
        self.alternate(6, SECOND / 2).await;
        sleep(3 * SECOND).await;
        let count = |of: &MemoryCluster| [of.raft_entries(), of.lock_changes(), of.puts.load(Ordering::SeqCst).into()];
        let before = count(&self.cluster);
        self.alternate(inserts, pause).await;
        sleep(3 * SECOND).await;
        let after = count(&self.cluster);
        let [entries, locks, blocks] = [0, 1, 2].map(|at| after[at] - before[at]);
        let cost = format!("{entries} entries, {locks} for locks, {blocks} blocks: {inserts} inserts, {pause:?} apart");
        eprintln!("{cost}");
        assert!(entries <= 8 * inserts && locks == 0 && blocks == inserts, "{cost}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_insert_takes_at_most_eight_entries_at_any_speed() {
    for pause in [Duration::ZERO, 4 * FAST, 20 * FAST] {
        Database::open(MemoryCluster::start().await, "test").await.assert_cost(150, pause).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_locks_travel_under_a_grant_for_a_directory() {
    Database::open(MemoryCluster::start().await, "limited").await.assert_cost(40, FAST).await;
}

#[tokio::test(start_paused = true)]
async fn a_transaction_keeps_its_locks_through_a_failover_or_a_handover() {
    for is_handover in [false, true] {
        let mut database = Database::open(MemoryCluster::start().await, "test").await;
        database.alternate(10, FAST).await;
        database.begin(0).await;
        assert_eq!(database.cluster.held_locks(database.inode), 0, "the locks are local");
        match is_handover {
            true => database.clients[0].0 = hand_over(&database.clients[0].0).await,
            false => database.cluster.change_leader().await,
        }
        assert_eq!(database.lock(1, PENDING, false).await, LOCKED);
        database.commit(0).await;
        database.assert_cost(40, FAST).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_transaction_keeps_its_locks_while_its_client_is_silent() {
    let mut database = Database::open(MemoryCluster::start().await, "test").await;
    database.alternate(10, FAST).await;
    database.begin(0).await;
    let holder = database.clients[0].0.session;
    database.cluster.cut_off(holder, true);
    let (early, ()) = tokio::join!(database.lock(1, PENDING, false), async {
        sleep(2 * SECOND).await;
        database.cluster.cut_off(holder, false);
    });
    assert_eq!(early, LOCKED);
    assert_ne!(database.cluster.exclusive_holder(database.inode), Some(holder));
    sleep(10 * SECOND).await;
    assert_eq!(database.lock(1, PENDING, false).await, LOCKED);
    database.commit(0).await;
    database.assert_cost(40, FAST).await;
}

#[tokio::test(start_paused = true)]
async fn a_reader_on_another_client_keeps_all_data_of_a_removed_journal() {
    let Database { cluster: _cluster, directory, clients, .. } =
        Database::open(MemoryCluster::start().await, "test").await;
    let (writer, reader) = (&clients[0].0.filesystem, &clients[1].0.filesystem);
    for is_synced in [true, false] {
        let (inode, handle) = create_in(writer, directory, "journal", 0o644).await;
        let reading = open(reader, inode).await;
        write(writer, handle, 0, &[7; 2 * PAGE]).await;
        sync(writer, handle).await.expect("fsync");
        write(writer, handle, 2 * PAGE as u64, &[7; PAGE]).await;
        if is_synced {
            sync(writer, handle).await.expect("fsync");
        }
        writer.handles.release(handle);
        writer.names.unlink(caller(), directory, name("journal")).await.expect("unlink");
        sleep(3 * SECOND).await;
        assert_eq!(writer.dirty_bytes(), 0);
        assert!(read(reader, reading).await == [7; 3 * PAGE]);
    }
}
