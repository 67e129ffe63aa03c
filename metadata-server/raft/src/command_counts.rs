//! Counts the commands in a batch of entries by operation and outcome, for the metrics. Every member counts the
//! commands that it applies, including those that it replays after a restart.

use std::collections::BTreeMap;

use cairn_meta_namespace::command::{Action, Outcome};
use cairn_proto::protocol::metadata::Mutation;

/// The number of commands for each operation and outcome.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct CommandCounts(pub(super) BTreeMap<(&'static str, &'static str), u64>);

impl CommandCounts {
    /// Counts an applied command.
    pub(super) fn add(&mut self, action: &Action, outcome: &Outcome) {
        *self.0.entry((operation(action), outcome_word(outcome))).or_default() += 1;
    }
}

/// Returns the label for an outcome. `error` means that the application receives an error. `refused` means that nothing
/// changed, and that the sender of the command either retries or is told why the command was refused.
fn outcome_word(outcome: &Outcome) -> &'static str {
    match outcome {
        Outcome::Mutated { result: Err(_), .. } => "error",
        Outcome::NotApplicable
        | Outcome::BadSequence
        | Outcome::OutsideFence { .. }
        | Outcome::Snapshot(Err(_))
        | Outcome::Held
        | Outcome::Holds(Err(_))
        | Outcome::Catalog(Err(_))
        | Outcome::TableInstalled { installed: false, .. } => "refused",
        Outcome::Done
        | Outcome::Session { .. }
        | Outcome::Mutated { result: Ok(_), .. }
        | Outcome::Registered { .. }
        | Outcome::TableInstalled { installed: true, .. }
        | Outcome::MetadataNode(_)
        | Outcome::Backup(_)
        | Outcome::Snapshot(Ok(_))
        | Outcome::Holds(Ok(()))
        | Outcome::Catalog(Ok(()))
        | Outcome::TrashExpired { .. }
        | Outcome::Condemned { .. } => "ok",
    }
}

/// Returns the value of the label `operation`.
pub(super) fn operation(action: &Action) -> &'static str {
    match action {
        Action::Initialize { .. } => "initialize",
        Action::OpenSession { .. } | Action::OpenSessionOf { .. } => "open_session",
        Action::EndSession { .. } | Action::ExpireSession { .. } => "end_session",
        Action::ExpireLocks { .. } => "expire_locks",
        Action::ChangeRestore(_) => "change_restore",
        Action::ChangeTrash(_) => "change_trash",
        Action::SetIdle { .. } => "set_idle",
        Action::ResumeSession { .. } => "resume_session",
        Action::UseClaimed { .. } => "use_claimed",
        Action::RevokeLeases { .. } => "revoke_leases",
        Action::Mutate { mutation, .. } | Action::CopyFromSnapshot { mutation, .. } => mutation_word(mutation),
        Action::RegisterChunkServer(_) => "register_chunk_server",
        Action::InstallRows { .. } => "install_rows",
        Action::RecordDamage { .. } => "record_damage",
        Action::RecordRepair { .. } => "record_repair",
        Action::AllocateMetadataNode => "allocate_metadata_node",
        Action::RaiseFeatureLevel { .. } => "raise_feature_level",
        Action::CollectGarbage { .. } => "collect_garbage",
        Action::CondemnBlocks { .. } => "condemn_blocks",
        Action::CloseCondemned { .. } => "close_condemned",
        Action::RecordRepaired { .. } => "record_repaired",
        Action::Revoke(_) => "revoke",
        Action::Grant { .. } => "grant",
        Action::ExtendGrant { .. } => "extend_grant",
        Action::ChangeSuspension(_) => "change_suspension",
        Action::SetWayBack { .. } => "set_way_back",
        Action::IndexNames { .. } => "index_names",
        Action::SetWeight { .. } => "set_weight",
        Action::RemoveChunkServer { .. } => "remove_chunk_server",
        Action::PutToken { .. } | Action::PutManagerToken { .. } => "put_token",
        Action::UseToken { .. } => "use_token",
        Action::RecordKeys { .. } => "record_keys",
        Action::RequireKeyRecords => "require_key_records",
        Action::RecordInventoryPosition { .. } => "record_inventory_position",
        Action::BeginBackup { .. } => "begin_backup",
        Action::EndBackup { .. } => "end_backup",
        Action::ForgetBackup { .. } => "forget_backup",
        Action::ReleaseBlocks { .. } => "release_blocks",
        Action::SetReplicas { .. } => "set_replicas",
        Action::SetClass { .. } => "set_class",
        Action::LabelDisks { .. } => "label_disks",
        Action::ConvertBlocks { .. } => "convert_blocks",
        Action::KeepReplicas { .. } => "keep_replicas",
        Action::WalkFolders => "walk_folders",
        Action::ConvertFiles { .. } => "convert_files",
        Action::OpenDisks { .. } => "open_disks",
        Action::RecordDiskCheck { .. } => "record_disk_check",
        Action::SetMaintenance { .. } => "set_maintenance",
        Action::SetDefrag { .. } => "set_defrag",
        Action::DeferDefrag { .. } => "defer_defrag",
        Action::ResumeDefrag { .. } => "resume_defrag",
        Action::ExpectTransfers { .. } => "expect_transfers",
        Action::ScanForDefrag => "scan_for_defrag",
        Action::Defragment(_) => "defragment",
        Action::CreateSnapshot(_) => "create_snapshot",
        Action::DeleteSnapshot { .. } => "delete_snapshot",
        Action::PlaceHolds { .. } => "place_holds",
        Action::ReleaseHolds { .. } => "release_holds",
        Action::RenameSnapshot { .. } => "rename_snapshot",
        Action::ReleaseHistory { .. } => "release_history",
        Action::SetSnapshotSchedule { .. } => "set_snapshot_schedule",
        Action::SetQuota { .. } => "set_quota",
        Action::CountUsage { .. } => "count_usage",
        Action::AppointManager { .. } => "appoint_manager",
        Action::ChangeCatalog(_) => "change_catalog",
        Action::RemovePool { .. } => "remove_pool",
    }
}

fn mutation_word(mutation: &Mutation) -> &'static str {
    match mutation {
        Mutation::Create { .. } => "create",
        Mutation::Open { .. } => "open",
        Mutation::AcquireExclusive { .. } | Mutation::AcquireToRewrite { .. } => "acquire_exclusive",
        Mutation::GiveUpExclusive { .. } => "give_up_exclusive",
        Mutation::Release { .. } => "release",
        Mutation::SetAttributes { .. } | Mutation::ChangeMode { .. } => "set_attributes",
        Mutation::Link { .. } => "link",
        Mutation::Unlink { .. } => "unlink",
        Mutation::RemoveDirectory { .. } => "remove_directory",
        Mutation::Rename { .. } => "rename",
        Mutation::Commit { .. }
        | Mutation::CommitStored { .. }
        | Mutation::CommitMerged { .. }
        | Mutation::Flush { .. } => "commit",
        Mutation::SetXattr { .. } => "set_xattr",
        Mutation::RemoveXattr { .. } => "remove_xattr",
        Mutation::SetAcl { .. } => "set_acl",
        Mutation::Allocate { .. } => "allocate",
        Mutation::CopyRange { .. } => "copy_range",
        Mutation::CopyFromSnapshot { .. } => "copy_from_snapshot",
        Mutation::CopyFromTrash { .. } => "copy_from_trash",
        Mutation::Publish(_) | Mutation::PublishFile { .. } => "publish",
        Mutation::RemoveIf { .. } => "remove_if",
        Mutation::Batch { .. } => "batch",
        Mutation::ReserveInodes { .. } => "reserve_inodes",
        Mutation::LeaseInAdvance { .. } => "hold", // The released value of the label.
        Mutation::SetLock { .. } => "set_lock",
        Mutation::Unlock { .. } | Mutation::RetainLocks { .. } | Mutation::RetainFile { .. } => "unlock",
        Mutation::Accessed { .. } | Mutation::AccessedStrictly { .. } => "accessed",
        Mutation::CreateUnnamed { .. } => "create_unnamed",
    }
}

#[cfg(test)]
mod tests {
    use cairn_meta_namespace::test_kit::builders::STAMP;
    use cairn_proto::ids::InodeId;
    use cairn_proto::protocol::FsError;
    use cairn_proto::protocol::metadata::MutationResult;

    use super::*;

    #[test]
    fn changes_are_told_apart_by_what_they_do_and_how_they_end() {
        let mutation = Mutation::AcquireExclusive { inode: InodeId(1) };
        let taken_for = Vec::new();
        let change = Action::Mutate { stamp: STAMP, mutation, pinned: Vec::new(), keep_open: None, taken_for };
        let ended = |result| Outcome::Mutated { result, changed: Vec::new(), remembered: false };
        let mut counts = CommandCounts::default();
        counts.add(&change, &ended(Ok(MutationResult::Done)));
        counts.add(&change, &ended(Ok(MutationResult::Done)));
        counts.add(&change, &ended(Err(FsError::NotFound)));
        counts.add(&change, &Outcome::NotApplicable);
        counts.add(&Action::AllocateMetadataNode, &Outcome::Done);
        let change = "acquire_exclusive";
        let expected = [
            ((change, "ok"), 2),
            ((change, "error"), 1),
            ((change, "refused"), 1),
            (("allocate_metadata_node", "ok"), 1),
        ];
        assert_eq!(counts.0, BTreeMap::from(expected));
    }
}
