//! Registers the server and sends heartbeats. A block health report is repeated until the leader acknowledges a
//! heartbeat that contains the report. If the leader does not know the server, the server registers again and resends
//! all damage reports.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cairn_net::membership::leader::LeaderError;
use cairn_proto::ids::{ChunkNodeId, DiskId, Incarnation};
use cairn_proto::limits::CHUNK_HEARTBEAT_INTERVAL;
use cairn_proto::protocol::chunk_control::{ChunkControlRequest, DiskReport, Heartbeat, Registration};
use cairn_proto::protocol::metadata_space::MAX_FLOOR_BYTES;
use cairn_proto::typed;
use cairn_runtime::telemetry::metric_names;
use futures::future::join_all;
use tokio::sync::watch;
use tokio::time::Instant;

use super::disk_state;
use super::leader::MetadataLeader;
use super::table_keeper::TableKeeper;
use crate::block_store::health_reports::{BlockHealth, HealthReportBatch};
use crate::disk_set::{DiskSet, DiskSlot};
use crate::re_replication::Replicator;

/// The maximum number of block health reports in a heartbeat, per disk and in total. The total limit ensures that the
/// heartbeat of a server with many disks fits into one message.
const REPORTS_PER_DISK: usize = 1024;
const REPORTS_PER_HEARTBEAT: usize = 32_768;
/// The timeout of a registration or a heartbeat. After the timeout, the server sends a new request.
const REPORT_BOUND: Duration = Duration::from_secs(5);

/// The delay before a rejected registration is retried. If the cause was a conflict with another server, that server
/// may have stopped by then.
const REJECTED_DELAY: Duration = Duration::from_secs(2);

/// The interval at which a server with a nearly full disk asks for the floors of the metadata servers.
const FLOORS_INTERVAL: Duration = Duration::from_secs(5);

/// The details with which the server registers.
#[derive(Clone, Debug)]
pub struct Introduction {
    /// The incarnation of the server's data directory.
    pub incarnation: Incarnation,
    /// The server's name, as in its certificate.
    pub name: String,
    /// The address at which clients and other servers reach the server.
    pub address: SocketAddr,
    /// The server's failure domain.
    pub failure_domain: String,
}

/// The reporting task.
pub struct Reporter {
    introduction: Introduction,
    leader: Arc<MetadataLeader>,
    disks: Arc<DiskSet>,
    tables: Arc<TableKeeper>,
    replicator: Arc<Replicator>,
    registered: watch::Sender<bool>,
}

impl Reporter {
    /// Creates the task. Start it with [`Reporter::run`].
    pub fn new(
        introduction: Introduction,
        leader: Arc<MetadataLeader>,
        disks: Arc<DiskSet>,
        tables: Arc<TableKeeper>,
        replicator: Arc<Replicator>,
    ) -> Self {
        let registered = watch::Sender::new(false);
        Self { introduction, leader, disks, tables, replicator, registered }
    }

    /// Returns a flag that becomes true once the cluster has assigned IDs to the disks. The flag is false while
    /// registrations or heartbeats fail.
    pub fn registered(&self) -> watch::Receiver<bool> {
        self.registered.subscribe()
    }

    /// Registers the server and sends heartbeats until the future is dropped.
    pub async fn run(self) {
        loop {
            let node = self.register().await;
            self.report_as(node).await;
            for store in self.disks.slots().iter().filter_map(|slot| slot.store()) {
                drop(cairn_runtime::blocking::run(move || store.report_all_damage()));
            }
        }
    }

    async fn register(&self) -> ChunkNodeId {
        loop {
            let disks = join_all(self.disks.slots().iter().map(disk_state::introduce)).await;
            let registration = Registration {
                incarnation: self.introduction.incarnation,
                name: self.introduction.name.clone(),
                address: self.introduction.address,
                failure_domain: self.introduction.failure_domain.clone(),
                disks,
            };
            let mut reply = self.leader.call(typed!(ChunkControlRequest::Register(registration)), REPORT_BOUND).await;
            // A disk serves once it has its ID. By then, its seal must no longer be valid.
            if let Ok((node, disks)) = &reply
                && let Err(error) = self.announce(*node, disks.iter().copied().zip(self.disks.slots()).collect()).await
            {
                reply = Err(error);
            }
            match reply.inspect_err(|_| self.set_registered(false)) {
                Ok((node, disks)) if disks.len() == self.disks.slots().len() => {
                    tracing::info!(%node, ?disks, "registered with the cluster");
                    self.disks.number(&disks);
                    self.set_registered(true);
                    return node;
                }
                Ok(_) => tracing::error!("the metadata leader sent an unexpected response to a registration"),
                Err(error @ LeaderError::Refused(_)) => {
                    tracing::error!(%error, "the metadata servers have refused this server");
                    tokio::time::sleep(REJECTED_DELAY).await;
                    continue;
                }
                Err(error) => tracing::warn!(%error, "cannot register with the cluster; retrying"),
            }
            tokio::time::sleep(CHUNK_HEARTBEAT_INTERVAL).await;
        }
    }

    /// Tells the leader that disks have been opened, and keeps the number for their next seal.
    async fn announce(&self, node: ChunkNodeId, slots: Vec<(DiskId, &DiskSlot)>) -> Result<(), LeaderError> {
        let address = self.introduction.address;
        let disks = Vec::from_iter(slots.iter().map(|(disk, slot)| (*disk, slot.found_seal)));
        let request = typed!(ChunkControlRequest::OpenDisks { node, address, disks });
        let seal = self.leader.call(request, REPORT_BOUND).await?;
        *self.disks.heard.lock() = seal.heard;
        slots.iter().for_each(|(_, slot)| *slot.opening.lock() = Some(seal.opening));
        Ok(())
    }

    /// Announces the disks that were reopened after a failure, because they may have returned in an earlier state.
    async fn announce_reopened(&self, node: ChunkNodeId) {
        let mut reopened = self.disks.numbered();
        reopened.retain(|(_, slot)| slot.is_unannounced());
        if !reopened.is_empty()
            && let Err(error) = self.announce(node, reopened).await
        {
            tracing::warn!(%error, "cannot announce a reopened disk; retrying");
        }
    }

    /// Sends heartbeats until the server has to register again.
    async fn report_as(&self, node: ChunkNodeId) {
        let (mut due, mut omitted) = (Instant::now(), BTreeSet::new());
        let mut floors_due = due;
        loop {
            tokio::time::sleep_until(due).await;
            due = Instant::now() + self.leader.heartbeat_interval();
            let (heartbeat, pending) = self.gather(node, &mut omitted).await;
            // If all disks hang, the server should count as down, so that an administrator can end the wait for it.
            if heartbeat.disks.is_empty() && omitted.len() == self.disks.slots().len() {
                continue;
            }
            let needs_floors = due >= floors_due && heartbeat.disks.iter().any(may_reach_a_floor);
            let (address, sync_micros) = (self.introduction.address, self.sync_micros());
            let heard = *self.disks.heard.lock();
            let report = typed!(ChunkControlRequest::Heartbeat { address, sync_micros, heartbeat, heard });
            match self.leader.call(report, REPORT_BOUND).await.inspect_err(|_| self.set_registered(false)) {
                Ok((table, tasks, register, servers, time)) => {
                    self.leader.learn(&servers);
                    if register {
                        tracing::info!("the metadata leader does not know this server's state; registering again");
                        return;
                    }
                    *self.disks.heard.lock() = time;
                    self.set_registered(true);
                    self.confirm(&pending);
                    if table > self.tables.current().epoch {
                        self.tables.announced(table).await;
                    }
                    self.replicator.submit(tasks);
                    self.announce_reopened(node).await;
                    if needs_floors {
                        floors_due = due + FLOORS_INTERVAL;
                        self.learn_floors().await;
                    }
                }
                Err(error) => {
                    metrics::counter!(metric_names::CHUNK_HEARTBEAT_FAILURES).increment(1);
                    tracing::warn!(%error, "heartbeat was not answered");
                }
            }
        }
    }

    /// Tells the disks what the metadata servers need. The last answer stays in force while a leader does not know that.
    async fn learn_floors(&self) {
        let floors = self.leader.call(typed!(ChunkControlRequest::MetadataFloors), CHUNK_HEARTBEAT_INTERVAL).await;
        if let Some(floors) = floors.ok().filter(|floors| !floors.is_empty()) {
            self.disks
                .slots()
                .iter()
                .filter_map(|slot| slot.store())
                .for_each(|store| store.set_metadata_floors(&floors));
        }
    }

    /// Builds a heartbeat, and also returns the block health reports that it contains. `omitted` has the disks whose
    /// stall has been logged.
    async fn gather(
        &self,
        node: ChunkNodeId,
        omitted: &mut BTreeSet<DiskId>,
    ) -> (Heartbeat, Vec<(DiskId, HealthReportBatch)>) {
        let (table, numbered) = (self.tables.current(), self.disks.numbered());
        let most_reports = REPORTS_PER_DISK.min(REPORTS_PER_HEARTBEAT / numbered.len().max(1));
        let states = join_all(numbered.iter().map(|(disk, slot)| disk_state::report(*disk, slot, table.clone())));
        let states = states.await;
        let (mut disks, mut pending, mut damaged, mut repaired) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        for ((disk, slot), state) in numbered.into_iter().zip(states) {
            if let Err(error) = &state
                && omitted.insert(disk)
            {
                tracing::warn!(disk = %slot.uuid, %error, "the server continues without a disk");
            }
            let Ok(Some(report)) = state else { continue };
            if report.failure.is_none() && omitted.remove(&disk) {
                tracing::info!(disk = %slot.uuid, "the disk responds again");
            }
            // Such a disk must not count as hanging, because it is announced only after a heartbeat.
            if report.failure.is_none() && slot.is_unannounced() {
                continue;
            }
            disks.push(report);
            let Some(store) = slot.store() else { continue };
            let batch = store.health_reports().pending(most_reports);
            for (block, health, _) in &batch.items {
                match health {
                    BlockHealth::Damaged => damaged.push((*block, disk)),
                    BlockHealth::Repaired => repaired.push((*block, disk)),
                }
            }
            pending.push((disk, batch));
        }
        let incarnation = self.introduction.incarnation;
        (Heartbeat { node, incarnation, table: table.epoch, disks, damaged, repaired }, pending)
    }

    fn set_registered(&self, is_registered: bool) {
        self.registered.send_replace(is_registered);
    }

    fn sync_micros(&self) -> Vec<(DiskId, u32)> {
        let disks = self.disks.numbered().into_iter().filter_map(|(disk, slot)| {
            let took = slot.store()?.sync_time()?;
            Some((disk, u32::try_from(took.as_micros()).unwrap_or(u32::MAX)))
        });
        disks.collect()
    }

    fn confirm(&self, pending: &[(DiskId, HealthReportBatch)]) {
        for (disk, reports) in pending {
            if let Some(store) = self.disks.store(*disk) {
                store.health_reports().confirm(reports);
            }
        }
    }
}

/// Returns whether a disk is on a known file system, and could soon take space that a metadata server needs there.
fn may_reach_a_floor(disk: &DiskReport) -> bool {
    disk.file_system != 0 && disk.room_bytes < disk.reserve_bytes + 2 * MAX_FLOOR_BYTES
}
