//! Another client's look costs the holder of a delegation one flush, and only in the directory that it concerns.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use crate::memory_cluster::{
    MemoryCluster, Mount, caller, chmod, impatient, look_up, make_directory, mount_under, mount_with, name,
    own_directory,
};
use cairn_client::filesystem::Filesystem;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::{NewNode, RenameMode};
use cairn_proto::tunables::Tunables;
use cairn_runtime::boxed;

/// A writer with a directory that it has created, and a second client.
struct Scene {
    cluster: Arc<MemoryCluster>,
    writer: Mount,
    other: Arc<Filesystem>,
    top: InodeId,
}

impl Scene {
    #[boxed]
    async fn new() -> Self {
        let cluster = MemoryCluster::start().await;
        let (writer, other) = (mount_with(&cluster, true).await, mount_with(&cluster, true).await.filesystem);
        let top = own_directory(&writer.filesystem, "top", 0o755).await;
        Self { cluster, writer, other, top }
    }

    async fn directory(&self, parent: InodeId, text: &str) -> InodeId {
        make_directory(&self.writer.filesystem, parent, text, 0o755).await
    }

    /// Creates directories with one file each.
    #[boxed]
    async fn directories(&self, parent: InodeId, count: usize) -> Vec<InodeId> {
        let mut made = Vec::new();
        for number in 0..count {
            made.push(self.directory(parent, &number.to_string()).await);
            create(&self.writer.filesystem, made[number], "file").await;
        }
        made
    }

    /// Creates a thousand numbered files a second.
    #[boxed]
    async fn fill(&self, directory: InodeId, numbers: Range<usize>) {
        for number in numbers {
            create(&self.writer.filesystem, directory, &format!("{number:06}")).await;
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    async fn sync(&self) {
        self.writer.filesystem.writeback.sync_directory(caller()).await.expect("fsync");
    }

    fn is_delegated(&self, directory: InodeId) -> bool {
        self.cluster.exclusive_holder(directory) == Some(self.writer.session)
    }
}

/// Makes the calls that the kernel needs for a create.
#[boxed]
async fn create(client: &Filesystem, directory: InodeId, text: &str) -> InodeId {
    client.lookups.attributes(caller().request, directory).await.expect("getattr");
    assert_eq!(look_up(client, directory, text).await, None);
    client.names.make_node(caller(), directory, name(text), NewNode::File, 0o644).await.expect("create").inode
}

#[tokio::test(start_paused = true)]
async fn a_watched_directory_is_delegated_again_without_being_read() {
    const LOOKS: usize = 5;
    Tunables { page_entries: 4, neighbor_names: 16, ..Tunables::PRODUCTION }.install();
    let scene = Scene::new().await;
    scene.fill(scene.top, 0..200).await;
    let (entries, queries) = (scene.cluster.raft_entries(), scene.cluster.queries());
    for first in (1..=LOOKS).map(|look| 200 * look) {
        assert!(look_up(&scene.other, scene.top, &format!("{:06}", first - 1)).await.is_some());
        scene.fill(scene.top, first..first + 200).await;
        assert!(scene.is_delegated(scene.top));
    }
    let (entries, queries) = (scene.cluster.raft_entries() - entries, scene.cluster.queries() - queries);
    assert!(entries <= 20 * LOOKS as u64 && queries <= 35 * LOOKS as u64, "{entries} entries, {queries} queries");
}

#[tokio::test(start_paused = true)]
async fn looks_at_one_job_leave_the_directories_of_another_delegated() {
    let scene = Scene::new().await;
    let (watched, unrelated) = (scene.directory(scene.top, "a").await, scene.directory(scene.top, "b").await);
    let sorted = scene.directories(unrelated, 20).await;
    for (number, busy) in sorted.iter().enumerate().take(10) {
        let text = number.to_string();
        let new = scene.directory(watched, &text).await;
        create(&scene.writer.filesystem, *busy, "more").await;
        assert_eq!(look_up(&scene.other, scene.top, "a").await, Some(watched));
        assert_eq!(look_up(&scene.other, watched, &text).await, Some(new));
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    assert!(sorted.into_iter().chain([unrelated]).all(|directory| scene.is_delegated(directory)));
}

#[tokio::test(start_paused = true)]
async fn a_walk_through_a_new_tree_recalls_few_directories() {
    for (is_stored, most) in [(true, 3), (false, 14)] {
        let scene = Scene::new().await;
        let elsewhere = scene.directory(InodeId::ROOT, "elsewhere").await;
        let made = scene.directories(scene.top, 60).await;
        if is_stored {
            scene.sync().await;
        }
        let before = scene.cluster.raft_entries();
        for (number, directory) in made.into_iter().enumerate() {
            assert_eq!(look_up(&scene.other, scene.top, &number.to_string()).await, Some(directory));
            assert!(look_up(&scene.other, directory, "file").await.is_some());
        }
        let entries = scene.cluster.raft_entries() - before;
        assert!(entries <= most, "{entries} entries; stored before: {is_stored}");
        assert!(scene.is_delegated(elsewhere));
    }
}

#[tokio::test(start_paused = true)]
async fn a_file_that_has_moved_into_a_recalled_directory_is_changed_for_all_to_see() {
    let scene = Scene::new().await;
    let (kept, recalled) = (scene.directory(scene.top, "kept").await, scene.directory(scene.top, "recalled").await);
    scene.sync().await;
    let writer = &scene.writer.filesystem;
    let file = create(writer, kept, "file").await;
    let (from, to) = ((kept, name("file")), (recalled, name("file")));
    writer.names.rename(caller(), from, to, RenameMode::Replace).await.expect("rename");
    let mode = async || scene.other.lookups.lookup(caller(), recalled, name("file")).await.expect("lookup").mode;
    assert_eq!(mode().await, 0o644);
    assert!(scene.is_delegated(kept));
    scene.fill(recalled, 0..50).await;
    assert!(scene.is_delegated(recalled));
    chmod(writer, file, 0o600).await;
    assert_eq!(scene.other.lookups.attributes(caller().request, file).await.expect("stat").mode, 0o600);
}

/// The leader recalls the client's oldest directory, which is not that of the file.
#[tokio::test(start_paused = true)]
async fn an_unsent_file_that_is_reached_by_its_number_is_changed_for_all_to_see() {
    let scene = Scene::new().await;
    let kept = scene.directory(scene.top, "kept").await;
    let file = create(&scene.writer.filesystem, kept, "file").await;
    assert_eq!(scene.cluster.find(file), None);
    let mode = async || scene.other.lookups.attributes(caller().request, file).await.expect("stat").mode;
    assert_eq!(mode().await, 0o644);
    assert!(scene.is_delegated(kept));
    chmod(&scene.writer.filesystem, file, 0o600).await;
    assert_eq!(mode().await, 0o600);
}

#[tokio::test(start_paused = true)]
async fn clients_that_create_in_one_directory_request_no_delegation() {
    const FILES: usize = 200;
    let scene = Scene::new().await;
    own_directory(&scene.other, "other", 0o755).await;
    let before = scene.cluster.raft_entries();
    for number in 0..FILES {
        create([&scene.other, &scene.writer.filesystem][number % 2], scene.top, &number.to_string()).await;
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let entries = scene.cluster.raft_entries() - before;
    assert!(entries <= FILES as u64 + 5, "{entries} entries");
}

/// The leader recalls only one of the client's delegations, and would refuse later changes in the moved directory.
#[tokio::test(start_paused = true)]
async fn a_directory_that_leaves_a_grant_is_no_longer_delegated() {
    let scene = Scene::new().await;
    scene.cluster.grant("guest", "/top", false, (0, u32::MAX)).await;
    let guest = mount_under(&scene.cluster, "guest", impatient(true)).await.filesystem;
    own_directory(&guest, "first", 0o755).await;
    let leaving = make_directory(&guest, InodeId::ROOT, "leaving", 0o755).await;
    let inner = make_directory(&guest, leaving, "inner", 0o755).await;
    guest.writeback.sync_directory(caller()).await.expect("fsync");
    create(&guest, inner, "file").await;
    let (from, to) = ((scene.top, name("leaving")), (InodeId::ROOT, name("left")));
    scene.other.names.rename(caller(), from, to, RenameMode::Replace).await.expect("rename");
    assert_eq!(scene.cluster.exclusive_holder(inner), None);
}
