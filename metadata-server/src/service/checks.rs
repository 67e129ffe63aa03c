//! Validates a client's request before any part of it is proposed or stored. Lists must be no longer than the lists
//! that a correct client sends, and numbers must be small enough that their sums cannot overflow. The state machine
//! performs the remaining checks.

use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::block_gc::MAX_DELETES;
use cairn_proto::protocol::client_condition::MAX_UNREACHABLE;
use cairn_proto::protocol::folder_replicas::MAX_POOL_OF_INODES;
use cairn_proto::protocol::load::{MAX_ENTRIES, MAX_PROCESS_NAME};
use cairn_proto::protocol::locks::{LockKind, LockRequest};
use cairn_proto::protocol::metadata::{MetadataRequest, Mutation, RenameMode};
use cairn_proto::protocol::programs::MAX_PROGRAM_TEXT;
use cairn_proto::protocol::write_reserve::ReserveReport;
use cairn_proto::tunables::tunables;

use crate::errors::invalid;

/// The maximum number of disks that a commit can report as lacking a block. No block is assigned to this many disks.
const MISSED_MAX: usize = 64;
/// The maximum number of expected dentries in one mutation. An expected dentry states which directory a name refers to
/// according to the cache of the client's kernel. A rename has two expected dentries.
const EXPECTED_DENTRIES_MAX: usize = 16;
/// The maximum space reservation that a client can report or request. The limit is larger than any disk, but small
/// enough that the reservations of 65,536 clients can be added up without overflow.
const RESERVE_MAX_BYTES: u64 = 1 << 47;

/// Rejects requests that a correct client never sends.
pub(super) fn check(request: &MetadataRequest) -> Result<(), ServiceError> {
    match request {
        MetadataRequest::Mutate { mutation, covered, taken_for, .. } => {
            at_most("suspended cache entries", covered.len(), tunables().leases_per_message)?;
            at_most("expected directories", taken_for.len(), EXPECTED_DENTRIES_MAX)?;
            check_mutation(mutation)
        }
        MetadataRequest::PoolOf { inodes, .. } => at_most("inodes", inodes.len(), MAX_POOL_OF_INODES),
        MetadataRequest::Reclaim { inodes, .. } | MetadataRequest::Locate { inodes, .. } => {
            at_most("inodes", inodes.len(), tunables().leases_per_message)
        }
        MetadataRequest::RecallsDone { recalls, .. } => {
            at_most("recalls", recalls.len(), tunables().leases_per_message)
        }
        MetadataRequest::AwaitLock { lock, .. } => check_lock(lock),
        MetadataRequest::Describe { program, .. } | MetadataRequest::Idle { program, .. } => {
            let longest = program.release.len().max(program.wire.len());
            at_most("bytes in the name of a release", longest, MAX_PROGRAM_TEXT)
        }
        MetadataRequest::ReportLoad { entries, .. } => {
            at_most("entries", entries.len(), MAX_ENTRIES)?;
            let mut processes = entries.iter().filter_map(|(source, _)| source.process.as_ref());
            processes.try_for_each(|it| at_most("bytes in the name of a process", it.name.len(), MAX_PROCESS_NAME))
        }
        MetadataRequest::ReportCondition { condition, .. } => {
            at_most("servers", condition.unreachable.len(), MAX_UNREACHABLE)
        }
        MetadataRequest::Discard { blocks, .. } => at_most("discarded blocks", blocks.len(), MAX_DELETES),
        _ => Ok(()),
    }
}

fn check_mutation(mutation: &Mutation) -> Result<(), ServiceError> {
    match mutation {
        // These exist only so that old log entries and records can be read.
        Mutation::Commit { .. } => Err(invalid("a commit must state the generations of its replicas")),
        Mutation::SetLock { lock: LockRequest { owner, .. }, .. } | Mutation::RetainLocks { owner, .. }
            if !matches!(owner.kind, LockKind::Posix | LockKind::Flock) =>
        {
            Err(invalid("a lock must be of the kind `Posix` or `Flock`"))
        }
        Mutation::GiveUpExclusive { inodes } => {
            at_most("released exclusive leases", inodes.len(), tunables().leases_per_message)
        }
        Mutation::LeaseInAdvance { inodes } => {
            at_most("inodes to lease", inodes.len(), tunables().operations_per_batch)
        }
        Mutation::Release { opens } => at_most("released open references", opens.len(), tunables().leases_per_message),
        Mutation::SetLock { lock, .. } if lock.owner.is_retained() => Err(invalid("this lock owner is reserved")),
        Mutation::Unlock { owners, .. } => at_most("lock owners", owners.len(), tunables().leases_per_message),
        Mutation::CommitStored { extents, .. }
        | Mutation::CommitMerged { extents, .. }
        | Mutation::Flush { extents, .. } => {
            let largest = extents.iter().map(|new| new.missed.len()).max().unwrap_or(0);
            at_most("disks that lack a block", largest, MISSED_MAX)
        }
        Mutation::Batch { operations } => {
            at_most("operations", operations.len(), tunables().operations_per_batch)?;
            operations.iter().try_for_each(|operation| check_logged(&operation.mutation))
        }
        // The state machine validates the other mutations, and returns the error that the application should see.
        _ => Ok(()),
    }
}

/// Checks that an operation in a batch is a mutation that a client may perform locally under a directory delegation.
fn check_logged(mutation: &Mutation) -> Result<(), ServiceError> {
    match mutation {
        Mutation::Create { .. }
        | Mutation::Open { .. }
        | Mutation::Release { .. }
        | Mutation::SetAttributes { .. }
        | Mutation::Link { .. }
        | Mutation::Unlink { .. }
        | Mutation::RemoveDirectory { .. }
        | Mutation::Rename { mode: RenameMode::Replace | RenameMode::NoReplace | RenameMode::Exchange, .. }
        | Mutation::Flush { .. }
        | Mutation::CommitStored { append: false, .. } => check_mutation(mutation),
        other => Err(invalid(format!("a batch cannot contain {other:?}"))),
    }
}

fn check_lock(lock: &LockRequest) -> Result<(), ServiceError> {
    if lock.range.is_valid() {
        return Ok(());
    }
    Err(invalid(format!("invalid lock range from byte {} to byte {}", lock.range.start, lock.range.end)))
}

pub(super) fn at_most(what: &str, count: usize, limit: usize) -> Result<(), ServiceError> {
    if count <= limit {
        return Ok(());
    }
    Err(invalid(format!("the message contains {count} {what}, but the limit is {limit}")))
}

/// Returns the report with each number capped, so that sums of these numbers cannot overflow.
pub(super) fn bounded(report: ReserveReport) -> ReserveReport {
    let (held, wanted) = (report.held.min(RESERVE_MAX_BYTES), report.wanted.min(RESERVE_MAX_BYTES));
    ReserveReport { held, wanted, ..report }
}

#[cfg(test)]
mod tests {
    use cairn_proto::ids::InodeId;
    use cairn_proto::protocol::load::{Load, LoadSource, Process};
    use cairn_proto::protocol::locks::{LockOwner, LockRange};

    use super::*;
    use crate::namespace::test_kit::builders::STAMP;

    fn mutate(mutation: Mutation) -> MetadataRequest {
        MetadataRequest::Mutate { user: None, stamp: STAMP, mutation, covered: Vec::new(), taken_for: Vec::new() }
    }

    #[test]
    fn lists_are_as_long_as_mounts_make_them() {
        let unlock = |owners: usize| {
            let owner = LockOwner { kind: LockKind::Posix, id: 1 };
            mutate(Mutation::Unlock { inode: InodeId(2), owners: vec![owner; owners], range: LockRange::WHOLE })
        };
        assert!(check(&unlock(tunables().leases_per_message)).is_ok());
        assert!(matches!(check(&unlock(tunables().leases_per_message + 1)), Err(ServiceError::Invalid { .. })));
    }

    #[test]
    fn a_load_report_is_accepted_up_to_its_limits() {
        let is_accepted = |(entries, bytes): (usize, usize)| {
            let source =
                LoadSource { process: Some(Process { pid: 1, name: "x".repeat(bytes) }), ..LoadSource::default() };
            check(&MetadataRequest::ReportLoad {
                session: STAMP.session,
                entries: vec![(source, Load::default()); entries],
            })
            .is_ok()
        };
        let sizes = [(MAX_ENTRIES, MAX_PROCESS_NAME), (MAX_ENTRIES + 1, 1), (1, MAX_PROCESS_NAME + 1)];
        assert_eq!(sizes.map(is_accepted), [true, false, false]);
    }

    #[test]
    fn reports_of_all_mounts_can_be_added_up() {
        let largest = bounded(ReserveReport { number: 1, held: u64::MAX, wanted: u64::MAX, full: false });
        assert!(largest.held.checked_mul(1 << 16).is_some() && largest.wanted.checked_mul(1 << 16).is_some());
    }
}
