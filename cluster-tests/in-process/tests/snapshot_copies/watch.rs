//! The feed of changes: its snapshots, its holds, and the ways in which it ends.

use std::cell::{Cell, RefCell};
use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use cairn_client::api::Client;
use cairn_proto::ids::{InodeId, SnapshotUuid};
use cairn_proto::limits::SESSION_TIMEOUT;
use cairn_proto::protocol::admin::{AdminReply, AdminRequest};
use cairn_proto::protocol::holds::HoldError;
use cairn_proto::protocol::metadata::{RenameMode, XattrMode};
use cairn_proto::protocol::snapshots::{SnapshotReply, SnapshotRequest, SnapshotStatus};
use cairn_transfer::watch::{Exclusion, Feed, Options, Position, Store, TemporarySnapshots, WatchError};
use cairn_transfer::{Error, Progress, SnapshotAdmin};
use tokio::time::sleep;

use super::site::{Site, data};
use crate::memory_cluster::{caller, create_in, impatient, mount, mount_under, mount_with, name, own_directory, sync};

const ROOT: InodeId = InodeId::ROOT;
/// The leader deletes a temporary snapshot without a hold within this time.
pub(super) const CLEANUP: Duration = Duration::from_secs(15);

#[async_trait(?Send)]
impl TemporarySnapshots for Site {
    async fn current(&self, directory: InodeId) -> Result<SnapshotStatus, WatchError> {
        let request = SnapshotRequest::Watch { directory, client: "guest".to_owned() };
        match self.cluster.administer(&AdminRequest::Snapshot(request)).await {
            Ok(AdminReply::Snapshot(SnapshotReply::Created(created))) => Ok(created),
            other => panic!("{other:?}"),
        }
    }
}

/// A cursor in memory.
#[derive(Default)]
pub(super) struct Cursor {
    position: RefCell<Option<Position>>,
    /// Makes the next save fail, and says whether it takes effect first.
    pub(super) crash: Cell<Option<bool>>,
}

impl Cursor {
    pub(super) fn load(&self) -> Option<Position> {
        self.position.borrow().clone()
    }
}

impl Store for Cursor {
    fn save(&self, position: &Position) -> std::io::Result<()> {
        if self.crash.get() != Some(false) {
            self.position.replace(Some(position.clone()));
        }
        self.crash.take().map_or(Ok(()), |_| Err(std::io::Error::other("a crash")))
    }
}

pub(super) fn administered(site: &Site) -> Options<'_> {
    Options { administrator: Some(site), ..Options::default() }
}

async fn begin<'a>(client: &Client, path: &str, options: Options<'a>) -> Feed<'a> {
    let mut feed = Feed::open(client, Path::new(path), None, options).await.expect("open");
    assert_eq!(feed.poll().await.expect("the first poll"), None);
    feed
}

/// Acknowledges the next batch, and returns its changes of names as `OLD>NEW`.
async fn next(feed: &mut Feed<'_>) -> Vec<String> {
    let batch = feed.poll().await.expect("poll").expect("a batch");
    feed.acknowledge().await.expect("acknowledge");
    let text = |path: Option<Vec<u8>>| path.unwrap_or_default().escape_ascii().to_string();
    let names = batch.differences.into_iter().filter(|one| !one.is_modified);
    names.map(|one| format!("{}>{}", text(one.old), text(one.new))).collect()
}

async fn add(site: &Site, parent: InodeId, text: &str) -> InodeId {
    let inode = site.mkdir(parent, text, 0o755).await;
    site.user.writeback.sync_directory(caller()).await.expect("fsync");
    inode
}

#[tokio::test(start_paused = true)]
async fn temporary_snapshots_are_shared_follow_only_changes_and_recall_nothing() {
    let site = Site::start().await;
    let top = add(&site, ROOT, "top").await;
    let mut feed = begin(&site.copier, "/top", administered(&site)).await;
    let first = feed.position().newest().cloned();
    let writer = mount_with(&site.cluster, true).await;
    own_directory(&writer.filesystem, "elsewhere", 0o755).await;
    sleep(CLEANUP).await;
    assert_eq!(begin(&site.copier, "/top", administered(&site)).await.position().newest(), first.as_ref());

    let (file, handle) = create_in(&writer.filesystem, top, "file", 0o644).await;
    sync(&writer.filesystem, handle).await.expect("fsync");
    let holders = || [top, file].map(|inode| site.cluster.exclusive_holder(inode));
    let before = holders();
    assert_eq!(before[1], Some(writer.session));
    assert_eq!(next(&mut feed).await, [">file"]);
    assert_eq!(site.copier.stored_path(top).await, Ok(Some(b"/top".to_vec())));
    assert_eq!(holders(), before);
    let chosen = cairn_transfer::choose(&site.directory("/top").await, None).await.err();
    assert!(matches!(chosen, Some(Error::NoSnapshots)), "a transfer must not send one: {chosen:?}");
}

#[tokio::test(start_paused = true)]
async fn only_a_cursor_keeps_a_temporary_snapshot_of_a_killed_watcher() {
    let (site, cursor) = (Site::start().await, Cursor::default());
    let (top, watcher) = (site.directory("/top").await, mount(&site.cluster).await);
    site.snapshot(&top, "watch-manual").await;
    let client = Client::of(watcher.filesystem.clone());
    let options = Options { store: Some(&cursor), ..administered(&site) };
    begin(&client, "/top", options).await;
    add(&site, top.inode(), "a").await;
    let lost = begin(&client, "/top", administered(&site)).await.position().clone();
    add(&site, top.inode(), "b").await;
    site.current(top.inode()).await.expect("a snapshot that is never held");
    watcher.kill();
    sleep(CLEANUP / 2).await;
    assert_eq!(site.names(&top).await.len(), 4);
    site.cluster.change_leader().await;
    sleep(CLEANUP).await;
    assert_eq!(site.names(&top).await.len(), 3);
    sleep(SESSION_TIMEOUT * 2).await;
    assert_eq!(site.names(&top).await.len(), 2);

    let path = Path::new("/top");
    let polled = Feed::open(&site.copier, path, Some(lost), administered(&site)).await.expect("open").poll().await;
    assert!(matches!(polled, Err(WatchError::Gap)), "{polled:?}");
    let alone = Options { administrator: None, ..options };
    let polled = Feed::open(&site.copier, path, cursor.load(), alone).await.expect("open").poll().await;
    assert!(matches!(polled, Err(WatchError::NoAdministrator)), "{polled:?}");
    let mut feed = Feed::open(&site.copier, path, cursor.load(), options).await.expect("open");
    assert_eq!(next(&mut feed).await, [">a", ">b"]);
    cursor.load().expect("a position").forget(&site.copier).await.expect("forget");
    sleep(CLEANUP).await;
    assert_eq!(site.names(&top).await, ["watch-manual"]);
}

#[tokio::test(start_paused = true)]
async fn a_feed_ends_with_its_directory_or_its_snapshot() {
    let site = Site::start().await;
    let (tree, mut feeds) = (add(&site, ROOT, "tree").await, Vec::new());
    for text in ["moved", "removed"] {
        add(&site, tree, text).await;
    }
    let mut whole = Feed::open(&site.copier, Path::new("/tree"), None, Options::default()).await.expect("open");
    assert!(matches!(whole.poll().await, Err(WatchError::NoSnapshots)));
    let snapshot = site.cluster.create_snapshot("/tree", "one").await;
    assert_eq!(whole.poll().await.expect("poll"), None);
    feeds.push(begin(&site.copier, "/tree/moved", Options::default()).await);
    for options in [administered(&site), Options::default()] {
        feeds.push(begin(&site.copier, "/tree/removed", options).await);
    }
    site.user
        .names
        .rename(caller(), (tree, name("moved")), (ROOT, name("out")), RenameMode::Replace)
        .await
        .expect("rename");
    site.user.names.remove_directory(caller(), tree, name("removed")).await.expect("rmdir");
    add(&site, tree, "removed").await;
    for mut feed in feeds {
        let (polled, saved) = (feed.poll().await, Some(feed.position().clone()));
        assert!(matches!(polled, Err(WatchError::DirectoryGone)), "{saved:?}: {polled:?}");
        let error = Feed::open(&site.copier, Path::new("/tree/removed"), saved, Options::default()).await.err();
        assert!(matches!(error, Some(WatchError::OtherDirectory)), "{error:?}");
    }
    // After a restore of the metadata, another snapshot can have the same ID and name.
    site.rename(snapshot, "one", SnapshotUuid::random()).await.expect("rename");
    assert!(matches!(whole.poll().await, Err(WatchError::Gap)));
}

#[tokio::test(start_paused = true)]
async fn a_read_only_client_sees_only_its_directory_and_needs_the_user_root() {
    let site = Site::start().await;
    let volumes = add(&site, ROOT, "volumes").await;
    let own = add(&site, volumes, "own").await;
    let below = add(&site, own, "below").await;
    site.cluster.create_snapshot("/volumes", "one").await;
    site.cluster.grant("guest", "/volumes/own", true, (0, u32::MAX)).await;
    let guest = Client::of(mount_under(&site.cluster, "guest", impatient(false)).await.filesystem);
    let mut feeds = [begin(&guest, "/", administered(&site)).await, begin(&guest, "/", Options::default()).await];
    let mut inner = begin(&guest, "/below", Options::default()).await;
    add(&site, volumes, "foreign").await;
    add(&site, below, "a").await;
    site.cluster.create_snapshot("/volumes", "two").await;
    site.cluster.create_snapshot("/", "unrelated").await;
    for feed in &mut feeds {
        assert_eq!(next(feed).await, [">below/a"]);
    }
    assert_eq!(site.names(&site.directory("/").await).await, ["unrelated"]);
    assert_eq!(guest.stored_path(below).await, Ok(Some(b"/below".to_vec())));
    assert_eq!(inner.poll().await.expect("poll").expect("a batch").snapshot, b"../.snapshots/two/below");

    site.cluster.grant("user", "/volumes/own", true, (5, 5)).await;
    let user = Client::of(mount_under(&site.cluster, "user", impatient(false)).await.filesystem);
    let error = Feed::open(&user, Path::new("/"), None, Options::default()).await.err();
    assert!(matches!(error, Some(WatchError::Other(Error::NotRoot))), "{error:?}");
}

#[tokio::test(start_paused = true)]
async fn uploads_and_the_snapshots_of_transfers_are_skipped_and_a_rollback_is_a_change() {
    let site = Site::start().await;
    let top = site.directory("/top").await;
    let first = site.snapshot(&top, "one").await.id;
    let mut feed = begin(&site.copier, "/top", Options::default()).await;
    let uploads = add(&site, top.inode(), ".cairn-uploads").await;
    for parent in [uploads, top.inode()] {
        site.write(parent, "object", 0, data(0, 5)).await;
    }
    site.create(top.inode(), "receiving-start", SnapshotUuid(0xca17_0000_0001_8000 << 64)).await.expect("create");
    assert_eq!(feed.poll().await.expect("poll"), None);
    site.snapshot(&top, "two").await;
    assert_eq!(next(&mut feed).await, [">object"]);
    let (from, to) = ((uploads, name("object")), (top.inode(), name("object")));
    site.user.names.rename(caller(), from, to, RenameMode::Replace).await.expect("rename");
    site.snapshot(&top, "three").await;
    assert_eq!(next(&mut feed).await, ["object>", ">object"]);
    cairn_transfer::roll_back(&top, first, &site, &Progress::default()).await.expect("rollback");
    site.snapshot(&top, "four").await;
    assert_eq!(next(&mut feed).await, ["object>"]);
}

#[tokio::test(start_paused = true)]
async fn a_restored_tree_is_added_only_when_it_is_complete() {
    let site = Site::start().await;
    let top = add(&site, ROOT, "top").await;
    add(&site, add(&site, top, "other").await, "b").await;
    let mut feed = begin(&site.copier, "/top", administered(&site)).await;
    let staging = add(&site, top, ".cairn-restoring").await;
    let tree = add(&site, staging, "tree").await;
    assert_eq!(next(&mut feed).await, [""; 0]);
    for (from, to, text) in [(staging, top, "tree"), (top, tree, "other")] {
        site.user
            .names
            .rename(caller(), (from, name(text)), (to, name(text)), RenameMode::Replace)
            .await
            .expect("rename");
    }
    add(&site, tree, "a").await;
    assert_eq!(next(&mut feed).await, ["other>", "other/b>", ">tree", ">tree/a", ">tree/other", ">tree/other/b"]);
}

#[tokio::test(start_paused = true)]
async fn a_certificate_serves_eight_watchers_that_all_lag_differently() {
    let site = Site::start().await;
    let top = add(&site, ROOT, "top").await;
    for number in 0..8 {
        let mut feed = begin(&site.copier, "/top", administered(&site)).await;
        add(&site, top, &format!("a{number}")).await;
        feed.poll().await.expect("poll").expect("a batch");
        add(&site, top, &format!("b{number}")).await;
    }
    let polled =
        Feed::open(&site.copier, Path::new("/top"), None, administered(&site)).await.expect("open").poll().await;
    assert!(matches!(polled, Err(WatchError::Hold(HoldError::TooManyInDirectory { .. }))), "{polled:?}");
}

/// Writes a file, and waits until the client has stored it.
async fn store(site: &Site, parent: InodeId, text: &str, seed: u64) -> InodeId {
    let inode = site.write(parent, text, 0, data(seed, 5)).await;
    sleep(Duration::from_secs(5)).await;
    inode
}

async fn rename(site: &Site, from: (InodeId, &str), to: (InodeId, &str)) {
    let [from, to] = [from, to].map(|(parent, text)| (parent, name(text)));
    site.user.names.rename(caller(), from, to, RenameMode::Replace).await.expect("rename");
    site.user.writeback.sync_directory(caller()).await.expect("fsync");
}

#[tokio::test(start_paused = true)]
async fn a_pattern_matches_names_at_any_depth_or_paths_from_the_top() {
    let site = Site::start().await;
    let top = add(&site, ROOT, "top").await;
    let src = add(&site, top, "src").await;
    store(&site, add(&site, top, "out").await, "a.o", 0).await;
    store(&site, src, "out", 0).await;
    for (pattern, expected) in [
        ("out", ">src"),
        ("out/", ">src >src/out"),
        ("/out", ">src >src/out"),
        ("./*/o?t", ">out >out/a.o >src"),
        ("*.[a-o]", ">out >src >src/out"),
        ("out/**", ">out >src >src/out"),
        ("**/src/**/out", ">out >out/a.o >src"),
        ("ou", ">out >out/a.o >src >src/out"),
    ] {
        let excluded = [pattern.parse().expect(pattern)];
        let options = Options { initial: true, excluded: &excluded, ..administered(&site) };
        let mut feed = Feed::open(&site.copier, Path::new("/top"), None, options).await.expect("open");
        assert_eq!(next(&mut feed).await.join(" "), expected, "{pattern}");
    }
    for wrong in ["", ".", "/", "../a", "[a", "a**", "!a"] {
        assert!(wrong.parse::<Exclusion>().is_err(), "{wrong}");
    }
}

#[tokio::test(start_paused = true)]
async fn excluded_changes_make_no_batch_and_hide_no_other_change() {
    let site = Site::start().await;
    let top = add(&site, ROOT, "top").await;
    let excluded = ["out", "a/gen"].map(|text| text.parse().expect(text));
    let mut feed = begin(&site.copier, "/top", Options { excluded: &excluded, ..administered(&site) }).await;
    let before = feed.position().newest().cloned();
    let out = add(&site, top, "out").await;
    let object = store(&site, out, "object", 0).await;
    site.user.names.link(caller(), object, out, name("link")).await.expect("link");
    add(&site, add(&site, out, "a").await, "gen").await;
    assert_eq!(feed.poll().await.expect("poll"), None);
    assert_ne!(feed.position().newest(), before.as_ref(), "the cursor advances");
    store(&site, out, "object", 1).await;
    assert_eq!(feed.poll().await.expect("poll"), None, "all names of the file are excluded");

    site.user.names.link(caller(), object, top, name("visible")).await.expect("link");
    rename(&site, (out, "a"), (top, "a")).await;
    assert_eq!(next(&mut feed).await, [">a", ">visible"]);
    store(&site, out, "object", 2).await;
    let batch = feed.poll().await.expect("poll").expect("a batch");
    assert_eq!(Vec::from_iter(batch.differences.into_iter().map(|one| one.new)), [Some(b"visible".to_vec())]);
    feed.acknowledge().await.expect("acknowledge");
    for (from, to, expected) in
        [("a", "b", &["a>b", ">b/gen"][..]), ("b", "c", &["b>c"]), ("c", "a", &["c>a", "c/gen>"])]
    {
        rename(&site, (top, from), (top, to)).await;
        assert_eq!(next(&mut feed).await, expected);
    }
    rename(&site, (top, "a"), (out, "a")).await;
    assert_eq!(next(&mut feed).await, ["a>"]);
    site.user.updates.set_xattr(caller(), top, "user.a".into(), "b".into(), XattrMode::Any).await.expect("setxattr");
    assert_eq!(next(&mut feed).await, [""; 0], "the attributes of a directory are more than a trace");
}

#[tokio::test(start_paused = true)]
async fn the_snapshot_of_a_moved_directory_is_found_from_its_new_place() {
    let site = Site::start().await;
    let tree = add(&site, ROOT, "tree").await;
    let (top, deeper) = (add(&site, tree, "top").await, add(&site, tree, "deeper").await);
    site.cluster.create_snapshot("/tree", "one").await;
    let mut feed = begin(&site.copier, "/tree/top", Options::default()).await;
    rename(&site, (tree, "top"), (deeper, "moved")).await;
    assert_eq!(feed.poll().await.expect("poll"), None);
    assert_eq!(site.copier.stored_path(top).await, Ok(Some(b"/tree/deeper/moved".to_vec())));
    let batch = feed.after_move(None).await.expect("a move").expect("a batch");
    assert_eq!((&batch.snapshot[..], batch.differences.len()), (&b"../../.snapshots/one/top"[..], 1));
}
