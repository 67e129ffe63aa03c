//! Reports what an upgrade leaves to do: the checkpoints, and the peers that speak another protocol. The JSON field
//! names are a stable interface: fields may be added but never renamed.

use std::fmt;
use std::net::IpAddr;

use cairn_proto::clock::Timestamp;
use cairn_proto::printable::Printable;
use cairn_proto::protocol::admin::{Checkpoint, LocalStatus};
use cairn_proto::protocol::refused_servers::RefusedPeer;
use serde::Serialize;

use crate::cluster_report::text::{age, bytes};

/// The metadata of the earlier release, which a metadata server keeps for a rollback.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct CheckpointView {
    /// The size of its files, some of which it shares with the present metadata.
    pub bytes: u64,
    /// When it is removed at the latest, in seconds since 1970, or null until the migration has begun.
    pub expires_s: Option<i64>,
}

/// A program that a metadata server has recently refused for its protocol.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RefusedPeerView {
    /// The address of its machine.
    pub address: IpAddr,
    /// The role in its certificate. Like the name, this is null if it has not shown one.
    pub role: Option<&'static str>,
    /// The name in its certificate.
    pub name: Option<String>,
    /// The release that its protocol belongs to.
    pub release: String,
    /// Its protocol.
    pub protocol: String,
    /// The time since its last attempt.
    pub silent_ms: u64,
}

impl CheckpointView {
    pub(super) fn of(Checkpoint { bytes, expires }: Checkpoint) -> Self {
        Self { bytes, expires_s: expires.map(|time| time.seconds) }
    }
}

impl fmt::Display for CheckpointView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a checkpoint of {}", bytes(self.bytes))?;
        match self.expires_s {
            Some(seconds) => write!(f, ", until {} or the first change", Timestamp { seconds, nanos: 0 }),
            None => Ok(()),
        }
    }
}

impl RefusedPeerView {
    /// Returns each peer once, with its latest attempt at any of these servers.
    pub(super) fn all(locals: &[LocalStatus]) -> Vec<Self> {
        let mut all = Vec::from_iter(locals.iter().flat_map(|local| &local.refused_peers).map(Self::of));
        all.sort_by_key(|peer| (peer.role, peer.name.clone(), peer.address, peer.silent_ms));
        all.dedup_by_key(|peer| (peer.role, peer.name.clone(), peer.address));
        all
    }

    fn of(RefusedPeer { address, certificate, protocol, silent_ms }: &RefusedPeer) -> Self {
        let (role, name) = certificate.as_ref().map(|(role, name)| (role.as_str(), name.clone())).unzip();
        let (release, protocol) = (protocol.release().to_string(), protocol.to_string());
        Self { address: *address, role, name, release, protocol, silent_ms: *silent_ms }
    }
}

impl fmt::Display for RefusedPeerView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { address, release, protocol, .. } = self;
        let (name, ago) = (self.name.as_deref().unwrap_or("an unknown peer"), age(self.silent_ms / 1000));
        write!(f, "{} at {address} (Cairn {release}, {protocol}, last seen {ago} ago)", Printable(name))
    }
}
