//! Lists the trash and restores from it. The tree under test is `/top/tree`.

use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use cairn_client::api::Client;
use cairn_client::filesystem::shutdown::STORE_TIMEOUT;
use cairn_cluster_tests::harness::Seed;
use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::protocol::metadata::{AttributeChanges, NodeKind, RenameMode, TimeChange};
use cairn_proto::protocol::publication::{Condition, Content, IMPLICIT_LABEL, Publication};
use cairn_proto::protocol::quotas::{Quota, QuotaRequest};
use cairn_proto::protocol::trash::TrashAdminRequest;
use cairn_proto::tunables::Tunables;
use cairn_runtime::boxed;
use cairn_transfer::trash::{self, Options, Removal, Restored, Selection};
use cairn_transfer::{Error, Progress};
use rand::RngExt;
use tokio::time::sleep;

use super::random_changes::RandomChanges;
use super::site::{Site, data};
use super::walk::Walked;
use crate::memory_cluster::{impatient, list_all, look_up, mount, mount_under, name};

pub(super) const TREE: &str = "/top/tree";
/// The size of a file whose data is in a block.
pub(super) const BYTES: usize = 20 << 10;

pub(super) struct Scene {
    pub(super) site: Site,
    pub(super) user: Client,
    pub(super) top: InodeId,
    pub(super) tree: InodeId,
}

pub(super) async fn pass(seconds: u64) {
    sleep(Duration::from_secs(seconds)).await;
}

pub(super) fn since(seconds: u64) -> Options {
    Options { selection: Selection::Since(trash::Moment::Ago(Duration::from_secs(seconds))), ..Options::default() }
}

pub(super) fn to(path: &str) -> Options {
    Options { to: Some(path.into()), ..Options::default() }
}

impl Scene {
    #[boxed]
    pub(super) async fn new() -> Self {
        let site = Site::start().await;
        site.mkdir_with_inheritance("top").await;
        let top = site.directory("/top").await.inode();
        let tree = site.mkdir(top, "tree", 0o751).await;
        let scene = Self { user: Client::of(site.user.clone()), site, top, tree };
        scene.administer(TrashAdminRequest::Set { keep_s: 86_400 }).await;
        scene
    }

    async fn administer(&self, request: TrashAdminRequest) {
        self.site.cluster.administer(&AdminRequest::Trash(request)).await.expect("the request is accepted");
    }

    async fn set_quota(&self, path: &str, quota: Quota) {
        let set = AdminRequest::Quota(QuotaRequest::Set { path: path.into(), quota });
        self.site.cluster.administer(&set).await.expect("the quota is set");
    }

    /// Stores all changes, and waits until the closed files have no registered writer.
    #[boxed]
    pub(super) async fn settle(&self) {
        self.site.user.store_within(STORE_TIMEOUT).await.expect("flush");
        pass(2).await;
    }

    #[boxed]
    pub(super) async fn file(&self, parent: InodeId, text: &str, seed: u64) -> InodeId {
        let file = self.site.write(parent, text, 0, data(seed, BYTES)).await;
        self.settle().await;
        file
    }

    pub(super) async fn unlink(&self, parent: InodeId, text: &str) {
        self.user.unlink(parent, name(text)).await.expect("unlink");
        self.user.sync().await.expect("sync");
    }

    #[boxed]
    async fn walk(&self, path: &str) -> Walked {
        self.site.walk_live(&self.site.directory(path).await).await.without_times_of_directories()
    }

    /// Works like an `rm -rf` of the tree that ends after `count` names. Returns the tree as it was.
    #[boxed]
    pub(super) async fn remove(&self, count: usize) -> Walked {
        let tree = self.walk(TREE).await;
        let below = Vec::from_iter(tree.0.iter().rev().filter(|(path, _)| *path != b".").take(count));
        for (path, found) in below {
            let last = Path::new(std::ffi::OsStr::from_bytes(path)).file_name().expect("a name");
            let last = Name::new(last.as_bytes().to_vec()).expect("a name");
            match found.attributes.kind {
                NodeKind::Directory => self.user.remove_directory(found.parent, last).await.expect("rmdir"),
                _ => self.user.unlink(found.parent, last).await.expect("unlink"),
            }
        }
        if count >= tree.0.len() {
            self.user.remove_directory(self.top, name("tree")).await.expect("rmdir");
        }
        self.settle().await;
        tree
    }

    pub(super) async fn attempt(&self, path: &str, options: Options) -> Result<Restored, Error> {
        trash::restore(&self.site.copier, Path::new(path), &options, &Progress::default()).await
    }

    pub(super) async fn restore(&self, path: &str, options: Options) -> Restored {
        let restored = self.attempt(path, options).await.expect("restore");
        assert!(restored.is_complete(), "{restored:?}");
        restored
    }

    async fn list(&self) -> Vec<Removal> {
        super::trash_search::lines(&self.site.copier, "/", &trash::Filter::default()).await
    }

    #[boxed]
    pub(super) async fn names(&self, path: &str) -> Vec<String> {
        let listed = list_all(&self.site.user, self.site.directory(path).await.inode(), false).await;
        let mut names = Vec::from_iter(listed.into_iter().map(|(_, text)| text).filter(|text| !text.ends_with('.')));
        names.sort();
        names
    }

    #[boxed]
    async fn inode(&self, directory: &str, text: &str) -> InodeId {
        look_up(&self.site.user, self.site.directory(directory).await.inode(), text).await.expect("the file exists")
    }

    pub(super) async fn has_data(&self, directory: &str, text: &str, seed: u64) -> bool {
        self.site.cluster.contents(self.inode(directory, text).await) == data(seed, BYTES)
    }
}

#[tokio::test(start_paused = true)]
async fn random_trees_return_as_they_were() {
    let seed = Seed::new("trash");
    for round in 0..4 * cairn_testing::scale() as u64 {
        let mut rng = seed.rng(round);
        let limits = if round % 2 == 1 { Tunables::small(rng.random()) } else { Tunables::PRODUCTION };
        Tunables { snapshots_per_directory: Tunables::PRODUCTION.snapshots_per_directory, ..limits }.install();
        let count = if round % 4 < 2 { usize::MAX } else { rng.random_range(1..12) };
        eprintln!("round {round} removes {count} names");
        let scene = Scene::new().await;
        let outside = scene.site.mkdir(InodeId::ROOT, "outside", 0o755).await;
        RandomChanges { rng, directories: vec![scene.tree, scene.tree, outside] }.make(&scene.site.user, 120).await;
        scene.settle().await;
        pass(61).await;
        let expected = scene.remove(count).await;

        let forecast = scene.restore(TREE, Options { dry_run: true, ..Options::default() }).await;
        let puts = scene.site.cluster.puts.load(Ordering::SeqCst);
        let restored = scene.restore(TREE, Options::default()).await;
        assert_eq!(restored, forecast);
        assert_eq!(scene.site.cluster.puts.load(Ordering::SeqCst), puts, "the restore has stored a block");
        scene.walk(TREE).await.assert_same(&expected, "restored");
        assert_eq!(restored.entries as usize, count.min(expected.0.len()), "{restored:?}");
        let again = scene.restore(TREE, Options::default()).await;
        assert_eq!((again.entries, again.present), (0, restored.entries), "{again:?}");
        assert_eq!(scene.names("/top").await, ["tree"]);
    }
}

#[tokio::test(start_paused = true)]
async fn an_earlier_removal_is_listed_separately_and_returns_only_on_request() {
    let scene = Scene::new().await;
    for text in ["earlier", "first", "last"] {
        scene.file(scene.tree, text, 1).await;
    }
    pass(60).await;
    scene.unlink(scene.tree, "earlier").await;
    pass(62).await;
    scene.unlink(scene.tree, "first").await;
    pass(55).await;
    scene.remove(usize::MAX).await;
    let lines =
        Vec::from_iter(scene.list().await.into_iter().map(|line| (line.path, line.entries, line.bytes as usize)));
    assert_eq!(lines, [(PathBuf::from("/top/tree/earlier"), 1, BYTES), (PathBuf::from(TREE), 3, 2 * BYTES)]);

    assert_eq!(scene.restore(TREE, Options::default()).await.older, 1);
    assert_eq!(scene.names(TREE).await, ["first", "last"]);
    assert_eq!(scene.restore(TREE, since(100)).await.entries, 0);
    assert_eq!(scene.restore(TREE, since(150)).await.paths, [Path::new("/top/tree/earlier")]);
}

#[tokio::test(start_paused = true)]
async fn removals_from_a_live_directory_return_together_only_without_a_pause() {
    for (pause_ms, expected) in [(800, Some(2)), (1200, None), (20_000, None), (62_000, Some(1))] {
        let scene = Scene::new().await;
        scene.file(scene.tree, "job", 1).await;
        scene.file(scene.tree, "report", 2).await;
        pass(60).await;
        scene.unlink(scene.tree, "job").await;
        sleep(Duration::from_millis(pause_ms)).await;
        scene.unlink(scene.tree, "report").await;
        match scene.attempt(TREE, Options::default()).await {
            Err(Error::SeveralRemovals { last, .. }) if expected.is_none() => {
                assert!(scene.names(TREE).await.is_empty());
                scene.restore(TREE, Options { selection: Selection::Since(trash::Moment::At(last)), ..since(0) }).await;
                assert_eq!(scene.names(TREE).await, ["report"]);
                scene.restore(TREE, since(30)).await;
                assert_eq!(scene.restore(TREE, Options::default()).await.present, 2, "nothing is left to choose");
            }
            outcome => assert_eq!(Some(outcome.expect("restore").entries), expected, "{pause_ms} ms"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_name_returns_with_its_tree_unless_its_directory_gained_another() {
    // How long the file lives, the pause before the tree follows, and whether a rename lies between them.
    for case @ (life, pause, renames, returns) in
        [(9, 11, false, true), (0, 0, false, true), (9, 0, true, false), (55, 7, true, false), (62, 7, true, true)]
    {
        let scene = Scene::new().await;
        scene.file(scene.tree, "a", 1).await;
        scene.file(scene.tree, "older", 2).await;
        pass(15).await;
        scene.site.mkdir(scene.tree, "busy", 0o755).await;
        pass(life).await;
        scene.user.remove_directory(scene.tree, name("busy")).await.expect("rmdir");
        if renames {
            let (old, new) = ((scene.tree, name("a")), (scene.tree, name("b")));
            scene.user.rename(old, new, RenameMode::NoReplace).await.expect("rename");
        }
        // This file returns in spite of the pause, and must not bring the temporary one with it.
        scene.unlink(scene.tree, "older").await;
        pass(pause).await;
        scene.remove(usize::MAX).await;
        let restored = scene.attempt(TREE, Options::default()).await.expect("restore");
        let counts = (restored.entries, restored.older, restored.left_out.len());
        assert_eq!(counts, if returns { (4, 0, 0) } else { (3, 1, 1) }, "{case:?}: {restored:?}");
        assert_eq!(restored.is_complete(), returns, "it went at the same time as the older file: {case:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_taken_name_is_reported_and_every_version_can_go_elsewhere() {
    let scene = Scene::new().await;
    scene.file(scene.tree, "a", 1).await;
    scene.unlink(scene.tree, "a").await;
    scene.file(scene.tree, "a", 2).await;
    scene.file(scene.tree, "new", 3).await;
    scene.user.rename((scene.tree, name("new")), (scene.tree, name("a")), RenameMode::Replace).await.expect("rename");
    scene.settle().await;
    let restored = scene.attempt(TREE, Options::default()).await.expect("restore");
    assert!(!restored.is_complete() && restored.taken == [Path::new("/top/tree/a")], "{restored:?}");
    assert!(scene.has_data(TREE, "a", 3).await);

    scene.restore(TREE, to("/removed")).await;
    assert!(scene.has_data("/removed", "a", 1).await, "a replacement is not the last removal of a directory");
    scene.restore("/top/tree/a", to("/replaced")).await;
    assert!(scene.has_data("/replaced", "a", 2).await);
    scene.restore("/", Options { selection: Selection::Id(scene.list().await[0].id), ..to("/top") }).await;
    assert!(scene.has_data("/top", "a", 1).await);
    let missing = scene.attempt("/top/other", Options::default()).await;
    assert!(matches!(missing, Err(Error::NotInTrash { .. })), "{missing:?}");
}

#[tokio::test(start_paused = true)]
async fn links_are_joined_across_restores_but_never_to_other_bytes() {
    let scene = Scene::new().await;
    let (file, survivor) = (scene.file(scene.tree, "a", 1).await, scene.file(scene.top, "survivor", 2).await);
    scene.user.link(file, scene.tree, name("b")).await.expect("link");
    scene.user.link(survivor, scene.tree, name("c")).await.expect("link");
    let mtime = Some(TimeChange::At(scene.site.cluster.attributes(file).mtime));
    let expected = scene.remove(usize::MAX).await;
    for (path, remaining) in [("/top/tree/a", "it has the entry b"), (TREE, "c has another name")] {
        let purge = trash::select_for_purge(&scene.site.copier, Path::new(path), None).await.expect("select");
        assert_eq!(purge.remaining_files, 1, "{path}: {remaining}");
    }
    scene.restore("/top/tree/a", Options::default()).await;
    assert_eq!(scene.names(TREE).await, ["a"]);
    scene.restore(TREE, Options::default()).await;
    scene.walk(TREE).await.assert_same(&expected, "restored in two steps");
    assert_eq!(scene.inode(TREE, "c").await, survivor);

    let similar = scene.file(scene.site.mkdir(scene.top, "other", 0o755).await, "a", 3).await;
    scene.user.set_attributes(similar, AttributeChanges { mtime, ..AttributeChanges::default() }).await.expect("touch");
    scene.settle().await;
    assert_eq!(scene.attempt(TREE, to("/top/other")).await.expect("restore").taken, [Path::new("/top/other/a")]);
    assert!(scene.has_data("/top/other", "b", 1).await);
}

#[tokio::test(start_paused = true)]
async fn a_file_that_had_a_writer_is_reported_by_every_run() {
    let scene = Scene::new().await;
    let file = scene.user.open(scene.file(scene.tree, "log", 1).await, true).await.expect("open");
    file.write(0, data(2, BYTES)).await.expect("write");
    scene.unlink(scene.tree, "log").await;
    assert_eq!(scene.list().await[0].possibly_incomplete, 1);
    for dry_run in [true, false, false] {
        let restored = scene.attempt(TREE, Options { dry_run, ..Options::default() }).await.expect("restore");
        assert!(
            !restored.is_complete() && restored.possibly_incomplete == [Path::new("/top/tree/log")],
            "{restored:?}"
        );
    }
    assert!(scene.has_data(TREE, "log", 2).await);
}

#[tokio::test(start_paused = true)]
async fn expiry_within_the_period_is_reported() {
    for is_short_lived in [false, true] {
        let scene = Scene::new().await;
        scene.file(scene.tree, "a", 1).await;
        scene.file(scene.tree, "b", 2).await;
        pass(if is_short_lived { 0 } else { 60 }).await;
        scene.administer(TrashAdminRequest::Set { keep_s: 20 }).await;
        scene.unlink(scene.tree, "a").await;
        pass(40).await;
        assert_eq!(scene.list().await, []);
        scene.remove(usize::MAX).await;
        for (options, is_affected) in [(Options::default(), true), (since(100), true), (since(30), false)] {
            let restored = scene.attempt(TREE, options.clone()).await.expect("restore");
            assert_eq!((restored.expired, restored.is_complete()), (is_affected, !is_affected), "{options:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_tree_that_is_newer_than_all_expired_removals_is_complete() {
    for is_newer in [false, true] {
        let scene = Scene::new().await;
        scene.administer(TrashAdminRequest::Set { keep_s: 20 }).await;
        if !is_newer {
            scene.site.mkdir(scene.tree, "new", 0o755).await;
        }
        scene.file(scene.tree, "a", 1).await;
        scene.unlink(scene.tree, "a").await;
        scene.settle().await;
        pass(40).await;
        assert_eq!(scene.list().await, []);
        if is_newer {
            scene.site.mkdir(scene.tree, "new", 0o755).await;
        }
        scene.settle().await;
        scene.remove(usize::MAX).await;
        let restored = scene.attempt("/top/tree/new", Options::default()).await.expect("restore");
        assert_eq!(restored.expired, !is_newer);
        assert!(scene.attempt("/top/tree/new", since(100)).await.expect("restore").expired);
    }
}

#[tokio::test(start_paused = true)]
async fn a_restore_must_fit_and_brings_the_quota_of_its_directory() {
    let scene = Scene::new().await;
    scene.file(scene.tree, "a", 1).await;
    let exceeded = Quota { bytes: Some(4096), inodes: None };
    scene.set_quota(TREE, exceeded).await;
    scene.remove(usize::MAX).await;
    for quota in [exceeded, Quota { bytes: None, inodes: Some(1) }] {
        scene.set_quota("/top", quota).await;
        let refused = scene.attempt(TREE, Options::default()).await;
        assert!(matches!(refused, Err(Error::NoRoom { .. })), "{quota:?}: {refused:?}");
        assert!(scene.names("/top").await.is_empty());
    }
    scene.set_quota("/top", Quota { bytes: None, inodes: Some(2) }).await;
    scene.restore(TREE, Options::default()).await;
    assert_eq!(scene.names("/top").await, ["tree"]);
    assert_eq!(scene.user.usage(scene.inode("/top", "tree").await).await.expect("usage").quota, exceeded);
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_restore_shows_nothing_incomplete_and_can_be_repeated() {
    let scene = Scene::new().await;
    let file = scene.file(scene.site.mkdir(scene.tree, "d", 0o755).await, "a", 1).await;
    scene.user.link(file, scene.tree, name("b")).await.expect("link");
    let (expected, cluster, mut leftovers) = (scene.remove(usize::MAX).await, &scene.site.cluster, 0);
    cluster.latency_ms.store(3, Ordering::SeqCst);
    for commits in 1.. {
        let (victim, progress, path) = (mount(cluster).await, Progress::default(), format!("/top/copy{commits}"));
        let (client, options, end) =
            (Client::of(victim.filesystem.clone()), to(&path), cluster.raft_entries() + commits);
        let interruption = async {
            while cluster.raft_entries() < end {
                sleep(Duration::from_millis(1)).await;
            }
        };
        let outcome = tokio::select! {
            biased;
            outcome = trash::restore(&client, Path::new(TREE), &options, &progress) => Some(outcome.expect("restore")),
            () = interruption => None,
        };
        victim.kill();
        cluster.end(victim.session).await;
        leftovers += u32::from(look_up(&scene.site.user, scene.top, ".cairn-restoring").await.is_some());
        let restored = scene.restore(TREE, options).await;
        assert!(matches!((restored.entries, restored.present), (4, 0) | (0, 3)), "{path}: {restored:?}");
        scene.walk(&path).await.assert_same(&expected, &path);
        assert_eq!(look_up(&scene.site.user, scene.top, ".cairn-restoring").await, None, "{path}");
        if outcome.is_some() {
            break;
        }
    }
    assert!(leftovers > 0, "no restore was interrupted while it was building");
    assert_eq!(scene.list().await.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_directory_of_a_user_is_not_used_for_staging() {
    let scene = Scene::new().await;
    scene.remove(usize::MAX).await;
    scene.site.mkdir(scene.top, ".cairn-restoring", 0o777).await;
    let refused = scene.attempt(TREE, Options::default()).await;
    assert!(matches!(refused, Err(Error::StagingTaken { .. })), "{refused:?}");
    assert_eq!(scene.names("/top").await, [".cairn-restoring"]);
}

#[tokio::test(start_paused = true)]
async fn a_confined_client_restores_only_what_belongs_to_its_directory() {
    let scene = Scene::new().await;
    let outside = scene.file(InodeId::ROOT, "outside", 1).await;
    scene.user.link(outside, scene.tree, name("link")).await.expect("link");
    scene.file(scene.tree, "a", 2).await;
    scene.site.cluster.grant("tenant", "/top", false, (0, u32::MAX)).await;
    scene.remove(usize::MAX).await;
    let tenant = Client::of(mount_under(&scene.site.cluster, "tenant", impatient(true)).await.filesystem);
    let restored = trash::restore(&tenant, Path::new("/tree"), &Options::default(), &Progress::default()).await;
    let restored = restored.expect("restore");
    assert!(!restored.is_complete() && restored.unavailable == [Path::new("/tree/link")], "{restored:?}");
    assert!(scene.has_data(TREE, "a", 2).await);
}

#[tokio::test(start_paused = true)]
async fn a_purge_selects_every_version_and_nothing_else() {
    let scene = Scene::new().await;
    scene.file(scene.tree, "secret", 1).await;
    scene.unlink(scene.tree, "secret").await;
    scene.file(scene.tree, "secret", 2).await;
    scene.file(scene.tree, "secret2", 3).await;
    scene.remove(usize::MAX).await;
    let (client, id) = (&scene.site.copier, scene.list().await.last().map(|tree| tree.id));
    let whole = trash::select_for_purge(client, Path::new("/"), id).await.expect("select");
    let names = Vec::from_iter(whole.entries.into_iter().map(|key| key.name));
    assert_eq!(names, ["secret", "secret2", "secret", "tree"].map(name));
    let purge = trash::select_for_purge(client, Path::new("/top/tree/secret"), None).await.expect("select");
    assert_eq!((purge.entries.len(), purge.bytes as usize), (2, 2 * BYTES));
    assert_eq!((purge.neighbors.entries, whole.neighbors.entries), (1, 0));
    assert_eq!(Vec::from_iter(purge.neighbors.similar), [Path::new("/top/tree/secret2")]);
    scene.administer(TrashAdminRequest::Purge(purge.entries)).await;
    scene.restore(TREE, Options::default()).await;
    assert_eq!(scene.names(TREE).await, ["secret2"]);
}

#[tokio::test(start_paused = true)]
async fn a_restore_needs_no_more_requests_than_a_clone() {
    let (scene, count) = (Scene::new().await, 300 * cairn_testing::scale() as u64);
    for number in 0..count {
        scene.site.write(scene.tree, &format!("f{number}"), 0, data(number, 100)).await;
    }
    scene.settle().await;
    scene.remove(usize::MAX).await;
    let (source, before) = (scene.site.directory("/top").await, scene.site.cluster.requests());
    scene.restore(TREE, Options::default()).await;
    let of_restore = scene.site.cluster.requests() - before;
    let (snapshot, copy) = (scene.site.snapshot(&source, "s").await, scene.site.directory("/top/clone").await);
    let before = scene.site.cluster.requests();
    cairn_transfer::clone(&source.at(snapshot.id), &copy, &Progress::default()).await.expect("clone");
    let of_clone = scene.site.cluster.requests() - before;
    eprintln!("{count} files: {of_restore} requests for the restore, {of_clone} for a clone");
    assert!(of_restore <= of_clone);
}

#[tokio::test(start_paused = true)]
async fn a_file_that_is_removed_right_after_its_close_is_complete_if_it_was_synced() {
    // The client removes a file from a new directory locally. The smaller file is synced inline.
    for (is_new, bytes, is_synced) in
        [(true, BYTES, true), (false, BYTES, true), (true, 8 << 10, true), (true, BYTES, false), (false, BYTES, false)]
    {
        let scene = Scene::new().await;
        scene.walk(TREE).await;
        scene.settle().await;
        let parent = if is_new { scene.site.mkdir(scene.tree, "new", 0o755).await } else { scene.tree };
        scene.site.write(parent, "a", 0, data(1, bytes)).await;
        if is_synced {
            scene.user.sync().await.expect("sync");
        }
        scene.unlink(parent, "a").await;
        let restored = scene.attempt(TREE, Options::default()).await.expect("restore");
        let is_whole = restored.bytes == bytes as u64;
        assert!(restored.is_complete() == is_synced && (is_whole || !is_synced), "{is_new}, {bytes}: {restored:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_file_that_is_replaced_right_after_its_close_is_complete_unless_it_has_a_writer() {
    // The client renames locally in a new directory.
    for case @ (is_new, is_open) in [(true, false), (false, false), (true, true), (false, true)] {
        let scene = Scene::new().await;
        scene.walk(TREE).await;
        scene.settle().await;
        let parent = if is_new { scene.site.mkdir(scene.tree, "new", 0o755).await } else { scene.tree };
        let file = scene.site.write(parent, "a", 0, data(1, BYTES)).await;
        scene.site.write(parent, "b", 0, data(2, BYTES)).await;
        let _writer = if is_open { Some(scene.user.open(file, true).await.expect("open")) } else { None };
        scene.user.sync().await.expect("sync");
        scene.user.rename((parent, name("b")), (parent, name("a")), RenameMode::Replace).await.expect("rename");
        scene.settle().await;
        assert_eq!(scene.list().await[0].possibly_incomplete, u64::from(is_open), "{case:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn files_do_not_return_into_a_directory_of_another_user() {
    let scene = Scene::new().await;
    scene.file(scene.tree, "a", 1).await;
    scene.remove(usize::MAX).await;
    let successor = scene.site.mkdir(scene.top, "tree", 0o777).await;
    for (uid, path, counts) in [(7, TREE, (1, 0)), (7, "/top/tree/a", (1, 0)), (0, TREE, (0, 1))] {
        let changes = AttributeChanges { uid: Some(uid), ..AttributeChanges::default() };
        scene.user.set_attributes(successor, changes).await.expect("chown");
        // The successor is more open than the removed directory.
        assert_eq!(matches!(scene.attempt(path, Options::default()).await, Err(Error::MoreOpen { .. })), uid == 0);
        let restored = scene.attempt(path, Options { widens: true, ..Options::default() }).await.expect("restore");
        assert_eq!((restored.taken.len(), restored.entries), counts, "{restored:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn removed_directories_are_merged_only_if_they_had_the_same_owner() {
    for (uid, names, taken) in [(0, vec!["inner"], 0), (7, vec![], 1)] {
        let scene = Scene::new().await;
        scene.file(scene.site.mkdir(scene.tree, "inner", 0o755).await, "a", 1).await;
        scene.remove(usize::MAX).await;
        let successor = scene.site.mkdir(scene.top, "tree", 0o777).await;
        let changes = AttributeChanges { uid: Some(uid), ..AttributeChanges::default() };
        scene.user.set_attributes(successor, changes).await.expect("chown");
        scene.remove(usize::MAX).await;
        let restored = scene.attempt(TREE, since(100)).await.expect("restore");
        assert_eq!(restored.taken.len(), taken, "{restored:?}");
        assert_eq!(scene.names(TREE).await, names, "{restored:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_files_of_a_live_directory_do_not_go_to_the_owner_of_its_predecessor() {
    for (uid, taken) in [(0, 0), (7, 1)] {
        let scene = Scene::new().await;
        let changes = AttributeChanges { uid: Some(uid), ..AttributeChanges::default() };
        scene.user.set_attributes(scene.tree, changes).await.expect("chown");
        scene.remove(usize::MAX).await;
        let successor = scene.site.mkdir(scene.top, "tree", 0o700).await;
        scene.file(successor, "a", 1).await;
        scene.unlink(successor, "a").await;
        let options = Options { to: Some("/top/copy".into()), ..since(100) };
        let restored = scene.attempt(TREE, options).await.expect("restore");
        let owner = scene.site.cluster.attributes(scene.inode("/top", "copy").await).uid;
        assert_eq!((owner, restored.taken.len()), (0, taken), "{restored:?}");
        assert!(scene.has_data("/top/copy", "a", 1).await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_removal_that_may_have_begun_without_the_trash_returns_with_a_warning() {
    for case @ (removed, pause, warns) in [("old", 0, true), ("old", 2, false), ("new", 0, false)] {
        let (scene, progress) = (Scene::new().await, Progress::default());
        scene.administer(TrashAdminRequest::Set { keep_s: 0 }).await;
        scene.site.mkdir(scene.tree, "old", 0o755).await;
        scene.settle().await;
        scene.administer(TrashAdminRequest::Set { keep_s: 86_400 }).await;
        sleep(Duration::from_millis(100 + 1000 * pause)).await;
        scene.site.mkdir(scene.tree, "new", 0o755).await;
        scene.user.remove_directory(scene.tree, name(removed)).await.expect("rmdir");
        scene.user.sync().await.expect("sync");
        let restored = trash::restore(&scene.site.copier, Path::new(TREE), &Options::default(), &progress).await;
        assert_eq!(restored.expect("restore").is_doubtful, warns, "{case:?}");
        assert_eq!(progress.warnings().concat().contains("only been on"), warns, "{case:?}: {progress:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_excluded_directory_does_not_return_as_complete() {
    let scene = Scene::new().await;
    scene.file(scene.tree, "a", 1).await;
    scene.administer(TrashAdminRequest::Exclude { path: TREE.into(), excluded: true }).await;
    scene.remove(usize::MAX).await;
    assert_eq!(scene.attempt(TREE, Options::default()).await.expect("restore").unavailable, [Path::new(TREE)]);
}

#[tokio::test(start_paused = true)]
async fn the_copy_of_a_file_that_is_still_open_must_fit_beside_it() {
    let scene = Scene::new().await;
    let _open = scene.user.open(scene.file(scene.tree, "a", 1).await, true).await.expect("open");
    scene.unlink(scene.tree, "a").await;
    scene.set_quota(TREE, Quota { bytes: Some(2 * BYTES as u64 - 1), inodes: None }).await;
    let refused = scene.attempt(TREE, Options { dry_run: true, ..Options::default() }).await;
    assert!(matches!(&refused, Err(Error::NoRoom { reason }) if reason.contains("have them open")), "{refused:?}");
}

#[tokio::test(start_paused = true)]
async fn a_removal_from_before_an_exclusion_returns_with_a_warning() {
    let (scene, progress) = (Scene::new().await, Progress::default());
    scene.remove(usize::MAX).await;
    scene.administer(TrashAdminRequest::Exclude { path: "/top".into(), excluded: true }).await;
    let restored = trash::restore(&scene.site.copier, Path::new(TREE), &Options::default(), &progress).await;
    assert!(!restored.expect("restore").is_complete());
    assert!(progress.warnings().concat().contains("earlier removal"), "{progress:?}");
}

#[tokio::test(start_paused = true)]
async fn small_files_that_are_kept_open_return_without_a_commit_each() {
    let (count, mut requests) = (100, Vec::new());
    for is_open in [false, true] {
        let (scene, mut readers) = (Scene::new().await, Vec::new());
        for number in 0..count {
            let file = scene.site.write(scene.tree, &format!("f{number}"), 0, data(number, 100)).await;
            if is_open {
                readers.push(scene.user.open(file, false).await.expect("open"));
            }
        }
        scene.settle().await;
        let (expected, before) = (scene.remove(usize::MAX).await, scene.site.cluster.raft_entries());
        let earlier = scene.site.cluster.requests();
        scene.restore(TREE, Options::default()).await;
        requests.push(scene.site.cluster.requests() - earlier);
        let commits = scene.site.cluster.raft_entries() - before;
        assert!(commits < count, "{commits} commits with {} open files", readers.len());
        scene.walk(TREE).await.assert_same(&expected, "restored");
    }
    assert!(requests[1] < requests[0] + count / 2, "requests for closed and for open files: {requests:?}");
}

#[tokio::test(start_paused = true)]
async fn a_restore_to_another_place_needs_consent_for_wider_access_and_warns_of_a_directory_in_the_place_of_a_file() {
    let scene = Scene::new().await;
    scene.file(scene.site.mkdir(scene.site.mkdir(scene.tree, "private", 0o700).await, "d", 0o755).await, "a", 1).await;
    scene.site.mkdir(InodeId::ROOT, "closed", 0o700).await;
    scene.site.mkdir(InodeId::ROOT, "group", 0o750).await;
    scene.remove(usize::MAX).await;
    for case @ (path, destination, is_wider, is_nested) in [
        ("private/d", "/open", true, false),
        ("private/d", "/group/other", true, false),
        ("private/d", "/closed/d", false, false),
        ("private", "/copy", false, false),
        ("private", "/group", true, false),
        ("private/d/a", "/closed", false, false),
        ("private/d/a", "/closed/a.old", false, true),
    ] {
        let (path, progress) = (Path::new(TREE).join(path), Progress::default());
        let outcome = trash::restore(&scene.site.copier, &path, &to(destination), &progress).await;
        assert_eq!(matches!(outcome, Err(Error::MoreOpen { .. })), is_wider, "{case:?}: {outcome:?}");
        let options = Options { widens: true, ..to(destination) };
        let restored = trash::restore(&scene.site.copier, &path, &options, &progress).await.expect("restore");
        assert_eq!(restored.entries > 0, is_wider, "{case:?}");
        assert_eq!(progress.warnings().concat().contains("/a.old/a"), is_nested, "{case:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn directories_that_were_no_s3_objects_return_as_such() {
    let (scene, implicit) = (Scene::new().await, Bytes::from_static(IMPLICIT_LABEL));
    let publish = |parent, text, condition| {
        let (content, xattrs, label) = (Content::Directory, Vec::new(), implicit.clone());
        let (name, mode, umask) = (name(text), 0o777, 0o022);
        scene.user.publish(Publication { parent, name, content, condition, mode, umask, uid: 0, gid: 0, xattrs, label })
    };
    let outer = publish(scene.tree, "outer", Condition::Absent).await.expect("publish").inode;
    publish(outer, "inner", Condition::Absent).await.expect("publish");
    scene.site.mkdir(outer, "plain", 0o755).await;
    scene.remove(3).await;
    scene.restore("/top/tree/outer", Options::default()).await;
    let outer = scene.inode(TREE, "outer").await;
    for (parent, text, has_label) in [(scene.tree, "outer", true), (outer, "inner", true), (outer, "plain", false)] {
        assert_eq!(publish(parent, text, Condition::Labeled(implicit.clone())).await.is_ok(), has_label, "{text}");
    }
}
