//! A blocking gRPC client for `cairn-csi`. It takes the place of the kubelet and of the sidecars.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::csi_messages::access_mode::MULTI_NODE_MULTI_WRITER;
use crate::csi_messages::{
    CapacityRange, ControllerExpandVolumeRequest, ControllerExpandVolumeResponse, CreateSnapshotRequest,
    CreateVolumeRequest, CreateVolumeResponse, Empty, Enumerated, MountVolume, ProbeResponse, Reference, Snapshot,
    SnapshotEntry, Volume, VolumeCapability, VolumeContentSource,
};
use prost::Message;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Endpoint;
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

/// The timeout of a call, which only detects a hang.
const TIMEOUT: Duration = Duration::from_secs(120);

/// The handle of what a new volume is a copy of.
#[derive(Clone, Debug)]
pub enum Source {
    /// A snapshot.
    Snapshot(String),
    /// A volume.
    Volume(String),
}

/// A client of one socket. Like the kubelet, it opens a connection for each call.
#[derive(Clone, Debug)]
pub struct CsiClient {
    socket: PathBuf,
    timeout: Duration,
}

impl CsiClient {
    /// Creates a client. The socket does not have to exist yet.
    pub fn new(socket: &Path) -> Self {
        Self { socket: socket.to_owned(), timeout: TIMEOUT }
    }

    /// Returns a client that stops waiting for each call after this time.
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout, ..self.clone() }
    }

    /// Returns the capability of a file system with an access mode.
    pub fn capability(mode: i32) -> VolumeCapability {
        VolumeCapability {
            block: None,
            mount: Some(MountVolume::default()),
            access_mode: Some(Enumerated { value: mode }),
        }
    }

    /// Returns the request for a ReadWriteMany volume.
    pub fn volume_request(name: &str, bytes: i64, source: Option<Source>) -> CreateVolumeRequest {
        let volume_content_source = source.map(|source| match source {
            Source::Snapshot(id) => VolumeContentSource { snapshot: Some(Reference { id }), volume: None },
            Source::Volume(id) => VolumeContentSource { snapshot: None, volume: Some(Reference { id }) },
        });
        CreateVolumeRequest {
            name: name.to_owned(),
            capacity_range: Some(CapacityRange { required_bytes: bytes, limit_bytes: 0 }),
            volume_capabilities: vec![Self::capability(MULTI_NODE_MULTI_WRITER)],
            volume_content_source,
            ..CreateVolumeRequest::default()
        }
    }

    /// Calls a method, such as `/csi.v1.Controller/CreateVolume`.
    pub fn call<Q: Message + 'static, R: Message + Default + 'static>(
        &self,
        path: &str,
        request: Q,
    ) -> Result<R, Status> {
        let endpoint = Endpoint::from_shared(format!("unix://{}", self.socket.display())).expect("a socket's path");
        let path: PathAndQuery = path.parse().expect("the path of a method");
        let unavailable = |error: tonic::transport::Error| Status::unavailable(error.to_string());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async {
            let mut grpc = Grpc::new(endpoint.timeout(self.timeout).connect().await.map_err(unavailable)?);
            grpc.ready().await.map_err(unavailable)?;
            Ok(grpc.unary(Request::new(request), path, ProstCodec::<Q, R>::default()).await?.into_inner())
        })
    }

    /// Returns whether `Probe` reports that the driver is ready.
    pub fn is_ready(&self) -> bool {
        let response = self.call::<_, ProbeResponse>("/csi.v1.Identity/Probe", Empty {});
        response.is_ok_and(|response| response.ready.is_some_and(|ready| ready.value))
    }

    /// Calls `CreateVolume` with any request.
    pub fn create(&self, request: CreateVolumeRequest) -> Result<Volume, Status> {
        let response: CreateVolumeResponse = self.call("/csi.v1.Controller/CreateVolume", request)?;
        Ok(response.volume.expect("the response has a volume"))
    }

    /// Creates a ReadWriteMany volume.
    pub fn create_volume(&self, name: &str, bytes: i64, source: Option<Source>) -> Result<Volume, Status> {
        self.create(Self::volume_request(name, bytes, source))
    }

    /// Deletes a volume.
    pub fn delete_volume(&self, id: &str) -> Result<(), Status> {
        self.call("/csi.v1.Controller/DeleteVolume", Reference { id: id.to_owned() })
    }

    /// Expands a volume, and returns its capacity.
    pub fn expand_volume(&self, id: &str, bytes: i64) -> Result<i64, Status> {
        let capacity_range = Some(CapacityRange { required_bytes: bytes, limit_bytes: 0 });
        let request =
            ControllerExpandVolumeRequest { volume_id: id.to_owned(), capacity_range, volume_capability: None };
        let response: ControllerExpandVolumeResponse =
            self.call("/csi.v1.Controller/ControllerExpandVolume", request)?;
        assert!(!response.node_expansion_required, "the node has nothing to do for an expansion");
        Ok(response.capacity_bytes)
    }

    /// Creates a snapshot.
    pub fn create_snapshot(&self, volume_id: &str, name: &str) -> Result<Snapshot, Status> {
        let (source_volume_id, name) = (volume_id.to_owned(), name.to_owned());
        let request = CreateSnapshotRequest { source_volume_id, name, ..CreateSnapshotRequest::default() };
        let response: SnapshotEntry = self.call("/csi.v1.Controller/CreateSnapshot", request)?;
        Ok(response.snapshot.expect("the response has a snapshot"))
    }

    /// Deletes a snapshot.
    pub fn delete_snapshot(&self, id: &str) -> Result<(), Status> {
        self.call("/csi.v1.Controller/DeleteSnapshot", Reference { id: id.to_owned() })
    }
}
