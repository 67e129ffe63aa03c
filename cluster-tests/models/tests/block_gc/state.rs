//! The state of one block in the metadata, on the disks, at the writers and in the network. States that differ only in
//! the numbering of disks and writers count as one.

use cairn_chunk::block_gc::Replica;
use cairn_meta::block_gc::Watermark;
use cairn_proto::ids::Generation;

/// The number of disks: three owners, and one disk that becomes an owner through a move.
pub(super) const DISKS: usize = 4;
/// The number of owners. A write quorum is a majority of them.
pub(super) const OWNERS: usize = 3;
/// The maximum number of writers.
pub(super) const WRITERS: usize = 2;

/// A disk's role in the partition table row of the block.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Role {
    /// The disk is an owner.
    pub(super) is_current: bool,
    /// The disk will be an owner when the move ends.
    pub(super) is_next: bool,
}

impl Role {
    pub(super) fn owns(self) -> bool {
        self.is_current || self.is_next
    }
}

/// A writer's state while it waits for its puts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Put {
    /// The newest generation that the writer knew when it began.
    pub(super) known: Generation,
    /// The minimum generation of the replicas, which is set after a rejected commit.
    pub(super) at_least: Generation,
    /// The version of the partition table that the writer uses.
    pub(super) table: u8,
}

/// What remains of a file that went to the trash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Trashed {
    /// The saved inode exists, so the file can be restored.
    pub(super) is_saved: bool,
    /// The extent and its back-reference exist.
    pub(super) has_extent: bool,
    /// A restored file shares the block.
    pub(super) has_copy: bool,
}

/// What a writer is doing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Writer {
    /// The writer has not begun, or does not exist.
    #[default]
    Idle,
    /// It has sent its puts.
    Putting(Put),
    /// Its file refers to the block.
    Referring,
    /// Its file is in the trash, or has expired and left its extent as garbage.
    Trashed(Trashed),
    /// It has removed the file.
    Removed,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Disk {
    pub(super) role: Role,
    pub(super) replica: Option<Replica>,
    /// The replica as it would be after a power loss.
    pub(super) durable: Option<Replica>,
    /// Every replica on this disk counts as having at least this generation.
    pub(super) base: Generation,
    /// The disk's server runs an old version that has no generations and deletes nothing.
    pub(super) is_old: bool,
    /// The disk's repair queue entry, which holds the generation that the replica must reach.
    pub(super) repair: Option<Generation>,
    /// The generation in an in-flight report that the replica is intact.
    pub(super) reported: Option<Generation>,
    /// For each writer that is putting, the generation of the replica that the disk has confirmed.
    pub(super) counted: [Option<Generation>; WRITERS],
    /// The replica became corrupt after a writer had counted it.
    pub(super) is_excused: bool,
}

impl Disk {
    fn new(is_owner: bool, is_old: bool) -> Self {
        Self { role: Role { is_current: is_owner, is_next: false }, base: Generation(1), is_old, ..Self::default() }
    }

    /// Returns the replica as its server sees it.
    pub(super) fn seen(&self) -> Option<Replica> {
        self.replica.map(|replica| Replica { generation: replica.generation.max(self.base), ..replica })
    }

    /// Returns whether the disk has an intact replica.
    pub(super) fn is_whole(&self) -> bool {
        Replica::has(self.replica).is_some()
    }
}

/// A set of generations below 8.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Generations(u8);

impl Generations {
    pub(super) fn insert(&mut self, generation: Generation) {
        self.0 |= 1 << generation.0;
    }

    pub(super) fn iter(self) -> impl Iterator<Item = Generation> {
        (0..8).filter(move |generation| self.0 >> generation & 1 == 1).map(Generation)
    }
}

/// The progress of a partition move.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Move {
    /// No move is in progress.
    #[default]
    None,
    /// The new owner is in the row.
    Begun,
    /// A referenced block is on the new owner, or in the repair queue for it.
    Queued,
}

/// The state of the whole model. In-flight puts are not tracked. A put may arrive at any disk, at any later time, any
/// number of times or never, and the receiving server may know any generation so far.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Block {
    pub(super) watermark: Watermark,
    /// The generation in the block's record, while the block is condemned.
    pub(super) condemned: Option<Generation>,
    /// The generations at which the block was condemned. Their deletes may arrive at any disk at any later time.
    pub(super) deletes: Generations,
    /// The leader has seen the block unreferenced. Only `Without::CheckAtApply` uses this.
    pub(super) is_nominated: bool,
    pub(super) disks: [Disk; DISKS],
    pub(super) writers: [Writer; WRITERS],
    /// A writer has sent the block at least once.
    pub(super) is_sent: bool,
    /// The number of replicas that have become corrupt.
    pub(super) rotted: u8,
    pub(super) rebalance: Move,
    /// The number of moves that have begun.
    pub(super) moves: u8,
    /// The number of changes to the row so far. `since` is the last change that added an owner.
    pub(super) table: u8,
    pub(super) since: u8,
    /// Repair has created a replica that the deletes of an open record do not remove.
    pub(super) is_revived: bool,
}

impl Block {
    /// Creates a state in which no disk has the block.
    pub(super) fn new(old: usize) -> Self {
        Self {
            watermark: Watermark { generation: Generation(1), floor: Generation(1) },
            disks: std::array::from_fn(|disk| Disk::new(disk < OWNERS, disk < old)),
            ..Self::default()
        }
    }

    pub(super) fn is_referenced(&self) -> bool {
        self.writers.contains(&Writer::Referring) || self.trashed().any(|file| file.has_extent || file.has_copy)
    }

    pub(super) fn trashed(&self) -> impl Iterator<Item = Trashed> {
        self.writers.iter().filter_map(|writer| if let Writer::Trashed(file) = writer { Some(*file) } else { None })
    }

    /// Returns whether `has` holds for `quorum` of the owners and, during a move, of the next owners.
    pub(super) fn is_quorum(&self, quorum: usize, has: impl Fn(&Disk) -> bool) -> bool {
        let count = |is_owner: fn(&Disk) -> bool| self.disks.iter().filter(|disk| is_owner(disk) && has(disk)).count();
        let suffices = |count: usize| count >= quorum;
        suffices(count(|disk| disk.role.is_current))
            && (self.rebalance == Move::None || suffices(count(|disk| disk.role.is_next)))
    }

    /// Returns the generation below which replicas may be deleted, or may have been deleted already.
    pub(super) fn oldest_that_stays(&self) -> Generation {
        self.condemned.unwrap_or_default().max(self.watermark.floor)
    }

    /// Returns whether the block was condemned, all replicas are deleted, and the record is closed.
    pub(super) fn is_collected(&self) -> bool {
        self.condemned.is_none() && self.watermark.floor.0 > 1 && self.disks.iter().all(|disk| disk.replica.is_none())
    }

    /// Returns the smallest equivalent state that renumbering the disks and the first `writers` writers produces.
    pub(super) fn canonical(&self, writers: usize) -> Self {
        const ORDERS: [[usize; WRITERS]; 2] = [[0, 1], [1, 0]];
        let renumbered = |order: &[usize; WRITERS]| {
            let mut same = self.clone();
            same.writers = order.map(|writer| self.writers[writer]);
            for (disk, old) in same.disks.iter_mut().zip(&self.disks) {
                disk.counted = order.map(|writer| old.counted[writer]);
            }
            same.disks.sort_unstable();
            same
        };
        ORDERS[..writers].iter().map(renumbered).min().expect("there is an order")
    }
}
