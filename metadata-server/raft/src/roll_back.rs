//! Returns a stopped server to its [checkpoint](super::checkpoint), together with all other members.
//!
//! A server that is behind cannot know what the others have committed. And a server that went back alone would have
//! forgotten votes and entries on which the upgraded group relies. All members therefore run the command at once:
//!
//! 1. Each member checks its own state and log. Only if they allow a rollback does it answer the others.
//! 2. A member that has an answer from all others *decides*: it records that it must not start with this release.
//! 3. A member restores its checkpoint once all others have decided. No upgraded group can form again then.
//!
//! A member that runs an earlier release counts as decided, because such a release refuses an upgraded directory.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use cairn_meta_namespace::migrate::way_back::WayBack;
use cairn_net::transport::{Answer, Incoming, PeerIdentity, RequestHandler, Transport, TransportError, request};
use cairn_proto::ids::{ClusterId, RequestId};
use cairn_proto::protocol::admin::MetadataMember;
use cairn_proto::protocol::{Service, ServiceError};
use futures::TryStreamExt;
use futures::future::join_all;
use openraft::{EntryPayload, RaftLogReader};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::errors::{forbidden, unavailable};
use crate::log::RaftLog;
use crate::rocksdb_engine::RocksEngine;
use crate::state_store::StateStore;
use crate::wire::{Envelope, MemberIncarnation, RaftReply, RaftRequest};
use crate::{checkpoint, node_identity, startup};

/// The timeout of one request.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval between two rounds of requests.
const INTERVAL: Duration = Duration::from_millis(200);
const CLOSED: &str = "the cluster has changed since the upgrade, or the checkpoint has expired. To return to the earlier \
    release anyway, restore a metadata backup of that release, which loses all later changes (see \
    docs/operations/backup.md)";

/// The rollback of one server. As a request handler, it answers the other members.
pub struct Rollback {
    data: PathBuf,
    cluster: ClusterId,
    own: MemberIncarnation,
    peers: Vec<MetadataMember>,
    /// The open databases keep the server from starting.
    databases: Mutex<Option<(StateStore, RaftLog)>>,
    is_decided: AtomicBool,
    /// The peers that have decided, and know that this server has. They may have finished.
    settled: Mutex<BTreeSet<MemberIncarnation>>,
}

impl Rollback {
    /// Checks that this server's own data allows a rollback. Returns `None` if the data is that of an earlier release.
    pub async fn begin(data: &Path, own: &MetadataMember) -> io::Result<Option<Self>> {
        if node_identity::is_of_earlier_release(data).map_err(io::Error::other)? {
            return Ok(None);
        }
        if !checkpoint::exists(data)? {
            return Err(io::Error::other(format!("this server has no checkpoint. It was never upgraded, or {CLOSED}")));
        }
        let (identity, first_members) = node_identity::load(data).map_err(io::Error::other)?;
        let (mut peers, mut databases) = (Vec::new(), None);
        if !checkpoint::is_restoring(data)? {
            let (store, log) = startup::open(data, own, RocksEngine::offline_opener()).map_err(io::Error::other)?;
            let (way_back, members) = read(&store, &log).await?;
            if way_back == WayBack::Closed {
                return Err(io::Error::other(CLOSED));
            }
            peers = if members.is_empty() { first_members } else { members };
            peers.retain(|member| member.node != own.node);
            databases = Some((store, log));
        }
        Ok(Some(Self {
            data: data.to_owned(),
            cluster: identity.cluster,
            own: MemberIncarnation::of(own),
            peers,
            databases: Mutex::new(databases),
            is_decided: AtomicBool::new(checkpoint::is_decided(data)?),
            settled: Mutex::default(),
        }))
    }

    /// Waits for the other members, and restores the checkpoint. `report` receives the names of those that are missing,
    /// whenever they change.
    pub async fn run(&self, transport: &dyn Transport, timeout: Duration, report: impl Fn(&str)) -> io::Result<()> {
        let (begun, mut reported) = (Instant::now(), String::new());
        loop {
            let is_decided = self.is_decided.load(Ordering::SeqCst);
            let asked = self.peers.iter().map(|peer| async move {
                self.ask(transport, peer, is_decided).await.err().map(|reason| (peer.name.as_str(), reason))
            });
            let missing = Vec::from_iter(join_all(asked).await.into_iter().flatten());
            if missing.is_empty() && is_decided {
                drop(self.databases.lock().take());
                return checkpoint::restore(&self.data);
            }
            if missing.is_empty() {
                checkpoint::decide(&self.data)?;
                self.is_decided.store(true, Ordering::SeqCst);
                continue;
            }
            if begun.elapsed() >= timeout {
                let reasons = Vec::from_iter(missing.iter().map(|(name, reason)| format!("{name} ({reason})")));
                return Err(io::Error::other(format!(
                    "every metadata server must confirm that no change would be lost, and these have not: {}. Stop all \
                     of them, and run this command on each at the same time. Where the metadata is that of the earlier \
                     release, start that release instead",
                    reasons.join(", ")
                )));
            }
            let names = Vec::from_iter(missing.iter().map(|(name, _)| *name)).join(", ");
            if names != reported {
                report(&names);
                reported = names;
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// Succeeds if the peer has come at least as far as this server.
    async fn ask(&self, transport: &dyn Transport, peer: &MetadataMember, is_decided: bool) -> Result<(), String> {
        let to = MemberIncarnation::of(peer);
        if self.settled.lock().contains(&to) {
            return Ok(());
        }
        let envelope =
            Envelope { cluster: self.cluster, from: self.own, to, request: RaftRequest::RollBack { is_decided } };
        let id = RequestId::random();
        match request(transport, peer.address, Service::Raft, id, ANSWER_TIMEOUT, &envelope, Vec::new()).await {
            Ok((RaftReply::RollBack(true), _)) if is_decided => {
                self.settled.lock().insert(to);
                Ok(())
            }
            Ok((RaftReply::RollBack(_), _)) if !is_decided => Ok(()),
            Ok(_) => Err("it is waiting for another server".to_owned()),
            Err(TransportError::OtherProtocol { is_earlier: true, .. }) => Ok(()),
            Err(error) => Err(error.to_string()),
        }
    }
}

/// Returns what the state and the rest of the log say about a rollback, and their newest list of members.
async fn read(store: &StateStore, log: &RaftLog) -> io::Result<(WayBack, Vec<MetadataMember>)> {
    store.install_newer_snapshot()?;
    let applied = store.applied()?;
    let mut way_back = WayBack::of(&*store.engine().view()).map_err(io::Error::other)?;
    let (mut membership, mut reader) = (applied.membership.membership().clone(), log.reader());
    let mut entries = Box::pin(reader.entries_stream(applied.last.map_or(0, |last| last.index + 1)..).await);
    while let Some(entry) = entries.try_next().await? {
        match &entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Membership(newer) => membership = newer.clone(),
            EntryPayload::Normal(batch) => {
                way_back = batch.commands().map_err(io::Error::other)?.iter().fold(way_back, WayBack::after);
            }
        }
    }
    Ok((way_back, membership.nodes().map(|(_, member)| member.0.clone()).collect()))
}

#[async_trait]
impl RequestHandler for Rollback {
    async fn handle(&self, _: Arc<PeerIdentity>, incoming: Incoming) -> Result<Answer, ServiceError> {
        let envelope = (incoming.service == Service::Raft).then(|| incoming.message::<Envelope>()).transpose()?;
        let Some(Envelope { cluster, from, to, request: RaftRequest::RollBack { is_decided } }) = envelope else {
            return Err(unavailable("this server is being rolled back to the earlier release"));
        };
        if (cluster, to) != (self.cluster, self.own) {
            return Err(forbidden("another metadata server runs at this address"));
        }
        let has_decided = self.is_decided.load(Ordering::SeqCst);
        if is_decided && has_decided {
            self.settled.lock().insert(from);
        }
        Answer::message(&RaftReply::RollBack(has_decided))
    }
}

#[cfg(test)]
mod tests {
    use cairn_meta_namespace::command::Action;
    use cairn_meta_namespace::migrate::FORMAT;
    use cairn_net::transport::fake::{self, FakeTransport, Routes};
    use cairn_proto::protocol::Role;
    use tempfile::TempDir;

    use super::*;
    use crate::test_directory::{CLUSTER, append, member, of_earlier_release};

    const TIMEOUT: Duration = Duration::from_secs(60);

    /// Returns a member of a group of three whose log has the migration.
    async fn upgraded(node: u16) -> TempDir {
        let data = of_earlier_release(node, 3).await;
        checkpoint::keep(data.path()).unwrap();
        append(data.path(), node, [Action::SetWayBack { until_s: 1 }, Action::RaiseFeatureLevel { level: FORMAT }])
            .await;
        data
    }

    /// Runs the command, which stops answering when it ends.
    async fn roll_back(routes: &Arc<Routes>, data: &TempDir, node: u16) -> io::Result<()> {
        let own = member(node);
        let rollback = Arc::new(Rollback::begin(data.path(), &own).await?.expect("the server was upgraded"));
        routes.connect(own.address, rollback.clone());
        let peer = PeerIdentity { cluster: CLUSTER, role: Role::Metadata, name: own.name };
        let result = rollback.run(&*routes.link(Some(own.address), peer), TIMEOUT, |_| ()).await;
        routes.disconnect(own.address);
        result
    }

    fn has_gone_back(data: &TempDir) -> bool {
        node_identity::is_of_earlier_release(data.path()).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn the_members_go_back_only_together() {
        let (routes, all) = (Arc::default(), [upgraded(1).await, upgraded(2).await, upgraded(3).await]);
        let run = |node: u16| roll_back(&routes, &all[usize::from(node) - 1], node);
        for result in join_all([run(1), run(2)]).await {
            assert!(result.unwrap_err().to_string().contains("meta3"), "a majority is not enough");
        }
        all.iter().for_each(|data| checkpoint::keep(data.path()).expect("the upgraded server can start"));
        assert!(!all.iter().any(has_gone_back));

        join_all([run(1), run(2), run(3)]).await.into_iter().for_each(Result::unwrap);
        assert!(all.iter().all(has_gone_back));
        assert!(Rollback::begin(all[0].path(), &member(1)).await.unwrap().is_none(), "a repetition does nothing");
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_in_one_log_stops_the_members_that_are_behind() {
        let (routes, all) = (Arc::default(), [upgraded(1).await, upgraded(2).await, upgraded(3).await]);
        append(all[0].path(), 1, [Action::CondemnBlocks { blocks: Vec::new() }]).await;
        let results = join_all((1..).zip(&all).map(|(node, data)| roll_back(&routes, data, node))).await;
        for (result, reason) in results.into_iter().zip(["has changed since the upgrade", "meta1", "meta1"]) {
            assert!(result.unwrap_err().to_string().contains(reason), "{reason}");
        }
        assert!(!all.iter().any(has_gone_back));
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_that_has_decided_stays_out_until_the_others_have_decided_or_run_the_earlier_release() {
        let data = upgraded(1).await;
        let run = async |transport: Arc<FakeTransport>| {
            let rollback = Rollback::begin(data.path(), &member(1)).await.unwrap().unwrap();
            rollback.run(&*transport, TIMEOUT, |_| ()).await
        };
        let undecided =
            FakeTransport::unrecorded(|to, _| async move { fake::outcome(to, Ok(RaftReply::RollBack(false))) });
        run(undecided).await.unwrap_err();
        assert!(!has_gone_back(&data));
        assert!(checkpoint::keep(data.path()).unwrap_err().to_string().contains("roll-back"));
        run(FakeTransport::unrecorded(|to, _| async move { Err(fake::other_protocol(to)) })).await.unwrap();
        assert!(has_gone_back(&data));
    }
}
