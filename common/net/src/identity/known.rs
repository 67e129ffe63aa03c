//! Reports to an administrator all certificates that a server knows. These are the server's own certificate, the
//! certificate of the signing CA, and the certificates of the peers on incoming and outgoing connections.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::credentials::Current;
use super::ends::{renewal, warning};
use super::{Gate, PeerCertificates, RefusedPeers, ShownCertificate, parse_certificate};
use cairn_proto::protocol::Role;
use cairn_proto::protocol::certificates::CertificateStatus;
use cairn_proto::protocol::refused_servers::RefusedPeer;

/// If the certificate of a client or administrator has been expired for longer than this, the report omits the
/// certificate. Such a certificate may no longer be in use.
const FORGOTTEN_S: i64 = 30 * 24 * 3600;
/// The maximum number of clients and administrators in a report. Those whose certificates expire first are listed.
const MAX_USERS: usize = 100;

/// The certificates that a server knows.
#[derive(Clone, Debug)]
pub struct KnownCertificates {
    pub(super) current: Arc<Current>,
    pub(super) peers: Arc<PeerCertificates>,
    pub(super) refused: Arc<RefusedPeers>,
    pub(super) gate: Arc<Gate>,
}

impl KnownCertificates {
    /// Returns the gate of this server.
    pub fn gate(&self) -> &Arc<Gate> {
        &self.gate
    }

    /// Returns the peers that this server has recently refused because they speak another protocol.
    pub fn refused_peers(&self) -> Vec<RefusedPeer> {
        self.refused.list()
    }

    /// Returns the certificate that this server presents.
    pub fn own(&self) -> Option<ShownCertificate> {
        parse_certificate(&self.current.get().chain[0]).ok()
    }

    /// Reports the certificates of the CA, of this server and of the servers in `servers`. Clients and administrators
    /// are included only if there is a warning about their certificate.
    pub fn report(&self, servers: &BTreeSet<(Role, String)>, now_s: i64) -> Vec<CertificateStatus> {
        let (ends, mut known) = (self.current.get().ends.clone(), self.peers.periods());
        let own = (ends.peer.role, ends.peer.name.clone());
        known.extend(ends.own.map(|period| (own.clone(), period)));
        let (mut report, mut users) = (Vec::new(), Vec::new());
        report.extend(ends.authority.map(|period| CertificateStatus {
            role: None,
            name: own.1.clone(),
            until_s: period.until_s,
            // The dates of the root CA are not enforced.
            warning: None,
        }));
        for (peer, period) in known {
            let is_server = peer == own || servers.contains(&peer);
            let (role, name) = peer;
            let what = format!("the certificate of {name} ({})", role.as_str());
            let warning =
                warning(period, now_s, &what, &renewal(role, &name, "the old ones, and restart that process"));
            let status = CertificateStatus {
                role: Some(role),
                name,
                until_s: period.until_s,
                warning: warning.map(|warning| warning.text),
            };
            let is_user = matches!(role, Role::Mount | Role::Admin);
            if is_server {
                report.push(status);
            } else if is_user && status.warning.is_some() && period.left_s(now_s) > -FORGOTTEN_S {
                users.push(status);
            }
        }
        users.sort_by_key(|status| status.until_s);
        users.truncate(MAX_USERS);
        report.extend(users);
        report
    }
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject;

    use super::*;
    use crate::identity::{ClusterAuthority, Identity, Validity};
    use cairn_proto::clock::{Clock, SystemClock};
    use cairn_proto::ids::ClusterId;

    const DAY_S: i64 = 24 * 3600;

    #[test]
    fn servers_are_always_listed_and_mounts_when_it_is_time() {
        let authority = ClusterAuthority::generate(ClusterId::random()).unwrap();
        let folder = tempfile::tempdir().unwrap();
        let own = Identity::load(&authority.issue_into(folder.path(), Role::Metadata, "meta1").unwrap()).unwrap();
        let now_s = SystemClock.wall().seconds;
        for (role, name, days) in [
            (Role::Chunk, "chunk1", 3650),
            (Role::Chunk, "chunk2", 100),
            (Role::Chunk, "retired", 100),
            (Role::Mount, "new", 3650),
            (Role::Mount, "old", 20),
        ] {
            let validity = Validity { from_s: -3650 * DAY_S, until_s: days * DAY_S };
            let issued = authority.issue_for(role, name, validity).unwrap();
            own.peers().note(&CertificateDer::from_pem_slice(issued.certificate_pem.as_bytes()).unwrap());
        }
        let known = own.known();
        let servers = BTreeSet::from([1, 2, 3].map(|number| (Role::Chunk, format!("chunk{number}"))));
        let report = |now_s| -> Vec<(String, bool)> {
            let report = known.report(&servers, now_s);
            report.into_iter().map(|status| (status.name, status.warning.is_some())).collect()
        };
        let listed = |names: [(&str, bool); 5]| names.map(|(name, warned)| (name.to_owned(), warned)).to_vec();
        let expected = [("meta1", false), ("meta1", false), ("chunk1", false), ("chunk2", true), ("old", true)];
        assert_eq!(report(now_s), listed(expected));
        assert_eq!(report(now_s + 40 * DAY_S), listed(expected), "over, and perhaps still in use");
        assert_eq!(report(now_s + 60 * DAY_S), listed(expected)[..4], "over for long");
        let much_later = report(now_s + Validity::AUTHORITY.until_s + DAY_S);
        assert_eq!([much_later[0].1, much_later[1].1], [false, true], "the authority's date is not enforced");
        let text = known.report(&servers, now_s)[3].warning.clone().unwrap();
        assert!(text.contains("chunk2 (chunk)") && text.contains("--role chunk --name chunk2"), "{text}");
    }
}
