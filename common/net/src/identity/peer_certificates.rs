//! Tracks when the certificates of this process's peers expire, so that an administrator can be warned in time. The
//! transport records each certificate that it admits.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;

use lru::LruCache;
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;

use super::certificate_name::peer_of_certificate;
use super::period::Period;
use cairn_proto::protocol::Role;

/// The maximum number of peers that are remembered. The peer that connected least recently is evicted first.
const PEERS: NonZeroUsize = NonZeroUsize::new(20_000).expect("the limit is positive");

/// The validity periods of peers' certificates. Each [`super::Identity`] has one instance, which the process's server
/// and transport share.
#[derive(Debug)]
pub struct PeerCertificates {
    known: Mutex<LruCache<(Role, String), Period>>,
}

impl Default for PeerCertificates {
    fn default() -> Self {
        Self { known: Mutex::new(LruCache::sparse(PEERS)) }
    }
}

impl PeerCertificates {
    /// Records a certificate that TLS has verified.
    pub(crate) fn note(&self, certificate: &CertificateDer<'_>) {
        let (Ok(peer), Some(period)) = (peer_of_certificate(certificate), Period::of(certificate)) else { return };
        self.known.lock().put((peer.role, peer.name), period);
    }

    /// Returns the expiry, in seconds since 1970, of the certificate that this peer presented most recently. Returns
    /// `None` if the peer is unknown.
    pub fn until_s(&self, role: Role, name: &str) -> Option<i64> {
        self.known.lock().peek(&(role, name.to_owned())).map(|period| period.until_s)
    }

    /// Returns the validity period of the certificate that each peer presented most recently.
    pub(super) fn periods(&self) -> BTreeMap<(Role, String), Period> {
        self.known.lock().iter().map(|(peer, period)| (peer.clone(), *period)).collect()
    }
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::pem::PemObject;

    use super::*;
    use crate::identity::{ClusterAuthority, Validity};
    use cairn_proto::ids::ClusterId;

    #[test]
    fn the_newest_certificate_of_a_name_counts() {
        let authority = ClusterAuthority::generate(ClusterId::random()).unwrap();
        let peers = PeerCertificates::default();
        let mut ends = Vec::new();
        for days in [5, 9] {
            let validity = Validity { from_s: -60, until_s: days * 86_400 };
            let issued = authority.issue_for(Role::Chunk, "chunk1", validity).unwrap();
            peers.note(&CertificateDer::from_pem_slice(issued.certificate_pem.as_bytes()).unwrap());
            ends.push(peers.until_s(Role::Chunk, "chunk1").unwrap());
        }
        assert!((ends[1] - ends[0] - 4 * 86_400).abs() < 60, "{ends:?}");
        assert_eq!(peers.until_s(Role::Metadata, "chunk1"), None);
        peers.note(&CertificateDer::from(b"no certificate".to_vec()));
        assert_eq!(peers.known.lock().len(), 1);
    }
}
