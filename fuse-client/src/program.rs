//! `cairn-mount` mounts a cluster on a directory and serves the file system in the foreground, until the file system is
//! unmounted or the process receives a signal to stop. The client then flushes its buffered changes, which normally
//! takes seconds. A client can instead hand its mount over to another process (see `docs/design/handover.md`).
//!
//! Exit status 1 means that data was lost, that the client failed to start, or that the client stopped because of a
//! fault. The service manager should then restart the client. Exit status 78 means that the configuration is invalid.

use std::io::{self, Write};
use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use cairn_client::disk_cache::DiskCache;
use cairn_client::lifecycle::cache_choice;
use cairn_client::lifecycle::serving::Serving;
use cairn_client::lifecycle::startup::{Connector, StartError};
use cairn_client::settings::MountSettings;
use cairn_net::exit_status::{self, Misconfigured};
use cairn_net::transport::quic::close_before_exit;
use cairn_proto::ids::InodeId;
use cairn_proto::limits::XATTR_VALUE_MAX_BYTES;
use cairn_proto::printable::PrintableLines;
use cairn_proto::tunables::Tunables;
use cairn_runtime::config::NodeConfig;
use cairn_runtime::idle_memory::{self, HugePages};
use cairn_runtime::lifetime::Lifetime;
use cairn_runtime::mount_control::{self, Ending};
use cairn_runtime::service_notify::{self, Probe};
use cairn_runtime::telemetry::metric_names;
use cairn_runtime::{config, descriptor_store, listen_address, mount_table, telemetry, workers};
use rustix::io::Errno;
use rustix::process::geteuid;

use crate::arguments::Arguments;
use crate::background::Waiting;
use crate::fuse_adapter::FuseAdapter;
use crate::fuse_adapter::cpu_affinity::Placement;
use crate::fuse_adapter::handover::{self, Control, OtherProtocol, TakeOverError, Transferable};
use crate::fuse_adapter::mounting::mount::{Mounted, mount};
use crate::fuse_adapter::mounting::mount_point::check_mount_point;
use crate::fuse_adapter::mounting::remounts;
use crate::fuse_adapter::xattrs::virtual_xattrs::{LOSSES, STOPS};
use crate::own_command::OwnCommand;
use crate::signals::{Received, Signals};
use crate::supervisor::Supervisor;
use crate::{handover_socket, mount_helper, protected_directory, recovery_directory};

/// The maximum time that the client waits for the kernel to unmount. After this time, the final flush starts anyway.
const UNMOUNT_TIMEOUT: Duration = Duration::from_millis(1500);
/// The maximum time that a client waits for the previous client to release the address of the metrics endpoint.
const METRICS_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval between checks of whether the mount has ended, or whether that address is free.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The exit status of `--reload` if the running client speaks another protocol.
const OTHER_PROTOCOL: u8 = 3;
/// The reason why a path lacks one of the client's own extended attributes.
const NO_MOUNT: &str = "this is not a mount of Cairn";

/// Runs the program with the arguments of this process.
pub fn main() -> ExitCode {
    let managing_memory = idle_memory::manage(HugePages::WhileBusy);
    let called: Vec<_> = std::env::args_os().collect();
    if let Some(work) = called.first().and_then(|name| mount_helper::called_as(name)) {
        return work(called);
    }
    let arguments = Arguments::from_line(&called).unwrap_or_else(|error| error.exit());
    if let Some(files) = arguments.cached_files {
        Tunables::with_cached_files(files).install_for_process();
    }
    if arguments.list_stops {
        return list_stops(&arguments.mount_point);
    }
    if arguments.clear_losses {
        return clear_losses(&arguments.mount_point);
    }
    // The command line contains one of --config, --reload and --protect.
    let Some(file) = arguments.config.clone() else {
        return if arguments.reload { reload(&arguments) } else { protect(&arguments.mount_point) };
    };
    if arguments.save_changes {
        return save_changes(&file, &arguments);
    }
    if arguments.check_stored {
        return check_stored();
    }
    let command = OwnCommand::new(&called);
    if arguments.supervise {
        return supervise(&file, arguments, command);
    }
    let mut waiting = match Waiting::for_this_program(arguments.in_background, arguments.take_over) {
        Ok(waiting) => waiting,
        Err(error) => return fail(&format!("cannot run in the background: {error}")),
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
    runtime.spawn(managing_memory);
    runtime.spawn(cairn_runtime::pauses::watch());
    let mut observers = Observers::default();
    let result = runtime.block_on(run(&file, &arguments, command, &mut waiting, &mut observers));
    let reason = result.as_ref().err().map(|error| format!("{error:#}"));
    if let Some(reason) = &reason {
        tracing::error!("{reason}");
    }
    if let Some(lifetime) = observers.lifetime {
        lifetime.end(reason.as_deref());
    }
    if let Some(control) = observers.control {
        runtime.block_on(control.end(Ending::Unmounted { failed: reason.is_some() }));
    }
    runtime.block_on(close_before_exit());
    // Do not wait for tasks that are still waiting for servers.
    runtime.shutdown_background();
    let Some(reason) = reason else { return ExitCode::SUCCESS };
    waiting.failed(&reason);
    if result.is_err_and(|error| is_final(&error)) {
        return ExitCode::from(exit_status::CONFIGURATION);
    }
    ExitCode::FAILURE
}

/// Returns whether the error will recur at every start until an administrator corrects its cause.
fn is_final(error: &anyhow::Error) -> bool {
    error.chain().any(exit_status::is_configuration_error)
        || error.downcast_ref().is_some_and(StartError::is_configuration_error)
        || error.downcast_ref().is_some_and(TakeOverError::is_final)
}

/// Prints the reason why the program fails, and returns its exit status.
fn fail(reason: &str) -> ExitCode {
    telemetry::print_error(format!("cairn-mount: {reason}"));
    ExitCode::FAILURE
}

fn protect(mount_point: &Path) -> ExitCode {
    let Err(error) = protected_directory::prepare(mount_point) else { return ExitCode::SUCCESS };
    fail(&format!("cannot protect the mount point {}: {error}", mount_point.display()))
}

/// Implements `--list-stops`.
fn list_stops(path: &Path) -> ExitCode {
    let mut value = vec![0; XATTR_VALUE_MAX_BYTES];
    let reason = match rustix::fs::getxattr(path, STOPS, &mut value[..]) {
        Ok(length) => {
            // On another file system, the attribute could contain anything.
            let text = PrintableLines(String::from_utf8_lossy(&value[..length]));
            let Err(error) = write!(io::stdout(), "{text}") else { return ExitCode::SUCCESS };
            error.to_string()
        }
        Err(Errno::ACCESS) => {
            "you may not read it; specify any file or directory on the mount that you may read".to_owned()
        }
        Err(Errno::NODATA | Errno::OPNOTSUPP) => NO_MOUNT.to_owned(),
        Err(error) => error.to_string(),
    };
    fail(&format!("cannot list the stops of {}: {reason}", path.display()))
}

/// Implements `--clear-losses`.
fn clear_losses(mount_point: &Path) -> ExitCode {
    let reason = match rustix::fs::removexattr(mount_point, LOSSES) {
        Ok(()) => return ExitCode::SUCCESS,
        Err(Errno::PERM | Errno::ACCESS) => {
            "only root can do that; --list-stops shows how a user ends each stop".to_owned()
        }
        Err(Errno::INVAL) => "this affects the whole mount, so specify its mount point".to_owned(),
        Err(Errno::NODATA | Errno::OPNOTSUPP) => NO_MOUNT.to_owned(),
        Err(error) => error.to_string(),
    };
    fail(&format!("cannot clear the losses of {}: {reason}", mount_point.display()))
}

/// Implements `--reload`.
fn reload(arguments: &Arguments) -> ExitCode {
    let reloading = async {
        let socket = handover_socket::find(arguments.handover_socket.as_deref(), &arguments.mount_point)?;
        let (held, _) = mount_control::watch(&socket).await.map_err(|error| match error.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => io::Error::other(format!(
                "no client listens at {}; specify the client's --handover-socket, or unmount and mount again",
                socket.display()
            )),
            _ => error,
        })?;
        handover::check_protocol(held)?;
        mount_control::reload(&socket).await
    };
    let Err(error) = on_this_thread(reloading) else { return ExitCode::SUCCESS };
    let failure = fail(&format!("cannot replace the client of {}: {error}", arguments.mount_point.display()));
    if error.downcast::<OtherProtocol>().is_ok() { OTHER_PROTOCOL.into() } else { failure }
}

/// Implements `--supervise`.
fn supervise(file: &Path, arguments: Arguments, command: OwnCommand) -> ExitCode {
    // An error in the configuration is left to the client, which reports it.
    telemetry::init("cairn-mount", &config::load(file).map_or_else(|_| "?".to_owned(), |config| config.name));
    let supervising = async {
        // SAFETY: This is the only call.
        let stored = unsafe { descriptor_store::take() }?;
        let is_hard = arguments.settings().is_hard;
        Supervisor::new(command, arguments.mount_point, arguments.handover_socket, is_hard)?.run(stored).await
    };
    on_this_thread(supervising).map(ExitCode::from).unwrap_or_else(|error| {
        tracing::error!(%error, "cannot supervise the client");
        ExitCode::FAILURE
    })
}

/// Implements `--save-changes`. An error in the configuration may be the reason why no client could start, so it must
/// not prevent this.
fn save_changes(file: &Path, arguments: &Arguments) -> ExitCode {
    let config = config::load(file).ok();
    telemetry::init("cairn-mount", config.as_ref().map_or("?", |config| &config.name));
    let configured = arguments.recovery_dir.clone().or_else(|| config?.recovery_dir);
    let recovery_directory = recovery_directory::choose(configured, &arguments.mount_point);
    let settings = MountSettings { recovery_directory, ..arguments.settings() };
    let Err(error) = on_this_thread(handover::save_changes(&settings)) else { return ExitCode::SUCCESS };
    tracing::error!(%error, "cannot save the buffered changes of the previous client; if it had any, they are lost");
    ExitCode::FAILURE
}

/// Implements `--check-stored`.
fn check_stored() -> ExitCode {
    match handover::has_changes() {
        Ok(false) => ExitCode::SUCCESS,
        Ok(true) => ExitCode::FAILURE,
        Err(error) => fail(&format!("cannot look for buffered changes: {error}")),
    }
}

fn on_this_thread<T>(work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(work)
}

/// The parties that learn how the client has ended.
#[derive(Default)]
struct Observers {
    /// The status file for `umount`.
    lifetime: Option<Lifetime>,
    /// The handover socket, whose watchers hold the descriptors of the mount.
    control: Option<Control>,
}

async fn run(
    file: &Path,
    arguments: &Arguments,
    command: OwnCommand,
    waiting: &mut Waiting,
    observers: &mut Observers,
) -> anyhow::Result<()> {
    // Logging is not available until the configuration has been read.
    let mut config = config::load(file).inspect_err(|error| telemetry::print_error(format!("cairn-mount: {error}")))?;
    telemetry::init("cairn-mount", &config.name);
    metric_names::begin_at_zero(&[metric_names::MOUNT_LOSSES]);
    if !arguments.metadata.is_empty() {
        config.metadata = arguments.metadata.clone();
    }
    config.metrics = arguments.metrics.or(config.metrics);
    let mount_point = check_paths(arguments)?;
    let mut metrics = None;
    // A previous client still uses the address.
    if let Some(address) = config.metrics.filter(|_| !arguments.take_over) {
        listen_address::wait_for(None, Some(address)).await?;
        let health = metrics.insert(telemetry::serve_metrics(address).await?).health();
        health.not_ready("the file system is not mounted yet: the client is waiting for a session with the cluster");
    }
    let configured = arguments.recovery_dir.clone().or_else(|| config.recovery_dir.clone());
    let recovery_directory = recovery_directory::choose(configured, &mount_point);
    let disk_cache = disk_cache(arguments, &config, &mount_point)?;
    let settings = MountSettings { recovery_directory, disk_cache, ..arguments.settings() };
    let mut connector = Connector::new(&config, &arguments.folder, &mount_point, settings)?;
    if let Some(inode) = arguments.folder_inode {
        connector = connector.with_root(InodeId(inode));
    }
    let (mounted, transferable) = start_serving(&connector, arguments, &mount_point).await?;
    let serving = mounted.serving().clone();
    match mounted.device().map(Lifetime::begin).transpose() {
        Ok(begun) => observers.lifetime = begun,
        Err(error) => tracing::debug!(
            %error,
            "cannot create the status file for umount; umount will not wait until all changes are stored"
        ),
    }
    let mut signals = Signals::new(transferable.is_some())?;
    let remounts = cairn_runtime::task::spawn(remounts::follow(mount_point.clone(), serving.clone()));
    let sessions = cairn_runtime::task::spawn(connector.keep_serving(serving.clone()));
    let mut failure = None;
    match listen(&mounted, transferable, arguments, command).await {
        Ok(control) => observers.control = control,
        Err(error) if arguments.needs_handover_socket() && !arguments.take_over => failure = Some(error),
        Err(error) => tracing::warn!("{error:#}; this client cannot hand its mount over"),
    }
    if let Some(address) = config.metrics.filter(|_| arguments.take_over) {
        metrics = take_over_metrics(address).await;
    }
    let health = metrics.as_ref().map(telemetry::MetricsServer::health).unwrap_or_default();
    // A supervisor reports the readiness, once it holds the descriptors.
    if !arguments.supervised && failure.is_none() {
        service_notify::ready();
    }
    let (served, probes) = (serving.clone(), vec![mounted.probe(), core_probe(&serving)]);
    let device = mounted.device().map(str::to_owned);
    health.ready_if(move || std::future::ready(readiness(&served, device.as_deref())));
    health.alive_if(&probes);
    service_notify::watch(probes);
    let end = if failure.is_some() {
        End::Signal
    } else if let Err(error) = waiting.serves() {
        tracing::warn!(%error, "the process that started the client is no longer waiting; unmounting");
        End::Signal
    } else {
        match wait_for_the_end(&mounted, &mut signals, &mut observers.control).await {
            ControlFlow::Continue(end) => end,
            ControlFlow::Break(ending) => {
                sessions.abort();
                drop(metrics);
                return leave(mounted, ending, std::mem::take(observers)).await;
            }
        }
    };
    service_notify::stopping();
    health.stopping();
    observers.lifetime.iter_mut().for_each(Lifetime::ends);
    observers.control.iter_mut().for_each(Control::close);
    remounts.abort();
    let stop_requests = mounted.request_stopper();
    let fault = end_mount(mounted, end).await;
    stop_requests();
    let stored = serving.shut_down(|| sessions.abort()).await;
    if let Some(reason) = fault {
        let shown = mount_point.display();
        return Err(anyhow!(
            "the mount at {shown} has failed: {reason}; to mount it again manually, run 'umount -l {shown}' first"
        ));
    }
    let lost_bytes = stored.err().map_or(0, |unstored| unstored.bytes);
    tracing::info!(path = %mount_point.display(), lost_bytes, "unmounted");
    failure.map_or(Ok(stored?), Err)?;
    match serving.core().has_unreported_losses() {
        true => Err(anyhow!("changes were lost, and no fsync of a directory has reported that: see the client's log")),
        false => Ok(()),
    }
}

/// Checks the mount point and the handover socket. Returns the canonical path of the mount point.
fn check_paths(arguments: &Arguments) -> anyhow::Result<PathBuf> {
    let given = &arguments.mount_point;
    if arguments.take_over {
        // The mount may have no client at the moment, so it must not get a request.
        return mount_table::real_path(given).with_context(|| format!("mount point {}", given.display()));
    }
    let mount_point = check_mount_point(given).map_err(|reason| anyhow!(reason))?;
    arguments.handover_socket.as_deref().map_or(Ok(()), handover::check_is_free).map_err(|reason| anyhow!(reason))?;
    Ok(mount_point)
}

/// Starts the disk cache, if there is one. Applications may be waiting for a successor, so a successor does without a
/// cache for which a new mount would be refused.
fn disk_cache(arguments: &Arguments, config: &NodeConfig, point: &Path) -> Result<Option<DiskCache>, Misconfigured> {
    if arguments.nocache {
        return Ok(None);
    }
    match cache_choice::start(&arguments.cache, config, Some(point)) {
        Err(error) if arguments.take_over => {
            tracing::error!(
                "{error}; this client has no disk cache until that is corrected and the client is reloaded"
            );
            Ok(None)
        }
        result => result,
    }
}

/// Mounts the file system, or takes the existing mount over.
async fn start_serving(
    connector: &Connector,
    arguments: &Arguments,
    path: &Path,
) -> anyhow::Result<(Mounted, Option<Transferable>)> {
    let shown = path.display();
    if arguments.take_over {
        let socket = || handover_socket::find(arguments.handover_socket.as_deref(), path);
        let taken = handover::take_over(connector, path, &arguments.root(), socket).await;
        let (mounted, transferable) = taken.with_context(|| format!("cannot take over the mount at {shown}"))?;
        tracing::info!(path = %shown, "took the mount over");
        return Ok((mounted, Some(transferable)));
    }
    let filesystem = connector.connect().await?;
    let mounted = if arguments.is_transferable() {
        let mounted = handover::mount_transferable(connector, filesystem, path, arguments.root()).await;
        mounted.map(|(mounted, transferable)| (mounted, Some(transferable)))
    } else {
        let (adapter, at) = (FuseAdapter::new(filesystem, tokio::runtime::Handle::current()), path.to_owned());
        cairn_runtime::blocking::run(move || mount(adapter, &at, false)).await?.map(|mounted| (mounted, None))
    };
    let mounted = mounted.with_context(|| format!("cannot mount at {shown}"))?;
    tracing::info!(path = %shown, "mounted");
    Ok(mounted)
}

/// Starts serving the handover socket, if the mount can be handed over.
async fn listen(
    mounted: &Mounted,
    transferable: Option<Transferable>,
    arguments: &Arguments,
    command: OwnCommand,
) -> anyhow::Result<Option<Control>> {
    let default = mounted.device().map(|device| handover_socket::default_path(geteuid().as_raw(), device));
    let Some((transferable, socket)) = transferable.zip(arguments.handover_socket.clone().or(default)) else {
        return Ok(None);
    };
    let control = Control::start(mounted, transferable, &socket, command).await;
    control.map(Some).with_context(|| {
        format!("cannot create the handover socket {}; choose another path with --handover-socket", socket.display())
    })
}

/// Starts the metrics endpoint once the previous client has released its address. The mount is served in any case.
async fn take_over_metrics(address: SocketAddr) -> Option<telemetry::MetricsServer> {
    let begun = Instant::now();
    loop {
        match telemetry::serve_metrics(address).await {
            Ok(server) => return Some(server),
            Err(_) if begun.elapsed() < METRICS_TIMEOUT => tokio::time::sleep(POLL_INTERVAL).await,
            Err(error) => {
                tracing::error!("{error}");
                return None;
            }
        }
    }
}

/// Prepares the exit of a client that has stopped serving, but whose mount and session continue. The status file stays
/// in place until a successor replaces it.
async fn leave(mounted: Mounted, ending: Ending, observers: Observers) -> anyhow::Result<()> {
    mounted.leave();
    if let Some(control) = observers.control {
        control.end(ending).await;
    }
    match ending {
        Ending::HandedOver => tracing::info!("handed the mount over"),
        Ending::Suspended => tracing::info!("suspended the mount"),
        _ => return Err(anyhow!("the mount has no client, because the new client has failed")),
    }
    Ok(())
}

/// Checks that the file system is still mounted, and that calls are not waiting for a new session.
fn readiness(serving: &Serving, device: Option<&str>) -> Result<(), String> {
    // After `umount -l`, the client keeps running until the last file is closed. Only the mount table shows that the
    // file system was unmounted.
    if device.is_some_and(|device| mount_table::has_device(device).is_ok_and(|is_mounted| !is_mounted)) {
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
        let looking = cairn_runtime::blocking::run(move || (filesystem.dirty_bytes(), filesystem.leases_held()));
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

/// Waits until the mount ends (`Continue`), or until this client has given it up for a successor (`Break`).
async fn wait_for_the_end(
    mounted: &Mounted,
    signals: &mut Signals,
    control: &mut Option<Control>,
) -> ControlFlow<Ending, End> {
    let mut poll = tokio::time::interval(POLL_INTERVAL);
    loop {
        tokio::select! {
            received = signals.next() => match (received, &control) {
                (Received::Stop, _) => return ControlFlow::Continue(End::Signal),
                (Received::Reload, Some(control)) => control.reload(),
                (Received::Reload, None) => tracing::warn!("ignoring SIGHUP, because there is no handover socket"),
            },
            Some(order) = async { control.as_mut()?.next_order().await } => {
                if let Some(control) = &control
                    && let Some(ending) = control.obey(mounted, order).await
                {
                    return ControlFlow::Break(ending);
                }
            }
            _ = poll.tick() => if mounted.has_ended() {
                return ControlFlow::Continue(End::Kernel);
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
            let unmount = cairn_runtime::blocking::run(move || mounted.unmount());
            if tokio::time::timeout(UNMOUNT_TIMEOUT, unmount).await.is_err() {
                tracing::warn!("the kernel has not completed the unmount yet");
            }
            None
        }
        End::Kernel => {
            let why = cairn_runtime::blocking::run(move || mounted.exit_reason()).await;
            why.unwrap_or_else(|panic| Err(panic.to_string())).err()
        }
    }
}
