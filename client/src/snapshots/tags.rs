//! Gives the inodes of snapshots their own numbers, by adding a tag of 16 bits to those of the cluster. Tag 0 means a
//! live inode, and the highest tag means the `.snapshots` directory of the inode in the lower bits. Every other tag
//! stands for one snapshot in one `.snapshots` directory, or for one `.cairn-trash`. When the tags run low, this module
//! chooses the directories that the kernel should drop. It performs no I/O.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use cairn_proto::ids::{DataVersion, InodeId, SnapshotId};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Attributes, NodeKind};
use cairn_proto::protocol::trash::WITHHELD_INODE;
use cairn_proto::tunables::tunables;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::cluster::{ClientError, MetadataClient};
use crate::handover::{Entry, JournalLink, SavedTag};

/// How long a kernel may cache the names and attributes in snapshots. It notices a deletion after this time.
const TTL: Duration = Duration::from_secs(1);

/// The tags run low when only one in this many is free. The kernel is then asked to release twice as many.
const LOW_SHARE: usize = 8;
/// The longest time that a request waits for the kernel to release a tag. The wait needs a limit, because the caller
/// may hold a kernel lock that the release needs.
const RELEASED_WITHIN: Duration = Duration::from_secs(2);
/// The interval at which a waiting request looks for a free tag.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The cluster's inode numbers have up to this many bits, and a tag takes the remaining ones.
const WIDE_BITS: u32 = 48;
/// A number of up to this many bits gets its tag directly above them, and [`NARROW`] above the tag. The result is below
/// 2^53, up to which the numbers of JavaScript are exact.
const NARROW_BITS: u32 = 36;
const NARROW: u64 = 1 << (NARROW_BITS + u16::BITS);
const SNAPSHOTS_TAG: u16 = u16::MAX;
/// The number of tags that are [usable](is_usable).
const USABLE_TAGS: u16 = 65_503;
/// Stands for a `.cairn-trash` that this mount no longer shows.
const HIDDEN: SnapshotId = SnapshotId(MetadataClient::TRASH.0 - 1);

fn split(number: InodeId) -> (u16, InodeId) {
    let bits = if (NARROW..2 * NARROW).contains(&number.0) { NARROW_BITS } else { WIDE_BITS };
    ((number.0 >> bits) as u16, InodeId(number.0 & ((1 << bits) - 1)))
}

fn join(tag: u16, InodeId(inode): InodeId) -> InodeId {
    let tag = u64::from(tag);
    InodeId(inode | if inode >> NARROW_BITS == 0 { NARROW | (tag << NARROW_BITS) } else { tag << WIDE_BITS })
}

/// Returns whether a tag can stand for a snapshot. With the tags 16 to 31, a wide number would look like a narrow one
/// whose tag is a multiple of 4,096. Neither is used, so a wide number from before a handover never names another file.
fn is_usable(tag: u16) -> bool {
    !(16..32).contains(&tag) && !tag.is_multiple_of(4096) && tag != SNAPSHOTS_TAG
}

/// Returns whether a number belongs to `.snapshots`, to `.cairn-trash`, or to an inode below them.
pub fn is_tagged(number: InodeId) -> bool {
    number.0 >> WIDE_BITS != 0
}

/// If the number is that of a `.snapshots` directory, returns the live directory that contains it.
pub fn owner_of_snapshots(number: InodeId) -> Option<InodeId> {
    let (tag, inode) = split(number);
    (tag == SNAPSHOTS_TAG).then_some(inode)
}

/// Returns whether the client has made the inode up, as `.snapshots` and `WITHHELD`. It has no extended attributes.
pub(super) fn is_made_up(number: InodeId) -> bool {
    let (tag, inode) = split(number);
    tag == SNAPSHOTS_TAG || inode == WITHHELD_INODE
}

/// Returns the number of the `.snapshots` directory in a live directory.
pub(super) fn snapshots_of(directory: InodeId) -> InodeId {
    join(SNAPSHOTS_TAG, directory)
}

/// The meaning of all tags. An unused tag keeps its meaning until the client runs out of tags, so that inode numbers
/// and NFS file handles usually stay valid after the kernel has dropped the inodes.
#[derive(Clone, Debug)]
pub(super) struct Tags(Arc<Mutex<Table>>);

#[derive(Debug, Default)]
struct Table {
    slots: HashMap<u16, Slot>,
    by_meaning: HashMap<(SnapshotId, InodeId), u16>,
    /// The tags without users. The tag of the oldest snapshot is reused first, because that snapshot is the most likely
    /// to have been deleted.
    unused: BTreeSet<(SnapshotId, u16)>,
    /// For each file of the trash that the kernel knows, the data version at its last lookup, and its lookup count.
    removed_files: HashMap<InodeId, (DataVersion, u64)>,
    journal: JournalLink,
    /// The number of uses of all tags so far.
    uses: u64,
    /// Signals that the tags run low.
    shortage: Arc<Notify>,
}

#[derive(Debug)]
struct Slot {
    snapshot: SnapshotId,
    top: InodeId,
    /// The number of [`Tag`] values, plus the kernel's lookup counts of all inodes with this tag.
    users: u64,
    /// The value of `Table::uses` at the last use.
    last_use: u64,
}

/// A use of a tag. The tag keeps its meaning while this value exists.
#[derive(Debug)]
pub(super) struct Tag {
    tags: Tags,
    value: u16,
    pub(super) snapshot: SnapshotId,
    /// The directory in whose `.snapshots` directory the snapshot appears. With the tag of the trash, its number stands
    /// for its `.cairn-trash`.
    pub(super) top: InodeId,
}

/// A `.snapshots` directory or an inode below one, as a kernel sees it.
#[derive(Debug)]
pub struct Node {
    /// The attributes, with the tagged inode number.
    pub attributes: Attributes,
    tag: Option<Tag>,
}

impl Tags {
    /// Creates an empty table, which keeps the meaning of each tag in the journal.
    pub(super) fn new(journal: JournalLink) -> Self {
        Self(Arc::new(Mutex::new(Table { journal, ..Table::default() })))
    }

    /// Returns all tags in ascending order.
    pub(super) fn save(&self) -> Vec<SavedTag> {
        let saved =
            |(&value, &Slot { snapshot, top, users, .. }): (&u16, &Slot)| SavedTag { value, snapshot, top, users };
        let mut tags: Vec<SavedTag> = self.0.lock().slots.iter().map(saved).collect();
        tags.sort_unstable_by_key(|tag| tag.value);
        tags
    }

    /// Takes over the tags of a predecessor.
    pub(super) fn restore(&self, tags: &[SavedTag]) {
        let mut table = self.0.lock();
        *table = Table { journal: table.journal.clone(), shortage: table.shortage.clone(), ..Table::default() };
        for &SavedTag { value, snapshot, top, users } in tags.iter().filter(|tag| is_usable(tag.value)) {
            table.slots.insert(value, Slot { snapshot, top, users, last_use: 0 });
            table.by_meaning.insert((snapshot, top), value);
            if users == 0 {
                table.unused.insert((snapshot, value));
            }
        }
    }

    /// Returns the tag of a snapshot in the `.snapshots` directory of `top`, and assigns one if necessary. Fails with
    /// `NotFound` for a hidden trash.
    pub(super) fn assign(&self, snapshot: SnapshotId, top: InodeId) -> Result<Tag, ClientError> {
        let mut table = self.0.lock();
        if snapshot == MetadataClient::TRASH && table.by_meaning.contains_key(&(HIDDEN, top)) {
            return Err(FsError::NotFound.into());
        }
        let was_low = table.is_low();
        let value = match table.by_meaning.get(&(snapshot, top)) {
            Some(value) => *value,
            None => {
                let value = table.free_tag()?;
                table.by_meaning.insert((snapshot, top), value);
                table.slots.insert(value, Slot { snapshot, top, users: 0, last_use: 0 });
                table.journal.put(Entry::Tag(value, snapshot, top));
                value
            }
        };
        table.acquire(value);
        // A lasting shortage is signaled only once, so that the kernel does not lose the busy entries again and again.
        if table.is_low() && !was_low {
            table.shortage.notify_one();
        }
        Ok(Tag { tags: self.clone(), value, snapshot, top })
    }

    /// Works like [`Self::assign`], but gives the kernel some time to release a tag if none is free.
    pub(super) async fn assign_or_wait(&self, snapshot: SnapshotId, top: InodeId) -> Result<Tag, ClientError> {
        let deadline = Instant::now() + RELEASED_WITHIN;
        loop {
            let assigned = self.assign(snapshot, top);
            if !matches!(assigned, Err(ClientError::NoSpace { .. })) || Instant::now() >= deadline {
                return assigned;
            }
            self.0.lock().shortage.notify_one();
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until the tags run low. Returns the directories whose snapshots have been idle for the longest time.
    pub(super) async fn until_low(&self) -> Vec<InodeId> {
        let shortage = self.0.lock().shortage.clone();
        loop {
            shortage.notified().await;
            let mut table = self.0.lock();
            if table.is_low() {
                return table.idle_directories();
            }
        }
    }

    /// Splits a number into its tag and the cluster's inode number. Fails with `Stale` if the tag has no meaning.
    pub(super) fn resolve(&self, number: InodeId) -> Result<(Tag, InodeId), FsError> {
        let (value, inode) = split(number);
        let (snapshot, top) = self.0.lock().acquire(value).ok_or(FsError::Stale)?;
        let tag = Tag { tags: self.clone(), value, snapshot, top };
        if snapshot == HIDDEN { Err(FsError::Stale) } else { Ok((tag, inode)) }
    }

    /// If the number is that of a `.cairn-trash`, makes its tag stand for a hidden one.
    pub(super) fn hide(&self, number: InodeId) {
        let Ok((tag, inode)) = self.resolve(number) else { return };
        if tag.is_trash() && inode == tag.top {
            let mut table = self.0.lock();
            table.by_meaning.remove(&(tag.snapshot, tag.top));
            table.by_meaning.insert((HIDDEN, tag.top), tag.value);
            table.slots.entry(tag.value).and_modify(|slot| slot.snapshot = HIDDEN);
            table.journal.put(Entry::Tag(tag.value, HIDDEN, tag.top));
        }
    }

    /// Records that the kernel has dropped `lookups` references to an inode.
    pub(super) fn forget(&self, number: InodeId, lookups: u64) {
        let mut table = self.0.lock();
        table.release(split(number).0, lookups);
        match table.removed_files.get_mut(&number) {
            Some((_, count)) if *count > lookups => *count -= lookups,
            Some(_) => _ = table.removed_files.remove(&number),
            None => {}
        }
    }

    /// Fails with `Stale` if a file has entered the trash again with other bytes since the kernel looked it up. Only a
    /// new lookup passes the permissions of the place where it has been removed this time.
    pub(super) fn check_version(&self, number: InodeId, version: DataVersion) -> Result<(), FsError> {
        let has_changed = self.0.lock().removed_files.get(&number).is_some_and(|(known, _)| *known != version);
        if has_changed { Err(FsError::Stale) } else { Ok(()) }
    }
}

impl Table {
    fn limit() -> usize {
        tunables().snapshot_tags.min(USABLE_TAGS).into()
    }

    fn is_low(&self) -> bool {
        self.slots.len() - self.unused.len() + Self::limit() / LOW_SHARE >= Self::limit()
    }

    /// Returns the least recently used directories that together have enough tags to end a shortage. They then count as
    /// used, so that the next call returns others if the kernel cannot release these.
    fn idle_directories(&mut self) -> Vec<InodeId> {
        let mut directories = HashMap::<InodeId, (u64, usize)>::new();
        for slot in self.slots.values().filter(|slot| slot.users > 0) {
            let (last_use, tags) = directories.entry(slot.top).or_default();
            (*last_use, *tags) = (slot.last_use.max(*last_use), *tags + 1);
        }
        let mut by_age = Vec::from_iter(directories.into_iter().map(|(top, (last_use, tags))| (last_use, top, tags)));
        by_age.sort_unstable();
        let (mut idle, mut missing) = (BTreeSet::new(), (2 * Self::limit()).div_ceil(LOW_SHARE));
        for (_, top, tags) in by_age {
            if missing == 0 {
                break;
            }
            idle.insert(top);
            missing = missing.saturating_sub(tags);
        }
        self.uses += 1;
        self.slots.values_mut().filter(|slot| idle.contains(&slot.top)).for_each(|slot| slot.last_use = self.uses);
        Vec::from_iter(idle)
    }

    fn free_tag(&mut self) -> Result<u16, ClientError> {
        let limit = Self::limit();
        let is_new = |value: &u16| is_usable(*value) && !self.slots.contains_key(value);
        if self.slots.len() < limit
            && let Some(value) = (self.slots.len() as u16..SNAPSHOTS_TAG).find(is_new)
        {
            return Ok(value);
        }
        let Some((_, value)) = self.unused.pop_first() else {
            let reason = format!(
                "files of {limit} snapshots or `.cairn-trash` directories are in use, and a client cannot show more; \
                 close such files, or mount the file system again"
            );
            return Err(ClientError::NoSpace { reason });
        };
        if let Some(old) = self.slots.remove(&value) {
            self.by_meaning.remove(&(old.snapshot, old.top));
        }
        Ok(value)
    }

    /// Adds a user to a tag, and returns the meaning of the tag.
    fn acquire(&mut self, value: u16) -> Option<(SnapshotId, InodeId)> {
        let slot = self.slots.get_mut(&value)?;
        self.uses += 1;
        (slot.users, slot.last_use) = (slot.users + 1, self.uses);
        self.unused.remove(&(slot.snapshot, value));
        Some((slot.snapshot, slot.top))
    }

    fn release(&mut self, value: u16, users: u64) {
        let Some(slot) = self.slots.get_mut(&value) else { return };
        slot.users = slot.users.saturating_sub(users);
        if slot.users == 0 {
            self.unused.insert((slot.snapshot, value));
        }
    }
}

impl Tag {
    pub(super) fn is_trash(&self) -> bool {
        self.snapshot == MetadataClient::TRASH
    }

    /// Returns where the attributes of an inode come from. `.cairn-trash` has those of its live directory.
    pub(super) fn source(&self, inode: InodeId) -> Option<SnapshotId> {
        (!self.is_trash() || inode != self.top).then_some(self.snapshot)
    }

    /// Returns the tagged number of an inode of this snapshot.
    pub(super) fn number(&self, inode: InodeId) -> InodeId {
        join(self.value, inode)
    }

    /// Returns the node for attributes that were read in this snapshot.
    pub(super) fn node(&self, attributes: Attributes) -> Node {
        self.tags.0.lock().acquire(self.value);
        let tag = Self { tags: self.tags.clone(), ..*self };
        Node { attributes: Attributes { inode: self.number(attributes.inode), ..attributes }, tag: Some(tag) }
    }
}

impl Drop for Tag {
    fn drop(&mut self) {
        self.tags.0.lock().release(self.value, 1);
    }
}

impl Node {
    /// Returns the node for a `.snapshots` directory.
    pub(super) fn without_snapshot(attributes: Attributes) -> Self {
        Self { attributes, tag: None }
    }

    /// Returns the generation of the inode, which consists of the low bits of the snapshot's ID. It makes the kernel
    /// reject an NFS file handle whose tag has been reused.
    ///
    /// A file can enter the trash again with other bytes, through another hard link. Its data version then keeps the
    /// kernel from giving the new pages to a reader of the old ones.
    pub fn generation(&self) -> u32 {
        match &self.tag {
            Some(tag) if tag.is_trash() && self.attributes.kind == NodeKind::File => {
                self.attributes.data_version.0 as u32
            }
            tag => tag.as_ref().map_or(0, |tag| tag.snapshot.0 as u32),
        }
    }

    /// Returns how long a kernel may cache the name and the attributes.
    pub fn ttl(&self) -> Duration {
        if self.tag.as_ref().is_some_and(Tag::is_trash) { Duration::ZERO } else { TTL }
    }

    /// Records that the kernel is about to receive this node and to increment its lookup count.
    pub fn count_lookup(&self) {
        let Some(tag) = &self.tag else { return };
        let (mut table, Attributes { inode, kind, data_version, .. }) = (tag.tags.0.lock(), self.attributes);
        table.acquire(tag.value);
        if tag.is_trash() && kind == NodeKind::File {
            let count = table.removed_files.get(&inode).map_or(0, |(_, count)| *count);
            table.removed_files.insert(inode, (data_version, count + 1));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_tags_give_distinct_numbers_that_are_below_2_to_the_53_while_those_of_the_cluster_are_small() {
        let (tags, mut numbers) = (Tags::new(JournalLink::default()), BTreeSet::new());
        let assign = |snapshot| tags.assign(SnapshotId(snapshot), InodeId::ROOT);
        let held = Vec::from_iter((0..).map_while(|snapshot| assign(snapshot).ok()));
        assert_eq!(held.len(), usize::from(USABLE_TAGS));
        for inode in [0, 1, (1 << NARROW_BITS) - 1, 1 << NARROW_BITS, (1 << WIDE_BITS) - 1].map(InodeId) {
            for tag in held.iter().map(|tag| tag.value).chain([SNAPSHOTS_TAG]) {
                let number = join(tag, inode);
                assert!(is_tagged(number) && split(number) == (tag, inode) && numbers.insert(number));
                assert!(number.0 < 1 << 53 || inode.0 >= 1 << NARROW_BITS);
            }
            assert!(!is_tagged(inode));
        }
    }

    #[test]
    fn a_wide_number_from_before_a_handover_keeps_its_meaning_or_is_stale() {
        let saved = |value| SavedTag { value, snapshot: SnapshotId(u64::from(value)), top: InodeId::ROOT, users: 1 };
        let tags = Tags::new(JournalLink::default());
        tags.restore(&Vec::from_iter((1..5000).map(saved)));
        for value in 1..100 {
            let found = tags.resolve(InodeId((value << WIDE_BITS) | 7)).map(|(tag, inode)| (tag.snapshot.0, inode.0));
            assert_eq!(found, if (16..32).contains(&value) { Err(FsError::Stale) } else { Ok((value, 7)) });
        }
        assert_eq!(tags.assign(SnapshotId(0), InodeId::ROOT).unwrap().value, 5000);
    }

    #[test]
    fn a_trash_is_hidden_only_through_its_top_and_stays_so_after_a_handover() {
        let (tags, [layer, other]) = (Tags::new(JournalLink::default()), [InodeId(2), InodeId(3)]);
        let [hidden, shown] = [layer, other].map(|top| tags.assign(MetadataClient::TRASH, top).unwrap());
        tags.hide(hidden.number(layer));
        tags.hide(shown.number(layer));
        let successor = Tags::new(JournalLink::default());
        successor.restore(&tags.save());
        for tags in [&tags, &successor] {
            assert_eq!([&hidden, &shown].map(|tag| tags.resolve(tag.number(InodeId(9))).is_ok()), [false, true]);
            assert_eq!([layer, other].map(|top| tags.assign(MetadataClient::TRASH, top).is_ok()), [false, true]);
        }
    }
}
