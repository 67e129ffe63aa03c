//! The messages that several services use.

/// Any message without fields.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Empty {}

/// Any message whose only field is an enumeration, such as an access mode or a capability.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Enumerated {
    #[prost(int32, tag = "1")]
    pub value: i32,
}

/// A capability of a service. Only the identity service uses `volume_expansion`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Capability {
    #[prost(message, optional, tag = "1")]
    pub kind: Option<Enumerated>,
    #[prost(message, optional, tag = "2")]
    pub volume_expansion: Option<Enumerated>,
}

/// The response to `GetPluginCapabilities`, `ControllerGetCapabilities` and `NodeGetCapabilities`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Capabilities {
    #[prost(message, repeated, tag = "1")]
    pub capabilities: Vec<Capability>,
}

impl Capabilities {
    pub(crate) fn of(kinds: &[i32]) -> Self {
        let capability = |&value: &i32| Capability { kind: Some(Enumerated { value }), volume_expansion: None };
        Self { capabilities: kinds.iter().map(capability).collect() }
    }
}

/// How a volume is used. Either `block` or `mount` is set.
#[derive(Clone, PartialEq, prost::Message)]
pub struct VolumeCapability {
    #[prost(message, optional, tag = "1")]
    pub block: Option<Empty>,
    #[prost(message, optional, tag = "2")]
    pub mount: Option<MountVolume>,
    #[prost(message, optional, tag = "3")]
    pub access_mode: Option<Enumerated>,
}

/// The use of a volume as a file system.
#[derive(Clone, PartialEq, prost::Message)]
pub struct MountVolume {
    #[prost(string, tag = "1")]
    pub fs_type: String,
    #[prost(string, repeated, tag = "2")]
    pub mount_flags: Vec<String>,
    #[prost(string, tag = "3")]
    pub volume_mount_group: String,
}

/// The values of [`VolumeCapability::access_mode`].
pub mod access_mode {
    pub const SINGLE_NODE_WRITER: i32 = 1;
    pub const SINGLE_NODE_READER_ONLY: i32 = 2;
    pub const MULTI_NODE_READER_ONLY: i32 = 3;
    pub const MULTI_NODE_SINGLE_WRITER: i32 = 4;
    pub const MULTI_NODE_MULTI_WRITER: i32 = 5;
    pub const SINGLE_NODE_SINGLE_WRITER: i32 = 6;
    pub const SINGLE_NODE_MULTI_WRITER: i32 = 7;
}
