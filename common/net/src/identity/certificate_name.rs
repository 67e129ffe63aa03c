//! The names that identify the holder of a certificate. Each member certificate has a DNS name and a URI. TLS checks
//! the DNS name `<role>.<cluster>.cairn.internal` against the server that a client wants to reach. Servers read the URI
//! `cairn://<cluster>/<role>/<name>` to identify their peers. A CA's certificate carries the URI `cairn://<cluster>`.
//! This module verifies no signatures, because TLS has already verified them.

use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use super::IdentityError;
use crate::transport::PeerIdentity;
use cairn_proto::ids::ClusterId;
use cairn_proto::protocol::Role;
use cairn_runtime::config::check_name;

const SCHEME: &str = "cairn://";
/// A marker in the name of a CA. If a CA has this marker, a process with a certificate from that CA must not have a
/// world-readable key. Every CA that was created by a version after 0.1.0 has this marker.
pub(super) const PRIVATE_KEYS: &str = "private keys";

/// Returns the TLS server name that all servers with this role in this cluster share.
pub fn server_name(role: Role, cluster: ClusterId) -> String {
    format!("{}.{cluster}.cairn.internal", role.as_str())
}

pub(super) fn member_uri(peer: &PeerIdentity) -> String {
    format!("{SCHEME}{}/{}/{}", peer.cluster, peer.role.as_str(), peer.name)
}

pub(super) fn authority_uri(cluster: ClusterId) -> String {
    format!("{SCHEME}{cluster}")
}

/// Returns the member that a certificate identifies. The certificate must have exactly one `cairn://` URI, and that URI
/// must name a member. Otherwise the function fails.
pub fn peer_of_certificate(certificate: &CertificateDer<'_>) -> Result<PeerIdentity, IdentityError> {
    let uri = cairn_uri(certificate)?;
    parse_member(&uri).ok_or_else(|| IdentityError::Name { reason: format!("its name is {uri:?}") })
}

pub(super) fn cluster_of_authority(certificate: &CertificateDer<'_>) -> Result<ClusterId, IdentityError> {
    let uri = cairn_uri(certificate)?;
    uri.strip_prefix(SCHEME).and_then(|cluster| cluster.parse().ok()).ok_or_else(|| IdentityError::Name {
        reason: format!("the name of a CA must be cairn://<cluster>, but this one is {uri:?}"),
    })
}

/// Returns whether members of this CA must refuse to start with a world-readable key.
pub(super) fn demands_private_keys(authority: &CertificateDer<'_>) -> bool {
    let Ok((_, parsed)) = X509Certificate::from_der(authority) else { return false };
    parsed.subject().iter_organizational_unit().any(|unit| unit.as_str().is_ok_and(|unit| unit == PRIVATE_KEYS))
}

fn cairn_uri(certificate: &CertificateDer<'_>) -> Result<String, IdentityError> {
    let unreadable = |reason: String| IdentityError::Name { reason };
    let (_, parsed) = X509Certificate::from_der(certificate).map_err(|e| unreadable(e.to_string()))?;
    let names = parsed
        .subject_alternative_name()
        .map_err(|e| unreadable(e.to_string()))?
        .ok_or_else(|| unreadable("it has no alternative names".to_owned()))?;
    let mut uris = names.value.general_names.iter().filter_map(|name| match name {
        GeneralName::URI(uri) if uri.starts_with(SCHEME) => Some(*uri),
        _ => None,
    });
    match (uris.next(), uris.next()) {
        (Some(uri), None) => Ok(uri.to_owned()),
        (None, _) => Err(unreadable(format!("it has no {SCHEME} name"))),
        (Some(_), Some(_)) => Err(unreadable(format!("it has more than one {SCHEME} name"))),
    }
}

fn parse_member(uri: &str) -> Option<PeerIdentity> {
    let mut words = uri.strip_prefix(SCHEME)?.split('/');
    let (cluster, role, name) = (words.next()?, words.next()?, words.next()?);
    if words.next().is_some() || check_name(name).is_err() {
        return None;
    }
    Some(PeerIdentity { cluster: cluster.parse().ok()?, role: Role::parse(role)?, name: name.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uri_round_trip_and_refusals() {
        let peer = PeerIdentity { cluster: ClusterId::random(), role: Role::Chunk, name: "chunk-1.a".into() };
        assert_eq!(parse_member(&member_uri(&peer)), Some(peer.clone()));
        for wrong in [
            format!("cairn://{}", peer.cluster),
            format!("cairn://{}/chunk/", peer.cluster),
            format!("cairn://{}/chunk/a/b", peer.cluster),
            format!("cairn://{}/king/a", peer.cluster),
            "cairn://x/chunk/a".to_owned(),
            format!("https://{}/chunk/a", peer.cluster),
        ] {
            assert_eq!(parse_member(&wrong), None, "{wrong}");
        }
    }
}
