//! The worker that measures the space on the disks of the metadata servers.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_net::transport::ask;
use cairn_proto::ids::MetadataNodeId;
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::protocol::metadata_space::{SharedFloor, floor};
use cairn_proto::protocol::programs::DataRoom;
use cairn_proto::typed;
use futures::future::join_all;

use super::members::own_disk_space;
use crate::leader::context::Context;
use crate::leader::leadership::Term;
use crate::leader::workers::{Failure, Next, Worker};
use crate::raft::{MemberRole, MemberStatus};
use crate::write_reserve::VoterDisk;

/// The timeout of a request to a voter, whose previous answer counts until it responds again.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);
/// The interval while less than `NEAR_BYTES` are available.
const SHORT_INTERVAL: Duration = Duration::from_millis(100);
const NEAR_BYTES: u64 = 1 << 30;
/// For this long, a new leader does not take a voter for down merely because it has not responded yet.
const FIRST_CONTACT: Duration = Duration::from_secs(2);

/// Asks the voters for their free space.
#[derive(Default)]
pub(crate) struct SpaceSurvey {
    first_run: Option<Duration>,
    rooms: BTreeMap<MetadataNodeId, DataRoom>,
    was_full: bool,
}

impl Worker for SpaceSurvey {
    const NAME: &'static str = "metadata-space";
    const TASK: &'static str = "measure the free space of the metadata servers";
    const INTERVAL: Duration = Duration::from_secs(1);

    async fn run(&mut self, Term { context, leader }: &Term) -> Result<Next, Failure> {
        let (applied, now) = (context.group.applied_bytes(), context.clock.monotonic());
        let Some(own) = own_disk_space(context).await else { return Ok(Next::Idle) };
        let group = context.group.status();
        let voters = Vec::from_iter(group.members.iter().filter(|member| member.role == MemberRole::Voter));
        let others = voters.iter().filter(|voter| group.works(voter) && voter.member.node != group.member.node);
        let answers = join_all(Vec::from_iter(others.map(|voter| room_of(context, voter)))).await;
        self.rooms.extend(answers.into_iter().flatten().chain([(group.member.node, own)]));

        let (is_new, state_bytes) =
            (now < *self.first_run.get_or_insert(now) + FIRST_CONTACT, context.group.state_bytes());
        let disk =
            |room: &DataRoom| VoterDisk { free: room.free_bytes, floor: floor(room.capacity_bytes, state_bytes) };
        let working = voters.iter().filter(|voter| group.works(voter) || (is_new && voter.silent_ms.is_none()));
        let disk_of = |voter: &&MemberStatus| self.rooms.get(&voter.member.node).map_or(VoterDisk::UNKNOWN, disk);
        let (disks, all) = (Vec::from_iter(working.map(disk_of)), Vec::from_iter(voters.iter().map(disk_of)));
        let shared = |&DataRoom { capacity_bytes, .. }: &DataRoom| SharedFloor {
            capacity_bytes,
            floor_bytes: floor(capacity_bytes, state_bytes),
        };
        *leader.metadata_space.floors.lock() = self.rooms.values().map(shared).collect();
        let sessions = leader.reserve.sessions();
        let (available, limit) = {
            let mut headroom = leader.metadata_space.headroom.lock();
            headroom.measured(disks, voters.len(), sessions, applied);
            *leader.metadata_space.lasting_bytes.lock() = headroom.available_with(all);
            (headroom.available(), headroom.buffer_limit())
        };
        leader.reserve.set_limit(limit);
        let is_full = available == Some(0);
        match (std::mem::replace(&mut self.was_full, is_full), is_full) {
            (false, true) => tracing::warn!("the metadata disks are full; changes that add data fail with ENOSPC"),
            (true, false) => tracing::info!("the metadata disks have free space again"),
            _ => {}
        }
        Ok(if available.is_some_and(|bytes| bytes < NEAR_BYTES) { Next::After(SHORT_INTERVAL) } else { Next::Idle })
    }
}

async fn room_of(context: &Context, voter: &MemberStatus) -> Option<(MetadataNodeId, DataRoom)> {
    let message = typed!(AdminRequest::Describe);
    let (_, room) = ask(&*context.transport, voter.member.address, REQUEST_TIMEOUT, &message).await.ok()?;
    Some((voter.member.node, room?))
}
