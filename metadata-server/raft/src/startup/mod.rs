//! Opens the log and the state of a data directory, unless it has lost something that the server has acknowledged.
//!
//! Both databases are examined and compared before any file changes. A refusal therefore repeats at every start, and
//! ends when the damaged file is put back.

#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};

use cairn_meta_namespace::storage::OpenEngine;
use cairn_proto::ids::MetadataNodeId;
use cairn_proto::protocol::admin::MetadataMember;
use cairn_runtime::durable_file;

use crate::damage::{self, damage, is_damage};
use crate::disk_space::spare;
use crate::lineage;
use crate::log::{ExaminedLog, RaftLog};
use crate::node_identity::IDENTITY_FILE;
use crate::options::GroupError;
use crate::rocksdb_engine::examination::{READ_WHOLE_BYTES, examine};
use crate::snapshot_directory::SnapshotDirectory;
use crate::state_store::{self, Applied, CREATED_FILE, StateStore};
use crate::types::LogId;

/// The name of a marker file, which contains the reason why a peer has refused this server's log.
const OUTDATED_FILE: &str = "OUTDATED";
const REMEDY: &str = "If you have the missing or intact file, put it back. Otherwise replace this server with `cairnctl \
    node replace`. If no majority of the metadata servers is left, see \"A damaged data directory\" in \
    docs/operations/recovery.md for `cairn-meta recover` and `cairnctl meta restore`";

/// Opens or creates the state and the log. Blocks for the duration of the I/O.
pub(crate) fn open(data: &Path, own: &MetadataMember, engine: OpenEngine) -> Result<(StateStore, RaftLog), GroupError> {
    check_markers(data)?;
    open_intact(data, own, engine).map_err(failed)
}

/// Refuses a data directory like [`open`], but changes nothing. The result holds the lock of the log.
pub(crate) fn examine_only(data: &Path, own: MetadataNodeId) -> Result<ExaminedLog, GroupError> {
    check_markers(data)?;
    Contents::examine(data, Some(own)).and_then(|contents| contents.log).map_err(failed)
}

fn failed(source: io::Error) -> GroupError {
    match is_damage(&source) {
        true => GroupError::Refused(format!("this server has lost data that it acknowledged: {source}. {REMEDY}")),
        false => GroupError::Io { what: "cannot use the data directory".into(), source },
    }
}

fn check_markers(data: &Path) -> Result<(), GroupError> {
    if let Some(reason) = lineage::superseded(data).map_err(failed)? {
        return Err(GroupError::Refused(reason));
    }
    let marker = data.join(OUTDATED_FILE);
    match durable_file::read(&marker) {
        Ok(reason) => Err(GroupError::Refused(format!(
            "{}. The file {} records this. Delete it only if you have put the newest log/ and state/ back",
            String::from_utf8_lossy(&reason),
            marker.display()
        ))),
        Err(error) if error.is_not_found() => Ok(()),
        Err(error) => Err(failed(io::Error::other(error))),
    }
}

fn open_intact(data: &Path, own: &MetadataMember, engine: OpenEngine) -> io::Result<(StateStore, RaftLog)> {
    let Contents { applied, log, damaged_snapshots } = Contents::examine(data, Some(own.node))?;
    let log = log?;
    let mut members = applied.membership.nodes().map(|(_, member)| &member.0);
    if members.any(|member| (member.node == own.node) != (member.incarnation == own.incarnation)) {
        let file = data.join(IDENTITY_FILE);
        return Err(damage(format!("{} does not match the list of members in the state", file.display())));
    }
    spare::release_for_start(data)?;
    for (snapshot, error) in damaged_snapshots {
        tracing::warn!(%error, "removing a damaged raft snapshot; the state and the log contain all its data");
        std::fs::remove_dir_all(&snapshot).map_err(|error| damage::within(&snapshot, &error))?;
    }
    let opened = (StateStore::open(data, engine)?, RaftLog::open_examined(log)?);
    state_store::mark_created(data)?;
    Ok(opened)
}

/// Prevents further starts, also while the peer that knows of the lost entries is down.
pub(crate) fn mark_outdated(data: &Path, reason: &str) -> io::Result<()> {
    durable_file::write(&data.join(OUTDATED_FILE), reason.as_bytes()).map_err(io::Error::other)
}

/// Lets the server start again, after an administrator has accepted the loss.
pub(crate) fn clear_outdated(data: &Path) -> io::Result<()> {
    durable_file::remove(&data.join(OUTDATED_FILE)).map_err(io::Error::other)
}

/// The directories of snapshots, each with its damage.
type DamagedSnapshots = Vec<(PathBuf, io::Error)>;

/// What a data directory with an intact state contains.
pub(crate) struct Contents {
    pub(crate) applied: Applied,
    /// The log, or its damage.
    pub(crate) log: io::Result<ExaminedLog>,
    damaged_snapshots: DamagedSnapshots,
}

impl Contents {
    /// Examines the data directory of the server `own` without changing it.
    pub(crate) fn examine(data: &Path, own: Option<MetadataNodeId>) -> io::Result<Self> {
        let is_marked = data.join(CREATED_FILE).try_exists()?;
        let log = match ExaminedLog::of(&data.join("log"), is_marked) {
            Err(error) if !is_damage(&error) => return Err(error),
            log => log,
        };
        let is_created = is_marked || !log.as_ref().is_ok_and(|log| log.positions.vote.is_none());
        if is_created {
            damage::require(&data.join("state").join("CURRENT"))?;
        }
        let state = state_store::current_directory(data)?.filter(|state| is_created || state.join("CURRENT").exists());
        let mark = state.as_deref().map(|state| examine(state, READ_WHOLE_BYTES)).transpose()?.flatten();
        let applied = Applied::of(mark.as_ref())?;
        let (snapshot, damaged_snapshots) = examine_snapshots(&data.join("snapshots"))?;
        // A snapshot that is newer than the state is installed when the server starts.
        let stored = applied.last.max(snapshot);
        if let Some(purged) = log.as_ref().ok().and_then(|log| log.positions.purged).filter(|id| Some(*id) > stored) {
            return Err(damage(format!(
                "the state lacks entry {}, which the log no longer contains: {} was truncated or replaced",
                purged.index,
                damage::manifest(state.as_deref().unwrap_or(data)).display()
            )));
        }
        let log = log.and_then(|log| check_log(&log, &applied, snapshot, own).map(|()| log));
        Ok(Self { applied, log, damaged_snapshots })
    }
}

/// Checks that the log has everything that must have been synced before the state or the log itself got so far.
fn check_log(
    log: &ExaminedLog,
    applied: &Applied,
    snapshot: Option<LogId>,
    own: Option<MetadataNodeId>,
) -> io::Result<()> {
    let (last, committed) = (log.positions.last, log.positions.committed);
    let term = last.max(committed).max(applied.last).map_or(0, |id| id.leader_id.term);
    if log.positions.vote.map_or(0, |vote| vote.leader_id.term) < term {
        return Err(log.lacks(&format!("the vote of term {term}")));
    }
    // A server can apply an entry that only the others have synced, unless it is the only voter. A restore and the
    // installation of a snapshot also put the state ahead of the log.
    let is_alone = own.is_some_and(|own| applied.membership.voter_ids().eq([own.0]));
    let needed =
        applied.last.filter(|_| is_alone && last.is_some()).max(committed.filter(|_| committed > applied.last));
    match needed.filter(|_| needed > last.max(snapshot)) {
        Some(id) => Err(log.lacks(&format!("the committed entry {}", id.index))),
        None => Ok(()),
    }
}

/// Returns the last entry of the newest intact snapshot, and the damaged snapshots.
fn examine_snapshots(snapshots: &Path) -> io::Result<(Option<LogId>, DamagedSnapshots)> {
    let (mut newest, mut damaged) = (None, Vec::new());
    if snapshots.try_exists()? {
        for entry in std::fs::read_dir(snapshots)? {
            let path = entry?.path();
            match examine_snapshot(&path) {
                Ok(last) => newest = newest.max(last),
                Err(error) if is_damage(&error) => damaged.push((path, error)),
                Err(error) => return Err(error),
            }
        }
    }
    Ok((newest, damaged))
}

fn examine_snapshot(path: &Path) -> io::Result<Option<LogId>> {
    let Some(snapshot) = SnapshotDirectory::open(path.to_owned())? else { return Ok(None) };
    let last = Applied::of(examine(&snapshot.database(), READ_WHOLE_BYTES)?.as_ref())?.last;
    match last == snapshot.meta().last_log_id {
        true => Ok(last),
        false => Err(damage(format!("{} was truncated", damage::manifest(&snapshot.database()).display()))),
    }
}
