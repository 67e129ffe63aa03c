//! One block: what the metadata state, the disks, the writers and the network have of it. What is the same but for
//! the numbers of disks and writers is one state.

use cairn_chunk::block_gc::Replica;
use cairn_meta::block_gc::Watermark;
use cairn_proto::ids::Generation;

/// Disks: three owners, and one that a move makes an owner.
pub(super) const DISKS: usize = 4;
/// Owners of the block; a write quorum is a majority of them.
pub(super) const OWNERS: usize = 3;
/// Most writers.
pub(super) const WRITERS: usize = 2;

/// Where a disk is in the row of the block's partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Role {
    /// It is an owner.
    pub(super) is_current: bool,
    /// It will be one when the move ends.
    pub(super) is_next: bool,
}

impl Role {
    pub(super) fn owns(self) -> bool {
        self.is_current || self.is_next
    }
}

/// What a writer has of the put that it waits for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Put {
    /// The newest generation that it knew when it began.
    pub(super) known: Generation,
    /// Replicas must be so new: a commit was refused.
    pub(super) at_least: Generation,
    /// The table that it goes by, as the number of the last change.
    pub(super) table: u8,
}

/// What a writer is doing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Writer {
    /// It has not begun, or there is no such writer.
    #[default]
    Idle,
    /// It has sent its puts.
    Putting(Put),
    /// Its file refers to the block.
    Referring,
    /// It has removed the file.
    Removed,
}

/// A disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Disk {
    pub(super) role: Role,
    pub(super) replica: Option<Replica>,
    /// What would be left of the replica after a loss of power.
    pub(super) durable: Option<Replica>,
    /// No replica of it counts as older.
    pub(super) base: Generation,
    /// Its program knows no generations and deletes nothing.
    pub(super) is_old: bool,
    /// Its entry in the repair queue: generation that its replica must reach.
    pub(super) repair: Option<Generation>,
    /// A report under way that the replica is whole, and its generation.
    pub(super) reported: Option<Generation>,
    /// For each writer that is putting: the disk has the block, and how old the replica is.
    pub(super) counted: [Option<Generation>; WRITERS],
    /// Its replica rotted after somebody had counted it.
    pub(super) is_excused: bool,
}

impl Disk {
    fn new(is_owner: bool, is_old: bool) -> Self {
        Self {
            role: Role { is_current: is_owner, is_next: false },
            replica: None,
            durable: None,
            base: Generation(1),
            is_old,
            repair: None,
            reported: None,
            counted: [None; WRITERS],
            is_excused: false,
        }
    }

    /// The replica as its server sees it.
    pub(super) fn seen(&self) -> Option<Replica> {
        self.replica.map(|replica| Replica { generation: replica.generation.max(self.base), ..replica })
    }

    /// It has good bytes.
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

/// How far a move of the partition has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Move {
    /// The row is at rest.
    #[default]
    None,
    /// The new owner is in the row.
    Begun,
    /// What files refer to is in the repair queue for the new owner, or on it.
    Queued,
}

/// Everything. Puts in flight are not in it: one may arrive anywhere, at any later time, any number of times, or
/// never, and finds a server that knows any generation that there ever was.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Block {
    pub(super) watermark: Watermark,
    /// The block's record in the state.
    pub(super) condemned: Option<Generation>,
    /// Generations that ever condemned it: their deletes may arrive anywhere, at any later time.
    pub(super) deletes: Generations,
    /// The leader has seen the block without references (where it looks too early).
    pub(super) is_nominated: bool,
    pub(super) disks: [Disk; DISKS],
    pub(super) writers: [Writer; WRITERS],
    /// Anybody has ever sent it.
    pub(super) is_sent: bool,
    /// Replicas that rotted.
    pub(super) rotted: u8,
    pub(super) rebalance: Move,
    /// Moves that have begun.
    pub(super) moves: u8,
    /// Changes of the row so far; the last one that brought an owner.
    pub(super) table: u8,
    pub(super) since: u8,
    /// Repair has made a replica that the deletes of an open record do not touch.
    pub(super) is_revived: bool,
}

impl Block {
    /// Nobody has it.
    pub(super) fn new(old: usize) -> Self {
        Self {
            watermark: Watermark { generation: Generation(1), floor: Generation(1) },
            condemned: None,
            deletes: Generations::default(),
            is_nominated: false,
            disks: std::array::from_fn(|disk| Disk::new(disk < OWNERS, disk < old)),
            writers: [Writer::Idle; WRITERS],
            is_sent: false,
            rotted: 0,
            rebalance: Move::None,
            moves: 0,
            table: 0,
            since: 0,
            is_revived: false,
        }
    }

    pub(super) fn is_referenced(&self) -> bool {
        self.writers.contains(&Writer::Referring)
    }

    /// A majority of the owners, and of the next ones, is among these disks.
    pub(super) fn is_quorum(&self, has: impl Fn(&Disk) -> bool) -> bool {
        let count = |is_owner: fn(&Disk) -> bool| self.disks.iter().filter(|disk| is_owner(disk) && has(disk)).count();
        let is_majority = |count: usize| count > OWNERS / 2;
        is_majority(count(|disk| disk.role.is_current))
            && (self.rebalance == Move::None || is_majority(count(|disk| disk.role.is_next)))
    }

    /// Below this generation replicas may be deleted, or may have been.
    pub(super) fn oldest_that_stays(&self) -> Generation {
        self.condemned.unwrap_or_default().max(self.watermark.floor)
    }

    /// It was condemned, it is gone everywhere, and so is the record.
    pub(super) fn is_collected(&self) -> bool {
        self.condemned.is_none() && self.watermark.floor.0 > 1 && self.disks.iter().all(|disk| disk.replica.is_none())
    }

    /// The same state under the smallest numbering of disks and of writers, of whom there are `writers`.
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
