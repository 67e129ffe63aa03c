//! The transports and certificates, tested through their public interfaces.

mod access_list;
mod authorities;
mod leader_search;
mod quic_distance;
mod quic_failure;
mod quic_handshake;
mod quic_identity;
mod quic_limits;
mod quic_protocols;
mod quic_transport;
mod support;
mod telemetry;
