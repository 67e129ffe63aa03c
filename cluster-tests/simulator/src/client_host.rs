//! A simulated client: the production `Filesystem` with the production clients of both services, and the programs that
//! use it. Programs go through a simulated kernel cache, except on one mount in three. One mount in four commits late.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_client::cluster::MetadataClientSettings;
use cairn_client::filesystem::Filesystem;
use cairn_client::lifecycle::serving::Serving;
use cairn_client::settings::MountSettings;
use cairn_cluster_tests::checker::Life;
use cairn_net::transport::Transport;
use rand::SeedableRng;
use rand::rngs::StdRng;

use crate::cache_disks::with_cache;
use crate::contender::Contender;
use crate::counted_requests::counted;
use crate::handovers::Handovers;
use crate::inode_locks::InodeLocks;
use crate::job::{Home, Job};
use crate::locker::Locker;
use crate::network::address_of;
use crate::planted::Planted;
use crate::planted_log::planted_log;
use crate::programs::Mount;
use crate::reader::Reader;
use crate::request_gate::RequestGate;
use crate::restorer::Restorer;
use crate::sim_kernel::SimKernel;
use crate::slow_commits::slow_commits;
use crate::snapshot_reader::SnapshotProgram;
use crate::successor::Client;
use crate::user_calls::User;
use crate::worker::Worker;
use crate::workload::{CALL_TIMEOUT, Workload};

/// How long the kernel caches entries beyond their TTL with `Planted::TtlLongerThanLease`.
const TOO_LONG: Duration = Duration::from_secs(3);

/// The flaws of the clients in a run.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Flaws {
    /// How many clients always commit late.
    pub(crate) late_clients: u32,
    /// Whether one in four of the other clients commits late.
    pub(crate) has_late_commits: bool,
    /// Whether invalidations of pages never return.
    pub(crate) has_locked_pages: bool,
}

/// The client's task. It opens a session, runs the programs, and keeps the session until its runtime is dropped. The
/// metadata servers are the machines `0..metadata`.
pub(crate) async fn run(
    transport: Arc<dyn Transport>,
    life: Life,
    metadata: usize,
    workload: Arc<Workload>,
    seeds: Vec<u64>,
    planted: Option<Planted>,
    flaws: Flaws,
) {
    let chance = seeds.iter().fold(0_u64, |sum, seed| sum ^ seed);
    let commits_late = life.client < flaws.late_clients || (flaws.has_late_commits && chance.is_multiple_of(4));
    let mut transport = counted(transport, life, workload.clone());
    if commits_late {
        transport = slow_commits(transport, workload.clone(), chance);
    }
    if let Some(planted) = planted.filter(|planted| planted.is_in_log()) {
        transport = planted_log(transport, planted);
    }
    let settings =
        MountSettings { call_timeout: CALL_TIMEOUT, leases_eagerly: life.client % 2 == 1, ..MountSettings::default() };
    // A run with a planted bug keeps the timing for which its number of seeds was measured.
    let settings = if planted.is_none() { with_cache(settings, life, &workload, chance) } else { settings };
    let servers: Vec<_> = (0..metadata).map(address_of).collect();
    let mut metadata = MetadataClientSettings::new(servers, format!("client{}", life.client));
    metadata.call_timeout = CALL_TIMEOUT;
    let longer = if planted == Some(Planted::TtlLongerThanLease) { TOO_LONG } else { Duration::ZERO };
    let kernel = (!chance.is_multiple_of(3)).then(|| SimKernel::new(longer, flaws.has_locked_pages));
    if kernel.is_some() && flaws.has_locked_pages {
        workload.reached("kernel with locked pages");
    }
    let client = Client { transport, metadata, settings, kernel, life, workload, planted };
    match client.start().await {
        Some(filesystem) if client.workload.has_contenders.load(Ordering::Relaxed) => {
            serve_contenders(&client, filesystem, seeds).await;
        }
        Some(filesystem) if client.workload.jobs.is_used.load(Ordering::Relaxed) => {
            serve_jobs(&client, filesystem, seeds).await;
        }
        Some(filesystem) if client.workload.has_restorers.load(Ordering::Relaxed) => {
            let serving = Arc::new(Serving::new(filesystem));
            cairn_runtime::task::spawn(Restorer::new(serving.clone(), client.workload.clone(), chance).run());
            keep_session(&client, &serving).await;
        }
        Some(filesystem) => {
            let mount = start_programs(&client, &filesystem, seeds, chance);
            keep_serving(&client, &mount, filesystem, chance).await;
        }
        None => {}
    }
    client.workload.noticed_session_end(life);
    // The programs wait until the run restarts the client.
    std::future::pending::<()>().await;
}

fn start_programs(client: &Client, filesystem: &Arc<Filesystem>, seeds: Vec<u64>, chance: u64) -> Mount {
    let Client { kernel, life, workload, .. } = client;
    let locks = Arc::new(InodeLocks::default());
    let mount = Mount { gate: RequestGate::new(filesystem.clone()), kernel: kernel.clone(), locks };
    for seed in seeds {
        cairn_runtime::task::spawn(Worker::new(mount.clone(), *life, workload.clone(), seed).run());
    }
    if workload.snapshots.lock().is_enabled {
        cairn_runtime::task::spawn(SnapshotProgram::new(mount.clone(), *life, workload.clone(), chance).run());
    }
    if workload.locks_files.load(Ordering::Relaxed) {
        for process in [1, 2] {
            cairn_runtime::task::spawn(Locker::new(mount.clone(), *life, workload.clone(), chance, process).run());
        }
    }
    cairn_runtime::task::spawn(Reader::new(mount.clone(), *life, workload.clone(), chance).run());
    mount
}

/// Runs a contender for each seed, each as another user. Returns when the session is over.
async fn serve_contenders(client: &Client, filesystem: Arc<Filesystem>, seeds: Vec<u64>) -> Option<()> {
    let (serving, locks) = (Arc::new(Serving::new(filesystem)), Arc::new(InodeLocks::default()));
    for (uid, seed) in (1000..).zip(seeds) {
        let user = User { uid, serving: serving.clone(), locks: locks.clone(), planted: client.planted };
        cairn_runtime::task::spawn(Contender::new(user, client.life, client.workload.clone(), seed).run());
    }
    keep_session(client, &serving).await
}

/// Works like [`serve_contenders`] for jobs.
async fn serve_jobs(client: &Client, filesystem: Arc<Filesystem>, seeds: Vec<u64>) -> Option<()> {
    let (serving, locks) = (Arc::new(Serving::new(filesystem)), Arc::new(InodeLocks::default()));
    let home = Arc::new(Home::default());
    for (uid, seed) in (1000..).zip(seeds) {
        let user = User { uid, serving: serving.clone(), locks: locks.clone(), planted: client.planted };
        cairn_runtime::task::spawn(Job::new(user, client.life, client.workload.clone(), home.clone(), seed).run());
    }
    keep_session(client, &serving).await
}

/// Works like [`keep_serving`] for programs that use no kernel.
async fn keep_session(client: &Client, serving: &Serving) -> Option<()> {
    loop {
        let lost = serving.core();
        let _ = lost.backend().metadata().session_ended().wait_for(|has_ended| *has_ended).await;
        serving.replace(client.succeed(&lost).await?);
    }
}

/// Resumes the session whenever it was lost. Returns when the session is over.
async fn keep_serving(client: &Client, mount: &Mount, mut filesystem: Arc<Filesystem>, seed: u64) -> Option<()> {
    let mut dice = StdRng::seed_from_u64(seed ^ 0x43);
    loop {
        if client.workload.hands_over.load(Ordering::Relaxed) {
            filesystem = Handovers { client, mount }.run(filesystem, &mut dice).await?;
        } else {
            let _ = filesystem.backend().metadata().session_ended().wait_for(|has_ended| *has_ended).await;
        }
        filesystem = client.succeed(&filesystem).await?;
        mount.gate.open(filesystem.clone());
    }
}
