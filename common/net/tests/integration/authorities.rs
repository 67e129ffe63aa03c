//! Which dates of authorities are enforced, and which authority a token names while one replaces another.

use std::path::Path;
use std::sync::Arc;

use cairn_net::identity::{ClusterAuthority, Identity, Period, Validity};
use cairn_net::transport::Transport;
use cairn_net::transport::quic::{QuicServer, QuicTransport};
use cairn_proto::clock::{Clock, SystemClock};
use cairn_proto::ids::ClusterId;
use cairn_proto::protocol::join_token::AuthorityPin;
use cairn_proto::protocol::{Role, Service};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use crate::support::{Echo, call, local, tuning};

const DAY_S: i64 = 24 * 3600;

/// Dates that began long ago and end in so many days.
fn until(days: i64) -> Validity {
    Validity { from_s: -Validity::AUTHORITY.until_s, until_s: days * DAY_S }
}

/// Returns an identity that `signer` has issued and that trusts these authorities.
fn member(directory: &Path, role: Role, signer: &ClusterAuthority, trusted: &[&ClusterAuthority]) -> Identity {
    let files = signer.issue_into(directory, role, role.as_str()).unwrap();
    std::fs::write(&files.ca, trusted.iter().map(|authority| authority.certificate_pem()).collect::<String>()).unwrap();
    Identity::load(&files).unwrap()
}

/// Returns the authority as a program gets it: from its files.
fn reloaded(directory: &Path, authority: &ClusterAuthority) -> ClusterAuthority {
    let (certificate, key) = (directory.join("authority.pem"), directory.join("authority.key"));
    authority.write(&certificate, &key).unwrap();
    ClusterAuthority::load(&certificate, &key).unwrap()
}

fn expiry(pem: &str) -> i64 {
    Period::of(&CertificateDer::from_pem_slice(pem.as_bytes()).unwrap()).unwrap().until_s
}

#[tokio::test(flavor = "multi_thread")]
async fn the_date_of_the_cluster_authority_stops_nothing_and_no_warning_says_so() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    for days in [1, -1] {
        let root = reloaded(directory, &ClusterAuthority::generate_for(ClusterId::random(), until(days)).unwrap());
        let server = member(directory, Role::Metadata, &root, &[&root]);
        let client = member(directory, Role::Mount, &root.delegate().unwrap(), &[&root]);
        let serving = QuicServer::serve_with(local(0), &server, Arc::new(Echo::default()), tuning()).unwrap();
        let transport = QuicTransport::with_tuning(&client, tuning()).unwrap();
        transport.call(serving.local_address(), call(Service::Metadata, "", vec![])).await.unwrap();
        for ends in [server.ends(), client.ends()] {
            assert_eq!(ends.authority().map(|period| period.until_s), Some(expiry(root.certificate_pem())));
            assert_eq!(ends.warning(SystemClock.wall().seconds), None);
        }
    }
}

#[test]
fn certificates_expire_with_the_joining_authority_and_warn_before() {
    let directory = tempfile::tempdir().unwrap();
    let (directory, root) = (directory.path(), ClusterAuthority::generate(ClusterId::random()).unwrap());
    let joining = |days| reloaded(directory, &root.delegate_for(until(days)).unwrap());
    let issued = |by: &ClusterAuthority| by.issue(Role::Mount, "a").map(|issued| expiry(&issued.certificate_pem));

    let lasting = joining(3651);
    assert!(issued(&lasting).unwrap() < expiry(lasting.certificate_pem()));
    let ending = joining(3649);
    let date = expiry(ending.certificate_pem());
    assert_eq!(issued(&ending).unwrap(), date);
    let ends = member(directory, Role::Mount, &ending, &[&root]).ends();
    let is_refused = |days: i64| ends.warning(date + days * DAY_S).map(|warning| warning.refused);
    assert_eq!([-181, -179, 1].map(is_refused), [None, Some(false), Some(true)]);

    issued(&joining(1)).unwrap();
    let error = issued(&joining(-1)).unwrap_err().to_string();
    assert!(error.contains("expired on") && error.contains("cairnctl cluster joining"), "{error}");
}

#[test]
fn a_token_names_an_authority_that_verifies_the_server() {
    let directory = tempfile::tempdir().unwrap();
    let old = ClusterAuthority::generate(ClusterId::random()).unwrap();
    let next = reloaded(directory.path(), &old.successor().unwrap());
    // Release 0.2.0 made the next authority like this.
    let self_signed = ClusterAuthority::generate(old.cluster()).unwrap();
    let cases: [(_, &[_], _); 7] = [
        (&old, &[&old, &next], Some(&old)),
        (&old, &[&next, &old], Some(&old)),
        (&next, &[&old, &next], Some(&old)),
        (&next.delegate().unwrap(), &[&old, &next], Some(&old)),
        (&next, &[&next], Some(&next)),
        (&self_signed, &[&old, &self_signed], Some(&self_signed)),
        (&old, &[&next], None),
    ];
    for (number, (signer, trusted, expected)) in cases.into_iter().enumerate() {
        let server = member(directory.path(), Role::Metadata, signer, trusted);
        let expected = expected.map(|authority| AuthorityPin::all_in(authority.certificate_pem().as_bytes())[0]);
        assert_eq!(server.pin(), expected, "case {number}");
        assert_eq!(server.trusted_pem(), std::fs::read_to_string(directory.path().join("ca.pem")).unwrap());
    }
}
