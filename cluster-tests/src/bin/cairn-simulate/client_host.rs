//! A client: the real core of a mount (`Filesystem`) with the real clients of both services, and
//! programs that use it, through what a kernel believes or (every third mount) directly. Every fourth commits late.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_client::backend::Backend;
use cairn_client::cluster::{ClientEvent, MetadataClient, MetadataClientSettings, NoCache};
use cairn_client::filesystem::Filesystem;
use cairn_client::settings::MountSettings;
use cairn_cluster_tests::checker::Life;
use cairn_net::transport::Transport;
use cairn_proto::ids::RequestId;
use cairn_proto::protocol::metadata::{Mutation, SessionEvent};
use tokio::sync::mpsc;

use crate::clock::MachineClock;
use crate::counted_requests::CountedRequests;
use crate::handovers::{self, Handovers};
use crate::inode_locks::InodeLocks;
use crate::network::address_of;
use crate::planted::Planted;
use crate::planted_log::PlantedLog;
use crate::programs::Mount;
use crate::reader::Reader;
use crate::request_gate::RequestGate;
use crate::sim_kernel::SimKernel;
use crate::slow_commits::SlowCommits;
use crate::snapshot_reader::SnapshotProgram;
use crate::worker::Worker;
use crate::workload::{CALL_TIMEOUT, Workload};

/// How much longer than it was told a kernel believes, if that is planted.
const TOO_LONG: Duration = Duration::from_secs(3);

/// The client's task: opens a session, runs its programs, keeps the session until its runtime is
/// dropped. The metadata servers are the machines `0..metadata`.
pub(crate) async fn run(
    transport: Arc<dyn Transport>,
    life: Life,
    metadata: usize,
    workload: Arc<Workload>,
    seeds: Vec<u64>,
    planted: Option<Planted>,
    commits_late: bool,
) {
    let chance = seeds.iter().fold(0_u64, |sum, seed| sum ^ seed);
    let transport: Arc<dyn Transport> = Arc::new(CountedRequests { inner: transport, workload: workload.clone() });
    let transport: Arc<dyn Transport> = match commits_late || chance.is_multiple_of(4) {
        true => Arc::new(SlowCommits::new(transport, chance)),
        false => transport,
    };
    let transport: Arc<dyn Transport> = match planted.filter(|planted| planted.is_in_log()) {
        Some(planted) => Arc::new(PlantedLog::new(transport, planted)),
        None => transport,
    };
    let settings =
        MountSettings { call_timeout: CALL_TIMEOUT, holds_eagerly: life.client % 2 == 1, ..MountSettings::default() };
    let servers: Vec<_> = (0..metadata).map(address_of).collect();
    let mut metadata_settings = MetadataClientSettings::new(servers, format!("client{}", life.client));
    metadata_settings.call_timeout = CALL_TIMEOUT;
    let clock = Arc::new(MachineClock);
    let (client, received) = loop {
        let (events, received) = mpsc::unbounded_channel();
        match MetadataClient::open(transport.clone(), metadata_settings.clone(), clock.clone(), events).await {
            Ok(client) => break (client, received),
            Err(error) => tracing::info!(%error, "no session yet"),
        }
    };
    workload.session_opened(life, client.session());
    let mut fenced = client.fenced();
    let backend = handovers::backend(transport.clone(), client);
    let received = match planted {
        Some(Planted::RecallAnsweredEarly) => answer_early(backend.clone(), received),
        _ => received,
    };
    let filesystem = Filesystem::start(backend, settings, received);
    workload.unsent.mounted(life, &filesystem);
    let longer = if planted == Some(Planted::TtlLongerThanLease) { TOO_LONG } else { Duration::ZERO };
    let has_kernel = !chance.is_multiple_of(3);
    let kernel = has_kernel.then(|| SimKernel::new(longer));
    if let Some(kernel) = &kernel {
        filesystem.set_kernel(kernel.clone());
    }
    let locks = Arc::new(InodeLocks::default());
    let mount = Mount { gate: RequestGate::new(filesystem.clone()), kernel, locks };
    for seed in seeds {
        tokio::spawn(Worker::new(mount.clone(), life, workload.clone(), seed).run());
    }
    if workload.snapshots.lock().is_enabled {
        tokio::spawn(SnapshotProgram::new(mount.clone(), workload.clone(), chance).run());
    }
    tokio::spawn(Reader::new(mount.clone(), workload.clone(), chance).run());
    if workload.hands_over.load(Ordering::Relaxed) {
        let handovers = Handovers { transport, settings: metadata_settings, mount, life, workload: workload.clone() };
        handovers.run(filesystem, chance).await;
    } else {
        let _ = fenced.wait_for(|fenced| *fenced).await;
    }
    workload.fenced(life);
    // Its programs still run into errors until somebody starts it anew.
    std::future::pending::<()>().await;
}

/// The planted bug: a recall is answered, and an exclusive lease given up, as soon as it is asked for.
fn answer_early(
    backend: Arc<dyn Backend>,
    mut received: mpsc::UnboundedReceiver<ClientEvent>,
) -> mpsc::UnboundedReceiver<ClientEvent> {
    let (events, forwarded) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        while let Some(event) = received.recv().await {
            if let ClientEvent::FromLeader(SessionEvent::Recall { inode, ticket, exclusive, .. }) = &event {
                if *exclusive {
                    let give_up = Mutation::GiveUpExclusive { inodes: vec![*inode] };
                    drop(backend.submit(RequestId::random(), give_up, Arc::new(NoCache)).await);
                }
                // An answer that is lost is no planted bug; the real one follows.
                drop(backend.recall_done(*ticket, false).await);
            }
            if events.send(event).is_err() {
                return;
            }
        }
    });
    forwarded
}
