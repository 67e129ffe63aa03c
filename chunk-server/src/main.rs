//! `cairn-chunk`: reads the configuration, opens the disks, serves until SIGTERM. All else is in the
//! library.

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Instant;

use anyhow::Context;
use cairn_chunk::arguments::Arguments;
use cairn_chunk::block_store::{DiskStore, StoreOptions};
use cairn_chunk::disk_set::{DiskSet, DiskSlot};
use cairn_chunk::identity::DataFolder;
use cairn_chunk::opening::Opening;
use cairn_chunk::reopening;
use cairn_chunk::server::{ChunkServer, ServerSettings};
use cairn_common::client::{KnownServers, RENEWED, follow_access_list, keep_renewed};
use cairn_common::config::{self, NodeConfig};
use cairn_common::identity::{ACCESS_FILE, Identity};
use cairn_common::listen_address;
use cairn_common::locked_storage;
use cairn_common::printable::PrintableLines;
use cairn_common::program_version;
use cairn_common::protocol::Role;
use cairn_common::service_notify::{self, Probe};
use cairn_common::telemetry::{self, metric_names};
use cairn_common::transport::quic::QuicTransport;
use cairn_common::workers;
use clap::Parser;
use tokio::signal::unix::{SignalKind, signal};

// Blocks of up to 4 MiB come and go: the C library gives each back to the kernel, and faults in its pages again.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let Err(error) = start() else { return ExitCode::SUCCESS };
    eprintln!("Error: {}", PrintableLines(format!("{error:?}")));
    ExitCode::FAILURE
}

fn start() -> anyhow::Result<()> {
    program_version::set_commit(program_version::commit_id!());
    let arguments = Arguments::parse();
    let mut config = config::load(&arguments.config)?;
    let mut options = StoreOptions::default();
    if let Some(rate) = arguments.scrub_bytes_per_second {
        options.scrub_bytes_per_second = rate;
    }
    let file = arguments.config.clone();
    arguments.over(&mut config);
    config.check(&file)?;
    options.capacity_bytes = config.capacity_bytes;
    telemetry::init("cairn-chunk", &config.name);
    metric_names::begin_at_zero(&[metric_names::CHUNK_VERIFICATION_FAILURES, metric_names::REPAIR_COPIED_BLOCKS]);
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.worker_threads(workers::count()).enable_all().build().context("cannot start threads")?;
    let begun = Instant::now();
    let result = runtime.block_on(run(config, options));
    if let Err(error) = &result {
        tracing::error!(error = format!("{error:#}"), "ending");
        service_notify::before_another_try(begun);
    }
    result
}

async fn run(config: NodeConfig, options: StoreOptions) -> anyhow::Result<()> {
    // Before anything slow, so that no signal is lost.
    let mut terminate = signal(SignalKind::terminate()).context("cannot wait for SIGTERM")?;
    let mut interrupt = signal(SignalKind::interrupt()).context("cannot wait for SIGINT")?;
    let stop = async {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    };
    tokio::pin!(stop);
    let data = config.data()?.to_path_buf();
    let disk_folders = config.disks()?;
    tokio::select! {
        () = locked_storage::wait(|| DataFolder::check_unlocked(&data, &disk_folders)) => {}
        () = &mut stop => return Ok(()),
    }
    let renewed = config.data()?.join(RENEWED);
    let identity = Identity::load_renewed(&config.identity, &renewed)?;
    identity.watch(Arc::new(cairn_common::clock::SystemClock));
    let peer = identity.peer();
    anyhow::ensure!(
        peer.role == Role::Chunk && peer.name == config.name,
        "the certificate is for {} {}, not for chunk {}: give this server its own with `cairnctl`",
        peer.role.as_str(),
        peer.name,
        config.name
    );
    // It may come up later than this program.
    for address in [config.listen().ok(), config.metrics].into_iter().flatten() {
        tokio::select! {
            there = listen_address::wait_for(address) => there?,
            () = &mut stop => return Ok(()),
        }
    }
    let mut folder = DataFolder::open(&data, &disk_folders, peer.cluster, &config.name)?;
    let known = folder.take_disks();
    let mut opening = Opening::begin(known, options).await.context("cannot open the disks")?;
    let Some(disks) = opening.serving(&mut stop).await.context("cannot open the disks")? else {
        tracing::info!("stopped before the disks were open; the next start goes on from here");
        return Ok(());
    };
    let transport = Arc::new(QuicTransport::new(&identity)?);
    let settings = ServerSettings {
        listen: config.listen()?,
        metadata: KnownServers::kept_beside(&renewed, config.metadata.clone()),
        failure_domain: config.failure_domain().to_owned(),
        incarnation: folder.incarnation(),
    };
    let _metrics = match config.metrics {
        Some(address) => Some(telemetry::serve_metrics(address).await?),
        None => None,
    };
    let (clock, servers) = (Arc::new(cairn_common::clock::SystemClock), settings.metadata.clone());
    keep_renewed(&identity, transport.clone(), move || servers.list(), renewed, clock);
    let (servers, file) = (settings.metadata.clone(), config.data()?.join(ACCESS_FILE));
    follow_access_list(&identity, transport.clone(), move || servers.list(), Some(file));
    let server = ChunkServer::start(&identity, transport.clone(), disks.clone(), settings)?;
    service_notify::ready();
    let watching = tokio::spawn(watch(disks.clone()));
    let reopening = tokio::spawn(reopening::run(disks.clone(), options));
    stop.await;
    tracing::info!("stopping");
    service_notify::stopping();
    watching.abort();
    reopening.abort();
    server.stop().await;
    transport.close();
    opening.stop().await.context("cannot end the opening of disks")?;
    // Tasks of repair may still hold disks; the last one to go makes its index durable.
    tokio::task::spawn_blocking(move || disks.close()).await.context("cannot close the disks")?;
    tracing::info!("stopped");
    Ok(())
}

/// Has the service manager watch over the disks, those that are opened late or again among them.
async fn watch(disks: Arc<DiskSet>) {
    let mut opened = disks.subscribe_opened();
    loop {
        opened.mark_unchanged();
        let stores = disks.slots().iter().filter_map(DiskSlot::store);
        let Some(watched) = service_notify::watch(stores.map(|store| probe(&store)).collect()) else { return };
        if opened.changed().await.is_err() {
            return;
        }
        watched.abort();
    }
}

/// Asks the writer of a disk whether it goes on: it answers an empty put, too.
fn probe(store: &Arc<DiskStore>) -> Probe {
    // A disk that has failed is opened again when nobody has it any more.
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
