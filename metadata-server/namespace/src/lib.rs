//! The deterministic state machine. `apply` changes the state and `answer` reads it. Each operation has its own file.
//!
//! The same commands produce the same bytes on every server. To ensure this, the crate does not use tokio, a clock,
//! randomness or hash map order, and performs I/O only through [`ReadView`] and [`Transaction`]. The crate provides no
//! durability itself. The engine commits each transaction together with the applied index.

pub mod access;
pub mod access_list;
mod affected_inodes;
pub mod ancestry;
pub mod backups;
pub mod batch_paths;
pub mod block_gc;
pub mod block_holders;
pub mod block_sample;
pub mod catalog;
pub mod claims;
pub mod cluster;
pub mod command;
pub mod condemned;
pub mod defrag;
pub mod disk_checks;
pub mod dry_run;
mod fault;
mod file_map;
pub mod folder_pools;
pub mod former_names;
pub mod freed_blocks;
pub mod holds;
pub mod inspection;
pub mod invariants;
pub mod inventory_position;
mod kept_blocks;
mod keys;
pub mod locks;
mod lost_ids;
pub mod maintenance;
pub mod migrate;
pub mod missing;
mod ops;
mod outcome;
pub mod partition_blocks;
pub mod paths;
mod permits;
pub mod plan;
mod queries;
mod read;
mod records;
mod removal;
pub mod restored;
pub mod restores;
pub mod snapshots;
mod state;
pub mod storage;
pub mod suspension;
mod suspension_change;
#[cfg(any(test, feature = "in-memory"))]
pub mod test_kit;
#[cfg(test)]
mod tests;
pub mod tokens;
pub mod trash;
mod trash_change;
pub mod usage;
pub mod waiting_blocks;
pub mod weights;

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Query, QueryResult};
use cairn_proto::tunables::tunables;
use command::{Action, Appointment, Command, Outcome};
use ops::Conditions;
use state::State;

use crate::storage::{ReadView, StorageError, Transaction};

/// Applies a command and writes its changes to `tx`. An error means that the state is inconsistent or the engine
/// failed. The server must then stop and must not use `tx`.
pub fn apply(tx: &mut Transaction<'_>, command: &Command) -> Result<Outcome, StorageError> {
    apply_within(tx, command, tunables().removals_per_command)
}

fn apply_within(tx: &mut Transaction<'_>, command: &Command, max_removals: usize) -> Result<Outcome, StorageError> {
    let mut state = State::new(tx, command.time, max_removals)?;
    migrate::way_back::observe(&mut state, command)?;
    let outcome = match migrate::unavailable::apply(&mut state, &command.action)? {
        Some(outcome) => outcome,
        None => perform(&mut state, &command.action)?,
    };
    state.finish().map(|()| outcome)
}

fn perform(state: &mut State<'_, '_>, action: &Action) -> Result<Outcome, StorageError> {
    match action {
        Action::Initialize { cluster, partitions, replicas } => {
            ops::initialize(state, *cluster, *partitions, *replicas).map(|()| Outcome::Done)
        }
        Action::OpenSession { client, slots } => ops::open_session(state, client, *slots, None),
        Action::OpenSessionOf { client, slots, certificate } => {
            ops::open_session(state, client, *slots, Some(certificate))
        }
        Action::Revoke(revocation) => ops::revoke(state, revocation).map(|()| Outcome::Done),
        Action::Grant { certificate, grant } => ops::grant(state, certificate, *grant).map(|()| Outcome::Done),
        Action::ExtendGrant { certificate, grant } => ops::extend_grant(state, certificate, *grant),
        Action::IndexNames { limit } => migrate::name_index::step(state, *limit as usize).map(|()| Outcome::Done),
        Action::EndSession { session } => ops::end_session(state, *session).map(|()| Outcome::Done),
        Action::RevokeLeases { session, inodes } => ops::revoke_leases(state, *session, inodes).map(|()| Outcome::Done),
        Action::ExpireSession { session } => ops::expire_session(state, *session).map(|()| Outcome::Done),
        Action::ExpireLocks { session } => ops::expire_locks(state, *session).map(|()| Outcome::Done),
        Action::ResumeSession { session, epoch } => ops::resume_session(state, *session, *epoch),
        Action::Mutate { stamp, mutation, pinned, keep_open, taken_for } => ops::mutate(
            state,
            stamp,
            mutation,
            &Conditions { fenced: pinned, keep_open: keep_open.as_deref(), taken_for },
        ),
        Action::CopyFromSnapshot { stamp, mutation, pinned, source } => {
            state.source_extents = Some(std::rc::Rc::new(source.clone()));
            ops::mutate(state, stamp, mutation, &Conditions { fenced: pinned, keep_open: None, taken_for: &[] })
        }
        Action::RegisterChunkServer(registration) => ops::register(state, registration),
        Action::OpenDisks { opening, disks } => disk_checks::open(state, *opening, disks).map(|()| Outcome::Done),
        Action::RecordDiskCheck { disk, opening } => {
            disk_checks::finish(state, *disk, *opening).map(|()| Outcome::Done)
        }
        Action::InstallRows { base, rows } => ops::install_rows(state, *base, rows),
        Action::RecordDamage { damaged } => ops::record_damage(state, damaged).map(|()| Outcome::Done),
        Action::RecordRepair { repaired } => ops::record_repair(state, repaired).map(|()| Outcome::Done),
        Action::CondemnBlocks { blocks } => ops::condemn(state, blocks),
        Action::CloseCondemned { generation } => ops::close_condemned(state, *generation).map(|()| Outcome::Done),
        Action::RecordRepaired { repaired } => ops::record_repaired(state, repaired).map(|()| Outcome::Done),
        Action::SetWeight { of, percent, partitions } => {
            ops::set_weight(state, of, *percent, *partitions).map(|()| Outcome::Done)
        }
        Action::RemoveChunkServer { base, name, nodes } => ops::remove_chunk_server(state, *base, name, nodes),
        Action::PutToken { token, terms } => ops::put_token(state, *token, terms.as_ref(), Appointment::None),
        Action::PutManagerToken { token, terms } => ops::put_token(state, *token, Some(terms), Appointment::Manager),
        Action::UseToken { token, mounts } => ops::use_token(state, *token, mounts),
        Action::RecordKeys { base, keys, token } => ops::record_keys(state, *base, keys, *token),
        Action::RequireKeyRecords => ops::require_records(state).map(|()| Outcome::Done),
        Action::RecordInventoryPosition { disk, after } => {
            inventory_position::record(state, *disk, *after);
            Ok(Outcome::Done)
        }
        Action::BeginBackup { until } => ops::begin_backup(state, *until),
        Action::EndBackup { backup } => ops::end_backup(state, *backup),
        Action::ForgetBackup { backup } => ops::forget_backup(state, *backup).map(|()| Outcome::Done),
        Action::ReleaseBlocks { blocks } => kept_blocks::release(state, blocks).map(|()| Outcome::Done),
        Action::SetReplicas { folder, replicas } => {
            ops::set_replicas(state, *folder, *replicas).map(|()| Outcome::Done)
        }
        Action::SetClass { directory, class } => {
            ops::set_class(state, *directory, Some(*class)).map(|()| Outcome::Done)
        }
        Action::LabelDisks { disks, label } => {
            ops::label_disks(state, disks, *label);
            Ok(Outcome::Done)
        }
        Action::ConvertBlocks { entries, stored } => {
            ops::convert_blocks(state, entries, stored).map(|()| Outcome::Done)
        }
        Action::KeepReplicas { kept } => ops::keep_replicas(state, kept).map(|()| Outcome::Done),
        Action::WalkFolders => ops::walk_directories(state).map(|()| Outcome::Done),
        Action::ConvertFiles { files, stored } => ops::convert_files(state, files, stored).map(|()| Outcome::Done),
        Action::RemovePool { pool } => ops::remove_pool(state, *pool).map(|()| Outcome::Done),
        Action::SetDefrag { enabled } => {
            ops::set_defrag(state, *enabled);
            Ok(Outcome::Done)
        }
        Action::DeferDefrag { ranges } => defrag::deferred::defer(state, ranges).map(|()| Outcome::Done),
        Action::ResumeDefrag { snapshot } => defrag::deferred::resume(state, *snapshot).map(|()| Outcome::Done),
        Action::ExpectTransfers { directory, within_s } => ops::expect_transfers(state, *directory, *within_s),
        Action::ScanForDefrag => migrate::defrag_scan::step(state).map(|()| Outcome::Done),
        Action::Defragment(step) => ops::defragment(state, step).map(|()| Outcome::Done),
        Action::CreateSnapshot(new) => ops::create_snapshot(state, new),
        Action::DeleteSnapshot { snapshot } => ops::delete_snapshot(state, *snapshot),
        Action::PlaceHolds { holder, session, new } => ops::place_holds(state, holder, *session, new),
        Action::ReleaseHolds { holds } => ops::release_holds(state, holds).map(|()| Outcome::Done),
        Action::RenameSnapshot { snapshot, name, uuid } => ops::rename_snapshot(state, *snapshot, name, *uuid),
        Action::ReleaseHistory { limit } => ops::release_history(state, *limit as usize).map(|()| Outcome::Done),
        Action::SetSnapshotSchedule { directory, schedule } => {
            ops::set_snapshot_schedule(state, *directory, *schedule).map(|()| Outcome::Done)
        }
        Action::SetQuota { directory, quota, manager } => ops::set_quota(state, *directory, *quota, *manager),
        Action::CountUsage { limit } => {
            ops::report_usage(state, *limit as usize)?;
            migrate::usage_count::step(state, *limit as usize).map(|()| Outcome::Done)
        }
        Action::AppointManager { certificate } => ops::appoint_manager(state, certificate),
        Action::SetIdle { session, epoch, is_idle } => ops::set_idle(state, *session, *epoch, *is_idle),
        Action::UseClaimed { session, uses } => ops::use_claimed(state, *session, uses).map(|()| Outcome::Done),
        Action::ChangeRestore(change) => ops::change_restore(state, change),
        Action::ChangeTrash(change) => ops::change_trash(state, change),
        Action::ChangeCatalog(change) => ops::change_catalog(state, change),
        Action::SetMaintenance { servers, for_s, counted } => maintenance::set(state, servers, *for_s, counted),
        Action::AllocateMetadataNode => ops::allocate_metadata_node(state).map(Outcome::MetadataNode),
        Action::RaiseFeatureLevel { level } => migrate::raise::to(state, *level).map(|()| Outcome::Done),
        Action::SetWayBack { until_s } => {
            migrate::way_back::set(state, *until_s);
            Ok(Outcome::Done)
        }
        Action::ChangeSuspension(change) => suspension::change(state, change).map(|()| Outcome::Done),
        Action::CollectGarbage { limit } => removal::collect(state, *limit as usize).map(|()| Outcome::Done),
    }
}

/// Returns whether the inode exists.
pub fn exists(view: &dyn ReadView, inode: InodeId) -> Result<bool, StorageError> {
    Ok(view.get(&keys::inode(inode))?.is_some())
}

/// Executes a query on one view. The outer error is a server failure, and the inner error is for the application. The
/// result of `Statfs` covers only inodes, and the service adds the byte counts that the chunk servers report.
pub fn answer(view: &dyn ReadView, query: &Query) -> Result<Result<QueryResult, FsError>, StorageError> {
    queries::answer(view, query)
}
