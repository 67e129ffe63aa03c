//! Asks the other members what they know about this server. Depending on the responses, the server does one of three
//! things. It starts to accept Raft messages, and forms a new group if necessary. Or it continues to ask. Or it stops
//! participating in the group permanently.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_net::transport::TransportError;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::admin::MetadataMember;
use cairn_proto::typed;
use futures::future::join_all;
use tokio::sync::watch;

use super::Gate;
use super::rules::{Answer, Verdict, judge};
use crate::handle::RaftHandle;
use crate::lineage;
use crate::link::Network;
use crate::records::MembersAt;
use crate::startup;
use crate::wire::{Acquaintance, MemberIncarnation, RaftRequest};

/// The timeout of one request.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// The interval between two rounds of requests.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How long a server that has Raft state keeps trying to reach unresponsive peers.
const PEER_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval at which a server that is waiting for admission logs a warning.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Whether a server finds Raft state on its disk when it starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Past {
    /// The server has no Raft state: it is new or was wiped.
    Empty,
    /// The server has log entries or a vote.
    Some,
}

/// The task that introduces this server to its peers.
pub(crate) struct Introduction {
    pub(crate) raft: RaftHandle,
    pub(crate) network: Arc<Network>,
    /// The initial members of a new group. Empty for a server that is added later.
    pub(crate) first: Vec<MetadataMember>,
    /// The configured addresses of the metadata servers.
    pub(crate) servers: Vec<SocketAddr>,
    /// Whether this server has started at a new address. Only then does a member ask at the configured addresses, to
    /// which the others may have moved. Otherwise a test restore at an outdated address could supersede it.
    pub(crate) has_moved: bool,
    /// The data directory.
    pub(crate) data: PathBuf,
    /// Receives the reason why the server must stop.
    pub(crate) failure: watch::Sender<Option<String>>,
}

impl Introduction {
    /// Starts the task, which ends with the runtime. Returns the gate that decides whether this server accepts Raft
    /// messages. The gate is open from the start if the server has Raft state. It is also open if the server is waiting
    /// to be added to a group and knows no peer to ask.
    pub(crate) fn start(self, past: Past) -> Arc<Gate> {
        let knows_nobody = self.first.is_empty() && self.contacts(&BTreeMap::new()).is_empty();
        let gate = Arc::new(Gate::new(past == Past::Some || knows_nobody));
        let task = gate.clone();
        cairn_runtime::task::spawn(async move {
            match past {
                Past::Some => self.compare(&task).await,
                Past::Empty if self.first.is_empty() => self.join(&task).await,
                Past::Empty => self.found(&task).await,
            }
            self.watch_for_successor(&task).await;
        });
        gate
    }

    /// Runs on an initial member that has no Raft state. Decides whether this server may form the group, or may join it
    /// if the other members have already formed it.
    async fn found(&self, gate: &Gate) {
        let (mut answers, mut logged) = (BTreeMap::new(), Instant::now());
        loop {
            if let Err(why) = self.ask(&mut answers).await {
                return self.refuse(gate, why);
            }
            let newest = newest(&answers).filter(|members| members.at.is_some_and(|at| at.index > 0));
            let voters: BTreeSet<u64> = match newest {
                Some(MembersAt { members, .. }) => members.voters.iter().flatten().copied().collect(),
                None => self.first.iter().map(|member| member.node.0).collect(),
            };
            let own = self.raft.member();
            if !voters.contains(&own.node.0) {
                return self.refuse(gate, "another server has replaced it".into());
            }
            match judge(own.node.0, &voters, &answers.iter().map(|(node, said)| (*node, answer(said))).collect()) {
                Verdict::Admitted => {
                    if let Err(error) = self.raft.initialize(&self.first).await {
                        self.failure.send_replace(Some(error));
                    }
                    return gate.open();
                }
                Verdict::Refused(by) => return self.refuse(gate, format!("{} has a record of it", name(&answers, by))),
                Verdict::Waits(silent) if logged.elapsed() >= WARNING_INTERVAL => {
                    logged = Instant::now();
                    tracing::warn!(
                        servers = ?silent,
                        "this server has an empty data directory, so it will not join the group until the listed \
                         metadata servers (by ID) run the same release and confirm that it has never participated. \
                         If those servers are lost: {}",
                        self.remedy()
                    );
                }
                Verdict::Waits(_) => {}
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Admits a server that is waiting to be added to the group. The server accepts messages from a peer only after the
    /// peer has confirmed that it has no record of this server.
    async fn join(&self, gate: &Gate) {
        let own = MemberIncarnation::of(self.raft.member());
        let mut answers = BTreeMap::new();
        while !gate.is_open() {
            let before = answers.len();
            if let Err(why) = self.ask(&mut answers).await {
                return self.refuse(gate, why);
            }
            for said in answers.values() {
                let votes = said.members.members.voters.iter().any(|voters| voters.contains(&own.node.0));
                if said.known.contains(&own) || votes {
                    if !gate.is_open() {
                        self.refuse(gate, format!("{} has a record of it", said.member.name));
                    }
                    return;
                }
                gate.trust(MemberIncarnation::of(&said.member));
            }
            // New responses may list members that are missing from this server's configuration file, and one of those
            // members may be the leader. The next round therefore starts immediately, and also asks those members.
            if answers.len() > before {
                continue;
            }
            // Discard the responses, because the peers may know more about this server by the time it is added.
            answers.clear();
            tokio::time::sleep(RETRY_INTERVAL * 3).await;
        }
    }

    /// Checks that this server's Raft state is up to date and was not restored from an older copy.
    async fn compare(&self, gate: &Gate) {
        let (mut answers, begun) = (BTreeMap::new(), Instant::now());
        while begun.elapsed() < PEER_TIMEOUT {
            let asked = self.ask(&mut answers).await;
            if self.stop_if_superseded(gate, &answers).await {
                return;
            }
            // The last log index is read after the responses have arrived. The index therefore covers every entry that
            // this server has acknowledged since it started.
            let Ok(last) = self.raft.last_index().await else { return };
            let ahead = answers.values().find(|said| said.held.is_some_and(|held| held > last.unwrap_or(0)));
            if let Some(said) = ahead {
                gate.refuse_at_once();
                self.raft.raft().runtime_config().elect(false);
                let why = format!(
                    "its data directory is an older copy, or a file in log/ was truncated: the log ends at entry {}, \
                     but {} has recorded that it reached entry {}",
                    last.unwrap_or(0),
                    said.member.name,
                    said.held.unwrap_or(0)
                );
                let (data, reason) = (self.data.clone(), self.reason(&why));
                let marked = cairn_runtime::blocking::run(move || startup::mark_outdated(&data, &reason)).await;
                if let Ok(Err(error)) = marked {
                    tracing::error!(%error, "cannot record that this server has lost entries");
                }
                return self.fail(&why);
            }
            match asked {
                Ok(0) => return,
                Ok(_) => {}
                Err(error) => return tracing::warn!(error, "another metadata server does not accept this one"),
            }
            tokio::time::sleep(RETRY_INTERVAL * 5).await;
        }
    }

    /// Queries the peers again whenever a peer rejects a message, because a newer group may have replaced this server.
    async fn watch_for_successor(&self, gate: &Gate) {
        while !gate.is_refused() {
            self.network.refused.notified().await;
            let mut answers = BTreeMap::new();
            // Even if one peer rejects the query, the responses of the other peers are used.
            let _ = self.ask(&mut answers).await;
            self.stop_if_superseded(gate, &answers).await;
            tokio::time::sleep(RETRY_INTERVAL * 10).await;
        }
    }

    /// Stops this server permanently if a peer belongs to a restored or recovered group (a later lineage) that does not
    /// include this server.
    async fn stop_if_superseded(&self, gate: &Gate, answers: &BTreeMap<u64, Acquaintance>) -> bool {
        let (metrics, own) = (self.raft.metrics(), self.raft.member());
        // A server that has no term yet is waiting to be added to a group, and therefore cannot have been superseded.
        let is_later = |term| metrics.current_term > 0 && lineage::of(term) > lineage::of(metrics.current_term);
        let successor = answers.values().find(|said| {
            let MembersAt { at, members } = &said.members;
            at.is_some_and(|at| is_later(at.term)) && !members.nodes.values().any(|m| m.incarnation == own.incarnation)
        });
        let Some(MetadataMember { name, address, .. }) = successor.map(|said| &said.member) else { return false };
        gate.refuse_at_once();
        self.raft.raft().runtime_config().elect(false);
        let reason = lineage::superseded_message(&self.data, &format!("{name} at {address}"));
        tracing::error!("{reason}");
        let (data, text) = (self.data.clone(), reason.clone());
        if let Ok(Err(error)) = cairn_runtime::blocking::run(move || lineage::mark_superseded(&data, &text)).await {
            tracing::error!(%error, "cannot record that this server was superseded");
        }
        self.failure.send_replace(Some(reason));
        true
    }

    /// Queries all peers that have not responded yet. Returns the number of peers that still have not responded, or an
    /// error if a peer rejects this server.
    async fn ask(&self, answers: &mut BTreeMap<u64, Acquaintance>) -> Result<usize, String> {
        let known: BTreeSet<SocketAddr> = answers.values().map(|said| said.member.address).collect();
        let contacts: Vec<SocketAddr> =
            self.contacts(answers).into_iter().filter(|address| !known.contains(address)).collect();
        let asked = contacts.len();
        let said = join_all(contacts.into_iter().map(|address| self.query_peer(address))).await;
        let (before, refusal) = (answers.len(), said.iter().find_map(|said| said.as_ref().err().cloned()));
        answers.extend(said.into_iter().flatten().flatten().map(|said| (said.member.node.0, said)));
        refusal.map_or(Ok(asked.saturating_sub(answers.len() - before)), Err)
    }

    /// Returns the addresses at which peers may be reachable.
    fn contacts(&self, answers: &BTreeMap<u64, Acquaintance>) -> BTreeSet<SocketAddr> {
        let mut contacts: BTreeSet<SocketAddr> = self.first.iter().map(|member| member.address).collect();
        let members = self.raft.members();
        contacts.extend(members.iter().map(|member| self.network.whereabouts.address_of(member)));
        contacts.extend(answers.values().flat_map(|said| said.members.members.nodes.values().map(|m| m.address)));
        if contacts.is_empty() || self.has_moved {
            contacts.extend(&self.servers);
        }
        contacts.remove(&self.raft.member().address);
        contacts
    }

    async fn query_peer(&self, address: SocketAddr) -> Result<Option<Acquaintance>, String> {
        let introduce = typed!(RaftRequest::Introduce);
        let anyone = (MemberIncarnation::ANYONE, address);
        match self.network.send(anyone, introduce.message, Vec::new(), ANSWER_TIMEOUT).await {
            Ok(reply) => Ok(introduce.expected.of(reply).ok()),
            Err(TransportError::Refused { error: ServiceError::Forbidden { reason }, .. }) => {
                Err(format!("{address} responded: {reason}"))
            }
            Err(_) => Ok(None),
        }
    }

    fn refuse(&self, gate: &Gate, why: String) {
        if gate.refuse() {
            self.fail(&format!("it has participated in the group before, but its data directory is empty ({why})"));
        }
    }

    fn reason(&self, why: &str) -> String {
        let MetadataMember { node, name, .. } = self.raft.member();
        format!(
            "{name} cannot rejoin as metadata server {node}: {why}. It has lost votes or log entries that the other \
             servers rely on, so its ID can never be used again. {}",
            self.remedy()
        )
    }

    fn fail(&self, why: &str) {
        let reason = self.reason(why);
        tracing::error!("{reason}");
        // The server must not stand for election while the process is shutting down either.
        self.raft.raft().runtime_config().elect(false);
        self.failure.send_replace(Some(reason));
    }

    fn remedy(&self) -> String {
        let MetadataMember { name, address, .. } = self.raft.member();
        format!(
            "Replace this server with `cairnctl node replace --config admin.toml --lost {name} --new \
             {name}={address}`, which assigns it a new ID and prints the commands to run (for a `cairnctl dev` \
             cluster, use `cairnctl dev replace --data DIR {name}`)"
        )
    }
}

fn answer(said: &Acquaintance) -> Answer {
    Answer { has_past: said.has_past, knows: said.known.iter().map(|peer| peer.node.0).collect() }
}

fn name(answers: &BTreeMap<u64, Acquaintance>, node: u64) -> &str {
    answers.get(&node).map_or("another metadata server", |said| &said.member.name)
}

/// Returns the newest membership configuration in any of the responses.
fn newest(answers: &BTreeMap<u64, Acquaintance>) -> Option<&MembersAt> {
    answers.values().map(|said| &said.members).max_by_key(|members| members.at)
}
