//! Recovery after a majority of the metadata servers is permanently lost. One surviving server continues alone with
//! everything in its Raft log. A change that is missing from this log is lost, even if it was acknowledged. Recovery is
//! therefore never automatic, and an administrator must start it. Recovery runs only on a stopped server.
//!
//! If the log itself is damaged, the server continues from its applied state, and the log is moved aside.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use cairn_meta_namespace::command::{Action, Command, SuspensionChange};
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{MetadataNodeId, RequestId};
use cairn_proto::protocol::admin::MetadataMember;
use cairn_runtime::durable_file;
use cairn_runtime::telemetry::print_error;
use openraft::Membership;
use openraft::entry::RaftEntry;
use openraft::storage::{RaftLogReader, RaftLogStorage, RaftLogStorageExt};
use openraft::vote::RaftLeaderId;

use super::damage::is_damage;
use super::log::{ExaminedLog, RaftLog};
use super::startup::{self, Contents};
use super::types::{CommandBatch, Entry, LeaderId, LogId, Member, Vote};
use super::{checkpoint, lineage, node_identity, recovered_access};

/// The end of a server's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogEnd {
    /// The term of the last entry. Among several surviving servers, the one with the highest term, and then the highest
    /// index, is the most up to date.
    pub term: u64,
    /// The index of the last entry.
    pub index: u64,
    /// The time of the newest change.
    pub newest: Option<Timestamp>,
}

/// Returns the end of a stopped server's log, and changes nothing.
pub async fn look(data: &Path) -> io::Result<LogEnd> {
    let own = node_identity::load(data).ok().map(|(identity, _)| identity.node);
    examine(data, own).map(|remains| remains.end)
}

/// Makes a stopped server the only member of a new group, which supersedes the old group. At its next start the server
/// becomes the leader automatically and commits all entries in its log. It serves nobody until it has the access lists
/// of the chunk servers.
pub async fn recover_alone(data: &Path, member: MetadataMember) -> io::Result<LogEnd> {
    let Remains { log, end, last, time } = examine(data, Some(member.node))?;
    // The checkpoint belongs to the old group.
    checkpoint::discard(data)?;
    // No earlier release can read the command below, so there must be no way back to one.
    if matches!(node_identity::is_of_earlier_release(data), Ok(true)) {
        let (identity, _) = node_identity::load(data).map_err(io::Error::other)?;
        node_identity::write_identity(data, &identity).map_err(io::Error::other)?;
    }
    let mut log = match log {
        Some(log) => RaftLog::open_examined(log)?,
        None => replace_log(data, last).await?,
    };
    let voted = log.get_log_reader().await.read_vote().await?.map_or(0, |vote| vote.leader_id.term);
    let term = lineage::first_term_after(lineage::of(voted.max(end.term)));
    log.save_vote(&Vote::new(term, member.node.0)).await?;
    let leader_id = LeaderId::new(term, member.node.0).to_committed();
    let [first, next] = [1, 2].map(|step| LogId { leader_id, index: last.index + step });
    let action = Action::ChangeSuspension(SuspensionChange::Begin { lineage: lineage::of(end.term) });
    let batch =
        CommandBatch::new(vec![Command { time, request: RequestId::NONE, action }]).map_err(io::Error::other)?;
    // The newest configuration in a log is in force, whether it is committed or not.
    let entries = [Entry::new_normal(first, batch), Entry::new_membership(next, alone(member)?)];
    log.blocking_append(entries).await.map_err(io::Error::other)?;
    recovered_access::adopt(data, &mut log, next).await?;
    startup::clear_outdated(data)?;
    Ok(end)
}

/// Returns a configuration with a single member.
pub(super) fn alone(member: MetadataMember) -> io::Result<Membership<u64, Member>> {
    let node = member.node.0;
    let members = Membership::new(vec![BTreeSet::from([node])], BTreeMap::from([(node, Member(member))]));
    members.map_err(io::Error::other)
}

/// What a server can continue from.
struct Remains {
    /// The log, unless it is damaged.
    log: Option<ExaminedLog>,
    end: LogEnd,
    /// The last entry of the log, or of the state if the log is damaged.
    last: LogId,
    /// The time of the last command.
    time: Timestamp,
}

fn examine(data: &Path, own: Option<MetadataNodeId>) -> io::Result<Remains> {
    checkpoint::check_undecided(data)?;
    let Contents { applied, log, .. } = Contents::examine(data, own).map_err(unusable)?;
    let (last, newest, log) = match (log, applied.last) {
        (Ok(_), _) if !data.join("log").exists() => {
            return Err(io::Error::other(format!(
                "{} contains no raft log, so this server has never run",
                data.display()
            )));
        }
        (Ok(log), _) => {
            let last = log.positions.last.ok_or_else(|| io::Error::other("the server's raft log is empty"))?;
            (last, log.newest, Some(log))
        }
        (Err(error), Some(last)) => {
            print_error(format!(
                "Warning: {error}. A recovery moves log/ to log.damaged-* and continues from the state, without the \
                 changes that only the log had. If you have the missing or intact file, put it back instead."
            ));
            (last, Some(applied.time), None)
        }
        (Err(error), None) => return Err(unusable(error)),
    };
    let time = applied.time.max(newest.unwrap_or_default());
    Ok(Remains { log, end: LogEnd { term: last.leader_id.term, index: last.index, newest }, last, time })
}

/// Adds the remedy to damage that leaves nothing to continue from.
fn unusable(error: io::Error) -> io::Error {
    match is_damage(&error) {
        true => io::Error::other(format!("{error}. Recover from another server, or run `cairnctl meta restore`")),
        false => error,
    }
}

/// Moves a damaged log aside, and returns an empty one that continues after `last`.
async fn replace_log(data: &Path, last: LogId) -> io::Result<RaftLog> {
    let directory = data.join("log");
    if directory.try_exists()? {
        let aside = data.join(format!("log.damaged-{}", uuid::Uuid::new_v4().simple()));
        durable_file::rename(&directory, &aside).map_err(io::Error::other)?;
        print_error(format!("The damaged log was moved to {}.", aside.display()));
    }
    let mut log = RaftLog::open(&directory)?;
    log.purge(last).await?;
    Ok(log)
}
