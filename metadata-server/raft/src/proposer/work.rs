//! Decides whose work a command is, and estimates the time to apply it.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_meta_namespace::command::Action;
use cairn_proto::ids::SessionId;
use cairn_proto::limits::MAX_EXTENTS_PER_MESSAGE;
use cairn_proto::protocol::metadata::Mutation;

use crate::command_counts::operation;

/// The time for a unit of an operation that has not been measured yet.
const FIRST_UNIT_TIME: Duration = Duration::from_micros(30);
/// A measurement counts as at most this multiple of its estimate, because it may include a stall.
const MAX_RISE: u32 = 8;
/// The measurement of a command with this many units has half the weight of that of a very large command.
const HALF_WEIGHT_UNITS: u32 = 8;
/// The assumed length of the extents that a copy finds.
const COPIED_EXTENT_BYTES: u64 = 64 << 10;

/// The commands that keep their order and are charged together.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lane {
    Session(SessionId),
    NewSessions,
    Leader,
}

/// Returns a command's lane, and whether the command may overtake those of other lanes.
pub(super) fn lane_of(action: &Action) -> (Lane, bool) {
    match action {
        Action::Mutate { stamp, .. } | Action::CopyFromSnapshot { stamp, .. } => (Lane::Session(stamp.session), true),
        Action::SetIdle { session, .. }
        | Action::ResumeSession { session, .. }
        | Action::UseClaimed { session, .. } => (Lane::Session(*session), true),
        Action::RevokeLeases { session, .. }
        | Action::ExpireLocks { session }
        | Action::ExpireSession { session }
        | Action::EndSession { session } => (Lane::Session(*session), false),
        Action::OpenSession { .. } | Action::OpenSessionOf { .. } => (Lane::NewSessions, true),
        _ => (Lane::Leader, false),
    }
}

/// The size of a command. The command counts as one unit, and so does each operation, extent or inode that it lists.
#[derive(Clone, Copy)]
pub(super) struct Size {
    operation: &'static str,
    units: u32,
}

impl Size {
    pub(super) fn of(action: &Action) -> Self {
        let units = match action {
            Action::Mutate { mutation, .. } => units(mutation),
            Action::CopyFromSnapshot { source, .. } => 1 + source.offsets.len(),
            _ => 1,
        };
        Self { operation: operation(action), units: units as u32 }
    }
}

fn units(mutation: &Mutation) -> usize {
    let listed: usize = match mutation {
        Mutation::Batch { operations } => operations.iter().map(|logged| units(&logged.mutation)).sum(),
        Mutation::Commit { extents, .. }
        | Mutation::CommitStored { extents, .. }
        | Mutation::CommitMerged { extents, .. }
        | Mutation::Flush { extents, .. } => extents.len(),
        Mutation::CopyRange { length, .. } | Mutation::CopyFromTrash { length, .. } => {
            (length / COPIED_EXTENT_BYTES).min(MAX_EXTENTS_PER_MESSAGE as u64) as usize
        }
        Mutation::LeaseInAdvance { inodes } | Mutation::GiveUpExclusive { inodes } => inodes.len(),
        Mutation::Release { opens } => opens.len(),
        Mutation::Accessed { accesses } | Mutation::AccessedStrictly { accesses } => accesses.len(),
        _ => 0,
    };
    1 + listed
}

/// For each operation, the moving average of the time that a unit takes on this server.
#[derive(Default)]
pub(super) struct UnitTimes(BTreeMap<&'static str, Duration>);

impl UnitTimes {
    pub(super) fn estimate(&self, size: Size) -> Duration {
        self.0.get(size.operation).copied().unwrap_or(FIRST_UNIT_TIME) * size.units
    }

    pub(super) fn record(&mut self, Size { operation, units }: Size, took: Duration) {
        let average = self.0.entry(operation).or_insert(FIRST_UNIT_TIME);
        let measured = (took / units).min(*average * MAX_RISE);
        let weight = f64::from(units) / f64::from(units + HALF_WEIGHT_UNITS) / 2.0;
        // An average that was rounded to zero could never rise again.
        *average = (average.mul_f64(1.0 - weight) + measured.mul_f64(weight)).max(Duration::from_nanos(10));
    }
}

#[cfg(test)]
mod tests {
    use cairn_meta_namespace::test_kit::builders::{ROOT, batch, copy, unlink};

    use super::*;

    #[test]
    fn operations_and_extents_count_as_units() {
        assert_eq!(units(&batch(Default::default(), vec![unlink(ROOT, "a"); 10])), 11);
        let copies = [1, 1 << 20, u64::MAX].map(|length| units(&copy(ROOT, ROOT, 0, length)));
        assert_eq!(copies, [1, 17, 1 + MAX_EXTENTS_PER_MESSAGE]);
    }

    #[test]
    fn estimates_follow_lasting_changes_but_not_a_stall() {
        let (mut times, size) = (UnitTimes::default(), Size { operation: "batch", units: 1000 });
        for took in [1, 900, 30].map(Duration::from_millis) {
            (0..16).for_each(|_| times.record(size, took));
            assert!(times.estimate(size).abs_diff(took) < took / 10);
        }
        times.record(size, Duration::from_secs(10));
        assert!(times.estimate(size) < Duration::from_millis(150));
        assert_eq!(times.estimate(Size::of(&Action::no_op())), FIRST_UNIT_TIME);
    }
}
