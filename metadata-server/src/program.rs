//! `cairn-meta` runs one member of the metadata group. This file parses the flags, and starts and stops the server.
//!
//! The data directory must be initialized explicitly, once, with `cairn-meta format`. A server must not start with an
//! empty directory under its old ID. It has forgotten its Raft votes, so it cannot safely take part in the group.

use std::fs::File;
use std::io::{BufReader, IsTerminal, Read, Write};
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::ExitCode;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use anyhow::{Context, bail};
use cairn_net::exit_status::{self, Misconfigured};
use cairn_net::identity::{ACCESS_FILE, Identity, read_access_list};
use cairn_net::membership::{LeaderSearch, RENEWED, follow_access_list, keep_renewed};
use cairn_net::transport::ask;
use cairn_net::transport::quic::{QuicServer, QuicTransport, close_before_exit};
use cairn_proto::clock::SystemClock;
use cairn_proto::ids::MetadataNodeId;
use cairn_proto::printable::ShellPath;
use cairn_proto::protocol::Role;
use cairn_proto::protocol::admin::{AdminRequest, MetadataMember};
use cairn_proto::typed;
use cairn_runtime::config::{self, NodeConfig};
use cairn_runtime::durable_file;
use cairn_runtime::idle_memory::{self, HugePages};
use cairn_runtime::listen_address;
use cairn_runtime::locked_storage;
use cairn_runtime::machine::{self, Machine};
use cairn_runtime::service_notify::{self, Probe};
use cairn_runtime::stop_signal::StopSignal;
use cairn_runtime::telemetry::{self, AuditLog, Health, metric_names};
use cairn_runtime::workers;
use clap::Parser;
use tokio::runtime::Handle;

use crate::arguments::{
    Arguments, Command, ConfirmArguments, FormatArguments, RecoverArguments, RestoreArguments, RollBackArguments,
};
use crate::namespace;
use crate::raft::node_identity::{self, IdentityError};
use crate::raft::roll_back::Rollback;
use crate::raft::{GroupError, GroupOptions, GroupTimings, MetadataGroup, NodeIdentity};
use crate::raft::{checkpoint, recovery, restore};
use crate::service::{
    DataDirectory, JoiningAuthority, MetadataService, ServiceOptions, ServiceTimings, TEST_TIMEOUTS, TestTimeoutsError,
    start_worker_thread,
};
use crate::stalls::{self, MarkedRequests};

/// The stop reason that is logged when the server fails instead of receiving a signal.
const FAILURE: &str = "failure";
/// The time that in-flight requests have to complete when the server stops.
const STOP_GRACE: Duration = Duration::from_secs(2);
/// The time that the server has to respond to `cairn-meta confirm`.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(20);

/// Runs the program with the arguments of this process.
pub fn main() -> ExitCode {
    let Err(error) = start() else { return ExitCode::SUCCESS };
    telemetry::print_error(format!("Error: {error:?}"));
    if is_final(&error) {
        return ExitCode::from(exit_status::CONFIGURATION);
    }
    ExitCode::FAILURE
}

/// Returns whether a restart would fail with the same error until an administrator changes something.
fn is_final(error: &anyhow::Error) -> bool {
    error.chain().any(|cause| {
        let identity = cause.downcast_ref::<IdentityError>();
        identity.is_some_and(|error| !matches!(error, IdentityError::File(_) | IdentityError::Folder { .. }))
            || matches!(cause.downcast_ref(), Some(GroupError::Refused(_)))
            || cause.is::<TestTimeoutsError>()
            || exit_status::is_configuration_error(cause)
    })
}

fn start() -> anyhow::Result<()> {
    let arguments = Arguments::parse();
    match (arguments.command, arguments.run) {
        (Some(Command::Format(arguments)), _) => format(&arguments),
        (Some(Command::Recover(arguments)), _) => recover(&arguments),
        (Some(Command::Restore(arguments)), _) => restore(&arguments),
        (Some(Command::Confirm(arguments)), _) => confirm(&arguments).context("cannot end the suspension"),
        (Some(Command::RollBack(arguments)), _) => roll_back(&arguments).context("cannot roll back"),
        (None, Some(arguments)) => {
            let mut config = config::load(&arguments.config)?;
            config.data = arguments.data.or(config.data);
            config.listen = arguments.listen.or(config.listen);
            config.metrics = arguments.metrics.or(config.metrics);
            config.cache_mib = arguments.cache_mib.or(config.cache_mib);
            config.lease_timeout_s = arguments.lease_timeout_s.or(config.lease_timeout_s);
            config.session_timeout_s = arguments.session_timeout_s.or(config.session_timeout_s);
            let managing_memory = idle_memory::manage(HugePages::Always);
            let mut runtime = tokio::runtime::Builder::new_multi_thread();
            let runtime = runtime.worker_threads(workers::count()).enable_all().build()?;
            runtime.spawn(managing_memory);
            let background = start_worker_thread(runtime.handle().clone())?;
            runtime.block_on(run(config, background.handle()))
        }
        (None, None) => bail!("no configuration file was given; use --config FILE (see cairn-meta --help)"),
    }
}

fn format(arguments: &FormatArguments) -> anyhow::Result<()> {
    let config = config::load(&arguments.config)?;
    locked_storage::check(config.data()?)?;
    let members = arguments.members.as_deref().map(node_identity::read_members).transpose()?.unwrap_or_default();
    let listed = members.iter().find(|member| member.name == config.name);
    let unlisted =
        || format!("the member list does not contain {:?}; specify --node-id and --incarnation", config.name);
    let identity = NodeIdentity {
        cluster: match arguments.cluster {
            Some(cluster) => cluster,
            None => Identity::load(&config.identity)?.peer().cluster,
        },
        node: arguments.node_id.map(MetadataNodeId).or(listed.map(|member| member.node)).with_context(unlisted)?,
        incarnation: arguments.incarnation.or(listed.map(|member| member.incarnation)).with_context(unlisted)?,
    };
    node_identity::format(config.data()?, &identity, &members)?;
    Ok(())
}

fn recover(arguments: &RecoverArguments) -> anyhow::Result<()> {
    let config = config::load(&arguments.config)?;
    let (data, address) = (config.data()?, config.listen()?);
    locked_storage::check(data)?;
    let NodeIdentity { node, incarnation, .. } = node_identity::load(data)?.0;
    let member = MetadataMember { node, incarnation, name: config.name.clone(), address };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let end = match arguments.alone {
        true => runtime.block_on(recovery::recover_alone(data, member))?,
        false => runtime.block_on(recovery::look(data))?,
    };
    let (name, file) = (&config.name, ShellPath(&arguments.config));
    let newest = end.newest.map_or_else(|| "at an unknown time".to_owned(), |time| time.to_string());
    let mut text = format!("{name} has the changes up to entry {} of term {}, made {newest}\n", end.index, end.term);
    text += &match arguments.alone {
        true => "This server is now the only metadata server. Start it and all chunk servers, whose access lists it \
             needs. Disable the other metadata servers, or empty their data directories and add them again with \
             `cairnctl join` or `cairnctl node add`. All tokens were removed\n"
            .to_owned(),
        false => format!(
            "Later changes are lost with the other servers, including changes that fsync had acknowledged. If \
             several servers remain, choose the server with the highest term and, among those, the highest entry. To \
             recover from this server, run:\n  cairn-meta recover --alone --config {file}\n"
        ),
    };
    Ok(std::io::stdout().write_all(text.as_bytes())?)
}

fn restore(arguments: &RestoreArguments) -> anyhow::Result<()> {
    let config = config::load(&arguments.config)?;
    let (data, address) = (config.data()?, config.listen()?);
    locked_storage::check(data)?;
    let cluster = Identity::load(&config.identity)?.peer().cluster;
    let is_piped = arguments.backup == Path::new("-");
    let within = || if is_piped { "standard input".to_owned() } else { arguments.backup.display().to_string() };
    let file: Box<dyn Read> = match is_piped {
        true if std::io::stdin().is_terminal() => {
            bail!("standard input is a terminal; pipe the backup into this command")
        }
        true => Box::new(std::io::stdin().lock()),
        false => Box::new(BufReader::new(File::open(&arguments.backup).with_context(within)?)),
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let restoring = restore::restore(data, file, cluster, config.name.clone(), address);
    let head = runtime.block_on(restoring).with_context(within)?;
    let text = format!(
        "{} has the metadata of the backup made at {}. Disable the former metadata servers, and start this server and \
         all chunk servers. Access resumes when they have told it which rights were withdrawn after the backup, and \
         `cairnctl status` shows what is missing. Then add other servers, with empty data directories, using \
         `cairnctl join` or `cairnctl node add`. Other changes since the backup are lost, and all tokens were \
         removed.\n",
        config.name, head.made
    );
    Ok(std::io::stdout().write_all(text.as_bytes())?)
}

fn confirm(arguments: &ConfirmArguments) -> anyhow::Result<()> {
    let config = config::load(&arguments.config)?;
    let (data, address) = (config.data()?, config.listen()?);
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let identity = Identity::load_renewed(&config.identity, &data.join(RENEWED))?;
        let transport = QuicTransport::new(&identity)?;
        let result = ask(&transport, address, CONFIRM_TIMEOUT, &typed!(AdminRequest::EndSuspension)).await;
        close_before_exit().await;
        anyhow::Ok(result?)
    })?;
    Ok(std::io::stdout().write_all(b"Access is no longer suspended.\n")?)
}

fn roll_back(arguments: &RollBackArguments) -> anyhow::Result<()> {
    let config = config::load(&arguments.config)?;
    let (data, address) = (config.data()?, config.listen()?);
    locked_storage::check(data)?;
    let node = node_identity::load(data)?.0;
    if data.join("identity.toml").metadata()?.uid() != rustix::process::geteuid().as_raw() {
        bail!("the server could not use the files of another user; run this command with `runuser -u cairn --`");
    }
    let own = MetadataMember { node: node.node, incarnation: node.incarnation, name: config.name.clone(), address };
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let Some(rollback) = Rollback::begin(data, &own).await?.map(Arc::new) else { return Ok(()) };
        let identity = Identity::load_renewed(&config.identity, &data.join(RENEWED))?;
        check_identity(&identity, &config, &node, data)?;
        // A server starts without a missing or damaged list, too.
        if let Ok(list) = read_access_list(node.cluster, &data.join(ACCESS_FILE)) {
            identity.gate().install(Arc::new(list));
        }
        let transport = QuicTransport::new(&identity)?;
        let endpoint = QuicServer::serve(address, &identity, rollback.clone())
            .with_context(|| format!("cannot listen on {address}"))?;
        let report = |names: &str| telemetry::print_error(format!("Waiting for `cairn-meta roll-back` on {names}"));
        let result = rollback.run(&transport, Duration::from_secs(arguments.timeout.into()), report).await;
        endpoint.shutdown(STOP_GRACE).await;
        close_before_exit().await;
        anyhow::Ok(result?)
    })?;
    let text =
        format!("{} has the metadata of the earlier release again. Install and start that release.\n", config.name);
    Ok(std::io::stdout().write_all(text.as_bytes())?)
}

/// Runs the server. The leader's workers run on `background`.
async fn run(config: NodeConfig, background: &Handle) -> anyhow::Result<()> {
    // The handlers are installed first, so that a signal during startup also causes an orderly shutdown.
    let mut stop = StopSignal::install()?;
    telemetry::init("cairn-meta", &config.name);
    // The log may be on the disk that hangs, and a leader must still be able to resign and to name its successor.
    telemetry::start_log_thread().context("cannot start a thread")?;
    metric_names::begin_at_zero(&[metric_names::LEASE_EVICTIONS]);
    let directories = [Some(config.data()?), config.audit_log.as_deref().and_then(Path::parent)];
    let machine_is_ready = async {
        locked_storage::wait(|| directories.into_iter().flatten().try_for_each(locked_storage::check)).await;
        listen_address::wait_for(config.listen, config.metrics).await
    };
    let Some(()) = stop.unless_received(machine_is_ready).await.transpose()? else { return Ok(()) };
    let server = Server::start(&config, background).await?;
    stalls::start_monitor(Handle::current()).context("cannot start a thread")?;
    service_notify::ready();
    let (service, probes) = (server.service.clone(), server.probes());
    server.health.ready_if(move || {
        let service = service.clone();
        async move { service.readiness().await }
    });
    server.health.alive_if(&probes);
    service_notify::watch(probes);
    let mut failure = server.group.failure();
    let signal = tokio::select! {
        signal = stop.received() => signal,
        // After a failure, the Raft log or the state cannot be trusted, so the server must stop serving requests.
        _ = failure.wait_for(Option::is_some) => FAILURE,
    };
    tracing::info!(signal, "stopping");
    service_notify::stopping();
    server.health.stopping();
    let (failed, refused) = (failure.borrow().clone(), server.group.is_refused());
    server.stop().await;
    tracing::info!("stopped");
    match failed {
        Some(reason) if refused => Err(GroupError::Refused(reason).into()),
        Some(reason) => bail!("the metadata group stopped on this server: {reason}"),
        // A group that stopped without reporting a reason has also failed.
        None if signal == FAILURE => bail!("the metadata group stopped on this server; see its log"),
        None => Ok(()),
    }
}

/// The running components of the server.
struct Server {
    group: Arc<MetadataGroup>,
    service: Arc<MetadataService>,
    endpoint: cairn_net::transport::quic::QuicServerHandle,
    health: Health,
    _metrics: Option<telemetry::MetricsServer>,
}

impl Server {
    async fn start(config: &NodeConfig, background: &Handle) -> anyhow::Result<Self> {
        let timings = service_timings(config)?;
        let (data, listen) = (config.data()?, config.listen()?);
        let (node, initial_members) = node_identity::load(data)?;
        let renewed = data.join(RENEWED);
        let identity = Identity::load_renewed(&config.identity, &renewed)?;
        identity.watch(Arc::new(SystemClock));
        check_identity(&identity, config, &node, data)?;
        // Nothing in the data directory may change before this.
        checkpoint::keep(data).with_context(|| format!("cannot start the metadata group from {}", data.display()))?;
        // This call also restricts the permissions of an existing data directory that all users can read.
        durable_file::create_private_directory(data)?;
        let metrics = match config.metrics {
            Some(address) => Some(telemetry::serve_metrics(address).await?),
            None => None,
        };
        let transport = Arc::new(QuicTransport::new(&identity)?);
        // The stored access list must be in force before the group connects to any other server.
        let running = Arc::new(OnceLock::new());
        let servers = other_servers(running.clone(), config.metadata.clone(), listen);
        follow_access_list(
            &identity,
            transport.clone(),
            servers,
            LeaderSearch::default(),
            Some(data.join(ACCESS_FILE)),
        );
        let clock = Arc::new(SystemClock);
        let member = MetadataMember {
            node: node.node,
            incarnation: node.incarnation,
            name: config.name.clone(),
            address: listen,
        };
        let Machine { cores, memory_bytes } = Machine::current();
        let group_timings = GroupTimings::for_server(config, memory_bytes, cores);
        let (cache_mib, compaction_threads) = (group_timings.cache_bytes >> 20, group_timings.compaction_threads);
        machine::log();
        tracing::info!(cache_mib, compaction_threads, "limits chosen for the databases");
        let group = MetadataGroup::start(GroupOptions {
            data: data.to_path_buf(),
            cluster: node.cluster,
            member,
            initial_members,
            servers: config.metadata.clone(),
            transport: transport.clone(),
            clock: clock.clone(),
            logic: Arc::new(namespace::apply),
            timings: group_timings,
        })
        .await
        .with_context(|| format!("cannot start the metadata group from {}", data.display()))?;
        namespace::migrate::check_state(&*group.view())?;
        let options = ServiceOptions {
            cluster: node.cluster,
            partitions: config.partitions,
            replicas: config.replicas,
            trash_keep_s: config.trash_keep_s,
            timings,
        };
        let service = {
            let _entered = background.enter();
            MetadataService::start(group.clone(), transport.clone(), clock, options)
        };
        service.report_certificates(identity.known());
        let folder = DataDirectory::new(data.to_path_buf());
        folder.watch(Arc::downgrade(&group));
        service.report_free_space(folder);
        if let Some(path) = &config.audit_log {
            let log = AuditLog::open(path);
            service.audit_to(log.with_context(|| format!("cannot write the audit log {}", path.display()))?);
        }
        if let Some(files) = &config.joining {
            service.enable_joining(JoiningAuthority::load(files, &identity)?);
        }
        if let Some(metrics) = &metrics {
            metrics.show(service.status_page(), config.status_page_hosts.as_deref());
        }
        let endpoint = QuicServer::serve(listen, &identity, Arc::new(MarkedRequests(service.clone())))
            .with_context(|| format!("cannot listen on {listen}"))?;
        let running = running.get_or_init(|| Arc::downgrade(&group)).clone();
        let servers = move || running.upgrade().map(|group| group.addresses()).unwrap_or_default();
        keep_renewed(&identity, transport.clone(), servers, renewed, Arc::new(SystemClock));
        tracing::info!(node = %node.node, cluster = %node.cluster, address = %endpoint.local_address(), "ready");
        let health = metrics.as_ref().map(telemetry::MetricsServer::health).unwrap_or_default();
        Ok(Self { group, service, endpoint, health, _metrics: metrics })
    }

    /// Returns the health probes that `/healthz` and the service manager's watchdog use.
    fn probes(&self) -> Vec<Probe> {
        let service = self.service.clone();
        let serves = move || {
            let service = service.clone();
            async move {
                let _ = service.is_leading();
            }
        };
        vec![self.group.probe(), Probe::new("service", serves)]
    }

    /// Stops the service first, so that long polls return. Stops the Raft group afterwards, so that in-flight requests
    /// can complete.
    async fn stop(self) {
        self.service.shutdown().await;
        self.endpoint.shutdown(STOP_GRACE).await;
        self.group.shutdown().await;
        close_before_exit().await;
    }
}

/// Returns a function that lists the other members of the group. While the members are not known, the function lists
/// the configured servers.
fn other_servers(
    group: Arc<OnceLock<Weak<MetadataGroup>>>,
    configured: Vec<SocketAddr>,
    own: SocketAddr,
) -> impl Fn() -> Vec<SocketAddr> {
    move || {
        let members = group.get().and_then(Weak::upgrade).map(|group| group.addresses()).unwrap_or_default();
        let mut servers = if members.contains(&own) { members } else { [members, configured.clone()].concat() };
        servers.retain(|server| *server != own);
        servers
    }
}

/// Returns the configured timings, unless a test overrides them.
fn service_timings(config: &NodeConfig) -> anyhow::Result<ServiceTimings> {
    let timings = ServiceTimings::configured(config).map_err(|error| Misconfigured(error.to_string()))?;
    let Some(list) = std::env::var_os(TEST_TIMEOUTS) else { return Ok(timings) };
    let list = list.to_string_lossy();
    let timings = timings.overridden_by(&list).with_context(|| format!("{TEST_TIMEOUTS} is invalid"))?;
    tracing::warn!(timeouts = %list, "{TEST_TIMEOUTS} overrides timeouts; it is meant for tests only");
    Ok(timings)
}

/// Checks that the certificate, the configuration and the data directory belong to the same server and cluster.
fn check_identity(
    identity: &Identity,
    config: &NodeConfig,
    node: &NodeIdentity,
    data: &Path,
) -> Result<(), Misconfigured> {
    let peer = identity.peer();
    let certificate = config.identity.certificate.display();
    let reason = if peer.role != Role::Metadata {
        format!("{certificate} is for the role {}, but a metadata server needs the role `metadata`", peer.role.as_str())
    } else if peer.name != config.name {
        format!(
            "{certificate} was issued for {:?}, but the configuration names this server {:?}",
            peer.name, config.name
        )
    } else if peer.cluster != node.cluster {
        format!(
            "{certificate} belongs to cluster {}, but the data directory {} belongs to cluster {}; check `data` and \
             `[identity]` in the configuration",
            peer.cluster,
            data.display(),
            node.cluster
        )
    } else {
        return Ok(());
    };
    Err(Misconfigured(reason))
}
