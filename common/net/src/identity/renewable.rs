//! The information that a process needs to renew its certificate.

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::authority::Validity;
use super::certificate_name::peer_of_certificate;
use super::period::Period;
use crate::transport::PeerIdentity;

/// A certificate that can be renewed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Renewable {
    peer: PeerIdentity,
    period: Period,
    public_key: Vec<u8>,
}

impl Renewable {
    pub(super) fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
        let public_key = parsed.public_key().raw.to_vec();
        Some(Self { peer: peer_of_certificate(certificate).ok()?, period: Period::of(certificate)?, public_key })
    }

    /// Returns the public key of the certificate.
    pub fn public_key(&self) -> &[u8] {
        &self.public_key
    }

    /// Returns the time at which renewal is due, in seconds since 1970.
    pub fn due_s(&self) -> i64 {
        let Period { from_s, until_s } = self.period;
        // Renewal is due when half of the lifetime remains. However, a renewed certificate keeps its original start
        // date, so its lifetime grows with each renewal and the next renewal would be due too early. This calculation
        // therefore caps the lifetime at the standard validity.
        until_s.saturating_sub(until_s.saturating_sub(from_s).min(Validity::MEMBER.until_s) / 2)
    }

    /// Returns whether the PEM certificate `next` is a renewal of this certificate. A renewal has the same identity and
    /// key, and expires later.
    pub fn is_followed_by(&self, next: &str) -> bool {
        let next = CertificateDer::from_pem_slice(next.as_bytes()).ok().and_then(|next| Self::of(&next));
        next.is_some_and(|next| {
            (&next.peer, &next.public_key) == (&self.peer, &self.public_key)
                && next.period.until_s > self.period.until_s
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::{ClusterAuthority, MemberKey, parse_certificate};
    use cairn_proto::ids::ClusterId;
    use cairn_proto::protocol::Role;

    #[test]
    fn the_next_certificate_is_for_the_same_program_and_key_and_ends_later() {
        let authority = ClusterAuthority::generate(ClusterId::random()).unwrap();
        let short = Validity { from_s: -100, until_s: 300 };
        let issued = authority.issue_for(Role::Chunk, "c", short).unwrap().certificate_pem;
        let own = Renewable::of(&CertificateDer::from_pem_slice(issued.as_bytes()).unwrap()).unwrap();
        assert_eq!(own.due_s() - own.period.from_s, 200);
        let to = |role, name: &str, key: &[u8]| authority.issue_to(role, name, key).unwrap();
        assert!(own.is_followed_by(&to(Role::Chunk, "c", own.public_key())));
        assert!(!own.is_followed_by(&issued), "it ends when it ends");
        assert!(!own.is_followed_by(&to(Role::Chunk, "d", own.public_key())));
        assert!(!own.is_followed_by(&to(Role::Admin, "c", own.public_key())));
        assert!(!own.is_followed_by(&to(Role::Chunk, "c", &MemberKey::generate().unwrap().public())));
        assert!(!own.is_followed_by("nothing"));
    }

    #[test]
    fn a_renewed_certificate_keeps_its_start_and_is_due_after_half_a_term() {
        let authority = ClusterAuthority::generate(ClusterId::random()).unwrap();
        let der = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        let term_s = Validity::MEMBER.until_s;
        let old = Validity { from_s: -2 * term_s, until_s: 300 };
        let old = der(&authority.issue_for(Role::Chunk, "c", old).unwrap().certificate_pem);
        let (shown, old) = (parse_certificate(&old).unwrap(), Renewable::of(&old).unwrap());
        let new = Renewable::of(&der(&authority.renew(&shown, old.public_key()).unwrap())).unwrap();
        assert!(new.period.from_s <= old.period.from_s);
        assert_eq!(new.period.until_s - new.due_s(), term_s / 2);
    }
}
