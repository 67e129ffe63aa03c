//! The transport, the clients and the metrics endpoint, tested through their public interfaces.

mod access_list;
mod authorities;
mod chunk_client;
mod log_priorities;
mod metadata_client;
mod quic_failure;
mod quic_identity;
mod quic_transport;
mod quic_versions;
mod support;
mod telemetry;
mod telemetry_memory;
