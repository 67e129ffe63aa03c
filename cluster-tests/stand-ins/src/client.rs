//! A stand-in for a client. It keeps a session with a lease on its root directory, and acknowledges recalls.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Result;
use cairn_proto::ids::{InodeId, LeaseGeneration, SessionEpoch, SessionId, TableEpoch};
use cairn_proto::limits::KEEP_ALIVE_INTERVAL;
use cairn_proto::protocol::metadata::{LeaseRecall, MetadataRequest, Query, SessionEvent};
use cairn_proto::protocol::programs::Program;
use cairn_proto::protocol::write_reserve::ReserveReport;
use cairn_proto::typed;
use tokio::time::Instant;

use crate::member::{Member, RETRY_DELAY, next_tick};

/// The space reservation that a client requests while it does not write.
const WANTED_BYTES: u64 = 4 << 20;
const POLL_MS: u32 = 1000;

pub(crate) struct Client {
    pub(crate) member: Arc<Member>,
    pub(crate) session: SessionId,
    pub(crate) epoch: SessionEpoch,
    is_idle: AtomicBool,
}

/// What a client remembers between its keep-alives.
#[derive(Default)]
struct Renewals {
    leases: LeaseGeneration,
    reserve: ReserveReport,
    table: Option<TableEpoch>,
}

impl Client {
    /// Opens a session and takes a lease. Returns the work that keeps the session. A client that `is_unused` becomes
    /// idle at once, if the leader supports that.
    pub(crate) async fn start(
        member: Arc<Member>,
        name: &str,
        is_unused: bool,
    ) -> Result<(Arc<Self>, impl Future<Output = ()> + use<>)> {
        let open = typed!(MetadataRequest::OpenSession { client: format!("{name}:/mnt") });
        let (session, epoch, ..) = member.ask("open", open).await?;
        let client = Arc::new(Self { member, session, epoch, is_idle: AtomicBool::new(false) });
        let mut renewals = Renewals::default();
        while !client.renew(&mut renewals).await? {}
        let query = Query::Attributes { inode: InodeId::ROOT };
        client.member.ask("query", typed!(MetadataRequest::Query { session, query, lease: true })).await?;
        client.is_idle.store(is_unused && client.declare_idle(&mut renewals).await.unwrap_or(false), Ordering::Relaxed);
        Ok((client.clone(), async move { ((), ()) = tokio::join!(client.keep_session(renewals), client.poll()) }))
    }

    async fn keep_session(&self, mut renewals: Renewals) {
        // Real clients do not start at the same moment.
        let mut due = Instant::now() + self.interval().mul_f64(rand::random());
        tokio::time::sleep_until(due).await;
        loop {
            let result = match self.is_idle.load(Ordering::Relaxed) {
                true => self.declare_idle(&mut renewals).await.map(|_| true),
                false => self.renew(&mut renewals).await,
            };
            if result.unwrap_or(true) {
                next_tick(&mut due, self.interval()).await;
            }
        }
    }

    fn interval(&self) -> Duration {
        if self.is_idle.load(Ordering::Relaxed) {
            self.member.search().spread().idle_interval()
        } else {
            KEEP_ALIVE_INTERVAL
        }
    }

    /// Sends a keep-alive. Returns false if a new lease epoch must be confirmed.
    async fn renew(&self, own: &mut Renewals) -> Result<bool> {
        own.reserve = ReserveReport { number: own.reserve.number + 1, wanted: WANTED_BYTES, ..own.reserve };
        let (session, epoch, sent) = (self.session, self.epoch, Instant::now());
        let request = typed!(MetadataRequest::KeepAlive { session, epoch, leases: own.leases, reserve: own.reserve });
        let (_, table, _, leases, _, share) = self.member.ask("keep-alive", request).await?;
        {
            let slowest = &mut self.member.counts.tally.lock().slowest_keep_alive;
            *slowest = sent.elapsed().max(*slowest);
        }
        own.reserve.held = share.map_or(own.reserve.held, |share| share.granted);
        // The stand-in pretends to have the table of the moment at which it starts.
        let known = *own.table.get_or_insert(table);
        if table > known {
            own.table = Some(self.member.fetch_table(MetadataRequest::Table { known }).await?.max(known));
        }
        Ok(std::mem::replace(&mut own.leases, leases) == leases)
    }

    async fn declare_idle(&self, own: &mut Renewals) -> Result<bool> {
        own.reserve.number += 1;
        let (session, epoch, leases, number) = (self.session, self.epoch, own.leases, own.reserve.number);
        let request = typed!(MetadataRequest::Idle { session, epoch, leases, number, program: Program::own(None) });
        let (accepted, _) = self.member.ask("idle", request).await?;
        self.member.search().set_spread(accepted.unwrap_or_default());
        Ok(accepted.is_some())
    }

    async fn poll(&self) {
        let session = self.session;
        while !self.is_idle.load(Ordering::Relaxed) {
            let poll = typed!(MetadataRequest::PollEvents { session, wait_ms: POLL_MS });
            let Ok(events) = self.member.ask("poll", poll).await else {
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            };
            for event in events {
                let (SessionEvent::Recall(LeaseRecall { ticket, .. }) | SessionEvent::ReleaseCheck(_, ticket)) = event
                else {
                    continue;
                };
                // The leader repeats a recall whose acknowledgment is lost.
                let _ = self
                    .member
                    .ask("recall", typed!(MetadataRequest::RecallsDone { session, recalls: vec![(ticket, false)] }))
                    .await;
            }
        }
    }
}
