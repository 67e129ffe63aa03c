//! Clients that append to one file, or update it under locks, take turns with its exclusive lease.

use std::collections::BTreeSet;
use std::future::{pending, ready};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::memory_cluster::{
    MemoryCluster, Mount, append, caller, create, impatient, list_all, mount, mount_as, read, read_write, sync, until,
    write,
};
use cairn_client::cluster::ClientError;
use cairn_client::filesystem::Filesystem;
use cairn_client::filesystem::locks::Locked;
use cairn_client::settings::MountSettings;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::limits::{EXCLUSIVE_LEASE, LONG_TURN};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::locks::{LockKind, LockOwner, LockRange, LockRequest};
use futures::future::join_all;
use tokio::time::{Instant, sleep};

const MILLISECOND: Duration = Duration::from_millis(1);
const RUN: Duration = Duration::from_secs(3);

/// A file that several clients have open for writing.
struct SharedFile {
    cluster: Arc<MemoryCluster>,
    inode: InodeId,
    clients: Vec<(Mount, u64)>,
}

/// What one application has achieved.
#[derive(Clone, Copy, Debug, Default)]
struct Share {
    operations: u64,
    longest: Duration,
}

impl SharedFile {
    async fn new(clients: usize, appends: bool) -> Self {
        let cluster = MemoryCluster::start().await;
        let creator = mount(&cluster).await.filesystem;
        let (inode, handle) = create(&creator, "shared").await;
        creator.handles.release(handle);
        let mut file = Self { cluster, inode, clients: Vec::new() };
        for _ in 0..clients {
            let client = mount_as(&file.cluster, MountSettings { call_timeout: 20 * RUN, ..impatient(true) }).await;
            let options = if appends { append() } else { read_write() };
            let handle = client.filesystem.handles.open(caller(), inode, options).await.expect("open");
            file.clients.push((client, handle));
        }
        // The first lock of a client starts its operation log.
        for client in 0..clients {
            file.lock(client, file.request(0, LockRange::WHOLE)).await;
            file.unlock(client, file.request(0, LockRange::WHOLE)).await;
        }
        sleep(Duration::from_secs(2)).await;
        file.cluster.jitter_ms.store(1, Ordering::SeqCst);
        file
    }

    fn client(&self, client: usize) -> (&Arc<Filesystem>, u64) {
        (&self.clients[client].0.filesystem, self.clients[client].1)
    }

    fn request(&self, id: u64, range: LockRange) -> LockRequest {
        LockRequest { inode: self.inode, owner: LockOwner { kind: LockKind::Posix, id }, range, write: true, pid: 1 }
    }

    async fn lock(&self, client: usize, lock: LockRequest) {
        let (filesystem, handle) = self.client(client);
        filesystem.lock_waiting(RequestId::random(), handle, lock, pending()).await.expect("lock");
    }

    async fn unlock(&self, client: usize, lock: LockRequest) {
        self.client(client)
            .0
            .locks
            .unlock(RequestId::random(), self.inode, lock.owner, lock.range)
            .await
            .expect("unlock");
    }

    async fn write(&self, client: usize, offset: u64, data: &[u8]) {
        let (filesystem, handle) = self.client(client);
        write(filesystem, handle, offset, data).await;
    }

    async fn increment(&self, client: usize) {
        let (lock, (filesystem, handle)) = (self.request(0, LockRange::WHOLE), self.client(client));
        self.lock(client, lock).await;
        let count = read(filesystem, handle).await.try_into().map_or(0, u64::from_le_bytes);
        self.write(client, 0, &(count + 1).to_le_bytes()).await;
        self.unlock(client, lock).await;
    }

    /// Lets each application repeat an operation every millisecond. The operation receives the numbers of the
    /// application and of the repetition.
    async fn run(&self, applications: usize, operation: impl AsyncFn(usize, u64)) -> Vec<Share> {
        let end = Instant::now() + RUN;
        let repeat = async |application| {
            let mut share = Share::default();
            while Instant::now() < end {
                let begun = Instant::now();
                operation(application, share.operations).await;
                share = Share { operations: share.operations + 1, longest: share.longest.max(begun.elapsed()) };
                sleep(MILLISECOND).await;
            }
            share
        };
        let shares = join_all((0..applications).map(repeat)).await;
        for (client, handle) in &self.clients {
            sync(&client.filesystem, *handle).await.expect("fsync");
        }
        shares
    }

    /// Returns the number of times that the data or a recorded lock has changed in the cluster.
    fn commits(&self) -> u64 {
        self.cluster.attributes(self.inode).data_version.0 + self.cluster.lock_changes()
    }

    /// Checks that the applications have shared their commits and the file fairly.
    #[track_caller]
    fn assert_took_turns(&self, shares: &[Share]) {
        let (commits, all) = (self.commits(), total(shares));
        eprintln!("{commits} commits for {all} operations: {shares:?}");
        assert!(commits < all / 5, "{commits} commits for {shares:?}");
        let is_fair = |share: &Share| 2 * share.operations * shares.len() as u64 >= all;
        assert!(shares.iter().all(|share| is_fair(share) && share.longest < Duration::from_secs(1)), "{shares:?}");
    }

    fn count(&self) -> u64 {
        u64::from_le_bytes(self.cluster.contents(self.inode).try_into().expect("a counter"))
    }
}

fn total(shares: &[Share]) -> u64 {
    shares.iter().map(|share| share.operations).sum()
}

fn record(application: usize, number: u64) -> [u8; 8] {
    ((application as u64 + 1) << 32 | number).to_le_bytes()
}

#[tokio::test(start_paused = true)]
async fn appenders_take_fair_turns_and_keep_their_order() {
    for clients in [2, 16] {
        let file = SharedFile::new(clients, true).await;
        let shares =
            file.run(clients, async |client, number| file.write(client, 0, &record(client, number)).await).await;
        let mut stored = vec![0; clients];
        for found in file.cluster.contents(file.inode).chunks(8) {
            let client = usize::from(found[4]) - 1;
            assert_eq!(found, record(client, stored[client]));
            stored[client] += 1;
        }
        assert_eq!(stored, Vec::from_iter(shares.iter().map(|share| share.operations)));
        file.assert_took_turns(&shares);
    }
}

#[tokio::test(start_paused = true)]
async fn a_locked_counter_takes_fair_turns() {
    for clients in [2, 16] {
        let file = SharedFile::new(clients, false).await;
        let shares = file.run(clients, async |client, _| file.increment(client).await).await;
        assert_eq!(file.count(), total(&shares));
        file.assert_took_turns(&shares);
        let turns = file.cluster.attributes(file.inode).data_version.0 as u32;
        assert_eq!(RUN / turns > LONG_TURN, clients == 2, "{clients} clients took {turns} turns");
    }
}

#[tokio::test(start_paused = true)]
async fn a_locked_counter_returns_to_turns_after_readers_and_a_new_leader() {
    let file = SharedFile::new(3, false).await;
    let reader = mount(&file.cluster).await.filesystem;
    let disturb = async {
        let end = Instant::now() + RUN / 10;
        while Instant::now() < end {
            reader.reader.attributes(RequestId::random(), file.inode).await.expect("stat");
            sleep(MILLISECOND).await;
        }
        sleep(RUN / 2).await;
        file.cluster.change_leader().await;
    };
    let (first, ()) = tokio::join!(file.run(3, async |client, _| file.increment(client).await), disturb);
    let before = file.commits();
    let second = file.run(3, async |client, _| file.increment(client).await).await;
    assert_eq!(file.count(), total(&first) + total(&second));
    assert!(file.commits() - before < total(&second) / 5, "{} commits for {second:?}", file.commits() - before);
}

/// Two owners on each client lock their own records, so that some lock is almost always held.
#[tokio::test(start_paused = true)]
async fn ranks_with_overlapping_lock_times_take_turns() {
    let file = SharedFile::new(2, false).await;
    let write_record = async |rank: usize, number: u64| {
        let start = 8 * (4 * number + rank as u64);
        let lock = file.request(rank as u64, LockRange { start, end: start + 7 });
        file.lock(rank % 2, lock).await;
        file.write(rank % 2, start, &record(rank, number)).await;
        sleep(MILLISECOND).await;
        file.unlock(rank % 2, lock).await;
    };
    let shares = file.run(4, write_record).await;
    let contents = file.cluster.contents(file.inode);
    for (rank, share) in shares.iter().enumerate() {
        let records = contents.chunks(8).skip(rank).step_by(4);
        assert!((0..share.operations).zip(records).all(|(number, found)| found == record(rank, number)));
    }
    file.assert_took_turns(&shares);
}

/// A look reads the size eight times. Without a pause between looks, the reader chases the end of the file.
#[tokio::test(start_paused = true)]
async fn a_look_costs_the_writer_one_commit_and_never_starves() {
    for pause in [100, 10, 0].map(Duration::from_millis) {
        let file = SharedFile::new(1, true).await;
        file.cluster.jitter_ms.store(0, Ordering::SeqCst);
        let (reader, end) = (mount(&file.cluster).await.filesystem, Instant::now() + RUN);
        let follow = async {
            let mut sizes = BTreeSet::new();
            while Instant::now() < end {
                for _ in 0..8 {
                    sizes.insert(reader.reader.attributes(RequestId::random(), file.inode).await.expect("stat").size);
                }
                sleep(pause.max(MILLISECOND)).await;
            }
            sizes.len() as u64
        };
        let before = file.commits();
        let (shares, looks) =
            tokio::join!(file.run(1, async |_, number| file.write(0, 0, &record(0, number)).await), follow);
        let (commits, writes) = (file.commits() - before, total(&shares));
        let counts = format!("{commits} commits for {writes} writes and {looks} looks, {pause:?} apart");
        assert!(looks >= 20 && commits <= looks + 10 && commits < writes / 20, "{counts}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_listing_recalls_open_files_in_batches_and_a_plain_one_recalls_none() {
    let cluster = MemoryCluster::start().await;
    cluster.listed_at_once.store(u32::MAX, Ordering::SeqCst);
    let (writer, reader) = (mount(&cluster).await, mount(&cluster).await.filesystem);
    let mut logs = Vec::new();
    for number in 0..200_u8 {
        // Numbered names would be read ahead by another rule.
        let text = String::from_iter([number / 16, number % 16].map(|letter| char::from(b'a' + letter)));
        let (inode, handle) = create(&writer.filesystem, &text).await;
        write(&writer.filesystem, handle, 0, b"line").await;
        logs.push(inode);
    }
    sleep(RUN).await;
    cluster.latency_ms.store(1, Ordering::SeqCst);
    list_all(&reader, InodeId::ROOT, false).await;
    assert!(logs.iter().all(|log| cluster.exclusive_holder(*log) == Some(writer.session)));
    let before = cluster.raft_entries();
    assert_eq!(list_all(&reader, InodeId::ROOT, true).await.len(), logs.len());
    assert!(logs.iter().all(|log| cluster.exclusive_holder(*log).is_none()));
    assert!(cluster.raft_entries() - before < 30, "{} entries", cluster.raft_entries() - before);
}

/// Each write waits for the other client's, so every turn would be wasted.
#[tokio::test(start_paused = true)]
async fn writers_in_lockstep_fall_back_to_unbuffered_writes() {
    let file = SharedFile::new(2, false).await;
    file.cluster.jitter_ms.store(0, Ordering::SeqCst);
    let (before, writes) = (file.cluster.requests(), 2000);
    for number in 0..writes {
        file.write(number as usize % 2, 0, &u64::to_le_bytes(number)).await;
        sleep(MILLISECOND).await;
    }
    let requests = file.cluster.requests() - before;
    assert!(requests < writes * 3 / 2, "{requests} requests");
}

/// The leader takes a slow handover for a turn that was used, so only the clients can count the wasted ones.
#[tokio::test(start_paused = true)]
async fn ranks_in_step_cost_one_entry_for_each_record_however_slow_the_handover() {
    const STEPS: u64 = 100;
    for latency_ms in [1, 15] {
        let file = SharedFile::new(4, false).await;
        file.cluster.latency_ms.store(latency_ms, Ordering::SeqCst);
        file.cluster.put_ms.store(4 * latency_ms, Ordering::SeqCst);
        let before = file.cluster.raft_entries();
        for step in 0..STEPS {
            let write_record = async |rank: usize| {
                file.write(rank, 8192 * (4 * step + rank as u64), &record(rank, step).repeat(1024)).await;
            };
            join_all((0..4).map(write_record)).await;
            sleep(5 * MILLISECOND).await;
        }
        let entries = file.cluster.raft_entries() - before;
        assert!(entries < 4 * STEPS * 11 / 10, "{entries} entries with a latency of {latency_ms} ms");
        for _ in 0..128 {
            file.write(0, 0, b"alone").await;
        }
        assert_eq!(file.cluster.exclusive_holder(file.inode), Some(file.clients[0].0.session));
    }
}

/// Over a fast link, the commits of unbuffered writes would take longer than their uploads.
#[tokio::test(start_paused = true)]
async fn large_writes_take_no_turns_over_slow_links_until_one_writer_is_left() {
    const SEGMENT: usize = 129 << 10;
    for (put_ms, is_slow) in [(100, true), (0, false)] {
        let file = SharedFile::new(3, false).await;
        file.cluster.latency_ms.store(1, Ordering::SeqCst);
        file.cluster.put_ms.store(put_ms, Ordering::SeqCst);
        let write_segment = async |client: usize, number: u64| {
            file.write(client, (client * SEGMENT) as u64, &vec![number as u8; SEGMENT]).await;
        };
        // A block that has just been deleted would be uploaded twice, so no contents return over the slow link.
        file.run(3, async |client, number| write_segment(client, 100 + number).await).await;
        let before = file.commits();
        let shares = file.run(3, write_segment).await;
        let (commits, writes) = (file.commits() - before, total(&shares));
        assert_eq!(commits == writes, is_slow, "{commits} commits for {shares:?}");
        let last = shares.iter().flat_map(|share| vec![(share.operations - 1) as u8; SEGMENT]);
        assert!(file.cluster.contents(file.inode).into_iter().eq(last));
        if is_slow {
            for number in 0..9 {
                write_segment(0, 200 + number).await;
            }
            assert_eq!(file.cluster.exclusive_holder(file.inode), Some(file.clients[0].0.session));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_lock_that_outlasts_a_turn_is_reported_and_its_waiters_keep_their_order() {
    let file = SharedFile::new(4, false).await;
    let lock = file.request(0, LockRange::WHOLE);
    file.lock(0, lock).await;
    assert_eq!(file.cluster.held_locks(file.inode), 0, "the lock has brought the lease");
    let ((other, handle), begun) = (file.client(1), Instant::now());
    assert_eq!(other.lock(RequestId::random(), handle, lock).await, Err(ClientError::Fs(FsError::Locked)));
    assert!(begun.elapsed() < 150 * MILLISECOND, "the refusal took {:?}", begun.elapsed());
    assert_eq!(file.cluster.held_locks(file.inode), 1);

    let wait = async |client: usize| {
        sleep((4 - client as u32) * 300 * MILLISECOND).await;
        file.lock(client, lock).await;
        let granted = Instant::now();
        file.unlock(client, lock).await;
        (granted, client)
    };
    let lock_again = async {
        sleep(1500 * MILLISECOND).await;
        file.unlock(0, lock).await;
        file.lock(0, lock).await;
        (Instant::now(), 0)
    };
    let (waiters, again) = tokio::join!(join_all((1..4).map(wait)), lock_again);
    let grants = BTreeSet::from_iter(waiters.into_iter().chain([again]));
    assert_eq!(Vec::from_iter(grants.into_iter().map(|(_, client)| client)), [3, 2, 1, 0]);
}

#[tokio::test(start_paused = true)]
async fn a_read_lock_brings_the_lease_only_to_a_client_that_has_written() {
    let file = SharedFile::new(2, false).await;
    let lock = LockRequest { write: false, ..file.request(0, LockRange::WHOLE) };
    let session = file.clients[0].0.session;
    for has_written in [false, true] {
        if has_written {
            file.write(0, 0, b"x").await;
        }
        file.write(1, 0, b"y").await;
        file.lock(0, lock).await;
        assert_eq!(file.cluster.exclusive_holder(file.inode) == Some(session), has_written);
        file.unlock(0, lock).await;
        sleep(RUN).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_local_lock_of_a_dead_client_lasts_until_its_session_expires() {
    let file = SharedFile::new(2, false).await;
    file.increment(0).await;
    sync(file.client(0).0, file.client(0).1).await.expect("fsync");
    file.lock(0, file.request(0, LockRange::WHOLE)).await;
    assert_eq!(file.cluster.held_locks(file.inode), 0);
    file.cluster.cut_off(file.clients[0].0.session, true);
    let begun = Instant::now();
    file.increment(1).await;
    assert!(begun.elapsed() > EXCLUSIVE_LEASE, "the lock lasted for {:?}", begun.elapsed());
    sync(file.client(1).0, file.client(1).1).await.expect("fsync");
    assert_eq!(file.count(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_signal_ends_the_wait_for_a_silent_holder_and_leaves_no_lock() {
    // A write lock waits for the lease, and a read lock waits for the leader's response.
    for (write, is_unlocked_meanwhile) in [(true, true), (true, false), (false, true), (false, false)] {
        let file = SharedFile::new(3, false).await;
        let (lock, holder) = (file.request(0, LockRange::WHOLE), file.clients[0].0.session);
        file.lock(0, lock).await;
        // The holder leaves the leader's queue in the background. Until then, others wait in that queue.
        sleep(50 * MILLISECOND).await;
        file.cluster.cut_off(holder, true);
        // The holder's last poll must end, or it would deliver the recall.
        sleep(1100 * MILLISECOND).await;
        let ((waiter, handle), begun) = (file.client(1), Instant::now());
        let (wanted, signal) = (LockRequest { write, ..lock }, sleep(100 * MILLISECOND));
        assert_eq!(waiter.lock_waiting(RequestId::random(), handle, wanted, signal).await, Ok(Locked::Interrupted));
        waiter.locks.close_locks(RequestId::random(), file.inode, 0).await;
        assert!((1000..1100).contains(&begun.elapsed().as_millis()), "the wait took {:?}", begun.elapsed());

        if is_unlocked_meanwhile {
            tokio::time::timeout(RUN, file.unlock(0, lock)).await.expect("a local lock is released locally");
        }
        file.cluster.cut_off(holder, false);
        until("the attempt ends", || !waiter.locks.concerns_locks(file.inode)).await;
        file.unlock(0, lock).await;
        let begun = Instant::now();
        file.lock(2, lock).await;
        assert!(begun.elapsed() < 500 * MILLISECOND, "the next lock took {:?}", begun.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn a_signal_interrupts_neither_a_short_attempt_nor_a_downgrade() {
    let file = SharedFile::new(2, false).await;
    let ((reader, handle), lock) = (file.client(1), file.request(0, LockRange::WHOLE));
    let read_lock =
        || reader.lock_waiting(RequestId::random(), handle, LockRequest { write: false, ..lock }, ready(()));
    assert_eq!(read_lock().await, Ok(Locked::Granted));
    file.lock(1, lock).await;

    file.write(0, 0, b"x").await;
    let (holder, begun) = (file.clients[0].0.session, Instant::now());
    assert_eq!(file.cluster.exclusive_holder(file.inode), Some(holder));
    file.cluster.cut_off(holder, true);
    let (downgraded, ()) = tokio::join!(read_lock(), async {
        sleep(2000 * MILLISECOND).await;
        file.cluster.cut_off(holder, false);
    });
    assert_eq!(downgraded, Ok(Locked::Granted), "after {:?}", begun.elapsed());
}
