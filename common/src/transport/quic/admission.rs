//! Applies the access list to a connection. The side that connects and the side that accepts do the same.

use std::sync::Arc;

use quinn::Connection;
use rustls::pki_types::CertificateDer;

use super::{CLOSE_DONE, CLOSE_NOBODY, CLOSE_REVOKED};
use crate::identity::{Closed, Gate, Identity, IdentityError, NotAdmitted, PeerCertificates, ShownCertificate};

/// Decides about the connections of one identity. The default admits every peer that TLS has verified.
#[derive(Clone, Default)]
pub(super) struct Admission {
    gate: Arc<Gate>,
    peers: Arc<PeerCertificates>,
}

impl Admission {
    pub(super) fn of(identity: &Identity) -> Self {
        Self { gate: identity.gate().clone(), peers: identity.peers().clone() }
    }

    /// Closes the connection and tells the peer why, unless the peer is admitted.
    pub(super) async fn admit(&self, connection: &Connection, shown: &ShownCertificate) -> Result<(), Closed> {
        let decision = self.gate.admit(shown).await;
        match decision {
            Ok(()) => leaf(connection).iter().for_each(|certificate| self.peers.note(certificate)),
            Err(Closed::Refused(NotAdmitted::Revoked)) => connection.close(CLOSE_REVOKED, b"revoked"),
            Err(Closed::Refused(why)) => {
                let reason = format!("the certificate of {} is refused: {why}", shown.key.name);
                connection.close(CLOSE_NOBODY, reason.as_bytes());
            }
            Err(why @ Closed::NoList) => connection.close(CLOSE_DONE, why.to_string().as_bytes()),
        }
        decision
    }

    /// Closes the connection and completes as soon as the peer's certificate is revoked.
    pub(super) async fn close_when_revoked(&self, connection: &Connection, shown: Option<&ShownCertificate>) {
        match shown {
            Some(shown) => self.gate.revoked(shown).await,
            None => std::future::pending().await,
        }
        connection.close(CLOSE_REVOKED, b"revoked");
    }
}

/// Returns the certificate that the peer has presented, if any.
pub(super) fn shown_by(connection: &Connection) -> Result<Option<ShownCertificate>, IdentityError> {
    leaf(connection).as_ref().map(ShownCertificate::of).transpose()
}

fn leaf(connection: &Connection) -> Option<CertificateDer<'static>> {
    connection.peer_identity()?.downcast::<Vec<CertificateDer<'static>>>().ok()?.into_iter().next()
}
