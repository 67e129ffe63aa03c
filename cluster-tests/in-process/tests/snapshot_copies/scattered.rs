//! Scattered changes of a file are read, written and checked in pages, and the result is as exact as for single ones.

use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::memory_cluster::{caller, name, read_write};
use async_trait::async_trait;
use cairn_proto::ids::{InodeId, SnapshotId, SnapshotUuid};
use cairn_proto::limits::VERIFY_GROUP_BYTES;
use cairn_proto::protocol::metadata::{AllocateMode, AttributeChanges, TimeChange};
use cairn_proto::protocol::snapshots::VisibleSnapshot;
use cairn_proto::tunables::Tunables;
use cairn_transfer::{Directory, Error, Progress, SnapshotAdmin};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::site::{Site, data, send_file};

/// A change of a range: new data, or else an allocation with this mode.
type Edit = (Range<u64>, Option<AllocateMode>);

const PUNCH: Option<AllocateMode> = Some(AllocateMode::Punch);
const PAGE: u64 = 4096;

/// Returns `count` changes of `length` bytes, `distance` bytes apart.
fn spaced(count: u64, length: u64, distance: u64, mode: Option<AllocateMode>) -> Vec<Edit> {
    (0..count).map(|index| (index * distance..index * distance + length, mode)).collect()
}

async fn edit(site: &Site, file: InodeId, edits: Vec<Edit>, seed: u64) {
    let handle = site.user.handles.open(caller(), file, read_write()).await.expect("open");
    let open = site.user.handles.handle(handle).expect("a handle");
    for (range, mode) in edits {
        let (offset, length) = (range.start, range.end - range.start);
        match mode {
            Some(mode) => {
                site.user.updates.allocate(caller(), &open, (offset, length), mode, false).await.expect("fallocate")
            }
            None => {
                let bytes = data(seed << 40 | offset, length as usize);
                site.user.writer.write(caller(), &open, offset, bytes).await.expect("write");
            }
        }
    }
    drop(open);
    site.user.handles.release(handle);
}

/// A directory with the file `images/disk`, and its snapshots before and after some changes of the file.
struct Image {
    site: Site,
    source: Directory,
    file: InodeId,
    old: VisibleSnapshot,
    new: VisibleSnapshot,
}

impl Image {
    async fn new(before: Vec<Edit>, changes: Vec<Edit>) -> Self {
        let site = start().await;
        let source = site.directory("/source").await;
        let file = site.write(site.mkdir(source.inode(), "images", 0o755).await, "disk", 0, data(0, 0)).await;
        edit(&site, file, before, 1).await;
        let old = site.snapshot(&source, "old").await;
        edit(&site, file, changes, 2).await;
        Self { new: site.snapshot(&source, "new").await, site, source, file, old }
    }

    async fn send(&self, snapshot: &VisibleSnapshot, there: &Site, copy: &Directory) -> SnapshotId {
        cairn_transfer::send(&self.source, snapshot, copy, there, &Progress::default()).await.expect("send").snapshot
    }

    async fn roll_back(&self) {
        cairn_transfer::roll_back(&self.source, self.old.id, &self.site, &Progress::default()).await.expect("rollback");
    }

    async fn assert_equal(&self, snapshot: &VisibleSnapshot, there: &Site, copy: &Directory) {
        there.walk_live(copy).await.assert_same(&self.site.walk(&self.source, snapshot.id).await, "copied");
    }

    /// Rolls the changes back, and returns the number of commands that have changed the file's data.
    async fn commands_of_rollback(&self) -> u64 {
        let before = self.site.cluster.attributes(self.file).data_version.0;
        self.roll_back().await;
        self.assert_equal(&self.old, &self.site, &self.source).await;
        self.site.cluster.attributes(self.file).data_version.0 - before
    }
}

/// Starts a site whose pages of extents have their full size.
async fn start() -> Site {
    let site = Site::start().await;
    site.cluster.extents_at_once.store(u32::MAX, Ordering::SeqCst);
    site
}

async fn disk_in(site: &Site, top: InodeId) -> InodeId {
    let images = site.user.lookups.lookup(caller(), top, name("images")).await.expect("lookup");
    site.user.lookups.lookup(caller(), images.inode, name("disk")).await.expect("lookup").inode
}

/// Returns the number of requests that the metadata servers and the chunk servers have received.
fn requests(sites: [&Site; 2]) -> u64 {
    let of = |site: &Site| {
        let cluster = &site.cluster;
        cluster.requests() + cluster.gets.load(Ordering::SeqCst) + u64::from(cluster.puts.load(Ordering::SeqCst))
    };
    sites.into_iter().map(of).sum()
}

/// Returns the requests of a direct transfer, a verification, a transfer through a file, a diff, a clone and a rollback.
async fn requests_of_copies(image: &Image) -> Vec<u64> {
    let (there, progress) = (start().await, Progress::default());
    let Image { site, source, old, new, .. } = image;
    let (direct, by_file) = (there.directory("/direct").await, there.directory("/by-file").await);
    let clone = site.directory("/clone").await;
    image.send(old, &there, &direct).await;
    image.send(old, &there, &by_file).await;
    let mut totals = vec![requests([site, &there])];
    let sent = image.send(new, &there, &direct).await;
    totals.push(requests([site, &there]));
    cairn_transfer::verify(&source.at(new.id), &direct.at(sent), &progress).await.expect("equal trees");
    totals.push(requests([site, &there]));
    there.receive(&send_file(source, new, Some(old)).await, &by_file).await.expect("receive");
    totals.push(requests([site, &there]));
    cairn_transfer::diff(&source.at(old.id), &source.at(new.id)).await.expect("diff");
    totals.push(requests([site, &there]));
    cairn_transfer::clone(&source.at(new.id), &clone, &progress).await.expect("clone");
    totals.push(requests([site, &there]));
    image.roll_back().await;
    totals.push(requests([site, &there]));
    for (snapshot, site, copy) in [(new, &there, &direct), (new, &there, &by_file), (new, site, &clone)] {
        image.assert_equal(snapshot, site, copy).await;
    }
    image.assert_equal(old, site, source).await;
    totals.windows(2).map(|pair| pair[1] - pair[0]).collect()
}

#[tokio::test(start_paused = true)]
async fn scattered_writes_share_their_requests() {
    const SIZE: u64 = 1300 * 2 * PAGE;
    // The second file is sparse, and the third is preallocated.
    for before in [(0..SIZE, None), (SIZE..SIZE + 1, None), (0..SIZE, Some(AllocateMode::Fill))] {
        let mut costs = Vec::new();
        for count in [100, 1300] {
            let image = Image::new(vec![before.clone()], spaced(count, PAGE, 2 * PAGE, None)).await;
            costs.push(requests_of_copies(&image).await);
        }
        assert!(costs[0].iter().zip(&costs[1]).all(|(few, many)| *many < few + 60), "{before:?}: {costs:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_hole_takes_at_most_one_request() {
    let mut costs = Vec::new();
    for count in [50, 650] {
        let image = Image::new(vec![(0..2 << 20, None)], spaced(count, 1000, 2000, PUNCH)).await;
        costs.push(requests_of_copies(&image).await);
    }
    // Within a cluster, holes are shared together with the data around them.
    let limits = [660, 60, 660, 60, 60, 60];
    assert!((0..limits.len()).all(|index| costs[1][index] < costs[0][index] + limits[index]), "{costs:?}");
}

#[tokio::test(start_paused = true)]
async fn only_the_changed_data_is_read_sent_and_stored() {
    for count in [50, 700] {
        let image = Image::new(vec![(0..700 * 3 * PAGE, None)], spaced(count, PAGE, 3 * PAGE, None)).await;
        let (Image { site, source, old, new, .. }, there) = (&image, start().await);
        let (copy, changed) = (there.directory("/copy").await, count * PAGE);
        image.send(old, &there, &copy).await;
        let read = || [site, &there].map(|site| site.cluster.got_bytes.load(Ordering::SeqCst));
        let (before, puts) = (read(), there.cluster.puts.load(Ordering::SeqCst));
        let file = send_file(source, new, Some(old)).await;
        assert!((changed..changed + changed / 20).contains(&(file.len() as u64)), "{} bytes", file.len());
        there.receive(&file, &copy).await.expect("receive");
        let (after, most) = (read(), changed + 4 * VERIFY_GROUP_BYTES as u64);
        assert!((0..2).all(|side| after[side] - before[side] <= most), "{before:?} {after:?}");
        assert!(there.cluster.puts.load(Ordering::SeqCst) - puts <= 3);
        image.roll_back().await;
        assert_eq!(read(), after, "a rollback reads no data");
    }
}

#[tokio::test(start_paused = true)]
async fn one_read_spans_a_gap_of_up_to_a_verification_group() {
    for (gap, reads) in [(VERIFY_GROUP_BYTES as u64, 1), (VERIFY_GROUP_BYTES as u64 + 1, 5)] {
        let image = Image::new(vec![(0..1 << 20, None)], spaced(5, 100, 100 + gap, None)).await;
        let before = image.site.cluster.gets.load(Ordering::SeqCst);
        // In this direction, the changes are ranges of the original block.
        send_file(&image.source, &image.old, Some(&image.new)).await;
        assert_eq!(image.site.cluster.gets.load(Ordering::SeqCst) - before, reads, "a gap of {gap} bytes");
    }
}

#[tokio::test(start_paused = true)]
async fn a_page_takes_one_commit_or_one_copy() {
    Tunables { copy_page_ranges: 8, synced_inline_bytes: 16, ..Tunables::PRODUCTION }.install();
    for (count, pages) in [(8, 1), (9, 2), (16, 2), (17, 3)] {
        let (image, there) = (Image::new(vec![(0..100_000, None)], spaced(count, 50, 99, None)).await, start().await);
        let copy = there.directory("/copy").await;
        image.send(&image.old, &there, &copy).await;
        let file = disk_in(&there, copy.inode()).await;
        let before = there.cluster.attributes(file).data_version.0;
        image.send(&image.new, &there, &copy).await;
        assert_eq!(there.cluster.attributes(file).data_version.0 - before, pages, "commits of {count} ranges");
        assert_eq!(image.commands_of_rollback().await, pages, "copies of {count} ranges");
    }
}

#[tokio::test(start_paused = true)]
async fn a_rollback_rewrites_only_small_gaps() {
    let Tunables { bridged_extents, block_bytes, .. } = Tunables::PRODUCTION;
    let ends = |gap: u64| vec![(0..10, None), (10 + gap..20 + gap, None)];
    for (gap, commands) in [(block_bytes, 1), (block_bytes + 1, 2)] {
        let image = Image::new(vec![(0..2 * block_bytes, None)], ends(gap)).await;
        assert_eq!(image.commands_of_rollback().await, commands, "a gap of {gap} bytes");
    }
    for (extents, commands) in [(bridged_extents as u64, 1), (bridged_extents as u64 + 1, 2)] {
        let image = Image::new(spaced(extents + 2, 10, 1000, None), ends((extents + 1) * 1000 - 10)).await;
        assert_eq!(image.commands_of_rollback().await, commands, "a gap of {extents} extents");
    }
    // A hole costs nothing, whatever its length.
    let image = Image::new(vec![(20 * block_bytes..20 * block_bytes + 1, None)], ends(3 * block_bytes)).await;
    assert_eq!(image.commands_of_rollback().await, 1);
}

#[tokio::test(start_paused = true)]
async fn random_scattered_changes_are_copied_exactly() {
    for seed in 0..12 {
        eprintln!("seed {seed}");
        // A rollback needs room for its own snapshots.
        Tunables { snapshots_per_directory: 16, ..Tunables::small(seed) }.install();
        let mut rng = StdRng::seed_from_u64(seed);
        let mut random = |count: usize, longest: u64| {
            let modes = [None, None, None, PUNCH, PUNCH, Some(AllocateMode::Zero), Some(AllocateMode::Fill)];
            Vec::from_iter((0..count).map(|_| {
                let offset = rng.random_range(0..60_000);
                (offset..offset + rng.random_range(1..longest), modes[rng.random_range(0..modes.len())])
            }))
        };
        let (before, changes) = (random(25, 9000), random(60, 700));
        requests_of_copies(&Image::new(before, changes).await).await;
    }
}

/// An administrator that changes one byte of the copy just before the snapshot of the result.
struct Tampering<'a> {
    site: &'a Site,
    offset: u64,
}

#[async_trait]
impl SnapshotAdmin for Tampering<'_> {
    async fn create(&self, directory: InodeId, text: &str, uuid: SnapshotUuid) -> Result<SnapshotId, Error> {
        if text.starts_with("receiving-result") {
            let file = disk_in(self.site, directory).await;
            let mtime = self.site.user.reader.attributes(caller().request, file).await.expect("stat").mtime;
            let byte = vec![!self.site.cluster.contents(file)[self.offset as usize]];
            let images = self.site.user.lookups.lookup(caller(), directory, name("images")).await.expect("lookup");
            self.site.write(images.inode, "disk", self.offset, byte.into()).await;
            let changes = AttributeChanges { mtime: Some(TimeChange::At(mtime)), ..AttributeChanges::default() };
            self.site.user.updates.set_attributes(caller(), file, changes).await.expect("touch");
        }
        self.site.create(directory, text, uuid).await
    }

    async fn rename(&self, snapshot: SnapshotId, text: &str, uuid: SnapshotUuid) -> Result<(), Error> {
        self.site.rename(snapshot, text, uuid).await
    }

    async fn delete(&self, snapshot: SnapshotId) -> Result<(), Error> {
        self.site.delete(snapshot).await
    }
}

#[tokio::test(start_paused = true)]
async fn one_wrong_byte_in_any_part_of_a_page_is_found() {
    Tunables { copy_page_ranges: 3, ..Tunables::PRODUCTION }.install();
    let modes = [None, PUNCH, None, Some(AllocateMode::Zero), None, None, PUNCH];
    let changes = (0..).zip(modes).map(|(index, mode): (u64, _)| (index * 2000 + 1000..index * 2000 + 2000, mode));
    let image = Image::new(vec![(0..15_000, None)], changes.collect()).await;
    let (Image { site, source, old, new, .. }, progress) = (&image, Progress::default());
    // These are the first and the last byte of each change and of each gap.
    for offset in (0..15).flat_map(|part| [part * 1000, part * 1000 + 999]) {
        let (copy, tampering) = (site.directory(&format!("/copy{offset}")).await, Tampering { site, offset });
        let base = image.send(old, site, &copy).await;
        let sent = cairn_transfer::send(source, new, &copy, &tampering, &progress).await.map(drop);
        image.send(new, site, &copy).await;
        let rolled_back = cairn_transfer::roll_back(&copy, base, &tampering, &progress).await.map(drop);
        for outcome in [sent, rolled_back] {
            let is_found = matches!(&outcome, Err(Error::Differs { what }) if what == "the data of \"images/disk\"");
            assert!(is_found, "byte {offset}: {outcome:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn data_that_has_moved_to_other_blocks_is_read_there() {
    let Image { site, source, old, new, .. } = Image::new(vec![(0..50_000, None)], spaced(20, 100, 999, None)).await;
    let cluster = &site.cluster;
    let reads = cluster.deleted_block_reads.lock().await;
    cluster.snapshots_name_deleted_blocks.store(true, Ordering::SeqCst);
    let move_blocks = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        cluster.snapshots_name_deleted_blocks.store(false, Ordering::SeqCst);
        drop(reads);
    };
    let (file, ()) = tokio::join!(send_file(&source, &new, None), move_blocks);
    assert!(file == send_file(&source, &new, None).await);
    // A block that the file still has, and that no server has, is an error.
    cluster.snapshots_name_deleted_blocks.store(true, Ordering::SeqCst);
    let sent = cairn_transfer::send_to_file(&source, &old, None, Vec::new(), &Progress::default()).await;
    assert!(matches!(sent, Err(Error::Cluster(_))), "{sent:?}");
}

#[tokio::test(start_paused = true)]
async fn a_failed_write_names_its_file() {
    // The path of the second file is too long to be kept in full.
    for (depth, is_whole) in [(4, true), (5, false)] {
        let (site, there, long) = (start().await, start().await, "d".repeat(250));
        let (source, copy) = (site.directory("/source").await, there.directory("/copy").await);
        let mut parent = source.inode();
        for _ in 0..depth {
            parent = site.mkdir(parent, &long, 0o755).await;
        }
        site.write(parent, "disk", 0, data(0, 50_000)).await;
        let snapshot = site.snapshot(&source, "one").await;
        // Without a space reservation, the write is not buffered.
        there.cluster.disks_are_full.store(true, Ordering::SeqCst);
        tokio::time::sleep(Duration::from_secs(2)).await;
        let sent = cairn_transfer::send(&source, &snapshot, &copy, &there, &Progress::default()).await;
        let expected = format!("{}{}disk", if is_whole { "" } else { ".../" }, format!("{long}/").repeat(4));
        assert!(matches!(&sent, Err(Error::Destination { path: Some(path), .. }) if *path == expected), "{sent:?}");
    }
}
