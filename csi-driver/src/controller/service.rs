//! The methods of the service `csi.v1.Controller`.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_client::cluster::ClientError;
use cairn_proto::ids::SnapshotId;
use cairn_proto::protocol::management::ManageRequest;
use cairn_proto::protocol::quotas::Quota;
use cairn_proto::typed;
use tonic::Status;

use super::capacity::{self, Capacity};
use super::parameters::Parameters;
use super::state::Controller;
use super::{create, delete, removal, snapshots};
use crate::access::{Access, Refusal};
use crate::cluster::{Session, status_of};
use crate::grpc::Router;
use crate::handles::require;
use crate::messages::controller_capability::{
    CLONE_VOLUME, CREATE_DELETE_SNAPSHOT, CREATE_DELETE_VOLUME, EXPAND_VOLUME, LIST_SNAPSHOTS, SINGLE_NODE_MULTI_WRITER,
};
use crate::messages::{
    BoolValue, Capabilities, Confirmed, ControllerExpandVolumeRequest, ControllerExpandVolumeResponse, Empty,
    ProbeResponse, ValidateVolumeCapabilitiesRequest, ValidateVolumeCapabilitiesResponse,
};

/// Starts the background work of the controller, and adds its methods.
pub(crate) fn start(router: Router, session: Arc<Session>) -> Router {
    let (pending, has_removals, unheard_failures) = Default::default();
    let controller = &Arc::new(Controller { session, pending, has_removals, unheard_failures });
    cairn_runtime::task::spawn(removal::keep_removing(controller.clone()));
    let capabilities = Capabilities::of(&[
        CREATE_DELETE_VOLUME,
        CREATE_DELETE_SNAPSHOT,
        LIST_SNAPSHOTS,
        CLONE_VOLUME,
        EXPAND_VOLUME,
        SINGLE_NODE_MULTI_WRITER,
    ]);
    router
        .route("/csi.v1.Identity/Probe", controller, probe)
        .constant("/csi.v1.Controller/ControllerGetCapabilities", capabilities)
        .route("/csi.v1.Controller/CreateVolume", controller, create::create_volume)
        .route("/csi.v1.Controller/DeleteVolume", controller, delete::delete_volume)
        .route("/csi.v1.Controller/ValidateVolumeCapabilities", controller, validate)
        .route("/csi.v1.Controller/ControllerExpandVolume", controller, expand)
        .route("/csi.v1.Controller/CreateSnapshot", controller, snapshots::create_snapshot)
        .route("/csi.v1.Controller/DeleteSnapshot", controller, snapshots::delete_snapshot)
        .route("/csi.v1.Controller/ListSnapshots", controller, snapshots::list_snapshots)
}

/// The controller is ready once it has a session. It is unhealthy if its certificate is not a manager's.
async fn probe(controller: Arc<Controller>, _: Empty) -> Result<ProbeResponse, Status> {
    let mut value = controller.session.is_open();
    if value {
        let harmless = typed!(ManageRequest::Snapshots { after: SnapshotId(u64::MAX - 1) });
        match controller.session.files().await?.manage(harmless).await {
            Ok(_) | Err(ClientError::Fs(_)) => {}
            // A sidecar that is starting exits after an error.
            Err(ClientError::TimedOut { .. } | ClientError::SessionEnded { .. }) => value = false,
            Err(error) => return Err(Status::failed_precondition(status_of(error).message())),
        }
    }
    Ok(ProbeResponse { ready: Some(BoolValue { value }) })
}

async fn validate(
    controller: Arc<Controller>,
    request: ValidateVolumeCapabilitiesRequest,
) -> Result<ValidateVolumeCapabilitiesResponse, Status> {
    let ValidateVolumeCapabilitiesRequest { volume_id, volume_context, volume_capabilities, parameters } = request;
    require("volume_id", &volume_id)?;
    if volume_capabilities.is_empty() {
        return Err(Status::invalid_argument("the request needs a volume capability"));
    }
    controller.session.files().await?.volume(&volume_id, &volume_context).await?;
    let refused = |message| Ok(ValidateVolumeCapabilitiesResponse { confirmed: None, message });
    for capability in &volume_capabilities {
        match Access::of(Some(capability)) {
            Ok(_) => {}
            Err(Refusal::Unsupported(reason)) => return refused(reason),
            Err(Refusal::Invalid(reason)) => return Err(Status::invalid_argument(reason)),
        }
    }
    if let Err(status) = Parameters::parse(&parameters) {
        return refused(status.message().to_owned());
    }
    let confirmed = Some(Confirmed { volume_context, volume_capabilities, parameters });
    Ok(ValidateVolumeCapabilitiesResponse { confirmed, message: String::new() })
}

/// Raises a quota. A quota is never lowered, and a volume without a quota does not get one.
async fn expand(
    controller: Arc<Controller>,
    request: ControllerExpandVolumeRequest,
) -> Result<ControllerExpandVolumeResponse, Status> {
    require("volume_id", &request.volume_id)?;
    let capacity = Capacity::of(request.capacity_range.as_ref())?;
    let wanted = capacity.bytes().ok_or_else(|| Status::invalid_argument("the request needs a capacity range"))?;
    if let Some(capability) = &request.volume_capability {
        Access::of(Some(capability)).map_err(|refusal| refusal.status(Status::invalid_argument))?;
    }
    let _operation = controller.pending.begin(format!("the volume {}", request.volume_id))?;
    let files = controller.session.files().await?;
    let directory = files.volume(&request.volume_id, &BTreeMap::new()).await?;
    let quota = files.usage(directory).await?.quota;
    let bytes = quota.bytes.map_or(wanted, |present| present.max(wanted));
    if !capacity.allows(Some(bytes)) {
        return Err(Status::out_of_range(format!("the volume has {bytes} bytes, and a volume cannot shrink")));
    }
    if quota.bytes.is_some_and(|present| present < bytes) {
        capacity::set_quota(&files, directory, Quota { bytes: Some(bytes), ..quota }).await?;
        tracing::info!(volume = request.volume_id, bytes, "expanded a volume");
    }
    Ok(ControllerExpandVolumeResponse {
        capacity_bytes: bytes.try_into().unwrap_or(i64::MAX),
        node_expansion_required: false,
    })
}
