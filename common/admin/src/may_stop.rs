//! Decides whether servers can be stopped safely, so that applications see at most a brief stall. The reason identifiers
//! and JSON field names are a stable interface: new ones may be added, but existing ones are never renamed.

use std::fmt;

use cairn_proto::ids::ChunkNodeId;
use cairn_proto::printable::Printable;
use cairn_proto::protocol::admin::{ChunkStatus, ClusterStatus, MetadataStatus, NodeState};
use cairn_proto::protocol::availability::Availability;
use cairn_proto::protocol::progress::{MemberProgress, STALLED_MS};
use serde::Serialize;

use crate::cluster_report::quantity;
use crate::machines::Machines;

/// A metadata server that lags by more than this many log entries cannot immediately take over from another server.
const MAX_LAG_ENTRIES: u64 = 10_000;
/// Nor can one whose oldest entry has waited this many milliseconds. A refusal costs little, so it precedes a stall.
const MAX_WAIT_MS: u64 = STALLED_MS / 2;

const REPAIRED_LATER: &str = "Restart it within 10 minutes, or its data will be re-replicated to other servers";
const REPAIRED_AFTER_MAINTENANCE: &str = "Restart it before its maintenance ends, or its data will be re-replicated";
const NOT_REPAIRED: &str = "No other server can take over its data, which has fewer replicas until it is back";

/// The result of the check.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Verdict {
    /// Whether the servers may be stopped.
    pub may_stop: bool,
    servers: Vec<String>,
    /// The other running servers on the same machines, which were not checked.
    neighbors: Vec<String>,
    /// What happens to the data, if the servers include a running chunk server that owns partitions.
    #[serde(skip)]
    advice: Option<&'static str>,
    /// The reasons against stopping the servers. The list is empty if they may be stopped.
    reasons: Vec<Reason>,
}

/// A reason against stopping the servers.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct Reason {
    /// A stable identifier for the kind of reason.
    id: &'static str,
    text: String,
}

impl Reason {
    fn new(id: &'static str, text: String) -> Self {
        Self { id, text }
    }
}

impl Verdict {
    /// Checks the named servers. `without` is the availability of the data without their [`chunk_servers`], or `None`
    /// if they include no running chunk server.
    pub fn of(
        status: &ClusterStatus,
        names: &[String],
        without: Option<&Availability>,
        progress: &[MemberProgress],
    ) -> Self {
        let mut reasons = metadata_reasons(status, names, progress);
        reasons.extend(without.into_iter().flat_map(|without| chunk_reasons(without, status.replicas)));
        let has_data = without.is_some_and(|without| without.partitions > 0);
        let remains = |server: &&ChunkStatus| server.state != NodeState::Down && !names.contains(&server.name);
        let can_repair = status.chunk.iter().filter(remains).count() >= usize::from(status.replicas);
        let advice = has_data.then_some(if can_repair { REPAIRED_LATER } else { NOT_REPAIRED });
        Self { may_stop: reasons.is_empty(), servers: names.to_vec(), neighbors: Vec::new(), advice, reasons }
    }

    /// Turns the verdict on the result of [`with_maintenance`] into one on the servers that were asked about.
    pub fn about(mut self, status: &ClusterStatus, names: &[String], in_maintenance: &[String]) -> Self {
        self.servers.retain(|server| !names.contains(server));
        if !self.may_stop && !self.servers.is_empty() {
            let text = format!("servers in maintenance count as stopped: {}", self.servers.join(", "));
            self.reasons.push(Reason::new("maintenance", text));
        }
        let mut chunk = status.chunk.iter().filter(|server| names.contains(&server.name));
        if self.advice == Some(REPAIRED_LATER) && chunk.all(|server| in_maintenance.contains(&server.name)) {
            self.advice = Some(REPAIRED_AFTER_MAINTENANCE);
        }
        Self { servers: names.to_vec(), neighbors: Machines::of(status).neighbors(names), ..self }
    }

    /// Returns whether a chunk server that was asked about is down. The verdict then needs [`Self::during`].
    pub fn has_down_server(&self, status: &ClusterStatus) -> bool {
        status.chunk.iter().any(|server| self.is_down(server))
    }

    fn is_down(&self, server: &ChunkStatus) -> bool {
        server.state == NodeState::Down && self.servers.contains(&server.name)
    }

    /// Refuses chunk servers that are down and own partitions, if applications are already blocked. `now` is the
    /// present availability of all partitions.
    pub fn during(mut self, status: &ClusterStatus, now: &Availability) -> Self {
        let missed = status.chunk.iter().filter(|server| self.is_down(server) && now.owners.contains(&server.node));
        let missed = Vec::from_iter(missed.map(|server| server.name.as_str()));
        let is_blocked = now.partitions > 0 && (now.unwritable_partitions > 0 || now.fewest_copies == 0);
        if is_blocked && !missed.is_empty() {
            let effect =
                if now.fewest_copies == 0 { "some partitions have no available replica" } else { "writes block" };
            let text = format!(
                "{} {} already down, and {effect}: start a chunk server that `cairnctl status` shows as down",
                missed.join(", "),
                if missed.len() == 1 { "is" } else { "are" }
            );
            self.reasons.push(Reason::new("already-down", text));
            self.may_stop = false;
        }
        self
    }

    /// Returns the reasons against stopping the servers, as sentences.
    pub fn objections(self) -> Vec<String> {
        self.reasons.into_iter().map(|reason| reason.text).collect()
    }
}

/// Adds the servers in maintenance to `names`, because they may be stopped at any moment. They matter only if `names`
/// includes a running server of the same kind.
pub fn with_maintenance(status: &ClusterStatus, names: &[String], in_maintenance: &[String]) -> Vec<String> {
    let stops_metadata = status.metadata.iter().any(|it| it.state == NodeState::Up && names.contains(&it.member.name));
    let stops_chunk = !chunk_servers(status, names).is_empty();
    let metadata = status.metadata.iter().filter(|_| stops_metadata).map(|server| &server.member.name);
    let chunk = status.chunk.iter().filter(|_| stops_chunk).map(|server| &server.name);
    let others = metadata.chain(chunk).filter(|name| in_maintenance.contains(name) && !names.contains(name));
    names.iter().chain(others).cloned().collect()
}

/// Returns the names of all servers of a cluster.
pub fn server_names(status: &ClusterStatus) -> Vec<&str> {
    let metadata = status.metadata.iter().map(|server| server.member.name.as_str());
    metadata.chain(status.chunk.iter().map(|server| server.name.as_str())).collect()
}

/// Returns the reasons against stopping the named metadata servers. An up-to-date majority must remain.
fn metadata_reasons(status: &ClusterStatus, names: &[String], progress: &[MemberProgress]) -> Vec<Reason> {
    let is_named = |server: &&MetadataStatus| names.contains(&server.member.name);
    // A server that has just stopped is still listed as up. Its clock skew is already missing from the status, so the
    // code also requires `clock_skew_ms` to be present.
    let is_up = |server: &&MetadataStatus| server.state == NodeState::Up && server.clock_skew_ms.is_some();
    let voters: Vec<&MetadataStatus> =
        status.metadata.iter().filter(|server| server.state != NodeState::Learner).collect();
    // Stopping a server that is already down changes nothing.
    if !voters.iter().any(|server| is_named(server) && server.state == NodeState::Up) {
        return Vec::new();
    }
    let majority = voters.len() / 2 + 1;
    let left: Vec<&MetadataStatus> = voters.iter().copied().filter(|s| !is_named(s) && is_up(s)).collect();
    let stall = |server: &MetadataStatus| stall_reason(server, progress);
    let stalls = Vec::from_iter(voters.iter().filter(|server| !is_named(server)).filter_map(|server| stall(server)));
    if !stalls.is_empty() && left.iter().filter(|server| stall(server).is_none()).count() < majority {
        return stalls;
    }
    if left.is_empty() {
        let text = "no metadata server would remain: every operation on a mount would block until a server is running \
            again"
            .to_owned();
        return vec![Reason::new("metadata-quorum", text)];
    }
    if left.len() < majority {
        let text = format!(
            "only {} of {} would remain, but {} required: every operation on a mount would block",
            left.len(),
            quantity(voters.len() as u64, "metadata server", "metadata servers"),
            quantity(majority as u64, "is", "are")
        );
        return vec![Reason::new("metadata-quorum", text)];
    }
    let is_near = |server: &&&MetadataStatus| {
        server.lag_entries.is_some_and(|lag| lag <= MAX_LAG_ENTRIES) && stall(server).is_none()
    };
    if left.iter().filter(is_near).count() < majority {
        let text = "another metadata server is needed for a majority but is still catching up: wait until `cairnctl \
            status` shows that it is 0 entries behind";
        return vec![Reason::new("metadata-behind", text.to_owned())];
    }
    Vec::new()
}

/// Returns why a metadata server cannot be relied on, if its oldest entry has waited too long.
fn stall_reason(server: &MetadataStatus, progress: &[MemberProgress]) -> Option<Reason> {
    let member = progress.iter().find(|member| member.node == server.member.node)?;
    let seconds = member.wait_ms().filter(|wait| *wait >= MAX_WAIT_MS)? / 1000;
    let (id, cause) = match member.own.as_ref().filter(|own| own.wait_ms() >= MAX_WAIT_MS) {
        Some(own) => ("metadata-stalled", format!("check the disk of {}", Printable(&own.directory))),
        None => ("metadata-behind", "it is still catching up, or its disk or its network is too slow".to_owned()),
    };
    let name = &server.member.name;
    Some(Reason::new(
        id,
        format!("{name} is needed for a majority, but a change has waited for it for {seconds} s: {cause}"),
    ))
}

/// Returns the named chunk servers that may be running. A new leader lists a server as down until its first report.
pub fn chunk_servers(status: &ClusterStatus, names: &[String]) -> Vec<ChunkNodeId> {
    let may_run = |server: &&ChunkStatus| server.state != NodeState::Down || server.silent_ms.is_none();
    status.chunk.iter().filter(may_run).filter(|server| names.contains(&server.name)).map(|it| it.node).collect()
}

/// Returns the reasons against stopping chunk servers, as sentences.
pub fn chunk_objections(without: &Availability, replicas: u8) -> Vec<String> {
    chunk_reasons(without, replicas).into_iter().map(|reason| reason.text).collect()
}

/// Returns the reasons against stopping chunk servers. `without` describes how available the data would be without
/// those servers.
fn chunk_reasons(without: &Availability, replicas: u8) -> Vec<Reason> {
    let mut reasons = Vec::new();
    let share = |part: u64| format!("{}%", (part * 100).div_ceil(without.partitions.max(1)));
    if !without.is_complete {
        let text = "a chunk server has not reported to the leader yet, or its disks are being checked: try again later";
        reasons.push(Reason::new("not-known-yet", text.to_owned()));
    }
    if without.partitions == 0 {
        return reasons;
    }
    if without.fewest_copies == 0 {
        let text = "some partitions would have no available replica: any files in them would be unreadable until the \
            server is running again (the partitions of a storage class remain for a few minutes after its last use)";
        reasons.push(Reason::new("last-copy", text.to_owned()));
    }
    if without.unwritable_partitions > 0 {
        let text = format!(
            "writes would block: for {} of the affected data, fewer than {} of {} could be written",
            share(without.unwritable_partitions),
            replicas / 2 + 1,
            quantity(replicas.into(), "replica", "replicas")
        );
        reasons.push(Reason::new("write-quorum", text));
    }
    if without.short_blocks > 0 {
        let text = format!(
            "{} still being repaired and would have too few replicas: wait until `cairnctl status` shows that every \
             block is fully replicated",
            quantity(without.short_blocks, "block is", "blocks are")
        );
        reasons.push(Reason::new("repair", text));
    }
    if without.moving_partitions > 0 {
        let text = format!(
            "{} moving to or from the affected disks: wait until `cairnctl status` shows 0 partitions moving",
            quantity(without.moving_partitions, "partition is", "partitions are")
        );
        reasons.push(Reason::new("moving", text));
    }
    reasons
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.servers.join(", ");
        if self.may_stop {
            write!(f, "yes: applications can continue without {names}")?;
            self.advice.iter().try_for_each(|advice| write!(f, ". {advice}"))?;
            return match self.neighbors.is_empty() {
                true => Ok(()),
                false => write!(f, "\nNot checked, although on the same machine: {}", self.neighbors.join(", ")),
            };
        }
        match self.reasons.iter().any(|reason| reason.id == "already-down") {
            true => write!(f, "no: applications cannot continue without {names}")?,
            false => write!(f, "no: {names} must keep running")?,
        }
        self.reasons.iter().try_for_each(|reason| write!(f, "\n  {}", reason.text))
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use cairn_proto::ids::{ClusterId, Incarnation, MetadataNodeId, TableEpoch};
    use cairn_proto::protocol::admin::MetadataMember;
    use cairn_proto::protocol::progress::Progress;

    use super::*;
    use crate::cluster_report::json_text;

    /// The lag value that marks a server that has stopped but is not yet considered down.
    const SILENT: u64 = u64::MAX;

    fn group(states: &[(NodeState, u64)]) -> ClusterStatus {
        let metadata = (1..).zip(states).map(|(number, (state, lag))| MetadataStatus {
            member: MetadataMember {
                node: MetadataNodeId(number),
                incarnation: Incarnation(1),
                name: format!("meta{number}"),
                address: SocketAddr::from(([127, 0, 0, 1], 1)),
            },
            state: *state,
            lag_entries: Some(*lag),
            clock_skew_ms: (*lag != SILENT).then_some(0),
        });
        ClusterStatus {
            cluster: ClusterId(7),
            leader: MetadataNodeId(1),
            term: 1,
            applied_index: 1,
            metadata: metadata.collect(),
            chunk: Vec::new(),
            table: TableEpoch(1),
            replicas: 3,
            moving_partitions: 0,
            under_replicated_blocks: 0,
            sessions: Vec::new(),
            write_reserve: Default::default(),
            feature_level: 1,
        }
    }

    #[test]
    fn a_majority_of_metadata_servers_must_be_left() {
        use NodeState::{Down, Learner, Up};
        let ids = |states: &[(NodeState, u64)], names: &[&str]| -> Vec<&'static str> {
            let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
            metadata_reasons(&group(states), &names, &[]).into_iter().map(|reason| reason.id).collect()
        };
        let three = [(Up, 0), (Up, 0), (Up, 3)];
        assert!(ids(&three, &["meta1"]).is_empty() && ids(&three, &["chunk1"]).is_empty());
        assert_eq!(ids(&three, &["meta1", "meta3"]), ["metadata-quorum"]);
        assert_eq!(ids(&[(Up, 0)], &["meta1"]), ["metadata-quorum"]);
        assert_eq!(ids(&[(Up, 0), (Up, 0), (Up, SILENT)], &["meta1"]), ["metadata-quorum"], "it has just stopped");
        let slow = [(Up, SILENT), (Up, SILENT), (Up, 0)];
        assert_eq!(ids(&slow, &["meta1", "meta2"]), ["metadata-quorum"], "they may only be slow to tell their time");
        let one_down = [(Up, 0), (Down, 0), (Up, 0)];
        assert_eq!(ids(&one_down, &["meta1"]), ["metadata-quorum"]);
        assert!(ids(&one_down, &["meta2"]).is_empty(), "it is down already");
        assert_eq!(ids(&[(Up, 0), (Up, 90_000), (Up, 0)], &["meta1"]), ["metadata-behind"]);
        let mut unknown = group(&three);
        unknown.metadata[1].lag_entries = None;
        assert_eq!(metadata_reasons(&unknown, &["meta1".into()], &[])[0].id, "metadata-behind");
        assert_eq!(ids(&[(Up, 0), (Up, 0), (Learner, 0)], &["meta1"]), ["metadata-quorum"], "a learner has no vote");
    }

    #[test]
    fn a_server_whose_oldest_entry_waits_is_not_relied_on() {
        let reasons = |count: usize, node: u64, own: Option<(u64, u64)>, acknowledgment_wait_ms, name: &str| {
            let own = own.map(|(sync_wait_ms, apply_wait_ms)| Progress {
                directory: "/disk".into(),
                sync_wait_ms,
                apply_wait_ms,
                recent_wait_ms: 0,
            });
            let progress = [MemberProgress { node: MetadataNodeId(node), own, acknowledgment_wait_ms }];
            metadata_reasons(&group(&vec![(NodeState::Up, 0); count]), &[name.to_owned()], &progress)
        };
        let (short, long) = (MAX_WAIT_MS - 1, MAX_WAIT_MS);
        assert!(reasons(3, 2, Some((short, short)), Some(short), "meta3").is_empty());
        for (node, own) in [(2, (long, 0)), (2, (0, long)), (1, (long, 0))] {
            let found = reasons(3, node, Some(own), None, "meta3");
            assert_eq!(found[0].id, "metadata-stalled");
            assert!(found[0].text.starts_with(&format!("meta{node} ")) && found[0].text.ends_with("/disk"));
        }
        assert_eq!(
            reasons(3, 2, None, Some(long), "meta3")[0].id,
            "metadata-behind",
            "the server gives no report of its own"
        );
        assert!(reasons(3, 2, Some((long, 0)), None, "meta2").is_empty(), "the stalled server itself may stop");
        assert!(reasons(5, 2, Some((long, 0)), None, "meta3").is_empty(), "three others are left");
    }

    #[test]
    fn what_the_data_needs_is_said_with_the_reason() {
        let well = Availability { is_complete: true, partitions: 64, fewest_copies: 2, ..Availability::default() };
        let ids = |without: Availability| -> Vec<&'static str> {
            chunk_reasons(&without, 3).into_iter().map(|reason| reason.id).collect()
        };
        assert!(ids(well.clone()).is_empty());
        assert!(ids(Availability { partitions: 0, fewest_copies: 0, ..well.clone() }).is_empty(), "it has no data");
        assert_eq!(ids(Availability { is_complete: false, ..well.clone() }), ["not-known-yet"]);
        let last = Availability { fewest_copies: 0, unwritable_partitions: 64, ..well.clone() };
        assert_eq!(ids(last), ["last-copy", "write-quorum"]);
        assert_eq!(ids(Availability { short_blocks: 1, moving_partitions: 7, ..well }), ["repair", "moving"]);
    }

    #[test]
    fn the_answer_does_not_assume_that_a_server_has_data() {
        let answer = |partitions: u64, fewest_copies: u8| {
            let without = Availability { is_complete: true, partitions, fewest_copies, ..Availability::default() };
            Verdict::of(&group(&[(NodeState::Up, 0)]), &["chunk2".to_owned()], Some(&without), &[]).to_string()
        };
        assert_eq!(answer(0, 3), "yes: applications can continue without chunk2");
        assert!(answer(1, 2).ends_with(NOT_REPAIRED));
        assert!(answer(1, 0).starts_with("no: ") && answer(1, 0).contains("any files in them"));
    }

    /// Checks servers of three metadata servers and of `count` chunk servers, of which each has its own machine.
    fn answer_with(count: u32, name: &str, in_maintenance: &[&str]) -> String {
        let mut status = group(&[(NodeState::Up, 0); 3]);
        status.metadata[2].member.name = "h3-meta".to_owned();
        status.chunk.extend((1..=count).map(|number| ChunkStatus {
            node: ChunkNodeId(number),
            name: format!("h{number}-chunk"),
            address: SocketAddr::from(([127, 0, 0, 1], 2)),
            failure_domain: String::new(),
            state: NodeState::Up,
            silent_ms: Some(0),
            disks: Vec::new(),
        }));
        let (names, planned) = ([name.to_owned()], Vec::from_iter(in_maintenance.iter().map(|it| (*it).to_owned())));
        let stopped = with_maintenance(&status, &names, &planned);
        let well = Availability { is_complete: true, partitions: 64, fewest_copies: 2, ..Availability::default() };
        let without = (!chunk_servers(&status, &stopped).is_empty()).then_some(&well);
        Verdict::of(&status, &stopped, without, &[]).about(&status, &names, &planned).to_string()
    }

    #[test]
    fn a_repair_is_announced_only_if_other_servers_can_take_over() {
        assert!(answer_with(3, "h1-chunk", &[]).ends_with(NOT_REPAIRED));
        assert!(answer_with(4, "h1-chunk", &[]).ends_with(REPAIRED_LATER));
        assert!(answer_with(4, "h1-chunk", &["h1-chunk"]).ends_with(REPAIRED_AFTER_MAINTENANCE));
    }

    #[test]
    fn servers_in_maintenance_count_as_stopped_and_neighbors_are_named() {
        let refusal = answer_with(3, "meta1", &["meta2", "h2-chunk"]);
        assert!(refusal.starts_with("no: meta1 must") && refusal.ends_with("count as stopped: meta2"), "{refusal}");
        assert!(answer_with(3, "h1-chunk", &["meta1", "meta2"]).starts_with("yes: "), "they are of another kind");
        assert!(answer_with(3, "h3-meta", &[]).ends_with("on the same machine: h3-chunk"));
    }

    #[test]
    fn a_server_that_is_down_passes_only_while_applications_continue() {
        let mut status = group(&[(NodeState::Up, 0)]);
        let states = [NodeState::Down, NodeState::Down, NodeState::Down, NodeState::Up];
        status.chunk.extend((1..).zip(states).map(|(number, state)| ChunkStatus {
            node: ChunkNodeId(number),
            name: format!("c{number}"),
            address: SocketAddr::from(([127, 0, 0, 1], 2)),
            failure_domain: String::new(),
            state,
            silent_ms: Some(0),
            disks: Vec::new(),
        }));
        let verdict = |names: &[&str]| {
            Verdict::of(&status, &Vec::from_iter(names.iter().map(|name| (*name).to_owned())), None, &[])
        };
        let during = |names: &[&str], unwritable_partitions: u64, fewest_copies: u8| {
            let owners = [1, 2, 4].map(ChunkNodeId).to_vec();
            let now = Availability {
                partitions: 64,
                unwritable_partitions,
                fewest_copies,
                owners,
                ..Availability::default()
            };
            verdict(names).during(&status, &now)
        };
        assert!(verdict(&["c1", "c4"]).has_down_server(&status) && !verdict(&["c4"]).has_down_server(&status));
        assert!(during(&["c1", "c2"], 0, 1).may_stop);
        assert!(during(&["c3"], 1, 1).may_stop, "it owns no partition");
        assert!(during(&["c1"], 0, 0).to_string().contains("c1 is already down, and some partitions have no"));
        let refusal = during(&["c1", "c2"], 1, 1).to_string();
        assert!(refusal.starts_with("no: applications cannot") && refusal.contains("c1, c2 are already"), "{refusal}");
    }

    #[test]
    fn the_answer_begins_with_yes_or_no() {
        let verdict = |reasons: Vec<Reason>| Verdict {
            may_stop: reasons.is_empty(),
            servers: vec!["chunk2".into()],
            neighbors: Vec::new(),
            advice: Some(REPAIRED_LATER),
            reasons,
        };
        assert!(verdict(Vec::new()).to_string().starts_with("yes: applications can continue without chunk2. Restart"));
        let no = verdict(vec![Reason::new("repair", "because".into())]);
        assert_eq!(no.to_string(), "no: chunk2 must keep running\n  because");
        let json: serde_json::Value = serde_json::from_str(&json_text(&no)).unwrap();
        assert_eq!((&json["may_stop"], &json["reasons"][0]["id"]), (&false.into(), &"repair".into()));
    }
}
