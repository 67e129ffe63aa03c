//! The one error for a peer that speaks another protocol. Programs of other releases print this text, so its beginning
//! must never change.

use cairn_proto::protocol::{PROTOCOL, Protocol, RELEASE};

/// The beginning of the text, by which a caller recognizes it as the reason for which a server closed the connection.
pub(super) const INCOMPATIBLE: &str = "incompatible releases: ";

/// Describes a server that this process has called. Its protocol is unknown if the handshake has failed.
pub(super) fn of_server(protocol: Option<Protocol>) -> String {
    describe("caller", "server", protocol)
}

/// Describes a peer that has called this server.
pub(super) fn of_caller(protocol: Option<Protocol>) -> String {
    describe("server", "caller", protocol)
}

fn describe(own: &str, peer: &str, protocol: Option<Protocol>) -> String {
    let spoken = match protocol {
        Some(protocol) => format!("{protocol}, the protocol of Cairn {}", protocol.release()),
        None => "another protocol".to_owned(),
    };
    format!(
        "{INCOMPATIBLE}the {own} runs Cairn {RELEASE} ({PROTOCOL}), but the {peer} speaks {spoken}; upgrade the older \
         program as docs/operations/upgrade.md describes"
    )
}
