//! Connections between Cairn programs: certificates, the QUIC and local transports, and finding the metadata leader.

pub mod exit_status;
pub mod identity;
pub mod membership;
pub mod shards;
pub mod short_circuit;
pub mod transport;
