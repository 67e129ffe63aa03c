//! `cairn-mount` mounts a cluster on a directory and serves the file system in the foreground, until the file system is
//! unmounted or the process receives a signal to stop. The client then flushes its buffered changes, which normally
//! takes seconds.
//!
//! Exit status 1 means that data was lost, that the client failed to start, or that the client stopped because of a
//! fault. The service manager should then restart the client. Exit status 78 means that the configuration is invalid.

use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use cairn_client::serving::Serving;
use cairn_client::settings::{MountSettings, Relatime};
use cairn_client::startup::{Connector, StartError};
use cairn_mount::arguments::Arguments;
use cairn_mount::background::Waiting;
use cairn_mount::fuse_adapter::FuseAdapter;
use cairn_mount::fuse_adapter::cpu_affinity::Placement;
use cairn_mount::fuse_adapter::mount::{Mounted, mount};
use cairn_mount::fuse_adapter::mount_point::check_mount_point;
use cairn_mount::fuse_adapter::remounts;
use cairn_mount::lifetime::Lifetime;
use cairn_mount::{mount_helper, mount_table, protected_directory};
use cairn_net::exit_status;
use cairn_proto::protocol::metadata::AccessRule;
use cairn_runtime::service_notify::{self, Probe};
use cairn_runtime::{config, listen_address, program_version, telemetry, workers};
use clap::Parser;
use tokio::signal::unix::{SignalKind, signal};

/// The client uses mimalloc, because the C library's allocator would take a third of the client's CPU time. Every open
/// allocates and frees memory, and successive requests run on different threads.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The maximum time that the client waits for the kernel to unmount. After this time, the final flush starts anyway.
const UNMOUNT_TIMEOUT: Duration = Duration::from_millis(1500);

fn main() -> ExitCode {
    program_version::set_commit(program_version::commit_id!());
    let called: Vec<_> = std::env::args_os().collect();
    if let Some(work) = called.first().and_then(|name| mount_helper::called_as(name)) {
        return work(called);
    }
    let arguments = Arguments::parse_from(called);
    // The command line contains either --config or --protect.
    let Some(file) = arguments.config.clone() else { return protect(&arguments.mount_point) };
    let mut waiting = match Waiting::for_this_program(arguments.in_background) {
        Ok(waiting) => waiting,
        Err(error) => {
            telemetry::print_error(format!("cairn-mount: cannot run in the background: {error}"));
            return ExitCode::FAILURE;
        }
    };
    // A thread that is pinned to an application's CPU may start new threads, which must not inherit that affinity.
    let placement = Placement::of_this_thread();
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime
        .worker_threads(workers::count())
        .enable_all()
        .thread_name("cairn-mount")
        .on_thread_start(move || placement.roam(None));
    let runtime = match runtime.build() {
        Ok(runtime) => runtime,
        Err(error) => {
            telemetry::init("cairn-mount", "?");
            tracing::error!(%error, "cannot start threads");
            return ExitCode::FAILURE;
        }
    };
    let begun = Instant::now();
    let mut lifetime = None;
    let result = runtime.block_on(run(&file, arguments, &mut waiting, &mut lifetime));
    // Do not wait for tasks that are still waiting for servers.
    runtime.shutdown_background();
    let reason = result.as_ref().err().map(|error| format!("{error:#}"));
    if let Some(reason) = &reason {
        tracing::error!("{reason}");
    }
    if let Some(lifetime) = lifetime {
        lifetime.end(reason.as_deref());
    }
    let Some(reason) = reason else { return ExitCode::SUCCESS };
    let is_reported = waiting.failed(&reason);
    if result.is_err_and(|error| is_final(&error)) {
        return ExitCode::from(exit_status::CONFIGURATION);
    }
    if !is_reported {
        service_notify::before_another_try(begun);
    }
    ExitCode::FAILURE
}

/// Returns whether the error will recur at every start until an administrator corrects its cause.
fn is_final(error: &anyhow::Error) -> bool {
    error.chain().any(exit_status::is_configuration_error)
        || error.downcast_ref().is_some_and(StartError::is_configuration_error)
}

fn protect(mount_point: &Path) -> ExitCode {
    let Err(error) = protected_directory::prepare(mount_point) else { return ExitCode::SUCCESS };
    let reason = format!("cannot protect the mount point {}: {error}", mount_point.display());
    telemetry::print_error(format!("cairn-mount: {reason}"));
    ExitCode::FAILURE
}

async fn run(
    file: &Path,
    arguments: Arguments,
    waiting: &mut Waiting,
    lifetime: &mut Option<Lifetime>,
) -> anyhow::Result<()> {
    // Logging is not available until the configuration has been read.
    let mut config = config::load(file).inspect_err(|error| telemetry::print_error(format!("cairn-mount: {error}")))?;
    telemetry::init("cairn-mount", &config.name);
    if !arguments.metadata.is_empty() {
        config.metadata = arguments.metadata;
    }
    config.metrics = arguments.metrics.or(config.metrics);
    let mount_point = check_mount_point(&arguments.mount_point).map_err(|reason| anyhow!(reason))?;
    let metrics = match config.metrics {
        Some(address) => {
            listen_address::wait_for(address).await?;
            Some(telemetry::serve_metrics(address).await?)
        }
        None => None,
    };
    let health = metrics.as_ref().map(telemetry::MetricsServer::health).unwrap_or_default();
    health.not_ready("the file system is not mounted yet: the client is waiting for a session with the cluster");
    let settings = MountSettings {
        dirty_limit_bytes: arguments.dirty_limit_mib.max(8) << 20,
        call_timeout: Duration::from_secs(arguments.call_timeout_s.max(1)),
        relatime: Relatime::new(!arguments.noatime && !arguments.read_only),
        access_rule: if arguments.strictatime { AccessRule::Strict } else { AccessRule::Relative },
        read_only: arguments.read_only,
        noatime: arguments.noatime,
        no_directory_atime: arguments.nodiratime,
        synchronous: arguments.sync,
        delays_names: arguments.delay_names && !arguments.sync,
        reads_local_files: arguments.local_files,
        no_suid: arguments.nosuid,
        no_devices: arguments.nodev,
        no_programs: arguments.noexec,
        no_symlinks: arguments.nosymfollow,
        allow_other: arguments.allow_other,
        source: arguments.source,
        ..MountSettings::default()
    };
    let connector = Connector::new(&config, &arguments.folder, &mount_point, settings)?;
    let adapter = FuseAdapter::new(connector.connect().await?, tokio::runtime::Handle::current());
    let serving = adapter.serving().clone();
    let at = mount_point.clone();
    let mounted = tokio::task::spawn_blocking(move || mount(adapter, &at))
        .await?
        .with_context(|| format!("cannot mount at {}", mount_point.display()))?;
    tracing::info!(path = %mount_point.display(), "mounted");
    match mounted.device().map(Lifetime::begin).transpose() {
        Ok(begun) => *lifetime = begun,
        Err(error) => tracing::debug!(
            %error,
            "cannot create the status file for umount; umount will not wait until all changes are stored"
        ),
    }
    let remounts = tokio::spawn(remounts::follow(mount_point.clone(), serving.clone()));
    service_notify::ready();
    let (served, probes) = (serving.clone(), vec![mounted.probe(), core_probe(&serving)]);
    let device = mounted.device().map(str::to_owned);
    health.ready_if(move || std::future::ready(readiness(&served, device.as_deref())));
    health.alive_if(&probes);
    service_notify::watch(probes);
    let sessions = tokio::spawn(connector.keep_serving(serving.clone()));
    let end = match waiting.serves() {
        Ok(()) => wait_for_the_end(&mounted).await?,
        Err(error) => {
            tracing::warn!(%error, "the process that started the client is no longer waiting; unmounting");
            End::Signal
        }
    };
    service_notify::stopping();
    health.stopping();
    if let Some(lifetime) = lifetime {
        lifetime.ends();
    }
    remounts.abort();
    let stop_requests = mounted.request_stopper();
    let fault = end_mount(mounted, end).await;
    stop_requests();
    sessions.abort();
    let stored = serving.core().shut_down().await;
    if let Some(reason) = fault {
        let shown = mount_point.display();
        return Err(anyhow!(
            "the mount at {shown} has failed: {reason}; to mount it again manually, run 'umount -l {shown}' first"
        ));
    }
    let lost_bytes = stored.err().map_or(0, |unstored| unstored.bytes);
    tracing::info!(path = %mount_point.display(), lost_bytes, "unmounted");
    Ok(stored?)
}

/// Checks that the file system is still mounted, and that calls are not waiting for a new session.
fn readiness(serving: &Serving, device: Option<&str>) -> Result<(), String> {
    // After `umount -l`, the client keeps running until the last file is closed. Only the mount table shows that the
    // file system was unmounted.
    if device.is_some_and(|device| mount_table::has(device).is_ok_and(|is_mounted| !is_mounted)) {
        return Err("the file system was unmounted".to_owned());
    }
    if serving.core().may_have_lost_its_session() {
        return Err("the cluster has ended this client's session, or has stopped confirming it".to_owned());
    }
    Ok(())
}

/// Returns a liveness probe that checks that the locks of the `Filesystem` can be acquired. The probe does not contact
/// the cluster, so an unreachable cluster does not count as a hang.
fn core_probe(serving: &Arc<Serving>) -> Probe {
    let serving = serving.clone();
    Probe::new("core", move || {
        let filesystem = serving.core();
        let looking = tokio::task::spawn_blocking(move || (filesystem.dirty_bytes(), filesystem.leases_held()));
        async move { drop(looking.await) }
    })
}

/// The event that ends a mount.
enum End {
    /// The client received SIGTERM or SIGINT.
    Signal,
    /// The kernel has stopped sending requests.
    Kernel,
}

async fn wait_for_the_end(mounted: &Mounted) -> anyhow::Result<End> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut poll = tokio::time::interval(Duration::from_millis(50));
    loop {
        tokio::select! {
            _ = terminate.recv() => return Ok(End::Signal),
            _ = interrupt.recv() => return Ok(End::Signal),
            _ = poll.tick() => if mounted.has_ended() {
                return Ok(End::Kernel);
            }
        }
    }
}

/// Ensures that applications can make no further changes. Returns the fault that ended the mount, if there was one.
async fn end_mount(mounted: Mounted, end: End) -> Option<String> {
    match end {
        End::Signal => {
            // The unmount runs on a separate thread. The call may block until the kernel has written its dirty pages,
            // and this client must keep serving those writes.
            let unmount = tokio::task::spawn_blocking(move || mounted.unmount());
            if tokio::time::timeout(UNMOUNT_TIMEOUT, unmount).await.is_err() {
                tracing::warn!("the kernel has not completed the unmount yet");
            }
            None
        }
        End::Kernel => {
            let why = tokio::task::spawn_blocking(move || mounted.exit_reason()).await;
            why.unwrap_or_else(|panic| Err(panic.to_string())).err()
        }
    }
}
