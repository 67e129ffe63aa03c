//! `cairn-s3` serves the files of a cluster to S3 clients, until the process receives a signal to stop. It then lets
//! the running requests finish, for a limited time.
//!
//! Exit status 1 means that the gateway failed to start, and that the service manager should try again. Exit status 78
//! means that the configuration is invalid.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use cairn_client::api::Client;
use cairn_client::lifecycle::cache_choice;
use cairn_client::lifecycle::startup::{Connector, StartError};
use cairn_client::settings::MountSettings;
use cairn_net::exit_status;
use cairn_net::transport::quic::close_before_exit;
use cairn_proto::tunables::Tunables;
use cairn_runtime::idle_memory::{self, HugePages};
use cairn_runtime::service_notify::{self, Probe};
use cairn_runtime::stop_signal::StopSignal;
use cairn_runtime::{config, listen_address, telemetry};
use clap::Parser;

use crate::arguments::Arguments;
use crate::catalog::ClusterCatalog;
use crate::gateway::{Gateway, Settings, mount_settings};
use crate::http::{self, ConnectionLimits, Listener};

/// Without TLS, objects cross the network in clear text, so by default only this machine can reach the gateway.
const DEFAULT_ADDRESS: (Ipv4Addr, u16) = (Ipv4Addr::LOCALHOST, 9000);

/// Runs the program with the arguments of this process.
pub fn main() -> ExitCode {
    let managing_memory = idle_memory::manage(HugePages::Always);
    let arguments = Arguments::parse();
    if let Some(files) = arguments.cached_files {
        Tunables::with_cached_files(files).install_for_process();
    }
    // At the level `debug`, s3s logs whole requests. Their signatures could be used again, so a filter must name s3s to
    // enable its log.
    if let Ok(filter) = std::env::var("CAIRN_LOG") {
        // SAFETY: the process has no other threads yet.
        unsafe { std::env::set_var("CAIRN_LOG", format!("s3s=off,{filter}")) };
    }
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().thread_name("cairn-s3").build() {
        Ok(runtime) => runtime,
        Err(error) => {
            telemetry::print_error(format!("cairn-s3: cannot start threads: {error}"));
            return ExitCode::FAILURE;
        }
    };
    runtime.spawn(managing_memory);
    runtime.spawn(cairn_runtime::pauses::watch());
    let result = runtime.block_on(run(arguments));
    runtime.block_on(close_before_exit());
    // Do not wait for tasks that are still waiting for servers.
    runtime.shutdown_background();
    let Err(error) = result else { return ExitCode::SUCCESS };
    tracing::error!("{error:#}");
    if error.chain().any(exit_status::is_configuration_error)
        || error.downcast_ref().is_some_and(StartError::is_configuration_error)
    {
        return ExitCode::from(exit_status::CONFIGURATION);
    }
    ExitCode::FAILURE
}

async fn run(arguments: Arguments) -> anyhow::Result<()> {
    let mut stop = StopSignal::install()?;
    // Logging is not available until the configuration has been read.
    let loaded = config::load(&arguments.config);
    let mut config = loaded.inspect_err(|error| telemetry::print_error(format!("cairn-s3: {error}")))?;
    telemetry::init("cairn-s3", &config.name);
    if !arguments.metadata.is_empty() {
        config.metadata = arguments.metadata;
    }
    config.check(&arguments.config)?;
    let tls = arguments.tls_certificate.zip(arguments.tls_key);
    let tls = tls.map(|(certificate, key)| http::load_tls(&certificate, &key)).transpose()?;
    let address = arguments.listen.or(config.listen).unwrap_or(SocketAddr::from(DEFAULT_ADDRESS));
    config.metrics = arguments.metrics.or(config.metrics);
    let addresses = listen_address::wait_for(Some(address), config.metrics);
    let Some(()) = stop.unless_received(addresses).await.transpose()? else { return Ok(()) };
    let limits = ConnectionLimits {
        connections: arguments.max_connections as usize,
        header_timeout: Duration::from_secs(arguments.header_timeout),
        idle_timeout: Duration::from_secs(arguments.idle_timeout),
    };
    let settings =
        Settings { domains: arguments.domain, ignored_headers: arguments.ignore_header, is_tls: tls.is_some() };
    let endpoint = format!("{}://{address}", if tls.is_some() { "https" } else { "http" });
    let metrics = match config.metrics {
        Some(address) => Some(telemetry::serve_metrics(address).await?),
        None => None,
    };
    let health = metrics.as_ref().map(telemetry::MetricsServer::health).unwrap_or_default();
    health.not_ready("the gateway is waiting for a session with the cluster");

    // Listings of sessions show the endpoint where they show the mount point of other clients.
    let state = arguments.state_dir.as_deref();
    let disk_cache = cache_choice::start(&arguments.cache, &config, None)?;
    let reads_local_files = arguments.local_files;
    let mut session = MountSettings { disk_cache, reads_local_files, ..mount_settings(arguments.read_memory_mib) };
    session.dirty_limit_bytes = u64::from(arguments.dirty_limit_mib) << 20;
    if arguments.cached_files.is_some() {
        session.cache = MountSettings::default().cache;
    }
    let connector = Connector::with_state(&config, Path::new("/"), Path::new(&endpoint), session, state)?;
    let Some(client) = stop.unless_received(Client::connect(&connector)).await.transpose()? else { return Ok(()) };
    let client = client.keep_session(connector);
    let served = async {
        let catalog = ClusterCatalog::of(client.clone());
        let Some(checked) = stop.unless_received(catalog.check()).await else { return Ok(()) };
        checked.context("cannot read the access keys and buckets")?;
        let gateway = Gateway::new(&client, catalog.clone(), settings);
        let listener = Listener::bind(address, tls, limits)?;
        cairn_runtime::task::spawn(catalog.clone().keep_current());
        let expiry =
            cairn_runtime::task::spawn(gateway.clone().expire_uploads(Duration::from_secs(arguments.upload_expiry)));
        tracing::info!(endpoint, "serving S3");
        report_readiness(&health, client.clone(), catalog);
        let stop = async {
            stop.received().await;
            service_notify::stopping();
            health.stopping();
            expiry.abort();
        };
        listener.serve(gateway, stop).await;
        anyhow::Ok(())
    };
    let result = served.await;
    // Every acknowledged write is already durable, so anything that remains belongs to an unfinished request.
    if let Err(unstored) = client.close().await {
        tracing::info!(%unstored, "discarded the data of unfinished requests");
    }
    result.inspect(|()| tracing::info!("stopped"))
}

/// Tells the service manager that the gateway is ready, and installs the health checks.
fn report_readiness(health: &telemetry::Health, client: Client, catalog: Arc<ClusterCatalog>) {
    health.ready_if(move || {
        let catalog = catalog.clone();
        async move { catalog.check().await.map_err(|error| format!("cannot read the access keys: {error}")) }
    });
    // The probe only takes the client's locks, so an unreachable cluster does not count as a hang.
    let probes = vec![Probe::new("core", move || {
        let client = client.clone();
        let looking = cairn_runtime::blocking::run(move || client.probe_locks());
        async move { drop(looking.await) }
    })];
    health.alive_if(&probes);
    service_notify::watch(probes);
    service_notify::ready();
}
