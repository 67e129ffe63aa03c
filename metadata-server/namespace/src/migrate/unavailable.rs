//! The commands and mutations that the earlier formats lack. The log of an earlier release can contain one below its
//! format, and it must then have the effect that it had in that release, which is nearly always none.

use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::Mutation;

use super::name_index;
use crate::command::{Action, CatalogChange, Outcome, TrashChange};
use crate::fault::Fault;
use crate::state::State;
use crate::storage::StorageError;
use crate::{cluster, ops};

/// Applies an action if the state's format lacks it. Returns `None` if the action is available.
pub(crate) fn apply(state: &mut State<'_, '_>, action: &Action) -> Result<Option<Outcome>, StorageError> {
    let (first_format, outcome) = match action {
        Action::CondemnBlocks { .. } => (3, Outcome::Condemned { generation: None, blocks: 0 }),
        Action::CloseCondemned { .. } => (3, Outcome::Done),
        Action::Revoke(_) | Action::Grant { .. } => (4, Outcome::Done),
        Action::SetWeight { .. }
        | Action::PutToken { .. }
        | Action::PutManagerToken { .. }
        | Action::BeginBackup { .. }
        | Action::SetReplicas { .. } => (5, Outcome::Done),
        Action::SetClass { class, .. } => (if class.pool.needs_classes() { 7 } else { 5 }, Outcome::Done),
        Action::RemoveChunkServer { .. } => {
            (5, Outcome::TableInstalled { epoch: cluster::table_epoch(state.view())?, installed: false })
        }
        Action::RecordKeys { .. } => (6, Outcome::BadSequence),
        Action::RequireKeyRecords
        | Action::RecordInventoryPosition { .. }
        | Action::SetDefrag { .. }
        | Action::Defragment(_)
        | Action::SetSnapshotSchedule { .. } => (6, Outcome::Done),
        Action::CreateSnapshot(_) => {
            // Without the index of directory entries, a change to a file could not find the file's directories.
            let first_format = if name_index::is_complete(state.view())? { 6 } else { u32::MAX };
            (first_format, Outcome::Snapshot(Err(FsError::NotSupported)))
        }
        Action::SetQuota { .. } => (6, Outcome::NotApplicable),
        Action::ChangeCatalog(
            CatalogChange::CreateKeyWith { .. }
            | CatalogChange::CreateBucket { .. }
            | CatalogChange::SetAnonymous { .. }
            | CatalogChange::SetExpiry { .. }
            | CatalogChange::SetLifecycle { .. },
        ) => (7, Outcome::Catalog(Err(FsError::NotSupported))),
        Action::ChangeCatalog(_) => (6, Outcome::Catalog(Err(FsError::NotSupported))),
        Action::RevokeLeases { .. } | Action::DeferDefrag { .. } | Action::LabelDisks { .. } => (7, Outcome::Done),
        Action::ResumeSession { .. }
        | Action::PlaceHolds { .. }
        | Action::ExpectTransfers { .. }
        | Action::ChangeRestore(_) => (7, Outcome::NotApplicable),
        Action::ExpireSession { session } if state.format()? < 7 => {
            return ops::end_session(state, *session).map(|()| Some(Outcome::Done));
        }
        Action::SetIdle { session, epoch, .. } if state.format()? < 7 => {
            return ops::set_idle(state, *session, *epoch, false).map(Some);
        }
        Action::KeepReplicas { .. } => (8, Outcome::Done),
        Action::ChangeTrash(TrashChange::Browse { .. } | TrashChange::Evict { .. }) => (9, Outcome::NotApplicable),
        Action::ChangeTrash(_) => (8, Outcome::NotApplicable),
        Action::ExpireLocks { .. } => (9, Outcome::Done),
        Action::SetMaintenance { .. } => (9, Outcome::NotApplicable),
        _ => return Ok(None),
    };
    Ok((state.format()? < first_format).then_some(outcome))
}

/// Refuses a mutation that the state's format lacks. Its request slot stores the refusal like any other result.
pub(crate) fn check(state: &mut State<'_, '_>, mutation: &Mutation) -> Result<(), Fault> {
    let first_format = match mutation {
        Mutation::Batch { .. } | Mutation::ReserveInodes { .. } | Mutation::LeaseInAdvance { .. } => 5,
        Mutation::AccessedStrictly { .. } => 6,
        Mutation::CommitMerged { .. } | Mutation::RetainFile { .. } => 9,
        Mutation::Flush { .. } | Mutation::AcquireToRewrite { .. } => 10,
        _ => return Ok(()),
    };
    if state.format()? < first_format { Err(FsError::NotSupported.into()) } else { Ok(()) }
}
