//! Applies the access list to a connection, and refuses other protocols.
//! The connecting side and the accepting side perform the same check.

use std::sync::Arc;

use quinn::Connection;
use rustls::pki_types::CertificateDer;

use super::{CLOSE_DONE, CLOSE_NOBODY, CLOSE_REVOKED};
use crate::identity::{
    Closed, Gate, Identity, IdentityError, NotAdmitted, PeerCertificates, RefusedPeers, ShownCertificate,
    parse_certificate,
};
use crate::transport::AdmittedServer;
use cairn_proto::protocol::Protocol;

/// Decides whether this process accepts the peer at the other end of a connection. The default admits every peer that
/// TLS has verified.
#[derive(Clone, Default)]
pub(super) struct Admission {
    gate: Arc<Gate>,
    peers: Arc<PeerCertificates>,
    refused: Arc<RefusedPeers>,
}

impl Admission {
    pub(super) fn of(identity: &Identity) -> Self {
        Self { gate: identity.gate().clone(), peers: identity.peers().clone(), refused: identity.refused().clone() }
    }

    /// Checks the peer against the access list. If the peer is not admitted, closes the connection and sends the
    /// reason.
    pub(super) async fn admit(&self, connection: &Connection, shown: &ShownCertificate) -> Result<(), Closed> {
        let decision = self.gate.admit(shown).await;
        match decision {
            Ok(()) => {
                leaf(connection).iter().for_each(|certificate| self.peers.note(certificate));
                self.refused.forget(shown.key.role, &shown.key.name);
            }
            Err(why) => close(connection, shown, why),
        }
        decision
    }

    /// Remembers a peer that speaks another protocol, and logs the reason for its refusal once.
    pub(super) fn note_incompatible(&self, connection: &Connection, protocol: Protocol, reason: &str) {
        let shown = shown_by(connection).ok().flatten().filter(|shown| self.gate.list().admit(shown).is_ok());
        let (address, certificate) = (connection.remote_address(), shown.map(|shown| (shown.key.role, shown.key.name)));
        if self.refused.note(address.ip(), certificate.clone(), protocol)
            && let Some((role, name)) = certificate
        {
            tracing::warn!(%address, peer = %name, role = role.as_str(), "connection refused: {reason}");
        }
    }

    /// Returns a handle for checking later whether the server's certificate has been revoked.
    pub(super) fn server(&self, shown: &ShownCertificate) -> AdmittedServer {
        AdmittedServer { gate: self.gate.clone(), certificate: Arc::new(shown.clone()) }
    }

    /// Waits until the peer's certificate is revoked, and then closes the connection.
    pub(super) async fn close_when_revoked(&self, connection: &Connection, shown: Option<&ShownCertificate>) {
        let Some(shown) = shown else { return std::future::pending().await };
        self.gate.revoked(shown).await;
        close(connection, shown, Closed::Refused(self.gate.list().admit(shown).err().unwrap_or(NotAdmitted::Revoked)));
    }
}

fn close(connection: &Connection, shown: &ShownCertificate, why: Closed) {
    match why {
        Closed::Refused(NotAdmitted::Revoked) => connection.close(CLOSE_REVOKED, b"revoked"),
        Closed::Refused(why) => {
            connection
                .close(CLOSE_NOBODY, format!("the certificate of {} is refused: {why}", shown.key.name).as_bytes());
        }
        Closed::NoList => connection.close(CLOSE_DONE, why.to_string().as_bytes()),
    }
}

/// Returns the certificate that the peer has presented, if any.
pub(super) fn shown_by(connection: &Connection) -> Result<Option<ShownCertificate>, IdentityError> {
    leaf(connection).as_ref().map(parse_certificate).transpose()
}

fn leaf(connection: &Connection) -> Option<CertificateDer<'static>> {
    connection.peer_identity()?.downcast::<Vec<CertificateDer<'static>>>().ok()?.into_iter().next()
}
