//! Interruptions, concurrent writers, wrong bases, damaged files and grants never yield a wrong snapshot.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::memory_cluster::{caller, impatient, mount_under, name};
use async_trait::async_trait;
use cairn_client::api::Client;
use cairn_proto::ids::{InodeId, SnapshotId, SnapshotUuid};
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::protocol::metadata::{AttributeChanges, RenameMode, TimeChange, XattrMode};
use cairn_proto::protocol::snapshots::VisibleSnapshot;
use cairn_transfer::{Directory, Error, Manager, Progress, Received, SnapshotAdmin, check_file, send};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::site::{Site, data, send_file};

/// A source with two snapshots. Between them, `kept` is unchanged, `changed` is partly overwritten, and `added` and its
/// identical `twin` are created.
pub(super) struct Setup {
    pub(super) site: Site,
    pub(super) source: Directory,
    pub(super) old: VisibleSnapshot,
    pub(super) new: VisibleSnapshot,
}

impl Setup {
    pub(super) async fn new(file_bytes: usize) -> Self {
        let site = Site::start().await;
        let source = site.directory("/source").await;
        let quiet = site.mkdir(source.inode(), "quiet", 0o755).await;
        site.write(quiet, "kept", 0, data(1, file_bytes)).await;
        site.write(source.inode(), "changed", 0, data(2, file_bytes)).await;
        let old = site.snapshot(&source, "old").await;
        site.write(source.inode(), "changed", 10, data(3, 10)).await;
        for text in ["added", "twin"] {
            let inode = site.write(source.inode(), text, 0, data(4, file_bytes)).await;
            let changes = AttributeChanges { mtime: Some(TimeChange::At(old.created)), ..AttributeChanges::default() };
            site.user.updates.set_attributes(caller(), inode, changes).await.expect("touch");
        }
        Self { new: site.snapshot(&source, "new").await, site, source, old }
    }

    pub(super) async fn send(
        &self,
        snapshot: &VisibleSnapshot,
        to: &Directory,
        admin: &dyn SnapshotAdmin,
    ) -> Result<Received, Error> {
        send(&self.source, snapshot, to, admin, &Progress::default()).await
    }

    pub(super) async fn assert_arrives(&self, to: &Directory) -> Received {
        let received = self.send(&self.new, to, &self.site).await.expect("send");
        let expected = self.site.walk(&self.source, self.new.id).await;
        self.site.walk(to, received.snapshot).await.assert_same(&expected, "sent");
        assert!(!self.site.names(to).await.iter().any(|name| name.starts_with("receiving-")));
        received
    }
}

/// The name of the received snapshot until it has been verified.
pub(super) const RESULT: &str = "receiving-result";
/// The number of different changes that [`tamper`] makes.
pub(super) const TAMPERINGS: usize = 10;

/// Changes the destination, and restores the modification time so that it does not show the change.
pub(super) async fn tamper(site: &Site, top: InodeId, kind: usize) {
    let user = &site.user;
    let find = async |parent, text| user.lookups.lookup(caller(), parent, name(text)).await.expect("lookup");
    let quiet = find(top, "quiet").await;
    let (kept, changed) = (find(quiet.inode, "kept").await, find(top, "changed").await);
    let (added, root) = (find(top, "added").await, user.reader.attributes(caller().request, top).await.expect("stat"));
    match kind {
        0 => drop(site.write(quiet.inode, "kept", 5, data(9, 4)).await),
        1 => drop(site.write(top, "changed", 12, data(9, 4)).await),
        2 => drop(site.write(top, "changed", 2, data(9, 4)).await),
        3 => drop(site.write(top, "changed", 50, data(9, 4)).await),
        4 => drop(site.write(top, "added", 50, data(9, 4)).await),
        5 => drop(site.mkdir(top, "extra", 0o755).await),
        6 => drop(site.mkdir(quiet.inode, "extra", 0o755).await),
        7 => user
            .updates
            .set_xattr(caller(), kept.inode, "user.a".into(), data(9, 1), XattrMode::Any)
            .await
            .expect("setxattr"),
        8 => user
            .names
            .rename(caller(), (top, name("quiet")), (top, name("other")), RenameMode::Replace)
            .await
            .expect("mv"),
        _ => {
            user.names.unlink(caller(), top, name("twin")).await.expect("unlink");
            user.names.link(caller(), added.inode, top, name("twin")).await.expect("link");
        }
    }
    for before in [quiet, kept, changed, added, root] {
        let changes = AttributeChanges { mtime: Some(TimeChange::At(before.mtime)), ..AttributeChanges::default() };
        user.updates.set_attributes(caller(), before.inode, changes).await.expect("touch");
    }
}

/// An administrator that lets something happen when the snapshot with a name is created or gets that name.
pub(super) struct Disturbed<'a> {
    site: &'a Site,
    name: String,
    /// The change that is made just before the snapshot.
    tampering: Option<usize>,
    /// Whether the process seems to end just after the snapshot.
    crashes: bool,
    has_crashed: AtomicBool,
}

impl<'a> Disturbed<'a> {
    pub(super) fn new(site: &'a Site, name: &str, tampering: Option<usize>, crashes: bool) -> Self {
        Self { site, name: name.to_owned(), tampering, crashes, has_crashed: AtomicBool::new(false) }
    }

    fn check_alive(&self) -> Result<(), Error> {
        if self.has_crashed.load(Ordering::SeqCst) { Err(Error::Admin { reason: "crashed".into() }) } else { Ok(()) }
    }
}

#[async_trait]
impl SnapshotAdmin for Disturbed<'_> {
    async fn create(&self, directory: InodeId, name: &str, uuid: SnapshotUuid) -> Result<SnapshotId, Error> {
        if let Some(kind) = self.tampering.filter(|_| name == self.name) {
            tamper(self.site, directory, kind).await;
        }
        let id = self.site.create(directory, name, uuid).await?;
        self.has_crashed.store(self.crashes && name == self.name, Ordering::SeqCst);
        self.check_alive().map(|()| id)
    }

    async fn rename(&self, snapshot: SnapshotId, name: &str, uuid: SnapshotUuid) -> Result<(), Error> {
        if let Some(kind) = self.tampering.filter(|_| name == self.name) {
            tamper(self.site, self.site.directory("/copy").await.inode(), kind).await;
        }
        self.site.rename(snapshot, name, uuid).await?;
        self.has_crashed.store(self.crashes && name == self.name, Ordering::SeqCst);
        self.check_alive()
    }

    async fn delete(&self, snapshot: SnapshotId) -> Result<(), Error> {
        self.check_alive()?;
        self.site.delete(snapshot).await
    }
}

#[tokio::test(start_paused = true)]
async fn a_concurrent_writer_never_yields_a_received_snapshot() {
    let setup = Setup::new(20_000).await;
    let site = &setup.site;
    for kind in 0..TAMPERINGS {
        for has_base in [true, false] {
            let copy = site.directory(&format!("/copy-{kind}-{has_base}")).await;
            if has_base {
                setup.send(&setup.old, &copy, site).await.expect("the base");
            }
            let outcome = setup.send(&setup.new, &copy, &Disturbed::new(site, RESULT, Some(kind), false)).await;
            assert!(matches!(outcome, Err(Error::Differs { .. })), "change {kind}: {outcome:?}");
            assert_eq!(site.names(&copy).await, [if has_base { "old" } else { "receiving-empty" }]);
            let tampered = site.walk_live(&copy).await;
            let preserved = setup.assert_arrives(&copy).await.preserved.expect("the change is preserved");
            let preserved = copy.snapshot(&preserved).await.expect("listed").id;
            site.walk(&copy, preserved).await.assert_same(&tampered, "preserved");
            let (source, progress) = (setup.source.at(setup.new.id), Progress::default());
            let verified = cairn_transfer::verify(&source, &copy.at(preserved), &progress).await;
            assert!(matches!(verified, Err(Error::BadCopy { .. })), "change {kind}: {verified:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_change_after_the_verification_and_a_crash_leave_the_right_snapshot() {
    let setup = Setup::new(100).await;
    let (site, copy) = (&setup.site, setup.site.directory("/copy").await);
    setup.send(&setup.new, &copy, &Disturbed::new(site, "new", Some(0), true)).await.expect_err("a crash");
    let received = copy.snapshot("new").await.expect("the snapshot has its name");
    assert_eq!(received.uuid, setup.new.uuid);
    site.walk(&copy, received.id).await.assert_same(&site.walk(&setup.source, setup.new.id).await, "received");
    assert!(setup.assert_arrives(&copy).await.was_present);
}

#[tokio::test(start_paused = true)]
async fn a_resumed_transfer_does_not_read_the_blocks_that_have_arrived() {
    let setup = Setup::new(5 << 20).await;
    let copy = setup.site.directory("/copy").await;
    setup.send(&setup.old, &copy, &Disturbed::new(&setup.site, RESULT, None, true)).await.expect_err("a crash");
    let resumed = setup.send(&setup.old, &copy, &setup.site).await.expect("send").amount;
    assert_eq!((resumed.bytes, resumed.shared_bytes), (0, 10 << 20));
    assert_eq!(setup.assert_arrives(&copy).await.amount.bytes, (10 << 20) + 10);
}

#[tokio::test(start_paused = true)]
async fn an_unsuitable_destination_is_refused_and_left_unchanged() {
    let Setup { site, source, old, new } = Setup::new(100).await;
    let (full, changes) = (send_file(&source, &old, None).await, send_file(&source, &new, Some(&old)).await);
    let copy = site.directory("/copy").await;
    assert!(matches!(site.receive(&changes, &copy).await, Err(Error::WrongBase { .. })));
    site.write(copy.inode(), "precious", 0, data(0, 1)).await;
    let before = site.walk_live(&copy).await;
    assert!(matches!(site.receive(&full, &copy).await, Err(Error::NoCommonSnapshot)));
    let cloned = cairn_transfer::clone(&source.at(old.id), &copy, &Progress::default()).await;
    assert!(matches!(cloned, Err(Error::NotEmpty)));
    let rolled_back = cairn_transfer::roll_back(&copy, old.id, &site, &Progress::default()).await;
    assert!(matches!(rolled_back, Err(Error::Unrelated)));
    // Neither the name nor the UUID alone makes a snapshot the base.
    site.snapshot(&copy, "old").await;
    assert!(matches!(site.receive(&full, &copy).await, Err(Error::NameTaken { .. })));
    assert!(matches!(site.receive(&changes, &copy).await, Err(Error::WrongBase { .. })));
    site.create(copy.inode(), "other", old.uuid).await.expect("a snapshot");
    assert!(matches!(site.receive(&changes, &copy).await, Err(Error::WrongBase { .. })));
    assert_eq!(site.names(&copy).await, ["old", "other"]);
    site.walk_live(&copy).await.assert_same(&before, "refused");
}

/// Gives a changed send file the right checksums again.
fn seal(file: &mut [u8], original: &[u8]) {
    let (mut at, mut checksum) = (12, [0; 32]);
    while at < file.len() {
        let end = at + 8 + u32::from_le_bytes(original[at..at + 4].try_into().expect("a length")) as usize;
        checksum = blake3::hash(&[&checksum, &file[at + 8..end]].concat()).into();
        file[end..end + 32].copy_from_slice(&checksum);
        at = end + 32;
    }
}

#[tokio::test(start_paused = true)]
async fn damaged_and_malformed_files_are_refused() {
    let Setup { site, source, old, new } = Setup::new(30).await;
    let (full, file) = (send_file(&source, &old, None).await, send_file(&source, &new, Some(&old)).await);
    for place in 0..file.len() {
        let mut damaged = file.clone();
        damaged[place] ^= 1 << (place % 8);
        for bad in [&file[..place], &damaged, &[&file, &file[place..=place]].concat()] {
            assert!(matches!(check_file(bad), Err(Error::BadFile { .. })), "at byte {place}");
        }
    }
    // With right checksums, the damage reaches the decoder. A file that it accepts must not harm other snapshots.
    let (mut rng, mut accepted) = (StdRng::seed_from_u64(1), Vec::new());
    for _ in 0..3000 {
        let mut malformed = file.clone();
        for _ in 0..rng.random_range(1..4) {
            malformed[rng.random_range(0..file.len())] = [0, 1, 251, 253, 255, rng.random()][rng.random_range(0..6)];
        }
        seal(&mut malformed, &file);
        accepted.extend(check_file(&malformed[..]).ok().map(|_| malformed));
    }
    assert!((100..2900).contains(&accepted.len()), "{} files were accepted", accepted.len());
    let expected = site.walk(&source, old.id).await;
    for (number, malformed) in accepted.iter().take(15).enumerate() {
        let copy = site.directory(&format!("/copy{number}")).await;
        let base = site.receive(&full, &copy).await.expect("the base").snapshot;
        let is_new = site.receive(malformed, &copy).await.is_ok_and(|received| !received.was_present);
        assert_eq!(site.names(&copy).await.len(), 1 + usize::from(is_new));
        site.walk(&copy, base).await.assert_same(&expected, "the base");
    }
}

#[tokio::test(start_paused = true)]
async fn a_manager_pulls_with_a_read_only_grant() {
    let (Setup { site, source, old, new }, there) = (Setup::new(20_000).await, Site::start().await);
    site.cluster.grant("reader", "/source", true, (0, u32::MAX)).await;
    site.cluster.grant("user", "/source", true, (1000, 1000)).await;
    there.directory("/vault").await;
    there.cluster.grant("manager", "/vault", false, (0, u32::MAX)).await;
    there.cluster.administer(&AdminRequest::AppointManager { certificate: "manager".into() }).await.expect("appoint");
    let user = Client::of(mount_under(&site.cluster, "user", impatient(true)).await.filesystem);
    assert!(matches!(Directory::open(&user, Path::new("/")).await, Err(Error::NotRoot)));

    let reader = Client::of(mount_under(&site.cluster, "reader", impatient(true)).await.filesystem);
    let manager = Manager(Client::of(mount_under(&there.cluster, "manager", impatient(true)).await.filesystem));
    let (from, progress) = (Directory::open(&reader, Path::new("/")).await.expect("the root"), Progress::default());
    let root = Directory::open(&manager.0, Path::new("/")).await.expect("the root");
    let refused = send(&from, &old, &root, &manager, &progress).await.expect_err("the granted directory");
    assert!(refused.to_string().contains("choose a subdirectory"), "{refused}");
    let to = Directory::open_or_create(&manager.0, Path::new("/copy")).await.expect("mkdir");
    for (text, id) in [("old", old.id), ("new", new.id)] {
        let snapshot = from.snapshot(text).await.expect("listed");
        let received = send(&from, &snapshot, &to, &manager, &progress).await.expect("send");
        there.walk(&to, received.snapshot).await.assert_same(&site.walk(&source, id).await, "pulled");
        let found = manager.directory_of(received.snapshot).await.expect("list").expect("an own snapshot");
        assert_eq!((found.0, found.1.uuid), (to.inode(), snapshot.uuid));
    }
    let (own, uuid) = (to.snapshot("old").await.expect("listed").id, SnapshotUuid(1));
    let foreign = there.snapshot(&there.directory("/vault/other").await, "foreign").await.id;
    for (snapshot, name, reason) in
        [(own, "new", "is in use"), (own, "a/b", "cannot be the name"), (foreign, "x", "deleted")]
    {
        let refused = manager.rename(snapshot, name, uuid).await.expect_err("a refusal").to_string();
        assert!(refused.contains(reason), "{refused}");
    }
    assert_eq!(there.names(&to).await, ["old", "new"]);
}
