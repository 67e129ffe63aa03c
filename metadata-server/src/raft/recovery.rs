//! When most metadata servers are lost for ever, one that is left goes on alone, with all that its log has. What only the
//! others had is lost, also if it was acknowledged: so somebody must decide it, and this runs on a stopped server only.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use cairn_common::clock::Timestamp;
use cairn_common::protocol::admin::MetadataMember;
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
    /// Term of the last entry. Of several servers that are left, the one with the highest term, then the highest index, has
    /// the most.
    pub term: u64,
    /// Its index.
    pub index: u64,
    /// When the newest change was made.
    pub newest: Option<Timestamp>,
}

/// What a stopped server has.
pub async fn look(data: &Path) -> io::Result<LogEnd> {
    end_of(&mut open(data)?).await.map(|(end, _)| end)
}

/// Makes a stopped server the only member of a new lineage. At its next start it leads by itself, and all entries of its log
/// count.
pub async fn go_on_alone(data: &Path, member: MetadataMember) -> io::Result<LogEnd> {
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

/// A group of one member.
pub(super) fn alone(member: MetadataMember) -> io::Result<Membership<u64, Member>> {
    let node = member.node.0;
    let members = Membership::new(vec![BTreeSet::from([node])], BTreeMap::from([(node, Member(member))]));
    members.map_err(io::Error::other)
}

fn open(data: &Path) -> io::Result<RaftLog> {
    state_store::refuse_lost(data)?;
    let folder = data.join("log");
    if !folder.exists() {
        return Err(io::Error::other(format!("{} has no log: this server never ran", data.display())));
    }
    RaftLog::open(&folder)
        .map_err(|error| io::Error::new(error.kind(), format!("{error}. If the server runs, stop it first")))
}

async fn end_of(log: &mut RaftLog) -> io::Result<(LogEnd, LogId)> {
    let last = log.get_log_state().await?.last_log_id.ok_or_else(|| io::Error::other("its log is empty"))?;
    let newest = last_stamp::newest(log).await?;
    Ok((LogEnd { term: last.leader_id.term, index: last.index, newest }, last))
}
