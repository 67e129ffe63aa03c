//! Recovery after a majority of the metadata servers is permanently lost. One surviving server continues alone with
//! everything in its Raft log. A change that is missing from this log is lost, even if it was acknowledged. Recovery is
//! therefore never automatic, and an administrator must start it. Recovery runs only on a stopped server.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use cairn_proto::clock::Timestamp;
use cairn_proto::protocol::admin::MetadataMember;
use openraft::Membership;
use openraft::entry::RaftEntry;
use openraft::storage::{RaftLogReader, RaftLogStorage, RaftLogStorageExt};
use openraft::vote::RaftLeaderId;

use super::log::RaftLog;
use super::types::{Entry, LeaderId, LogId, Member, Vote};
use super::{last_stamp, lineage, state_store};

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

/// Returns the end of a stopped server's log.
pub async fn look(data: &Path) -> io::Result<LogEnd> {
    end_of(&mut open(data)?).await.map(|(end, _)| end)
}

/// Makes a stopped server the only member of a new group, which supersedes the old group. At its next start the server
/// becomes the leader automatically and commits all entries in its log.
pub async fn recover_alone(data: &Path, member: MetadataMember) -> io::Result<LogEnd> {
    let mut log = open(data)?;
    let (end, last) = end_of(&mut log).await?;
    let voted = log.get_log_reader().await.read_vote().await?.map_or(0, |vote| vote.leader_id.term);
    let term = lineage::first_term_after(lineage::of(voted.max(end.term)));
    log.save_vote(&Vote::new(term, member.node.0)).await?;
    let next = LogId { leader_id: LeaderId::new(term, member.node.0).to_committed(), index: last.index + 1 };
    // The newest configuration in a log is in force, whether it is committed or not.
    let entry = Entry::new_membership(next, alone(member)?);
    log.blocking_append([entry]).await.map_err(io::Error::other)?;
    Ok(end)
}

/// Returns a configuration with a single member.
pub(super) fn alone(member: MetadataMember) -> io::Result<Membership<u64, Member>> {
    let node = member.node.0;
    let members = Membership::new(vec![BTreeSet::from([node])], BTreeMap::from([(node, Member(member))]));
    members.map_err(io::Error::other)
}

fn open(data: &Path) -> io::Result<RaftLog> {
    state_store::refuse_lost(data)?;
    let directory = data.join("log");
    if !directory.exists() {
        return Err(io::Error::other(format!("{} contains no raft log, so this server has never run", data.display())));
    }
    RaftLog::open(&directory)
        .map_err(|error| io::Error::new(error.kind(), format!("{error}. If the server is running, stop it first")))
}

async fn end_of(log: &mut RaftLog) -> io::Result<(LogEnd, LogId)> {
    let last =
        log.get_log_state().await?.last_log_id.ok_or_else(|| io::Error::other("the server's raft log is empty"))?;
    let newest = last_stamp::newest(log).await?;
    Ok((LogEnd { term: last.leader_id.term, index: last.index, newest }, last))
}
