//! Clones, rollbacks and transfers under quotas. Each one either is refused before its first change, or succeeds.

use std::collections::{BTreeMap, HashSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::memory_cluster::name;
use cairn_client::api::Client;
use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::admin::{AdminReply, AdminRequest};
use cairn_proto::protocol::metadata::{AllocateMode, AttributeChanges, NodeKind, RenameMode};
use cairn_proto::protocol::quotas::{Quota, QuotaRequest, Usage};
use cairn_proto::protocol::snapshots::{Schedule, SnapshotReply, SnapshotRequest, SnapshotsOf, VisibleSnapshot};
use cairn_proto::tunables::Tunables;
use cairn_transfer::{Directory, Error, Progress};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::random_changes::RandomChanges;
use super::site::{Site, data, send_file};
use super::walk::Walked;

const PAGE: u64 = 16 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    Rollback,
    Send,
    File,
}

const WAYS: [Way; 3] = [Way::Rollback, Way::Send, Way::File];

/// The directory `/top/tree`, which is to be turned into a snapshot in one of the ways.
struct Scene {
    site: Site,
    user: Client,
    way: Way,
    tree: Directory,
    /// The directory in which the states are built. For a rollback, it is the tree itself.
    source: Directory,
    snapshots: Vec<VisibleSnapshot>,
}

impl Scene {
    async fn new(way: Way) -> Self {
        let site = Site::start().await;
        site.directory("/top").await;
        let tree = site.directory("/top/tree").await;
        let source = if way == Way::Rollback { tree.clone() } else { site.directory("/source").await };
        Self { user: Client::of(site.user.clone()), site, way, tree, source, snapshots: Vec::new() }
    }

    /// Takes a snapshot of the source.
    async fn record(&mut self) {
        let snapshot = self.site.snapshot(&self.source, &format!("s{}", self.snapshots.len())).await;
        self.snapshots.push(snapshot);
    }

    /// Gives the tree the state of one snapshot, as the base for the other one.
    async fn start_from(&self, index: usize) {
        if self.way != Way::Rollback {
            self.turn_into(index, None).await.expect("the first transfer");
        }
    }

    async fn turn_into(&self, index: usize, base: Option<usize>) -> Result<(), Error> {
        let (Self { site, tree, source, .. }, wanted, progress) = (self, &self.snapshots[index], Progress::default());
        match self.way {
            Way::Rollback => cairn_transfer::roll_back(tree, wanted.id, site, &progress).await.map(drop),
            Way::Send => cairn_transfer::send(source, wanted, tree, site, &progress).await.map(drop),
            Way::File => {
                let file = send_file(source, wanted, base.map(|base| &self.snapshots[base])).await;
                site.receive(&file, tree).await.map(drop)
            }
        }
    }

    /// Tries to turn the tree into the first of two snapshots, and checks the tree. Returns the reason of a refusal.
    async fn attempt(&self) -> Option<String> {
        let Self { site, tree, .. } = self;
        let before = (site.walk_live(tree).await, site.names(tree).await);
        match self.turn_into(0, Some(1)).await {
            Ok(()) => {
                site.walk_live(tree).await.assert_same(&site.walk(&self.source, self.snapshots[0].id).await, "done");
                None
            }
            Err(Error::NoRoom { reason }) => {
                site.walk_live(tree).await.assert_same(&before.0, "refused");
                assert_eq!(site.names(tree).await, before.1);
                Some(reason)
            }
            Err(error) => panic!("{:?}: {error}", self.way),
        }
    }

    async fn assert_refused(&self, command: &str) {
        let reason = self.attempt().await.unwrap_or_else(|| panic!("{:?} needs `{command}`", self.way));
        assert!(reason.contains(&format!("`cairnctl quota set {command}`")), "{:?}: {reason}", self.way);
    }

    async fn limit(&self, path: &str, bytes: Option<u64>, inodes: Option<u64>) {
        let set = QuotaRequest::Set { path: path.into(), quota: Quota { bytes, inodes } };
        self.site.cluster.administer(&AdminRequest::Quota(set)).await.expect("the quota is set");
    }

    async fn fill(&self, parent: InodeId, text: &str, pages: u64) -> InodeId {
        self.site.write(parent, text, 0, data(pages, (pages * PAGE) as usize)).await
    }

    async fn rename(&self, from: (InodeId, &str), to: (InodeId, &str)) {
        self.user.rename((from.0, name(from.1)), (to.0, name(to.1)), RenameMode::NoReplace).await.expect("rename");
    }

    async fn used(&self, directory: InodeId) -> Option<Usage> {
        self.user.usage(directory).await.ok()?.used
    }
}

/// The wanted state has 16 small files, and the present one has a log of 12 pages instead. The log has two names.
async fn with_pages_for_a_log(way: Way) -> Scene {
    let mut scene = Scene::new(way).await;
    let top = scene.source.inode();
    let log = scene.fill(top, "log", 0).await;
    scene.user.link(log, top, name("link")).await.expect("link");
    for number in 0..16 {
        scene.fill(top, &number.to_string(), 1).await;
    }
    scene.record().await;
    for number in 0..16 {
        scene.user.unlink(top, name(&number.to_string())).await.expect("unlink");
    }
    scene.fill(top, "log", 12).await;
    scene.record().await;
    scene.start_from(1).await;
    scene
}

#[tokio::test(start_paused = true)]
async fn only_the_result_has_to_fit_into_a_quota() {
    for (way, path) in WAYS.into_iter().zip(["/top/tree", "/top", "/top/tree"]) {
        let scene = with_pages_for_a_log(way).await;
        scene.limit(path, Some(16 * PAGE - 1), None).await;
        scene.assert_refused(&format!("{path} --bytes {}", 16 * PAGE)).await;
        scene.limit(path, Some(16 * PAGE), None).await;
        assert_eq!(scene.attempt().await, None);
        let beyond = scene.site.copier.create(scene.tree.inode(), name("beyond"), 0o644).await;
        let (_, file) = beyond.expect("inodes are not limited");
        let refused = file.allocate(0, PAGE, AllocateMode::Fill).await;
        assert!(refused.is_err(), "the exemption has ended");
    }
}

#[tokio::test(start_paused = true)]
async fn the_base_need_not_fit_into_a_directory_that_the_transfer_removes() {
    for way in [Way::Send, Way::File] {
        let mut scene = Scene::new(way).await;
        scene.record().await;
        scene.fill(scene.site.mkdir(scene.source.inode(), "ann", 0o755).await, "text", 1).await;
        scene.record().await;
        scene.start_from(1).await;
        scene.user.unlink(scene.site.directory("/top/tree/ann").await.inode(), name("text")).await.expect("unlink");
        scene.limit("/top/tree/ann", None, Some(0)).await;
        assert_eq!(scene.attempt().await, None);
    }
}

#[tokio::test(start_paused = true)]
async fn a_moved_directory_need_not_fit_before_its_files_are_emptied() {
    for way in WAYS {
        let mut scene = Scene::new(way).await;
        let top = scene.source.inode();
        let ann = scene.site.mkdir(top, "ann", 0o755).await;
        let thesis = scene.site.mkdir(ann, "thesis", 0o755).await;
        scene.fill(thesis, "text", 0).await;
        scene.record().await;
        scene.rename((ann, "thesis"), (top, "thesis")).await;
        scene.fill(thesis, "text", 1).await;
        scene.record().await;
        scene.start_from(1).await;
        scene.limit("/top/tree/ann", Some(PAGE - 1), None).await;
        assert_eq!(scene.attempt().await, None);
    }
}

#[tokio::test(start_paused = true)]
async fn the_removal_of_a_link_and_its_directory_needs_no_room() {
    let mut scene = Scene::new(Way::Rollback).await;
    let text = scene.fill(scene.tree.inode(), "text", 2).await;
    scene.record().await;
    let ann = scene.site.mkdir(scene.tree.inode(), "ann", 0o755).await;
    scene.user.link(text, ann, name("link")).await.expect("link");
    scene.limit("/top/tree/ann", Some(PAGE), None).await;
    assert_eq!(scene.attempt().await, None);
}

#[tokio::test(start_paused = true)]
async fn a_rename_is_undone_at_a_full_inode_quota() {
    for way in WAYS {
        let mut scene = Scene::new(way).await;
        let top = scene.source.inode();
        for text in ["1", "2", "3"] {
            scene.fill(top, text, 0).await;
        }
        scene.record().await;
        scene.rename((top, "1"), (top, "one")).await;
        scene.record().await;
        scene.start_from(1).await;
        scene.limit("/top/tree", None, Some(3)).await;
        assert_eq!(scene.attempt().await, None);
    }
}

#[tokio::test(start_paused = true)]
async fn renames_are_undone_above_a_nested_quota_also_for_a_file_with_two_names() {
    for way in WAYS {
        let mut scene = Scene::new(way).await;
        let ann = scene.site.mkdir(scene.source.inode(), "ann's", 0o755).await;
        let thesis = scene.site.mkdir(ann, "thesis", 0o755).await;
        let text = scene.fill(thesis, "text", 4).await;
        scene.user.link(text, ann, name("link")).await.expect("link");
        scene.record().await;
        scene.rename((ann, "thesis"), (ann, "old")).await;
        scene.rename((ann, "link"), (ann, "other")).await;
        scene.record().await;
        scene.start_from(1).await;
        scene.limit("/top/tree/ann's", Some(3 * PAGE), None).await;
        assert_eq!(scene.attempt().await, None);
    }
}

#[tokio::test(start_paused = true)]
async fn a_refusal_quotes_the_path_for_a_shell() {
    let mut scene = Scene::new(Way::Rollback).await;
    let ann = scene.site.mkdir(scene.source.inode(), "ann's", 0o755).await;
    scene.fill(ann, "text", 1).await;
    scene.record().await;
    scene.user.unlink(ann, name("text")).await.expect("unlink");
    scene.record().await;
    scene.limit("/top/tree/ann's", Some(PAGE - 1), None).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    scene.assert_refused(&format!(r"'/top/tree/ann'\''s' --bytes {PAGE}")).await;
}

#[tokio::test(start_paused = true)]
async fn a_clone_is_refused_unless_it_fits() {
    let scene = with_pages_for_a_log(Way::Rollback).await;
    let (source, copy) = (scene.tree.at(scene.snapshots[0].id), scene.site.directory("/copy").await);
    for (bytes, inodes, wanted) in [(16 * PAGE - 1, 17, "--bytes 262144`"), (16 * PAGE, 16, "--inodes 17`")] {
        scene.limit("/copy", Some(bytes), Some(inodes)).await;
        let refused = cairn_transfer::clone(&source, &copy, &Progress::default()).await.expect_err("a refusal");
        assert!(matches!(&refused, Error::NoRoom { reason } if reason.contains(wanted)), "{refused}");
        assert_eq!(scene.site.walk_live(&copy).await.0.len(), 1);
    }
    scene.limit("/copy", Some(16 * PAGE), Some(17)).await;
    cairn_transfer::clone(&source, &copy, &Progress::default()).await.expect("it fits");
}

#[tokio::test(start_paused = true)]
async fn a_transfer_is_refused_unless_its_distinct_blocks_fit_on_the_disks() {
    let (here, there) = (Site::start().await, Site::start().await);
    let source = here.directory("/source").await;
    for (text, seed) in [("first", 1), ("second", 2), ("duplicate", 2)] {
        here.write(source.inode(), text, 0, data(seed, 4 * PAGE as usize)).await;
    }
    let snapshot = here.snapshot(&source, "s").await;
    let file = send_file(&source, &snapshot, None).await;
    for (free, fits) in [(8 * PAGE - 1, false), (8 * PAGE, true)] {
        there.cluster.used_disk_bytes.store((1 << 40) - free, Ordering::SeqCst);
        let (direct, by_file) = (there.directory("/direct").await, there.directory("/by-file").await);
        let sent = cairn_transfer::send(&source, &snapshot, &direct, &there, &Progress::default()).await;
        for outcome in [sent, there.receive(&file, &by_file).await] {
            match outcome {
                Ok(_) => assert!(fits),
                Err(error) => assert!(!fits && error.to_string().contains("at least 131072 bytes"), "{error}"),
            }
        }
        assert_eq!(there.cluster.puts.load(Ordering::SeqCst) > 0, fits);
    }
}

#[tokio::test(start_paused = true)]
async fn a_directory_returns_with_its_quota_and_its_schedule() {
    let mut scene = Scene::new(Way::Rollback).await;
    let top = scene.tree.inode();
    scene.record().await;
    let (ann, bob) = (scene.site.mkdir(top, "ann", 0o755).await, scene.site.mkdir(top, "bob", 0o755).await);
    scene.fill(ann, "text", 2).await;
    scene.record().await;
    let Scene { site, tree, user, .. } = &scene;
    let schedule = Some(Schedule { every_s: 1 << 30, keep_last: 1, hourly: 0, daily: 0, weekly: 0, monthly: 0 });
    let set = SnapshotRequest::SetSchedule { path: b"/top/tree/bob".to_vec(), schedule };
    site.cluster.administer(&AdminRequest::Snapshot(set)).await.expect("the schedule is set");
    site.cluster.create_snapshot("/top/tree/ann", "own").await;
    scene.limit("/top/tree/ann", Some(PAGE), None).await;
    scene.limit("/top/tree/bob", None, Some(9)).await;
    let roll_back = async |snapshot| {
        let progress = Progress::default();
        let (preserved, _) = cairn_transfer::roll_back(tree, snapshot, site, &progress).await.expect("rollback");
        (tree.snapshot(&preserved).await.expect("the previous state").id, progress.warnings())
    };
    let assert_settings = async || {
        let (new_ann, new_bob) = (site.directory("/top/tree/ann").await, site.directory("/top/tree/bob").await);
        assert!(new_ann.inode() != ann && new_bob.inode() != bob);
        let quota = async |of: &Directory| user.usage(of.inode()).await.expect("usage").quota;
        assert_eq!(quota(&new_ann).await, Quota { bytes: Some(PAGE), inodes: None });
        assert_eq!(quota(&new_bob).await, Quota { bytes: None, inodes: Some(9) });
        let list = AdminRequest::Snapshot(SnapshotRequest::List(SnapshotsOf::Number(new_bob.inode())));
        let reply = site.cluster.administer(&list).await;
        assert!(matches!(reply, Ok(AdminReply::Snapshot(SnapshotReply::Snapshots(of, _))) if of.schedule == schedule));
    };

    scene.rename((top, "ann"), (InodeId::ROOT, "moved-out")).await;
    user.remove_directory(top, name("bob")).await.expect("rmdir");
    let (_, warnings) = roll_back(scene.snapshots[1].id).await;
    assert_settings().await;
    assert!(warnings[0].starts_with("ann has returned as a new directory, without its snapshots"), "{warnings:?}");

    let (before_rollback, warnings) = roll_back(scene.snapshots[0].id).await;
    assert!(warnings[0].starts_with("ann has been removed, which affects its quota"), "{warnings:?}");
    roll_back(before_rollback).await;
    assert_settings().await;
}

#[tokio::test(start_paused = true)]
async fn a_replaced_directory_passes_its_quota_on() {
    for way in WAYS {
        let mut scene = Scene::new(way).await;
        let top = scene.source.inode();
        scene.site.mkdir(top, "ann", 0o755).await;
        scene.record().await;
        scene.user.remove_directory(top, name("ann")).await.expect("rmdir");
        scene.site.mkdir(top, "ann", 0o700).await;
        scene.record().await;
        scene.start_from(1).await;
        scene.limit("/top/tree/ann", Some(PAGE), None).await;
        assert_eq!(scene.attempt().await, None);
        let ann = scene.site.directory("/top/tree/ann").await.inode();
        assert_eq!(scene.user.usage(ann).await.expect("usage").quota.bytes, Some(PAGE), "{way:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_check_grows_with_the_changes_and_is_skipped_without_quotas() {
    let mut requests = Vec::new();
    for (directories, has_quota) in [(4, false), (4, true), (40, true)] {
        let mut scene = Scene::new(Way::Rollback).await;
        let (top, mut files) = (scene.tree.inode(), Vec::new());
        for number in 0..directories {
            let directory = scene.site.mkdir(top, &number.to_string(), 0o755).await;
            files.push(scene.fill(directory, "file", 1).await);
        }
        scene.record().await;
        for file in &files[..4] {
            let emptied = AttributeChanges { size: Some(0), ..AttributeChanges::default() };
            scene.user.set_attributes(*file, emptied).await.expect("truncate");
        }
        scene.limit("/top/tree/0", has_quota.then_some(1 << 30), None).await;
        scene.record().await;
        tokio::time::sleep(Duration::from_secs(5)).await;
        let before = scene.site.cluster.requests();
        scene.turn_into(0, None).await.expect("rollback");
        requests.push(scene.site.cluster.requests() - before);
    }
    assert!(requests[0] + 12 <= requests[1] && requests[2] <= requests[1] + 12, "{requests:?}");
}

/// The features that a seed uses.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Variant {
    /// No file has several names, so the forecast is exact.
    Exact,
    HardLinks,
}

/// Makes random changes below a directory, and returns the result.
async fn scramble(scene: &Scene, top: &Directory, rng: &mut StdRng, variant: Variant, count: usize) -> Walked {
    let inodes = scene.site.walk_live(top).await.0.into_values().map(|found| found.attributes);
    let directories = inodes.filter(|found| found.kind == NodeKind::Directory).map(|found| found.inode).collect();
    RandomChanges { rng: StdRng::seed_from_u64(rng.random()), directories }.make(&scene.site.user, count).await;
    let mut seen = HashSet::new();
    for (path, found) in scene.site.walk_live(top).await.0 {
        let (inode, last) = (found.attributes.inode, path.rsplit(|byte| *byte == b'/').next().expect("a name"));
        if variant != Variant::HardLinks && !seen.insert(inode) {
            let last = Name::new(last.to_vec()).expect("a name");
            scene.user.unlink(found.parent, last).await.expect("unlink");
        }
    }
    tokio::time::sleep(Duration::from_secs(3)).await;
    scene.site.walk_live(top).await
}

/// Follows the remedy of each refusal until the operation succeeds. Returns the number of refusals.
async fn run(seed: u64) -> usize {
    eprintln!("seed {seed}");
    if seed % 2 == 1 {
        Tunables { snapshots_per_directory: 64, ..Tunables::small(seed) }
    } else {
        Tunables::PRODUCTION
    }
    .install();
    let variant = [Variant::Exact, Variant::HardLinks, Variant::Exact][(seed / 3 % 3) as usize];
    let (mut scene, rng) = (Scene::new(WAYS[(seed % 3) as usize]).await, &mut StdRng::seed_from_u64(seed));
    for count in [50, 30] {
        scramble(&scene, &scene.source, rng, variant, count).await;
        scene.record().await;
    }
    scene.start_from(1).await;
    let present = scramble(&scene, &scene.tree, rng, variant, 15).await;

    let mut directories = vec![("/top".to_owned(), scene.site.directory("/top").await.inode())];
    for (path, found) in present.0.iter().filter(|(_, found)| found.attributes.kind == NodeKind::Directory) {
        let path = str::from_utf8(path).map(|path| if path == "." { String::new() } else { format!("/{path}") });
        directories.extend(path.map(|path| (format!("/top/tree{path}"), found.attributes.inode)));
    }
    // For each path: the directory, the usage, the limits, and the predicted usage.
    let mut quotas = BTreeMap::new();
    for (path, directory) in directories {
        let used = scene.used(directory).await.map(|used| [used.bytes, used.inodes]).expect("usage");
        let limits = used.map(|used| rng.random_bool(0.5).then(|| rng.random_range(used * 3 / 4..=used * 5 / 4)));
        scene.limit(&path, limits[0], limits[1]).await;
        quotas.insert(path, (directory, used, limits, [None; 2]));
    }
    let mut refusals = 0;
    while let Some(reason) = scene.attempt().await {
        let command = Vec::from_iter(reason.split('`').nth(1).expect("a command").split(' '));
        let (unit, needed) = (usize::from(command[4] == "--inodes"), command[5].parse::<u64>().expect("a number"));
        let (_, _, limits, predicted) = quotas.get_mut(command[3]).unwrap_or_else(|| panic!("{reason}"));
        assert!(predicted[unit].replace(needed).is_none() && limits[unit] < Some(needed), "{reason}");
        limits[unit] = Some(needed);
        scene.limit(command[3], limits[0], limits[1]).await;
        refusals += 1;
    }
    // Removed files count until the clients have reported their last close.
    tokio::time::sleep(Duration::from_secs(3)).await;
    for (path, (directory, before, limits, predicted)) in quotas.into_iter().filter(|_| variant != Variant::HardLinks) {
        let Some(after) = scene.used(directory).await else { continue };
        for (unit, after) in [after.bytes, after.inodes].into_iter().enumerate() {
            assert!(
                after <= limits[unit].unwrap_or(u64::MAX).max(before[unit]),
                "{path}: {after}, {before:?}, {limits:?}"
            );
            if variant == Variant::Exact && predicted[unit].is_some() {
                assert!(predicted[unit] == Some(after) && after > before[unit], "{path}: {predicted:?}, {after}");
            }
        }
    }
    refusals
}

#[tokio::test(start_paused = true)]
async fn random_changes_under_random_quotas_are_refused_or_done_as_predicted() {
    let mut refusals = 0;
    for seed in 0..6 * cairn_testing::scale() as u64 {
        refusals += run(seed).await;
    }
    assert!(refusals > 0);
}
