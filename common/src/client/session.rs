//! An open session: its calls to the leader, its changes until their answer is definite, its partition
//! table. Shared by the client and the tasks that run beside it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::channel::Channel;
use super::error::ClientError;
use super::lease_clock::LeaseClock;
use super::sender_memory::SenderMemory;
use super::slot_pool::{Slot, SlotPool};
use super::table_cache::TableCache;
use super::write_grant::WriteGrant;
use crate::ids::{LeaseGeneration, RequestId, SessionEpoch, SessionId, TableEpoch};
use crate::partition_table::PartitionTable;
use crate::protocol::FsError;
use crate::protocol::metadata::{
    ChangeEffects, MetadataReply, MetadataRequest, Mutation, MutationResult, SessionEvent, Stamp,
};

/// What the cluster asks of a mount.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientEvent {
    /// A request of the leader, which repeats it until it is answered.
    FromLeader(SessionEvent),
    /// A leader that knows none of this session's shared leases grants leases of this generation. No
    /// shared lease is valid any more; the mount drops what they covered, [adopts](LeaseClock::adopt)
    /// the generation, reclaims leases for its open files and [checks in](super::MetadataClient::check_in).
    NewGeneration(LeaseGeneration),
}

/// Answer of a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changed {
    /// Its result.
    pub result: Result<MutationResult, FsError>,
    /// What it did, for caches.
    pub effects: ChangeEffects,
}

/// What calls and background tasks share.
pub(super) struct Session {
    pub(super) channel: Channel,
    pub(super) id: SessionId,
    pub(super) epoch: SessionEpoch,
    pub(super) tables: TableCache,
    pub(super) leases: Arc<LeaseClock>,
    pub(super) grant: Arc<WriteGrant>,
    /// Returns of leases so far.
    pub(super) returns: AtomicU64,
    /// Ends the wait before the next keep-alive.
    pub(super) renew_now: Notify,
    pub(super) table_fetch: tokio::sync::Mutex<()>,
    pub(super) slots: SlotPool,
    /// Questions and changes since the leader was told how many.
    pub(super) asked: AtomicU64,
    pub(super) fenced: watch::Sender<bool>,
    pub(super) closed: AtomicBool,
}

impl Session {
    /// One call of the session.
    pub(super) async fn call(
        &self,
        what: &'static str,
        request: RequestId,
        message: &MetadataRequest,
        deadline: Instant,
    ) -> Result<MetadataReply, ClientError> {
        if *self.fenced.borrow() {
            return Err(ClientError::SessionFenced { session: self.id });
        }
        let result = self.channel.call(what, request, message, deadline).await;
        if let Err(ClientError::SessionFenced { .. }) = result
            && !self.fenced.send_replace(true)
        {
            self.leases.end();
            tracing::error!(session = %self.id, "the cluster has ended this session");
        }
        result
    }

    pub(super) async fn done(
        &self,
        what: &'static str,
        request: RequestId,
        message: &MetadataRequest,
        deadline: Instant,
    ) -> Result<(), ClientError> {
        match self.call(what, request, message, deadline).await? {
            MetadataReply::Done => Ok(()),
            other => Err(unexpected(what, &other)),
        }
    }

    /// Sends one change until it has a definite answer.
    pub(super) async fn settle(
        &self,
        request: RequestId,
        slot: &Slot,
        mutation: &Mutation,
        memory: &dyn SenderMemory,
    ) -> Result<Changed, ClientError> {
        let stamp = Stamp { session: self.id, epoch: self.epoch, slot: slot.id, sequence: slot.sequence };
        let mut mutation = mutation.clone();
        let mut user = memory.user().filter(|_| mutation.is_audited());
        self.asked.fetch_add(1, Ordering::Relaxed);
        loop {
            let (covered, taken_for) = (memory.suspended(), memory.expected_dentries());
            let change = mutation.clone();
            let message = match user {
                Some(user) => MetadataRequest::MutateFor { user, stamp, mutation: change, covered, taken_for },
                None => MetadataRequest::Mutate { stamp, mutation: change, covered, taken_for },
            };
            match self.call("change", request, &message, self.channel.deadline()).await {
                Ok(MetadataReply::Mutated { result, effects }) => return Ok(Changed { result, effects }),
                // With the same stamp: an attempt before may have been made, and only its answer lost.
                Ok(MetadataReply::NotCovered { inodes }) => memory.suspend(inodes).await,
                Ok(other) => return Err(unexpected("change", &other)),
                Err(ClientError::TimedOut { tried, .. }) if !self.closed.load(Ordering::Acquire) => {
                    tracing::warn!(%request, slot = %slot.id, tried, "a change has no answer yet, it is sent again");
                }
                Err(ClientError::TooOld { .. }) if user.is_some() => user = None,
                // With the same stamp, too: it is the same change.
                Err(ClientError::TooOld { .. }) if matches!(mutation, Mutation::CommitStored { .. }) => {
                    mutation = mutation.for_old_servers();
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Fetches the partition table unless one newer than `known` is here already.
    pub(super) async fn fetch_table(&self, known: TableEpoch) -> Result<Arc<PartitionTable>, ClientError> {
        let _one_at_a_time = self.table_fetch.lock().await;
        let have = self.tables.current();
        if have.epoch > known {
            return Ok(have);
        }
        let ask = async |message| {
            self.call("fetch the partition table", RequestId::random(), &message, self.channel.deadline()).await
        };
        let reply = match ask(MetadataRequest::WholeTable { known: have.epoch }).await {
            Err(ClientError::TooOld { .. }) => ask(MetadataRequest::PartitionTable { known: have.epoch }).await,
            reply => reply,
        };
        match reply? {
            MetadataReply::WholeTable(table) => Ok(self.tables.install((*table).into())),
            MetadataReply::Table(Some(table)) => Ok(self.tables.install(table)),
            MetadataReply::Table(None) => Ok(have),
            other => Err(unexpected("fetch the partition table", &other)),
        }
    }
}

pub(super) fn unexpected(what: &str, reply: &MetadataReply) -> ClientError {
    let kind = match reply {
        MetadataReply::Session { .. } => "Session",
        MetadataReply::KeptAlive { .. } => "KeptAlive",
        MetadataReply::Mutated { .. } => "Mutated",
        MetadataReply::NotCovered { .. } => "NotCovered",
        MetadataReply::Answered { .. } => "Answered",
        MetadataReply::Reclaimed { .. } => "Reclaimed",
        MetadataReply::Events(_) => "Events",
        MetadataReply::Table(_) => "Table",
        MetadataReply::Done => "Done",
        MetadataReply::LockWait(_) => "LockWait",
        MetadataReply::Rights { .. } => "Rights",
        MetadataReply::WholeTable(_) => "WholeTable",
        MetadataReply::Pool(_) => "Pool",
        MetadataReply::Grant(_) => "Grant",
    };
    ClientError::Protocol { reason: format!("{what}: the server answered {kind}") }
}
