//! The start and the end of the role `node`, and its registration with the kubelet.

use std::future::ready;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::state::Node;
use super::{publish, stage, statistics, target, unstage};
use crate::arguments::{HolderRole, NodeArguments};
use crate::cluster::Session;
use crate::error::Error;
use crate::grpc::Router;
use crate::holding::Holder;
use crate::holding::peer::{self, FETCH_INTERVAL};
use crate::messages::node_capability::{
    GET_VOLUME_STATS, SINGLE_NODE_MULTI_WRITER, STAGE_UNSTAGE_VOLUME, VOLUME_MOUNT_GROUP,
};
use crate::messages::{
    BoolValue, Capabilities, Empty, NodeGetInfoResponse, PluginInfo, ProbeResponse, RegistrationStatus,
};
use crate::mounts::Launcher;
use crate::socket::SocketFile;

/// The interval at which a stopping process checks whether it may exit.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The delay before a registration that the kubelet has refused is offered again.
const REGISTRATION_DELAY: Duration = Duration::from_secs(1);

/// Runs the role until `stop` completes and another process holds the volumes. `router` has the identity service.
pub(crate) async fn run(
    arguments: &NodeArguments,
    (holder, session, launcher): (Arc<Holder>, Arc<Session>, Launcher),
    router: Router,
    stop: impl Future<Output = ()>,
) -> Result<(), Error> {
    let state = &arguments.common.state_dir;
    let [own, mounts] = [HolderRole::Node, HolderRole::Mounts].map(|role| Holder::role_socket(state, role));
    let scratch = state.canonicalize().map_err(Error::io("resolve", state))?.join("scratch");
    target::clear_scratch(&scratch).await.map_err(Error::io("prepare", &scratch))?;
    save_abandoned_changes(&holder, launcher.clone(), mounts.clone());
    peer::fetch(&holder, &own).await;
    peer::fetch(&holder, &mounts).await;
    let (own_file, listener) = SocketFile::listen(&own)?;
    cairn_runtime::task::spawn(peer::serve(holder.clone(), listener, |_| {
        ready(Err("this is the role `node`".to_owned()))
    }));

    let ((pending, published, unstored), scratch) = (Default::default(), scratch.into());
    let node = Arc::new(Node {
        session,
        holder: holder.clone(),
        launcher,
        mounts: mounts.clone(),
        pending,
        scratch,
        published,
        unstored,
    });
    let (_endpoint, listener) = SocketFile::listen(&arguments.service.endpoint)?;
    routes(router, &node, arguments.common.node_name()).serve(listener);
    tracing::info!(volumes = holder.all().len(), "serving the kubelet");
    holder.is_ready.store(true, SeqCst);

    let fetching = async {
        loop {
            sleep(FETCH_INTERVAL).await;
            peer::fetch(&holder, &mounts).await;
        }
    };
    let stopping = async {
        stop.await;
        holder.is_leaving.store(true, SeqCst);
        if timeout(holder.timeout, wait_for_holder(&holder, &mounts, (&own, &own_file))).await.is_err() {
            tracing::error!("no other process holds the mounts");
        }
        holder.settled().await;
    };
    tokio::select! {
        result = register(arguments) => result,
        () = fetching => Ok(()),
        () = stopping => Ok(()),
    }
}

/// Saves the changes of the mounts that end without a process while the role `mounts` does not run.
fn save_abandoned_changes(holder: &Holder, launcher: Launcher, mounts: PathBuf) {
    holder.on_abandoned(move |volume, held| {
        let (launcher, mounts) = (launcher.clone(), mounts.clone());
        async move {
            if peer::status(&mounts).await.is_none() {
                launcher.save_changes(volume, held).await;
            }
        }
    });
}

fn routes(router: Router, node: &Arc<Node>, node_id: String) -> Router {
    let capabilities = [STAGE_UNSTAGE_VOLUME, GET_VOLUME_STATS, SINGLE_NODE_MULTI_WRITER, VOLUME_MOUNT_GROUP];
    // A node is ready even without the cluster, because it can still unmount volumes.
    router
        .constant("/csi.v1.Identity/Probe", ProbeResponse { ready: Some(BoolValue { value: true }) })
        .constant("/csi.v1.Node/NodeGetCapabilities", Capabilities::of(&capabilities))
        .constant("/csi.v1.Node/NodeGetInfo", NodeGetInfoResponse { node_id })
        .route("/csi.v1.Node/NodeStageVolume", node, stage::stage_volume)
        .route("/csi.v1.Node/NodeUnstageVolume", node, unstage::unstage_volume)
        .route("/csi.v1.Node/NodePublishVolume", node, publish::publish_volume)
        .route("/csi.v1.Node/NodeUnpublishVolume", node, publish::unpublish_volume)
        .route("/csi.v1.Node/NodeGetVolumeStats", node, statistics::volume_stats)
}

/// Waits until the role `mounts`, or a newer process of this role, holds all descriptors.
async fn wait_for_holder(holder: &Holder, mounts: &Path, (own, own_file): (&Path, &SocketFile)) {
    while !(holder.all().is_empty()
        || peer::can_rely_on(holder, mounts).await
        || (!own_file.is_current() && peer::can_rely_on(holder, own).await))
    {
        sleep(POLL_INTERVAL).await;
    }
}

/// Keeps the socket with which the kubelet registers the driver. The kubelet tries again when the socket is replaced.
async fn register(arguments: &NodeArguments) -> Result<(), Error> {
    let Some(directory) = &arguments.registration_dir else { return std::future::pending().await };
    let name = &arguments.service.driver_name;
    let endpoint = arguments.kubelet_endpoint.as_ref().unwrap_or(&arguments.service.endpoint);
    let info = PluginInfo {
        kind: "CSIPlugin".to_owned(),
        name: name.clone(),
        endpoint: endpoint.display().to_string(),
        supported_versions: vec!["1.0.0".to_owned()],
    };
    let refused = Arc::new(Notify::new());
    let router = Router::default().constant("/pluginregistration.Registration/GetInfo", info).route(
        "/pluginregistration.Registration/NotifyRegistrationStatus",
        &refused,
        note_outcome,
    );
    let (path, mut current) = (directory.join(format!("{name}-reg.sock")), None);
    loop {
        let (file, listener) = SocketFile::listen(&path)?;
        if let Some((_, earlier)) = current.replace((file, router.clone().serve(listener))) {
            earlier.abort();
        }
        refused.notified().await;
        sleep(REGISTRATION_DELAY).await;
    }
}

async fn note_outcome(refused: Arc<Notify>, status: RegistrationStatus) -> Result<Empty, Status> {
    if status.plugin_registered {
        tracing::info!("the kubelet has registered the driver");
    } else {
        tracing::error!(reason = status.error, "the kubelet has refused the driver");
        refused.notify_one();
    }
    Ok(Empty {})
}
