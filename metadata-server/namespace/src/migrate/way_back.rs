//! Records whether an upgrade may still be rolled back. The leader opens the way back before it migrates. The first
//! command that a rollback would lose, or that could damage the blocks of the earlier metadata, closes it for good.

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::RequestId;
use cairn_proto::protocol::metadata::{Mutation, OpenMode};

use super::rules::{FORMAT, format};
use crate::command::{Action, Command, TrashChange};
use crate::keys::Counter;
use crate::read;
use crate::state::State;
use crate::storage::{ReadView, StorageError};

/// What a state, or a state with the commands that follow it, says about a rollback.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WayBack {
    /// The migration has not begun, so all commands are those of the earlier release.
    Unopened,
    /// A rollback loses nothing.
    Open,
    /// A rollback is no longer possible.
    Closed,
}

impl WayBack {
    /// Reads a state.
    pub fn of(view: &dyn ReadView) -> Result<Self, StorageError> {
        Ok(match until(view)? {
            Some(_) => Self::Open,
            None if format(view)? < Some(FORMAT) => Self::Unopened,
            None => Self::Closed,
        })
    }

    /// Predicts the effect of a command without applying it, because the migration itself may be what has failed.
    #[must_use]
    pub fn after(self, command: &Command) -> Self {
        match (self, &command.action) {
            (Self::Closed, _) | (_, Action::SetWayBack { until_s: 0 }) => Self::Closed,
            (_, Action::SetWayBack { .. }) => Self::Open,
            (Self::Unopened, Action::RaiseFeatureLevel { level: FORMAT.. }) => Self::Closed,
            (Self::Open, _) if is_irreversible(command) => Self::Closed,
            _ => self,
        }
    }
}

/// Returns the time at which the leader closes the way back, or `None` unless it is open.
pub fn until(view: &dyn ReadView) -> Result<Option<Timestamp>, StorageError> {
    let until_s = read::counter(view, Counter::WayBackUntil, 0)?;
    Ok((until_s > 0).then(|| Timestamp { seconds: until_s.cast_signed(), nanos: 0 }))
}

/// Applies [`Action::SetWayBack`].
pub(crate) fn set(state: &mut State<'_, '_>, until_s: u64) {
    state.set_counter(Counter::WayBackUntil, until_s);
}

/// Closes the way back if the command requires that.
pub(crate) fn observe(state: &mut State<'_, '_>, command: &Command) -> Result<(), StorageError> {
    if is_irreversible(command) && until(state.view())?.is_some() {
        set(state, 0);
    }
    Ok(())
}

fn is_irreversible(command: &Command) -> bool {
    match &command.action {
        // These lead to the deletion of replicas, or refer to new blocks.
        Action::CondemnBlocks { .. }
        | Action::ConvertBlocks { .. }
        | Action::ConvertFiles { .. }
        | Action::Defragment(_)
        | Action::RemovePool { .. } => true,
        Action::InstallRows { rows, .. } => !rows.is_empty(),
        // The trash expires early in order to free space, which needs the deletions that an open way back delays.
        Action::ChangeTrash(TrashChange::Evict { .. } | TrashChange::Expire { early: Some(_), .. }) => true,
        Action::Mutate { mutation, .. } => !is_part_of_reading(mutation),
        // Clients and chunk servers cause these merely by running.
        Action::OpenSessionOf { .. }
        | Action::ResumeSession { .. }
        | Action::EndSession { .. }
        | Action::RegisterChunkServer(_)
        | Action::RecordDamage { .. }
        | Action::RecordRepaired { .. } => false,
        // A command without a request is background work, which the earlier release repeats after a rollback.
        _ => command.request != RequestId::NONE,
    }
}

/// A client buffers changes and uploads blocks only after one of the other mutations, such as an open for writing.
fn is_part_of_reading(mutation: &Mutation) -> bool {
    matches!(
        mutation,
        Mutation::Open { mode: OpenMode::Read, exclusive_lease: false, .. }
            | Mutation::Release { .. }
            | Mutation::SetLock { .. }
            | Mutation::Unlock { .. }
            | Mutation::Accessed { .. }
            | Mutation::AccessedStrictly { .. }
            | Mutation::ReserveInodes { .. }
    )
}

#[cfg(test)]
mod tests {
    use cairn_proto::ids::{ClusterId, InodeId, PartitionId, SessionEpoch, SessionId, SlotId, SnapshotId, TableEpoch};
    use cairn_proto::protocol::metadata::Stamp;

    use super::*;
    use crate::storage::{MemoryEngine, StorageEngine, Transaction};

    const OPEN: Action = Action::SetWayBack { until_s: 1000 };
    const RAISE: Action = Action::RaiseFeatureLevel { level: FORMAT };

    fn own(action: Action) -> Command {
        Command { time: Timestamp::default(), request: RequestId::NONE, action }
    }

    fn requested(action: Action) -> Command {
        Command { request: RequestId(7), ..own(action) }
    }

    fn mutation(mutation: Mutation) -> Command {
        let stamp = Stamp { session: SessionId(1), epoch: SessionEpoch(1), slot: SlotId(0), sequence: 1 };
        requested(Action::Mutate { stamp, mutation, pinned: Vec::new(), keep_open: None, taken_for: Vec::new() })
    }

    /// Applies commands to a state of the first format, and compares each result with the prediction.
    fn after(commands: &[Command]) -> WayBack {
        let engine = MemoryEngine::default();
        let view = engine.view();
        let (mut tx, mut predicted) = (Transaction::new(&*view), WayBack::Unopened);
        let first = own(Action::Initialize { cluster: ClusterId(1), partitions: 4, replicas: 1 });
        for command in [first].iter().chain(commands) {
            crate::apply(&mut tx, command).unwrap();
            predicted = predicted.after(command);
            assert_eq!(WayBack::of(&tx).unwrap(), predicted, "after {command:?}");
        }
        predicted
    }

    #[test]
    fn only_a_migration_that_opens_the_way_back_has_one() {
        let change = requested(Action::AllocateMetadataNode);
        assert_eq!(after(std::slice::from_ref(&change)), WayBack::Unopened);
        assert_eq!(after(&[change, own(OPEN), own(RAISE)]), WayBack::Open);
        assert_eq!(after(&[own(RAISE)]), WayBack::Closed);
        assert_eq!(after(&[own(OPEN), own(RAISE), own(Action::SetWayBack { until_s: 0 })]), WayBack::Closed);
    }

    #[test]
    fn changes_and_deletions_close_the_way_back_and_reading_does_not() {
        let open = |mode| mutation(Mutation::Open { inode: InodeId(9), mode, exclusive_lease: false });
        let delete = || Action::DeleteSnapshot { snapshot: SnapshotId(3) };
        let expire = TrashChange::Expire { now: Timestamp::default(), limit: 1, early: None };
        for (command, expected) in [
            (requested(Action::OpenSessionOf { client: "a".into(), slots: 1, certificate: "a".into() }), WayBack::Open),
            (open(OpenMode::Read), WayBack::Open),
            (open(OpenMode::Write), WayBack::Closed),
            (mutation(Mutation::Accessed { accesses: Vec::new() }), WayBack::Open),
            (mutation(Mutation::AcquireExclusive { inode: InodeId::ROOT }), WayBack::Closed),
            (own(delete()), WayBack::Open),
            (requested(delete()), WayBack::Closed),
            (own(Action::ChangeTrash(expire)), WayBack::Open),
            (own(Action::CondemnBlocks { blocks: Vec::new() }), WayBack::Closed),
            (own(Action::InstallRows { base: TableEpoch(9), rows: Vec::new() }), WayBack::Open),
            (
                own(Action::InstallRows { base: TableEpoch(9), rows: vec![(PartitionId(0), Default::default())] }),
                WayBack::Closed,
            ),
        ] {
            assert_eq!(after(&[own(OPEN), own(RAISE), command.clone()]), expected, "{command:?}");
        }
    }
}
