//! Creating and removing entries of a large directory takes few requests, and the client's partial knowledge of such a
//! directory never yields a wrong result.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::memory_cluster::{MemoryCluster, caller, impatient, list_all, look_up, mount_as, name, own_directory};
use cairn_client::cluster::ClientError;
use cairn_client::filesystem::Filesystem;
use cairn_client::lease::CacheLimits;
use cairn_client::settings::MountSettings;
use cairn_cluster_tests::harness::{Seed, size};
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{NewNode, RenameMode};
use cairn_proto::tunables::{Tunables, tunables};
use cairn_runtime::boxed;
use rand::RngExt;

/// After this time, a client no longer avoids a directory that another client has used.
const QUIET: Duration = Duration::from_secs(4);

/// A cluster with one directory, which is delegated to the client that created it.
struct Setup {
    cluster: Arc<MemoryCluster>,
    creator: Arc<Filesystem>,
    directory: InodeId,
}

impl Setup {
    #[boxed]
    async fn new(settings: MountSettings) -> Self {
        let cluster = MemoryCluster::start().await;
        cluster.listed_at_once.store(u32::MAX, Ordering::SeqCst);
        let creator = mount_as(&cluster, settings).await.filesystem;
        let directory = own_directory(&creator, "large", 0o755).await;
        Self { cluster, creator, directory }
    }

    async fn mount(&self) -> Arc<Filesystem> {
        mount_as(&self.cluster, impatient(true)).await.filesystem
    }

    async fn find(&self, client: &Filesystem, text: &str) -> Option<InodeId> {
        look_up(client, self.directory, text).await
    }

    async fn make(&self, client: &Filesystem, text: &str) -> Result<InodeId, ClientError> {
        Ok(client.names.make_node(caller(), self.directory, name(text), NewNode::File, 0o644).await?.inode)
    }

    /// Looks up and creates each name, as the kernel does. Returns the number of requests.
    #[boxed]
    async fn create(&self, numbers: Range<usize>, text: fn(usize) -> String) -> u64 {
        let before = self.cluster.requests();
        for text in numbers.map(text) {
            assert_eq!(self.find(&self.creator, &text).await, None);
            self.make(&self.creator, &text).await.expect("create");
        }
        self.creator.writeback.sync_directory(caller()).await.expect("fsync");
        self.cluster.requests() - before
    }

    async fn list(&self, client: &Filesystem) -> Vec<(InodeId, String)> {
        list_all(client, self.directory, false).await
    }

    /// Removes the directory as `rm -r` does, in the order of the inode numbers. Returns the number of requests.
    #[boxed]
    async fn remove_all(&self, client: &Filesystem) -> u64 {
        let before = self.cluster.requests();
        let mut entries = self.list(client).await;
        entries.sort_unstable();
        for (number, (inode, text)) in entries.into_iter().enumerate() {
            // Each removal takes 0.1 ms, so that the client's background tasks run.
            if number % 50 == 49 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            assert_eq!(self.find(client, &text).await, Some(inode));
            client.names.unlink(caller(), self.directory, name(&text)).await.expect("unlink");
        }
        client.names.remove_directory(caller(), InodeId::ROOT, name("large")).await.expect("rmdir");
        client.writeback.sync_directory(caller()).await.expect("fsync");
        assert_eq!(self.cluster.find(self.directory), None);
        self.cluster.requests() - before
    }
}

fn counted(number: usize) -> String {
    number.to_string()
}

fn scattered(number: usize) -> String {
    format!("{:08x}", (number as u32).wrapping_mul(0x9e37_79b1))
}

/// Returns the number of requests for 1,500 creates in a directory that another client has listed.
async fn creates_after_a_listing(entries: usize, text: fn(usize) -> String) -> u64 {
    let setup = Setup::new(impatient(true)).await;
    setup.create(0..entries, text).await;
    let other = setup.mount().await;
    assert_eq!(setup.list(&other).await.len(), entries);
    tokio::time::sleep(QUIET).await;
    let requests = setup.create(entries..entries + 1500, text).await;
    assert!(matches!(setup.make(&setup.creator, &text(7)).await, Err(ClientError::Fs(FsError::Exists))));
    assert_eq!(setup.list(&other).await.len(), entries + 1500);
    eprintln!("{requests} requests for 1,500 creates among {entries} entries");
    requests
}

#[tokio::test(start_paused = true)]
async fn creates_in_a_large_directory_take_few_requests() {
    let entries = size(8400, 84_000, 84_000);
    assert!(creates_after_a_listing(entries, counted).await <= 30);
}

#[tokio::test(start_paused = true)]
async fn scattered_names_take_one_query_and_one_batch_for_each_range() {
    Tunables { held_directory_entries: 100, neighbor_names: 100, ..Tunables::PRODUCTION }.install();
    assert!(creates_after_a_listing(2000, scattered).await <= 30 + 2 * 2000 / 100);
}

#[tokio::test(start_paused = true)]
async fn creates_stay_local_when_the_directory_outgrows_the_cache() {
    Tunables { names_per_directory: 500, log_operations: 128, log_operations_due: 64, ..Tunables::PRODUCTION }
        .install();
    let setup = Setup::new(MountSettings { cache: CacheLimits { inodes: 400, names: 800 }, ..impatient(true) }).await;
    let requests = setup.create(0..3000, scattered).await;
    assert!(requests <= 60, "{requests} requests");
    assert!(setup.creator.leases_held() <= 500, "{} inodes are cached", setup.creator.leases_held());
    assert_eq!(setup.list(&*setup.mount().await).await.len(), 3000);
}

/// The remover is the creator, which may have evicted most inodes, or another client, which recalls every lease.
#[tokio::test(start_paused = true)]
async fn removing_a_large_directory_takes_few_requests() {
    let entries = size(4000, 100_000, 100_000);
    for (is_creator, inodes) in [(true, 2 * entries), (true, entries / 2), (false, 2 * entries)] {
        let cache = CacheLimits { inodes, names: tunables().cached_names };
        let setup = Setup::new(MountSettings { cache, ..impatient(true) }).await;
        setup.create(0..entries, counted).await;
        // An evicted inode cannot be cached again until its lease has been returned.
        tokio::time::sleep(QUIET).await;
        let remover = if is_creator { setup.creator.clone() } else { setup.mount().await };
        let requests = setup.remove_all(&remover).await;
        eprintln!("{requests} requests for {entries} files; by the creator: {is_creator}; {inodes} cached inodes");
        assert!(requests <= 50 + entries as u64 / if is_creator { 100 } else { 16 });
    }
}

/// The listing waits for the operation log, and a create enters the log during that wait.
#[tokio::test(start_paused = true)]
async fn a_listing_does_not_hide_a_name_that_is_created_meanwhile() {
    Tunables { numbered_listing_entries: 0, ..Tunables::PRODUCTION }.install();
    let setup = Setup::new(impatient(true)).await;
    setup.make(&setup.creator, "early").await.expect("create");
    let mut listing = std::pin::pin!(setup.list(&setup.creator));
    assert!(futures::poll!(&mut listing).is_pending());
    let late = setup.make(&setup.creator, "late").await.expect("create");
    assert_eq!(setup.cluster.find(late), None);
    listing.await;
    assert_eq!(setup.find(&setup.creator, "late").await, Some(late));
}

#[tokio::test(start_paused = true)]
async fn ranges_and_dropped_names_agree_with_a_model() {
    let mut dice = Seed::new("large directories").rng(0);
    for _ in 0..size(6, 30, 300) {
        let (neighbor_names, names_per_directory) = (dice.random_range(1..5), dice.random_range(2..40));
        Tunables { neighbor_names, names_per_directory, held_directory_entries: 4, ..Tunables::PRODUCTION }.install();
        let setup = Setup::new(impatient(true)).await;
        let (other, mut model, mut local) = (setup.mount().await, BTreeMap::new(), 0);
        for step in 0..800 {
            let client = if step % 200 == 50 { &other } else { &setup.creator };
            let [text, target] = [(); 2].map(|()| counted(dice.random_range(0..120)));
            let (place, made) = ((setup.directory, name(&text)), client.delegations.log_position().made);
            if dice.random_bool(0.7) {
                assert_eq!(setup.find(client, &text).await, model.get(&text).copied(), "{text}");
            }
            match dice.random_range(0..40) {
                0..24 => match setup.make(client, &text).await {
                    Ok(inode) => assert_eq!(model.insert(text, inode), None),
                    Err(error) => assert!(model.contains_key(&text), "{text}: {error}"),
                },
                24..35 => {
                    assert_eq!(
                        client.names.unlink(caller(), place.0, place.1).await.is_ok(),
                        model.remove(&text).is_some()
                    )
                }
                35..39 => {
                    let renamed =
                        client.names.rename(caller(), place, (setup.directory, name(&target)), RenameMode::Replace);
                    assert_eq!(renamed.await.is_ok(), model.contains_key(&text));
                    if let Some(inode) = model.remove(&text) {
                        model.insert(target, inode);
                    }
                }
                _ => assert_eq!(setup.list(client).await.len(), model.len()),
            }
            local += client.delegations.log_position().made - made;
            if step % 200 == 50 {
                tokio::time::sleep(QUIET).await;
            }
        }
        assert!(local > 100, "only {local} operations were local");
        let listed = setup.list(&other).await.into_iter().map(|(inode, text)| (text, inode));
        assert_eq!(listed.collect::<BTreeMap<_, _>>(), model);
    }
}
