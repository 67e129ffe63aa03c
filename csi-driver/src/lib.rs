//! The CSI driver, which gives Kubernetes volumes that are directories of a Cairn cluster. See `docs/design/csi.md`.

mod access;
pub mod arguments;
mod cluster;
mod commands;
mod controller;
mod error;
mod grpc;
mod handles;
mod holding;
pub mod messages;
mod mounts;
mod node;
mod other_programs;
mod pending;
pub mod program;
mod socket;

pub use error::Error;
