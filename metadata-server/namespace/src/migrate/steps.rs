//! Chooses the next command of the migration. The choice depends only on the state, so a new leader continues where the
//! last one stopped, and so does a scan that an earlier release has begun. Each command is safe to repeat.

use std::fmt;
use std::ops::ControlFlow;

use cairn_proto::ids::SessionId;

use super::recount;
use super::rules::{FORMAT, check_state, format};
use crate::command::Action;
use crate::keys::{self, CLUSTER_WIDE, Counter, KeyFields, Table};
use crate::ops;
use crate::read::{self, Direction};
use crate::records::{Indexed, Opaque};
use crate::storage::{ReadView, StorageError};
use crate::usage::rows::{self, Stage};

/// The number of records that one command of the migration examines in production.
pub const STEP_RECORDS: u32 = 4096;

/// The steps of the migration, in their order. A state skips those that it does not need.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// Ends all sessions, whose clients speak another protocol and can never return. This precedes the raise, because
    /// only the format tells that a session is old. Their locks and claims are thus also removed by the rules under
    /// which they were stored.
    EndSessions,
    /// Raises the format, and starts the scans.
    Raise,
    /// Builds the index from inodes to their directory entries, which the counts need.
    IndexNames,
    /// Counts the usage of directories.
    CountUsage,
    /// Adds extended attributes, the targets of symbolic links and hard links to the usage.
    Recount,
    /// Fills the defragmentation queue.
    QueueFragments,
}

/// How far the migration has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The current step.
    pub step: Step,
    /// The finished part of that step, as an estimate from the inode number that its scan has reached.
    pub percent: u8,
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let work = match self.step {
            Step::EndSessions => "ending the sessions of old clients",
            Step::Raise => "raising the feature level",
            Step::IndexNames => "indexing the names of files",
            Step::CountUsage => "counting the usage of directories",
            Step::Recount => "counting extended attributes and links",
            Step::QueueFragments => "finding fragmented files",
        };
        write!(f, "step {} of {}, {work} ({}%)", self.step as u8 + 1, Step::QueueFragments as u8 + 1, self.percent)
    }
}

/// Returns how far the migration has come, or `None` if the state has the newest format and all scans are done.
pub fn progress(view: &dyn ReadView) -> Result<Option<Progress>, StorageError> {
    check_state(view)?;
    if format(view)? == Some(FORMAT) {
        return unfinished_scan(view);
    }
    let step = if any_session(view)?.is_some() { Step::EndSessions } else { Step::Raise };
    Ok(Some(Progress { step, percent: 0 }))
}

/// Returns the next command, which examines about `limit` records, or `None` once the migration is complete. The
/// cluster must be initialized, and must open no session before that.
pub fn next_step(view: &dyn ReadView, limit: u32) -> Result<Option<Action>, StorageError> {
    let Some(Progress { step, .. }) = progress(view)? else { return Ok(None) };
    let limit = limit.max(1);
    Ok(Some(match step {
        Step::EndSessions | Step::Raise => match any_session(view)? {
            Some(session) => Action::EndSession { session },
            None => Action::RaiseFeatureLevel { level: FORMAT },
        },
        Step::IndexNames => Action::IndexNames { limit },
        Step::CountUsage | Step::Recount => Action::CountUsage { limit },
        Step::QueueFragments => Action::ScanForDefrag,
    }))
}

/// Returns a session that exists or could be resumed.
fn any_session(view: &dyn ReadView) -> Result<Option<SessionId>, StorageError> {
    let mut first = None;
    read::scan(view, keys::table_range(Table::Session, CLUSTER_WIDE), Direction::Forward, &mut |key, _| {
        first = Some(SessionId(KeyFields::of(key).u64()?));
        Ok(ControlFlow::Break(()))
    })?;
    Ok(first.or(ops::expired_sessions(view, 1)?.pop().map(|(session, _)| session)))
}

/// Returns the first scan that has begun and not ended.
pub(crate) fn unfinished_scan(view: &dyn ReadView) -> Result<Option<Progress>, StorageError> {
    // The key at which a scan starts has no inode number.
    let inode_in = |key: &[u8]| KeyFields::of(key).u64().unwrap_or(0);
    let (step, pass, passes, inode) = if let Some(Indexed { parent, .. }) = read::plain(view, &keys::indexed())? {
        (Step::IndexNames, 0, 1, parent.0)
    } else if let stage @ (Stage::Directories | Stage::Inodes) = rows::stage(view)? {
        (Step::CountUsage, usize::from(stage == Stage::Inodes), 2, read::counter(view, Counter::UsageCursor, 0)?)
    } else if let Some(count) = rows::recount(view)?.filter(|count| !count.is_complete()) {
        let pass = recount::TABLES.iter().position(|table| keys::is_in(*table, &count.next));
        (Step::Recount, pass.unwrap_or(0), recount::TABLES.len(), inode_in(&count.next))
    } else if let Some(Opaque(next)) = read::plain(view, &keys::defrag_scan())? {
        (Step::QueueFragments, 0, 1, inode_in(&next))
    } else {
        return Ok(None);
    };
    let end = u128::from(read::counter(view, Counter::LastInode, 0)?) + 1;
    let done = pass as u128 * end + u128::from(inode).min(end);
    Ok(Some(Progress { step, percent: (100 * done / (passes as u128 * end)) as u8 }))
}
