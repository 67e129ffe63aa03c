//! The state of one partition with one block, in the metadata, at the leader, on the disks and at the writers.

use cairn_proto::ids::DiskId;
use cairn_proto::partition_table::PartitionRow;

use super::Movement;

/// The maximum number of disks.
pub(super) const DISKS: usize = 5;

/// A set of disks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Disks(pub(super) u8);

impl Disks {
    pub(super) fn of<'d>(disks: impl IntoIterator<Item = &'d DiskId>) -> Self {
        Self(disks.into_iter().fold(0, |set, disk| set | 1 << disk.0))
    }

    pub(super) fn contains(self, disk: u32) -> bool {
        self.0 >> disk & 1 == 1
    }

    pub(super) fn insert(&mut self, disk: u32) {
        self.0 |= 1 << disk;
    }

    pub(super) fn remove(&mut self, disk: u32) {
        self.0 &= !(1 << disk);
    }

    pub(super) fn or(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub(super) fn and(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    pub(super) fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    pub(super) fn iter(self) -> impl Iterator<Item = u32> {
        (0..DISKS as u32).filter(move |disk| self.contains(*disk))
    }
}

/// A row of the partition table, in terms of the two sets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Row {
    pub(super) current: usize,
    /// The partition is moving to the other set.
    pub(super) is_moving: bool,
    /// Disks that were known to have failed.
    pub(super) without: Disks,
}

/// Converts a row to the production type.
pub(super) fn row(model: &Movement, row: Row) -> PartitionRow {
    let lives = |disk: &u32| !row.without.contains(*disk);
    let disks = |set: usize| model.sets[set].iter().copied().filter(lives).map(DiskId).collect();
    PartitionRow { current: disks(row.current), next: if row.is_moving { disks(1 - row.current) } else { Vec::new() } }
}

/// What a writer is doing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Writer {
    #[default]
    Idle,
    /// The writer has placed its puts according to the row of this epoch.
    Putting {
        epoch: usize,
        confirmed: Disks,
    },
    Referring,
    Removed,
}

/// The current leader's progress with the backfill.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Filling {
    #[default]
    Nothing,
    /// All referenced blocks are queued for the new owners.
    Queued,
    /// The new owners lacked nothing when the leader checked.
    Complete,
}

/// An ex-owner that wants to delete its replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Drop {
    /// The epoch of the table in which the disk is not an owner.
    pub(super) epoch: usize,
    /// The owners in that table that have confirmed the block.
    pub(super) confirmed: Disks,
}

/// The state of the whole model.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Partition {
    /// The row at each epoch. The last one is current.
    pub(super) rows: Vec<Row>,
    /// A quorum of puts from this epoch or a later one is also a quorum of the current row.
    pub(super) since: usize,
    pub(super) queue: Disks,
    pub(super) filling: Filling,
    pub(super) holders: Disks,
    /// Disks that lost their replica.
    pub(super) excused: Disks,
    pub(super) losses: u8,
    /// Disks that have failed permanently.
    pub(super) failed: Disks,
    /// Disks to which a put was sent. The put may arrive at any later time, and more than once.
    pub(super) sent: Disks,
    pub(super) writers: Vec<Writer>,
    /// The newest epoch that each disk knows. It is tracked only if former owners delete.
    pub(super) heard: [usize; DISKS],
    pub(super) drops: [Option<Drop>; DISKS],
    pub(super) was_refused: bool,
    pub(super) was_dropped: bool,
    /// A commit was applied while the block was not on a quorum of the owners, although all failures were known.
    pub(super) was_thin: bool,
}

impl Partition {
    /// Creates a state in which no disk has the block.
    pub(super) fn new(writers: usize) -> Self {
        Self { rows: vec![Row::default()], writers: vec![Writer::Idle; writers], ..Self::default() }
    }

    /// Returns the current epoch.
    pub(super) fn epoch(&self) -> usize {
        self.rows.len() - 1
    }

    /// Returns the current row.
    pub(super) fn now(&self) -> Row {
        self.rows[self.epoch()]
    }

    pub(super) fn is_referenced(&self) -> bool {
        self.writers.contains(&Writer::Referring)
    }

    /// Whether these disks are a write quorum of the current owners.
    pub(super) fn is_on_quorum(&self, model: &Movement, disks: Disks) -> bool {
        let current = PartitionRow { next: Vec::new(), ..row(model, self.now()) };
        current.is_quorum(|disk| disks.contains(disk.0))
    }

    /// Returns whether the last change cancelled a move.
    pub(super) fn was_cancelled(&self) -> bool {
        let [.., before, now] = self.rows[..] else { return false };
        before.is_moving && !now.is_moving && before.current == now.current
    }
}
