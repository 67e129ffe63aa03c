//! Runs the commands of `cairn-csi`.

use std::future::ready;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use cairn_client::api::{Client, parts_of};
use cairn_client::cluster::ClientError;
use cairn_client::lifecycle::startup::Connector;
use cairn_client::settings::MountSettings;
use cairn_net::exit_status::Misconfigured;
use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{NewNode, NodeKind};
use cairn_runtime::config::{self, NodeConfig};
use cairn_runtime::stop_signal::StopSignal;
use cairn_runtime::telemetry::{self, Health, MetricsServer};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::arguments::{Command, Common, HolderRole, Holding, Service};
use crate::cluster::{Session, joining};
use crate::error::Error;
use crate::grpc::Router;
use crate::holding::{Holder, peer};
use crate::messages::plugin_capability::{CONTROLLER_SERVICE, ONLINE_EXPANSION};
use crate::messages::{Capabilities, Capability, Enumerated, GetPluginInfoResponse};
use crate::socket::SocketFile;
use crate::{controller, mounts, node};

/// Runs a command. A role runs until the process receives SIGTERM or SIGINT.
pub(crate) async fn run(command: Command) -> Result<(), Error> {
    match command {
        Command::Controller(arguments) => {
            let (begun, session) = (begin(&arguments.common)?, Arc::new(Session::default()));
            // The sidecars exit unless they can connect within 30 s, and joining can take minutes.
            let (endpoint, listener) = SocketFile::listen(&arguments.service.endpoint)?;
            controller::start(identity(&arguments.service), session.clone()).serve(listener);
            let Some(role) = Role::join(&arguments.common, begun).await? else { return Ok(()) };
            session.start(&role.config, "csi-controller")?;
            let watched = session.clone();
            ready_if(&role.health, move || watched.is_open(), "the controller has no session with the cluster");
            role.stop.await;
            drop(endpoint);
            session.close().await;
            Ok(())
        }
        Command::Node(arguments) => {
            let Some(role) = Role::join(&arguments.common, begin(&arguments.common)?).await? else { return Ok(()) };
            let holder = role.holder(&arguments.common, &arguments.holding)?;
            let session = Arc::new(Session::default());
            session.start(&role.config, "csi-node")?;
            let launcher = mounts::Launcher::new(&arguments.common.state_dir, role.config_file);
            let parts = (holder, session.clone(), launcher);
            let result = node::run(&arguments, parts, identity(&arguments.service), role.stop).await;
            session.close().await;
            result
        }
        Command::Mounts(arguments) => {
            let Some(role) = Role::join(&arguments.common, begin(&arguments.common)?).await? else { return Ok(()) };
            let holder = role.holder(&arguments.common, &arguments.holding)?;
            let linger = Duration::from_secs(arguments.linger);
            arguments.cache.choose(&role.config).map_err(Misconfigured)?;
            let state = &arguments.common.state_dir;
            let launcher = mounts::Launcher::new(state, role.config_file).with_cache(&arguments.cache);
            mounts::run(holder, (state, launcher), linger, role.stop).await
        }
        Command::Ready { state_dir, role } => check_ready(&state_dir, role).await,
        Command::Prepare { config, folder } => prepare(&config, &folder).await,
    }
}

/// The signal that stops a role, and its configuration unless it joins with a token.
type Begun = (StopSignal, Option<(PathBuf, NodeConfig)>);

/// Starts the log and the handling of signals. A broken configuration fails here, before any socket is replaced.
fn begin(common: &Common) -> Result<Begun, Error> {
    let signal = StopSignal::install().map_err(Error::io("handle the signals of", Path::new("cairn-csi")))?;
    telemetry::init("cairn-csi", &common.node_name());
    let file = common.config.clone().filter(|_| common.token_file.is_none());
    Ok((signal, file.map(load).transpose()?))
}

fn load(file: PathBuf) -> Result<(PathBuf, NodeConfig), Error> {
    let config = config::load(&file)?;
    Ok((file, config))
}

/// What every role has once it has a certificate.
struct Role {
    config_file: PathBuf,
    config: NodeConfig,
    health: Health,
    /// Completes when the process is told to stop.
    stop: BoxFuture<'static, ()>,
    _metrics: Option<MetricsServer>,
}

impl Role {
    /// Returns `None` if the process is told to stop before it has joined the cluster.
    async fn join(common: &Common, (mut signal, given): Begun) -> Result<Option<Self>, Error> {
        let node = common.node_name();
        let metrics = match common.metrics {
            Some(address) => Some(telemetry::serve_metrics(address).await?),
            None => None,
        };
        let health = metrics.as_ref().map(MetricsServer::health).unwrap_or_default();
        health.not_ready("the driver has not joined the cluster yet");
        let (config_file, config) = match given {
            Some(given) => given,
            None => {
                let token_file = common.token_file.as_ref().expect("the command line has a configuration or a token");
                let joining = joining::join(&common.state_dir, token_file, &node);
                let Some(file) = signal.unless_received(joining).await else { return Ok(None) };
                load(file?)?
            }
        };
        let stopping = health.clone();
        let stop = async move {
            signal.received().await;
            tracing::info!("stopping");
            stopping.stopping();
        };
        Ok(Some(Self { config_file, config, health, stop: stop.boxed(), _metrics: metrics }))
    }

    fn holder(&self, common: &Common, holding: &Holding) -> Result<Arc<Holder>, Error> {
        // Each volume takes several descriptors, and the usual soft limit is 1024.
        let maximum = getrlimit(Resource::Nofile).maximum;
        if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }) {
            tracing::warn!(%error, "cannot raise the limit on open files");
        }
        let holder = Holder::new(&common.state_dir, Duration::from_secs(holding.successor_timeout))?;
        let watched = holder.clone();
        ready_if(&self.health, move || watched.is_ready.load(SeqCst), "the driver is taking over the node's volumes");
        Ok(holder)
    }
}

fn ready_if(health: &Health, is_ready: impl Fn() -> bool + Send + Sync + 'static, otherwise: &'static str) {
    health.ready_if(move || ready(if is_ready() { Ok(()) } else { Err(otherwise.to_owned()) }));
}

/// Returns the methods of the identity service that are equal for all roles.
fn identity(service: &Service) -> Router {
    let info =
        GetPluginInfoResponse { name: service.driver_name.clone(), vendor_version: env!("CARGO_PKG_VERSION").into() };
    let mut capabilities = Capabilities::of(&[CONTROLLER_SERVICE]);
    let expansion = Capability { kind: None, volume_expansion: Some(Enumerated { value: ONLINE_EXPANSION }) };
    capabilities.capabilities.push(expansion);
    Router::default()
        .constant("/csi.v1.Identity/GetPluginInfo", info)
        .constant("/csi.v1.Identity/GetPluginCapabilities", capabilities)
}

/// Asks the processes of a role whether the one in this container is ready. A process that hangs delays no success.
async fn check_ready(state: &Path, role: HolderRole) -> Result<(), Error> {
    let mut sockets = vec![Holder::role_socket(state, role)];
    sockets.extend((role == HolderRole::Mounts).then(|| Holder::newest_socket(state)));
    let mut responses = FuturesUnordered::from_iter(sockets.iter().map(|socket| peer::status(socket)));
    let (mut is_starting, mut has_other) = (false, false);
    while let Some(response) = responses.next().await {
        match response {
            None => {}
            Some(status) if status.namespace != peer::own_namespace() => has_other = true,
            Some(status) if !status.is_ready => is_starting = true,
            Some(_) => return Ok(()),
        }
    }
    Err(Error::NotReady(match (is_starting, has_other) {
        (true, _) => "the process has not taken over all volumes yet; its log shows any failure",
        (false, true) => "the process of another container has this role",
        (false, false) => "no process of this role responds",
    }))
}

async fn prepare(config_file: &Path, folder: &Path) -> Result<(), Error> {
    let config = config::load(config_file)?;
    let settings = MountSettings { delays_names: false, ..MountSettings::default() };
    let connector = Connector::new(&config, Path::new("/"), Path::new("csi-prepare"), settings)?;
    let client = Client::connect(&connector).await?.keep_session(connector);
    let created = create_directories(&client.for_purpose("mkdir"), folder).await;
    // Every change is durable already.
    let _ = client.close().await;
    created.map_err(|error| Error::io("create the directory", folder)(std::io::Error::other(error)))
}

/// Creates a directory and its missing ancestors.
async fn create_directories(client: &Client, path: &Path) -> Result<(), ClientError> {
    let mut parent = InodeId::ROOT;
    for part in parts_of(path) {
        let name = Name::new(part)?;
        parent = match client.make_node(parent, name.clone(), NewNode::Directory, 0o755).await {
            Err(exists @ ClientError::Fs(FsError::Exists)) => match client.lookup(parent, name).await? {
                found if found.kind == NodeKind::Directory => found.inode,
                _ => return Err(exists),
            },
            made => made?.inode,
        };
    }
    Ok(())
}
