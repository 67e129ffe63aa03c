//! `cairn-chunk` reads the configuration, opens the disks, and serves until it receives SIGTERM or SIGINT.

use std::process::ExitCode;
use std::sync::Arc;

use anyhow::Context;
use cairn_net::exit_status::{self, Misconfigured};
use cairn_net::identity::{ACCESS_FILE, Identity};
use cairn_net::membership::{KnownServers, RENEWED, follow_access_list, keep_renewed};
use cairn_net::transport::quic::{QuicTransport, close_before_exit};
use cairn_proto::protocol::Role;
use cairn_runtime::config::{self, NodeConfig};
use cairn_runtime::idle_memory::{self, HugePages};
use cairn_runtime::listen_address;
use cairn_runtime::locked_storage;
use cairn_runtime::machine::{self, Defaults, Machine};
use cairn_runtime::service_notify::{self, Probe};
use cairn_runtime::stop_signal::StopSignal;
use cairn_runtime::telemetry::{self, Health, metric_names};
use cairn_runtime::workers;
use clap::Parser;

use crate::arguments::Arguments;
use crate::block_store::{DiskQueues, DiskStore, StoreOptions, index_database};
use crate::disk_set::{DiskSet, DiskSlot};
use crate::identity::{DataDirectory, DirectoryError};
use crate::opening::Opening;
use crate::reopening;
use crate::report::{MetadataLeader, format_request};
use crate::server::{ChunkServer, ServerSettings};

/// The number of threads for blocking work that remain if all disks hang.
const SPARE_THREADS: usize = 512;

/// Runs the program with the arguments of this process.
pub fn main() -> ExitCode {
    let Err(error) = start() else { return ExitCode::SUCCESS };
    telemetry::print_error(format!("Error: {error:?}"));
    if is_final(&error) {
        return ExitCode::from(exit_status::CONFIGURATION);
    }
    ExitCode::FAILURE
}

/// Returns whether the error will recur at every start until an administrator corrects its cause.
fn is_final(error: &anyhow::Error) -> bool {
    error.chain().any(|cause| {
        exit_status::is_configuration_error(cause)
            || matches!(cause.downcast_ref(), Some(DirectoryError::Broken { .. } | DirectoryError::Foreign { .. }))
    })
}

fn start() -> anyhow::Result<()> {
    let managing_memory = idle_memory::manage(HugePages::Always);
    let arguments = Arguments::parse();
    let mut config = config::load(&arguments.config)?;
    let mut options = StoreOptions { keep_free_percent: arguments.keep_free_percent, ..StoreOptions::default() };
    if let Some(rate) = arguments.scrub_bytes_per_second {
        options.scrub_bytes_per_second = rate;
    }
    let file = arguments.config.clone();
    arguments.over(&mut config);
    config.check(&file)?;
    options.capacity_bytes = config.capacity_bytes;
    telemetry::init("cairn-chunk", &config.name);
    metric_names::begin_at_zero(&[metric_names::CHUNK_VERIFICATION_FAILURES, metric_names::REPAIR_COPIED_BLOCKS]);
    let disks = config.disks.len().max(1);
    options.limits = Machine::current().defaults(disks);
    let Defaults { reads_per_disk, storing_bytes_per_disk, repairs, .. } = options.limits;
    machine::log();
    tracing::info!(disks, reads_per_disk, storing_bytes_per_disk, repairs, "limits chosen for the disks");
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.max_blocking_threads(SPARE_THREADS + disks * DiskQueues::threads(options.limits));
    let runtime = runtime.worker_threads(workers::count()).enable_all().build().context("cannot start threads")?;
    runtime.spawn(managing_memory);
    let result = runtime.block_on(run(config, options));
    if let Err(error) = &result {
        tracing::error!(error = format!("{error:#}"), "ending");
    }
    result
}

async fn run(config: NodeConfig, options: StoreOptions) -> anyhow::Result<()> {
    // Install the signal handlers before any slow step, so that no signal is lost.
    let mut stop = StopSignal::install().context("cannot install the signal handlers")?;
    let data = config.data()?.to_path_buf();
    let disk_directories = config.disks()?;
    let unlocked = locked_storage::wait(|| DataDirectory::check_unlocked(&data, &disk_directories));
    let Some(()) = stop.unless_received(unlocked).await else { return Ok(()) };
    let renewed = config.data()?.join(RENEWED);
    let mut identity = load_identity(&config)?;
    // Wait until the machine has the configured addresses, because the network may be set up after this process has
    // started.
    let addresses = listen_address::wait_for(config.listen, config.metrics);
    let Some(()) = stop.unless_received(addresses).await.transpose()? else { return Ok(()) };
    let (mut metrics, mut early_watchdog) = (None, None);
    if DataDirectory::unformatted(&data, &disk_directories)?.is_some() {
        metrics = serve_metrics(&config).await?;
        if let Some(metrics) = &metrics {
            metrics.health().not_ready("a directory is empty, and the cluster has not agreed to format it");
        }
        // Only the addresses are taken, so that nothing is written to the data directory.
        let servers = KnownServers::kept_beside(&renewed, config.metadata.clone()).list();
        let leader = MetadataLeader::new(Arc::new(QuicTransport::new(&identity)?), servers.into())?;
        let usable = format_request::wait(&leader, config.listen()?, &data, &disk_directories);
        let Some(watchdog) = stop.unless_received(usable).await.transpose()? else { return Ok(()) };
        early_watchdog = watchdog;
        // A volume that has been mounted meanwhile may have a renewed certificate.
        identity = load_identity(&config)?;
    }
    identity.watch(Arc::new(cairn_proto::clock::SystemClock));
    let mut directory = DataDirectory::open(&data, &disk_directories, identity.peer().cluster, &config.name)?;
    // Start the HTTP endpoint before the disks are opened. Opening them can take hours, and the server must respond to
    // health checks meanwhile.
    if metrics.is_none() {
        metrics = serve_metrics(&config).await?;
    }
    let health = metrics.as_ref().map(telemetry::MetricsServer::health).unwrap_or_default();
    health.not_ready("the disks are being opened");
    index_database::provide_threads(disk_directories.len()).context("cannot start threads")?;
    let known = directory.take_disks();
    let mut opening = Opening::begin(known, options).await.context("cannot open the disks")?;
    let mut stop = std::pin::pin!(async move {
        stop.received().await;
    });
    let Some(disks) = opening.serving(&mut stop).await.context("cannot open the disks")? else {
        tracing::info!("stopped before the disks were open; recovery resumes at the next start");
        return Ok(());
    };
    let transport = Arc::new(QuicTransport::new(&identity)?);
    let settings = ServerSettings {
        listen: config.listen()?,
        metadata: KnownServers::kept_beside(&renewed, config.metadata.clone()),
        failure_domain: config.failure_domain().to_owned(),
        incarnation: directory.incarnation(),
    };
    let (clock, servers) = (Arc::new(cairn_proto::clock::SystemClock), settings.metadata.clone());
    keep_renewed(&identity, transport.clone(), move || servers.list(), renewed, clock);
    let (servers, file) = (settings.metadata.clone(), config.data()?.join(ACCESS_FILE));
    follow_access_list(
        &identity,
        transport.clone(),
        move || servers.list(),
        settings.metadata.search.clone(),
        Some(file),
    );
    let server = ChunkServer::start(&identity, transport, disks.clone(), settings)?;
    service_notify::ready();
    if let Some(watchdog) = early_watchdog {
        watchdog.abort();
    }
    let readiness = server.readiness();
    health.ready_if(move || std::future::ready(readiness()));
    let watching = cairn_runtime::task::spawn(watch(disks.clone(), health.clone()));
    let reopening = cairn_runtime::task::spawn(reopening::run(disks.clone(), options));
    stop.await;
    tracing::info!("stopping");
    service_notify::stopping();
    watching.abort();
    health.stopping();
    reopening.abort();
    server.stop().await;
    close_before_exit().await;
    opening.stop().await.context("cannot stop opening the disks")?;
    // Flush the indexes explicitly. A store flushes its index when its last reference is dropped, but repair tasks may
    // still hold references at this point.
    cairn_runtime::blocking::run(move || disks.close()).await.context("cannot close the disks")?;
    tracing::info!("stopped");
    Ok(())
}

fn load_identity(config: &NodeConfig) -> anyhow::Result<Identity> {
    let identity = Identity::load_renewed(&config.identity, &config.data()?.join(RENEWED))?;
    let peer = identity.peer();
    anyhow::ensure!(
        peer.role == Role::Chunk && peer.name == config.name,
        Misconfigured(format!(
            "the certificate is for {} {}, not for chunk {}: issue a certificate for this server with `cairnctl`",
            peer.role.as_str(),
            peer.name,
            config.name
        ))
    );
    Ok(identity)
}

async fn serve_metrics(config: &NodeConfig) -> anyhow::Result<Option<telemetry::MetricsServer>> {
    let Some(address) = config.metrics else { return Ok(None) };
    Ok(Some(telemetry::serve_metrics(address).await?))
}

/// Updates the liveness probes whenever a disk is opened or reopened. Both `/healthz` and the service manager rely on
/// these probes.
async fn watch(disks: Arc<DiskSet>, health: Health) {
    let mut opened = disks.subscribe_opened();
    loop {
        opened.mark_unchanged();
        let stores = disks.slots().iter().filter_map(DiskSlot::store);
        let probes: Vec<Probe> = stores.map(|store| probe(&store)).collect();
        health.alive_if(&probes);
        let watched = service_notify::watch(probes);
        if opened.changed().await.is_err() {
            return;
        }
        if let Some(watched) = watched {
            watched.abort();
        }
    }
}

/// Returns a probe that checks that a disk's writer is responsive, by submitting an empty put.
fn probe(store: &Arc<DiskStore>) -> Probe {
    // Use a weak reference, because a failed disk can be reopened only after all references to its store are dropped.
    let (disk_wait, store) = (store.disk_wait(), Arc::downgrade(store));
    let ask = move || {
        let store = store.upgrade();
        async move {
            if let Some(store) = store {
                store.put(Vec::new()).await;
            }
        }
    };
    Probe::new("disk", ask).unless_waiting(disk_wait)
}
