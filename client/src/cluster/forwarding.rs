//! Delivers a block to several owners. A large block crosses the client's link once: the client stages it in the memory
//! of one owner, the first owner, and then asks each owner to store the staged block. Each owner responds on the
//! client's own connection, so the first owner is trusted with nothing. An owner that cannot get the block from the
//! first owner gets it from the client.

use std::mem::DropGuard;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use tokio::time::timeout;

use super::first_owners::FirstOwners;
use super::permits::Permits;
use super::put_queue::{PutJob, PutQueues};
use super::server_health::ServerHealth;
use cairn_net::transport::{Transport, TransportError};
use cairn_proto::ids::{DiskId, Generation};
use cairn_proto::limits::MAX_BLOCK_BYTES;
use cairn_proto::protocol::chunk::{ChunkRequest, PutOutcome};
use cairn_proto::tunables::tunables;
use cairn_proto::typed;
use cairn_runtime::telemetry::metric_names::MOUNT_FORWARD_FAILURES;

/// This many bytes may be on their way to first owners, or half of the uploads in progress if that is more. Blocks that
/// share a link arrive at the same time. If all blocks were sent at once, the link would be idle while the servers
/// forward and store them.
const WINDOW_BYTES: usize = 16 << 20;
/// The client gives up on a first owner after a period of this length, plus two round trips, in which no data was
/// transferred. The transport reports transfers every 400 ms.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);

/// A block for one disk, with the address of the disk's server.
pub(super) type Delivery = (SocketAddr, PutJob);

/// Sends blocks through first owners.
pub(super) struct Forwarding {
    transport: Arc<dyn Transport>,
    health: Arc<ServerHealth>,
    puts: Arc<PutQueues>,
    first_owners: FirstOwners,
    window: Permits,
    /// The size of the blocks that are being forwarded.
    bytes: Mutex<usize>,
    most_uploads: usize,
}

impl Forwarding {
    pub(super) fn new(
        transport: Arc<dyn Transport>,
        health: Arc<ServerHealth>,
        puts: Arc<PutQueues>,
        most_uploads: usize,
    ) -> Arc<Self> {
        let (first_owners, window) = (FirstOwners::default(), Permits::new(WINDOW_BYTES));
        Arc::new(Self { transport, health, puts, first_owners, window, bytes: Mutex::new(0), most_uploads })
    }

    fn count(&self, change: impl FnOnce(usize) -> usize) {
        let mut bytes = self.bytes.lock();
        *bytes = change(*bytes);
        // Blocks whose put has been given up may still be counted.
        let uploading = (*bytes).min(self.most_uploads * MAX_BLOCK_BYTES);
        self.window.change_limit(|_| WINDOW_BYTES.max(uploading / 2));
    }

    /// Starts the deliveries, which must all be of the same block. A small block is sent to each owner, because it
    /// shares a request with other blocks and a further round trip would cost more than its bytes.
    pub(super) fn deliver(self: &Arc<Self>, deliveries: Vec<Delivery>) {
        match &deliveries[..] {
            [(_, job), _, ..] if job.content.sent_bytes() > tunables().forwarded_above_bytes => {
                cairn_runtime::task::spawn(self.clone().forward(deliveries));
            }
            _ => self.send_directly(deliveries),
        }
    }

    fn send_directly(&self, deliveries: Vec<Delivery>) {
        deliveries.into_iter().for_each(|(address, job)| self.puts.push(address, job));
    }

    async fn forward(self: Arc<Self>, mut deliveries: Vec<Delivery>) {
        // The block widens the window while it is in progress.
        let bytes = deliveries.first().map_or(0, |(_, job)| job.content.sent_bytes());
        self.count(|total| total + bytes);
        let in_progress = DropGuard::new((), |()| self.count(|total| total - bytes));
        let Some(first) = self.stage_somewhere(&mut deliveries).await else { return self.send_directly(deliveries) };
        let store = |delivery: Delivery| {
            let disk = delivery.1.disk;
            self.store_staged(delivery, first).map(move |()| disk)
        };
        let mut stores: FuturesUnordered<_> = deliveries.into_iter().map(store).collect();
        // If all other owners are far behind the first owner, the likely cause is a slow link from the first owner.
        let (address, disk) = first;
        if stores.next().await == Some(disk) && timeout(self.stall_period(address), stores.next()).await.is_err() {
            self.first_owner_failed(address, "it forwards blocks slowly");
        }
        drop(in_progress);
        while stores.next().await.is_some() {}
    }

    /// Stages the block on one owner after another until one accepts it, and returns that owner. An owner that fails
    /// like a put would is removed from `deliveries`, so that it does not receive the bytes a second time.
    async fn stage_somewhere(&self, deliveries: &mut Vec<Delivery>) -> Option<(SocketAddr, DiskId)> {
        let (_, job) = deliveries.first()?;
        // The hash spreads the role of the first owner evenly.
        let (bytes, turn) = (job.content.sent_bytes(), usize::from(job.block.hash.0[31]) % deliveries.len());
        deliveries.rotate_left(turn);
        let _window = self.window.take(bytes.min(WINDOW_BYTES)).await;
        for _ in 0..deliveries.len() {
            deliveries.retain(|(_, job)| !job.outcome.is_closed());
            if deliveries.len() < 2 {
                break;
            }
            let addresses = || deliveries.iter().map(|(address, _)| *address);
            let chosen = self.first_owners.choose(addresses().filter(|address| !self.health.is_suspect(*address)))?;
            let (address, index) = (chosen.address, addresses().position(|address| address == chosen.address)?);
            let (job, takers) = (&deliveries[index].1, deliveries.iter().map(|(_, job)| job.disk).collect());
            let refusal = match self.unless_stalled(address, self.stage(address, job, takers)).await {
                Some(Ok(Ok(()))) => return Some((address, job.disk)),
                Some(Ok(Err(outcome))) => Ok((outcome, Generation(0))),
                Some(Err(error)) => Err(error),
                None => {
                    self.first_owner_failed(address, "it does not respond");
                    self.health.lags(address);
                    continue;
                }
            };
            self.first_owner_failed(address, "it did not accept a block");
            self.puts.finish(address, deliveries.remove(index).1, refusal);
        }
        None
    }

    async fn stage(
        &self,
        address: SocketAddr,
        job: &PutJob,
        takers: Vec<DiskId>,
    ) -> Result<Result<(), PutOutcome>, TransportError> {
        let stage = typed!(ChunkRequest::Stage { table: job.table, block: job.description(), takers });
        let reply = self.puts.ask(address, job.request, &stage.message, job.content.payload().collect()).await?;
        match stage.expected.of(reply) {
            Ok(Err(PutOutcome::Durable)) => Err(TransportError::invalid(address, "a refusal reports success")),
            staged => staged.map_err(|error| TransportError::invalid(address, error)),
        }
    }

    /// Waits for a request for as long as data is transferred to or from the server, however slow the link is.
    async fn unless_stalled<T>(&self, address: SocketAddr, request: impl Future<Output = T>) -> Option<T> {
        let mut request = pin!(request);
        loop {
            let moved = self.transport.moving(Some(address));
            match timeout(self.stall_period(address), &mut request).await {
                Ok(result) => return Some(result),
                Err(_) if self.transport.moving(Some(address)) == moved => return None,
                Err(_) => {}
            }
        }
    }

    /// Asks an owner to store the staged block. The owner itself decides when the first owner is too slow, because the
    /// client could not tell a slow first owner from a slow disk, which a second copy of the bytes would not help.
    async fn store_staged(&self, (address, mut job): Delivery, (first, from): (SocketAddr, DiskId)) {
        let (id, table, at_least) = (job.request, job.table, job.at_least);
        let store = typed!(ChunkRequest::StoreStaged { table, block: job.description(), at_least, from });
        let mut asking = pin!(async {
            let reply = self.puts.ask(address, id, &store.message, Vec::new()).await?;
            let stored = store.expected.of(reply).map_err(|error| TransportError::invalid(address, error))?;
            if stored.is_none() {
                self.first_owner_failed(first, "another owner could not get a block from it");
            }
            Ok::<_, TransportError>(stored)
        });
        let answer = tokio::select! {
            biased;
            answer = &mut asking => answer,
            () = job.outcome.closed() => {
                // The put has ended. The request continues, but a hanging server must not keep the bytes in memory.
                drop(job);
                if let Err(error) = asking.await {
                    self.puts.note_failure(address, &error);
                }
                return;
            }
        };
        match answer {
            Ok(Some(stored)) => self.puts.finish(address, job, Ok(stored)),
            Err(error) => self.puts.finish(address, job, Err(error)),
            Ok(None) => self.puts.push(address, job),
        }
    }

    fn stall_period(&self, address: SocketAddr) -> Duration {
        STALL_TIMEOUT + 2 * self.transport.round_trip(address).unwrap_or_default()
    }

    fn first_owner_failed(&self, address: SocketAddr, reason: &str) {
        metrics::counter!(MOUNT_FORWARD_FAILURES).increment(1);
        tracing::debug!(%address, reason, "blocks are not sent through this server for a while");
        self.first_owners.failed(address);
    }
}
