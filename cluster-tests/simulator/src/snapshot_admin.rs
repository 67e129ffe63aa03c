//! An administrator who creates and deletes snapshots while faults strike and stories play. When the programs begin
//! their inspection, the administrator deletes all snapshots and waits until the cluster has released what they kept.

use std::time::Duration;

use cairn_meta::service::in_memory::incoming;
use cairn_net::transport::PeerIdentity;
use cairn_proto::codec;
use cairn_proto::ids::{InodeId, SnapshotUuid};
use cairn_proto::protocol::admin::{AdminReply, AdminRequest};
use cairn_proto::protocol::snapshots::{SnapshotReply, SnapshotRequest, SnapshotsOf};
use cairn_proto::protocol::{Role, Service};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::sync::oneshot::error::TryRecvError;

use crate::layout::CLUSTER;
use crate::network::Asked;
use crate::workload::{CALL_TIMEOUT, Phase};
use crate::world::World;

/// The administrator deletes a snapshot of a directory that has more than this many.
const KEPT: usize = 2;

/// A request that has no response yet.
struct Pending {
    request: AdminRequest,
    response: Asked,
    deadline: u64,
}

/// The administrator has one request in flight at a time, and never blocks the run.
pub(crate) struct SnapshotAdmin {
    dice: StdRng,
    pending: Option<Pending>,
    /// The request that follows from the last response. Without one, a new round begins at `next_round`.
    next: Option<AdminRequest>,
    next_round: u64,
    is_done: bool,
    /// While a story sets this flag, the administrator creates no snapshots and deletes the existing ones.
    pub(crate) is_clearing: bool,
}

impl SnapshotAdmin {
    /// Must be called before the clients start.
    pub(crate) fn new(world: &World, seed: u64) -> Self {
        world.workload.snapshots.lock().is_enabled = true;
        Self {
            dice: StdRng::seed_from_u64(seed ^ 0x5a9),
            pending: None,
            next: None,
            next_round: 0,
            is_done: false,
            is_clearing: false,
        }
    }

    /// Returns whether nothing of any snapshot is left after the programs have stopped working.
    pub(crate) fn is_done(&self) -> bool {
        self.is_done
    }

    /// Handles a response, or sends the next request if it is due.
    pub(crate) fn act(&mut self, world: &World) {
        let is_working = world.workload.phase() == Phase::Work && !self.is_clearing;
        if let Some(mut pending) = self.pending.take() {
            let reply = match pending.response.try_recv() {
                Ok(Ok(answer)) => codec::decode(&answer.header).ok(),
                Err(TryRecvError::Empty) if world.now < pending.deadline => {
                    self.pending = Some(pending);
                    return;
                }
                Ok(Err(_)) | Err(_) => None,
            };
            self.next = self.follow_up(world, pending.request, reply, is_working);
            let millis = if is_working { self.dice.random_range(100..2000) } else { 100 };
            self.next_round = world.now + Duration::from_millis(millis).as_nanos() as u64;
        } else if !self.is_done && (self.next.is_some() || world.now >= self.next_round) {
            let Some(leader) = world.leader() else { return };
            let request =
                self.next.take().unwrap_or_else(|| if is_working { self.create(world) } else { directories() });
            let peer = PeerIdentity { cluster: CLUSTER, role: Role::Admin, name: "admin".into() };
            let response = world.network.ask_at(leader, peer, incoming(Service::Admin, CALL_TIMEOUT, &request));
            self.pending = Some(Pending { request, response, deadline: world.now + CALL_TIMEOUT.as_nanos() as u64 });
        }
    }

    fn create(&mut self, world: &World) -> AdminRequest {
        let mut record = world.workload.snapshots.lock();
        let name = format!("s{}", record.requested);
        record.requested += 1;
        let path =
            if self.dice.random_bool(0.7) { "/".to_owned() } else { format!("/d{}", self.dice.random_range(0..3)) };
        AdminRequest::Snapshot(SnapshotRequest::Create {
            path: path.into(),
            name,
            uuid: SnapshotUuid(self.dice.random()),
        })
    }

    /// A round creates a snapshot, lists the directories, lists the snapshots of one of them, and may delete one.
    fn follow_up(
        &mut self,
        world: &World,
        request: AdminRequest,
        reply: Option<AdminReply>,
        is_working: bool,
    ) -> Option<AdminRequest> {
        let mut record = world.workload.snapshots.lock();
        let request = match (request, reply) {
            (
                AdminRequest::Snapshot(SnapshotRequest::Create { path, .. }),
                Some(AdminReply::Snapshot(SnapshotReply::Created(created))),
            ) => {
                if path == b"/" {
                    let number = record.requested - 1;
                    record.of_root.insert(number, created.id);
                }
                return Some(directories());
            }
            (AdminRequest::Snapshot(SnapshotRequest::Create { .. }), _) => return Some(directories()),
            (_, Some(AdminReply::Snapshot(SnapshotReply::Directories(listed)))) => {
                self.is_done = world.workload.phase() != Phase::Work && listed.is_empty();
                SnapshotRequest::List(SnapshotsOf::Number(listed.choose(&mut self.dice)?.directory))
            }
            (_, Some(AdminReply::Snapshot(SnapshotReply::Snapshots(_, listed))))
                if !is_working || listed.len() > KEPT || self.dice.random_bool(0.2) =>
            {
                let snapshot = listed.choose(&mut self.dice)?.id;
                record.deleted.insert(snapshot);
                SnapshotRequest::Delete(snapshot)
            }
            _ => return None,
        };
        Some(AdminRequest::Snapshot(request))
    }
}

fn directories() -> AdminRequest {
    AdminRequest::Snapshot(SnapshotRequest::Directories(InodeId(0)))
}
