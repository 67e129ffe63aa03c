//! Tracks when the certificates of this process's peers expire, so that an administrator can be warned in time. The
//! transport records each certificate that it admits.

use std::collections::{BTreeMap, HashMap};

use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;

use super::certificate_name::peer_of_certificate;
use super::period::Period;
use cairn_proto::protocol::Role;

/// The maximum number of peers that are remembered. The peer that connected least recently is evicted first.
const PEERS: usize = 20_000;

/// The validity periods of peers' certificates. Each [`super::Identity`] has one instance, which the process's server
/// and transport share.
#[derive(Debug, Default)]
pub struct PeerCertificates {
    known: Mutex<Known>,
}

#[derive(Debug, Default)]
struct Known {
    peers: HashMap<(Role, String), Noted>,
    count: u64,
}

#[derive(Debug)]
struct Noted {
    period: Period,
    /// The sequence number of the peer's latest connection.
    order: u64,
}

impl PeerCertificates {
    /// Records a certificate that TLS has verified.
    pub(crate) fn note(&self, certificate: &CertificateDer<'_>) {
        let (Ok(peer), Some(period)) = (peer_of_certificate(certificate), Period::of(certificate)) else { return };
        let mut known = self.known.lock();
        known.count += 1;
        let noted = Noted { period, order: known.count };
        known.peers.insert((peer.role, peer.name), noted);
        if known.peers.len() > PEERS
            && let Some(oldest) = known.peers.iter().min_by_key(|(_, noted)| noted.order).map(|(key, _)| key.clone())
        {
            known.peers.remove(&oldest);
        }
    }

    /// Returns the expiry, in seconds since 1970, of the certificate that this peer presented most recently. Returns
    /// `None` if the peer is unknown.
    pub fn until_s(&self, role: Role, name: &str) -> Option<i64> {
        self.known.lock().peers.get(&(role, name.to_owned())).map(|noted| noted.period.until_s)
    }

    /// Returns the validity period of the certificate that each peer presented most recently.
    pub(super) fn periods(&self) -> BTreeMap<(Role, String), Period> {
        self.known.lock().peers.iter().map(|(peer, noted)| (peer.clone(), noted.period)).collect()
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
        assert_eq!(peers.known.lock().peers.len(), 1);
    }
}
