//! P8: who has no certificate of this cluster, or of the wrong role, gets nothing, and both sides say
//! why.

use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::support::{Cluster, Echo, call, echoing, eventually, local, tuning};
use async_trait::async_trait;
use cairn_net::identity::{
    AccessList, ClusterAuthority, Identity, IdentityError, MemberKey, Validity, client_config_without_certificate,
    guest_config,
};
use cairn_net::transport::quic::{QuicServer, QuicTransport};
use cairn_net::transport::{Answer, Incoming, PeerIdentity, RequestHandler, Transport, TransportError};
use cairn_proto::clock::{Clock, SystemClock};
use cairn_proto::protocol::access_list::{AccessEntry, RecordPolicy};
use cairn_proto::protocol::join_token::AuthorityPin;
use cairn_proto::protocol::revocation::Revocation;
use cairn_proto::protocol::{Role, Service, ServiceError};
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<u8>>>);

impl Write for Log {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().extend_from_slice(bytes);
        Ok(bytes.len())
    }
    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

impl Log {
    /// What the server logs. One per process, so each test that uses it runs in its own (nextest), or
    /// shares the text.
    fn capture() -> Self {
        static LOG: std::sync::OnceLock<Log> = std::sync::OnceLock::new();
        LOG.get_or_init(|| {
            let log = Self::default();
            let writer = log.clone();
            tracing_subscriber::fmt().with_writer(move || writer.clone()).with_ansi(false).init();
            log
        })
        .clone()
    }

    async fn says(&self, text: &str) {
        let has = || String::from_utf8_lossy(&self.0.lock()).contains(text);
        eventually(&format!("the server logs {text:?}"), has).await;
    }
}

fn identity_reason(result: Result<cairn_net::transport::Answer, TransportError>) -> String {
    match result.expect_err("must be refused") {
        TransportError::Identity { reason, .. } => reason,
        other => panic!("not an identity error: {other}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_of_another_cluster_is_not_talked_to() {
    let (ours, (_theirs, echo, server)) = (Cluster::new(), echoing(Role::Metadata));
    let transport = ours.transport(Role::Mount);
    let reason = identity_reason(transport.call(server.local_address(), call(Service::Metadata, "", vec![])).await);
    assert!(reason.contains("another cluster") && reason.contains("[identity]"), "{reason}");
    assert_eq!(echo.started.load(Ordering::SeqCst), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_of_another_cluster_is_refused_and_both_sides_say_why() {
    let log = Log::capture();
    let ((ours, echo, server), theirs) = (echoing(Role::Metadata), Cluster::new());
    // It trusts our authority, as an attacker would, but its certificate is of another one that
    // claims to be of our cluster.
    let forged = ClusterAuthority::generate(ours.authority.cluster()).unwrap();
    for (authority, name) in [(&theirs.authority, "foreign"), (&forged, "forged")] {
        let files = authority.issue_into(theirs.folder.path(), Role::Mount, name).unwrap();
        std::fs::write(&files.ca, ours.authority.certificate_pem()).unwrap();
        let loaded = Identity::load(&files);
        if name == "foreign" {
            // Already the files do not fit, before anything is connected.
            let error = loaded.unwrap_err();
            assert!(
                matches!(&error, IdentityError::Mismatch { .. }) && error.to_string().contains("foreign.pem"),
                "{error}"
            );
            continue;
        }
        let transport = QuicTransport::with_tuning(&loaded.unwrap(), tuning()).unwrap();
        let reason = identity_reason(transport.call(server.local_address(), call(Service::Metadata, "", vec![])).await);
        assert!(reason.contains("certificate"), "{reason}");
        log.says("connection refused: its certificate was issued by another cluster's certificate authority").await;
    }
    assert_eq!(echo.started.load(Ordering::SeqCst), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_without_certificate_is_refused() {
    let log = Log::capture();
    let (cluster, echo, server) = echoing(Role::Metadata);
    let ca = CertificateDer::from_pem_slice(cluster.authority.certificate_pem().as_bytes()).unwrap();
    let tls = client_config_without_certificate(&ca).unwrap();
    let transport = QuicTransport::with_tls(cluster.authority.cluster(), tls, tuning()).unwrap();
    for _ in 0..2 {
        let reason = identity_reason(transport.call(server.local_address(), call(Service::Metadata, "", vec![])).await);
        assert!(reason.contains("demands a certificate"), "{reason}");
    }
    log.says("connection refused: it presented no certificate").await;
    assert_eq!(echo.started.load(Ordering::SeqCst), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_role_may_only_what_it_may() {
    let log = Log::capture();
    let (cluster, echo, server) = echoing(Role::Metadata);
    let transport = cluster.transport(Role::Mount);
    for service in [Service::Raft, Service::ChunkControl, Service::Admin] {
        // With data, which the server does not read.
        let payload = vec![vec![0; 8 << 20].into()];
        let error = transport.call(server.local_address(), call(service, "", payload)).await.unwrap_err();
        let TransportError::Refused { error: ServiceError::Forbidden { reason }, .. } = &error else {
            panic!("{error}");
        };
        assert!(reason.contains("mount") && reason.contains(&format!("{service:?}")), "{reason}");
    }
    assert_eq!(echo.started.load(Ordering::SeqCst), 0);
    log.says("which may not use the service Raft").await;
    // The connection serves what is allowed.
    transport.call(server.local_address(), call(Service::Metadata, "", vec![])).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_of_another_role_is_not_talked_to() {
    let cluster = Cluster::new();
    let echo = Arc::new(Echo::default());
    let transport = cluster.transport(Role::Mount);
    // A mount's certificate does not make a server at all; a chunk server is no metadata server.
    for role in [Role::Chunk, Role::Mount] {
        let server = cluster.serve(role, echo.clone());
        let reason = identity_reason(transport.call(server.local_address(), call(Service::Metadata, "", vec![])).await);
        assert!(reason.contains("role") || reason.contains("TLS"), "{reason}");
    }
    assert_eq!(echo.started.load(Ordering::SeqCst), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_certificate_is_refused() {
    let log = Log::capture();
    let (cluster, echo, server) = echoing(Role::Metadata);
    let files = cluster.authority.issue_into(cluster.folder.path(), Role::Mount, "old").unwrap();
    let validity = Validity { from_s: -7200, until_s: -3600 };
    let expired = cluster.authority.issue_for(Role::Mount, "old", validity).unwrap();
    expired.write(&files.certificate, &files.key).unwrap();
    let identity = Identity::load(&files).unwrap();
    let transport = QuicTransport::with_tuning(&identity, tuning()).unwrap();
    let reason = identity_reason(transport.call(server.local_address(), call(Service::Metadata, "", vec![])).await);
    assert!(reason.contains("expired") && reason.contains("clocks"), "{reason}");
    log.says("expired").await;

    // The other way round: a server's certificate has expired.
    let expired = cluster.authority.issue_for(Role::Metadata, "old", validity).unwrap();
    expired.write(&files.certificate, &files.key).unwrap();
    let old = QuicServer::serve_with(local(0), &Identity::load(&files).unwrap(), echo.clone(), tuning()).unwrap();
    let transport = cluster.transport(Role::Mount);
    let reason = identity_reason(transport.call(old.local_address(), call(Service::Metadata, "", vec![])).await);
    assert!(reason.contains("expired"), "{reason}");
    assert_eq!(echo.started.load(Ordering::SeqCst), 0);
}

#[test]
fn files_that_do_not_fit_are_refused_with_their_names() {
    let cluster = Cluster::new();
    let files = cluster.authority.issue_into(cluster.folder.path(), Role::Chunk, "chunk1").unwrap();
    assert_eq!(Identity::load(&files).unwrap().peer().name, "chunk1");

    let mut wrong = files.clone();
    wrong.key = cluster.authority.issue_into(cluster.folder.path(), Role::Chunk, "chunk2").unwrap().key;
    let error = Identity::load(&wrong).unwrap_err().to_string();
    assert!(error.contains("chunk1.pem") && error.contains("key"), "{error}");

    wrong.key = files.ca.clone();
    let error = Identity::load(&wrong).unwrap_err().to_string();
    assert!(error.contains("ca.pem") && error.contains("private key"), "{error}");

    wrong.key = "/nonexistent/key".into();
    let error = Identity::load(&wrong).unwrap_err().to_string();
    assert!(error.contains("/nonexistent/key") && error.contains("cairnctl"), "{error}");
}

#[test]
fn an_authority_is_written_loaded_and_issues_again() {
    let cluster = Cluster::new();
    let (certificate, key) = (cluster.folder.path().join("ca.pem"), cluster.folder.path().join("ca.key"));
    cluster.authority.write(&certificate, &key).unwrap();
    assert_eq!(std::fs::metadata(&key).unwrap().permissions().mode() & 0o777, 0o600);
    let loaded = ClusterAuthority::load(&certificate, &key).unwrap();
    assert_eq!(loaded.cluster(), cluster.authority.cluster());
    let files = loaded.issue_into(cluster.folder.path(), Role::Admin, "root").unwrap();
    let identity = Identity::load(&files).unwrap();
    assert_eq!((identity.peer().role, identity.peer().cluster), (Role::Admin, loaded.cluster()));
}

/// One authority follows another: members know both before the new one signs anything.
#[tokio::test(flavor = "multi_thread")]
async fn every_authority_of_the_cluster_is_trusted() {
    let cluster = Cluster::new();
    let next = ClusterAuthority::generate(cluster.authority.cluster()).unwrap();
    let foreign = Cluster::new();
    let both =
        [foreign.authority.certificate_pem(), cluster.authority.certificate_pem(), next.certificate_pem()].concat();
    let member = |authority: &ClusterAuthority, role, name: &str| {
        let files = authority.issue_into(&cluster.folder.path().join(name), role, name).unwrap();
        std::fs::write(&files.ca, &both).unwrap();
        Identity::load(&files).unwrap()
    };
    let echo = Arc::new(Echo::default());
    let (old, new) = (&cluster.authority, &next);
    for (server, client, name) in [(old, new, "a"), (new, old, "b"), (new, new, "c")] {
        let identity = member(server, Role::Metadata, name);
        let serving = QuicServer::serve_with(local(0), &identity, echo.clone(), tuning()).unwrap();
        let own = member(client, Role::Mount, &format!("mount-{name}"));
        let transport = QuicTransport::with_tuning(&own, tuning()).unwrap();
        transport.call(serving.local_address(), call(Service::Metadata, "", vec![])).await.unwrap();
        // Both know when the other's certificate ends.
        let until = |peer: &Identity, role, name: &str| peer.peers().until_s(role, name).expect("it has connected");
        let ten_years = until(&own, Role::Metadata, name).min(until(&identity, Role::Mount, &format!("mount-{name}")));
        let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_secs() as i64;
        assert!((ten_years - now - 3650 * 86_400).abs() < 3600, "{ten_years}");
        assert_eq!(own.ends().warning(now), None);
    }

    // The authority of another cluster in the same file is not trusted.
    let stranger = foreign.authority.issue_into(&foreign.folder.path().join("x"), Role::Mount, "x").unwrap();
    let transport = QuicTransport::with_tuning(&Identity::load(&stranger).unwrap(), tuning()).unwrap();
    let server = QuicServer::serve_with(local(0), &member(old, Role::Metadata, "d"), echo.clone(), tuning()).unwrap();
    identity_reason(transport.call(server.local_address(), call(Service::Metadata, "", vec![])).await);
}

#[test]
fn an_authority_is_found_by_its_key_among_others() {
    let cluster = Cluster::new();
    let next = ClusterAuthority::generate(cluster.authority.cluster()).unwrap();
    let (certificate, key) = (cluster.folder.path().join("ca.pem"), cluster.folder.path().join("ca.key"));
    next.write(&certificate, &key).unwrap();
    let both = [cluster.authority.certificate_pem(), next.certificate_pem()].concat();
    std::fs::write(&certificate, &both).unwrap();
    let loaded = ClusterAuthority::load(&certificate, &key).unwrap();
    let files = loaded.issue_into(&cluster.folder.path().join("member"), Role::Admin, "root").unwrap();
    assert_eq!(std::fs::read_to_string(&files.ca).unwrap(), both, "a new member trusts both");
    // Signed by the one whose key it is: without the other, it is still the authority.
    std::fs::write(&files.ca, next.certificate_pem()).unwrap();
    let identity = Identity::load(&files).unwrap();
    assert!(identity.ends().authority().is_some(), "its authority is known");
    std::fs::write(&certificate, cluster.authority.certificate_pem()).unwrap();
    let error = ClusterAuthority::load(&certificate, &key).err().unwrap().to_string();
    assert!(error.contains("ca.pem") && error.contains("ca.key"), "{error}");
}

#[test]
fn a_key_that_everybody_can_read_is_refused_with_the_command_that_mends_it() {
    let cluster = Cluster::new();
    let files = cluster.authority.issue_into(cluster.folder.path(), Role::Mount, "laptop").unwrap();
    for (mode, is_refused) in [(0o644, true), (0o640, false), (0o600, false)] {
        std::fs::set_permissions(&files.key, std::fs::Permissions::from_mode(mode)).unwrap();
        let error = Identity::load(&files).err().map(|error| error.to_string());
        assert_eq!(error.is_some(), is_refused, "{mode:o}: {error:?}");
        let mend = format!("chmod 600 {}", files.key.display());
        assert!(error.is_none_or(|error| error.contains(&mend)));
    }
}

/// Also where it is connected already. On one thread, the server sees the revocation before the next request.
#[tokio::test]
async fn a_revoked_certificate_is_refused_at_once() {
    let cluster = Cluster::new();
    let served = cluster.identity(Role::Metadata, "meta1");
    let server = QuicServer::serve_with(local(0), &served, Arc::new(Echo::default()), tuning()).unwrap();
    let clients = ["stolen", "other"]
        .map(|name| QuicTransport::with_tuning(&cluster.identity(Role::Mount, name), tuning()).unwrap());
    let ask = |client: usize| clients[client].call(server.local_address(), call(Service::Metadata, "", vec![]));
    for client in [0, 1] {
        ask(client).await.expect("admitted");
    }
    let revoked = Revocation::now(Role::Mount, "stolen".into(), SystemClock.wall().seconds);
    served.gate().install(Arc::new(AccessList::new(
        1,
        RecordPolicy::NotRecorded,
        vec![AccessEntry::Revocation(revoked)],
    )));
    let reason = identity_reason(ask(0).await);
    assert!(reason.contains("revoked"), "{reason}");
    ask(1).await.expect("still admitted");
}

/// Lets guests in.
#[derive(Default)]
struct Welcoming(Echo);

#[async_trait]
impl RequestHandler for Welcoming {
    async fn handle(&self, peer: Arc<PeerIdentity>, incoming: Incoming) -> Result<Answer, ServiceError> {
        self.0.handle(peer, incoming).await
    }

    fn admits_guests(&self) -> bool {
        true
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guest_knows_the_cluster_by_its_authority_and_may_ask_to_join_only() {
    let (ours, theirs) = (Cluster::new(), Cluster::new());
    let welcoming = Arc::new(Welcoming::default());
    let server = ours.serve(Role::Metadata, welcoming.clone());
    let guest = |cluster: &Cluster| {
        let authority = CertificateDer::from_pem_slice(cluster.authority.certificate_pem().as_bytes()).unwrap();
        let tls = guest_config(AuthorityPin::of(&authority)).unwrap();
        QuicTransport::with_tls(ours.authority.cluster(), tls, tuning()).unwrap()
    };
    let deceived = guest(&theirs).call(server.local_address(), call(Service::Joining, "", vec![])).await;
    assert!(identity_reason(deceived).contains("another cluster"));
    assert_eq!(welcoming.0.started.load(Ordering::SeqCst), 0, "nothing was told to a stranger");

    let transport = guest(&ours);
    transport.call(server.local_address(), call(Service::Joining, "", vec![])).await.unwrap();
    for service in [Service::Metadata, Service::ChunkControl, Service::Admin, Service::Raft] {
        let error = transport.call(server.local_address(), call(service, "", vec![])).await.unwrap_err();
        assert!(matches!(&error, TransportError::Refused { error: ServiceError::Forbidden { .. }, .. }), "{error}");
    }
    assert_eq!(welcoming.0.started.load(Ordering::SeqCst), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn members_of_a_delegated_authority_are_members() {
    let cluster = Cluster::new();
    let [certificate, key] = ["joining.pem", "joining.key"].map(|name| cluster.folder.path().join(name));
    cluster.authority.delegate().unwrap().write(&certificate, &key).unwrap();
    let joining = ClusterAuthority::load(&certificate, &key).unwrap();
    // A server and a mount, each with a key that it has made itself.
    let identity = |role, name: &str| {
        // For `ca.pem`, and as the place of the files.
        let files = cluster.authority.issue_into(cluster.folder.path(), role, name).unwrap();
        let own = MemberKey::generate().unwrap();
        std::fs::write(&files.certificate, joining.issue_to(role, name, &own.public()).unwrap()).unwrap();
        own.write(&files.key).unwrap();
        Identity::load(&files).unwrap()
    };
    let (server, client) = (identity(Role::Metadata, "server"), identity(Role::Mount, "client"));
    let server = QuicServer::serve_with(local(0), &server, Arc::new(Echo::default()), tuning()).unwrap();
    for transport in [QuicTransport::with_tuning(&client, tuning()).unwrap(), cluster.transport(Role::Mount)] {
        transport.call(server.local_address(), call(Service::Metadata, "", vec![])).await.unwrap();
    }
    assert!(joining.issue_to(Role::Chunk, "c", b"no key").is_err());
}

/// The cluster's authority is followed by another one: first it is trusted everywhere, then it signs, then the old one
/// goes. No program stops, and at no time is anybody refused who belongs to the cluster.
#[tokio::test(flavor = "multi_thread")]
async fn authorities_change_while_programs_run() {
    const LOOK: Duration = Duration::from_millis(10);
    let cluster = Cluster::new();
    let next = ClusterAuthority::generate(cluster.authority.cluster()).unwrap();
    let folder = |name: &str| {
        let folder = cluster.folder.path().join(name);
        std::fs::create_dir(&folder).unwrap();
        folder
    };
    let (at_server, at_client) = (folder("server"), folder("client"));
    let server_files = cluster.authority.issue_into(&at_server, Role::Metadata, "server").unwrap();
    let client_files = cluster.authority.issue_into(&at_client, Role::Mount, "client").unwrap();
    let (server, client) = (Identity::load(&server_files).unwrap(), Identity::load(&client_files).unwrap());
    cairn_runtime::task::spawn(server.clone().follow(LOOK));
    cairn_runtime::task::spawn(client.clone().follow(LOOK));
    let serving = QuicServer::serve_with(local(0), &server, Arc::new(Echo::default()), tuning()).unwrap();
    // A new transport performs a new handshake, which uses the current identity.
    let works = async || {
        let transport = QuicTransport::with_tuning(&client, tuning()).unwrap();
        transport.call(serving.local_address(), call(Service::Metadata, "", vec![])).await
    };
    works().await.unwrap();

    let both = [next.certificate_pem(), cluster.authority.certificate_pem()].concat();
    for (files, identity) in [(&server_files, &server), (&client_files, &client)] {
        std::fs::write(&files.ca, &both).unwrap();
        eventually("both authorities are trusted", || identity.trusted().len() == 2).await;
        works().await.unwrap();
    }
    for (identity, files, role) in [(&client, &client_files, Role::Mount), (&server, &server_files, Role::Metadata)] {
        let short = Validity { from_s: -100, until_s: 86_400 };
        let issued = next.issue_for(role, &identity.peer().name, short).unwrap();
        // The certificate fits no key until both files are there: what was before stays in use.
        std::fs::write(&files.certificate, &issued.certificate_pem).unwrap();
        tokio::time::sleep(5 * LOOK).await;
        works().await.unwrap();
        let before = identity.ends();
        std::fs::write(&files.key, &issued.key_pem).unwrap();
        let is_new = || format!("{:?}", identity.ends()) != format!("{before:?}");
        eventually("the new certificate is in use", is_new).await;
        works().await.unwrap();
    }
    for (files, identity) in [(&server_files, &server), (&client_files, &client)] {
        std::fs::write(&files.ca, next.certificate_pem()).unwrap();
        eventually("the old authority is gone", || identity.trusted().len() == 1).await;
        works().await.unwrap();
    }
    let stranger = Identity::load(&cluster.authority.issue_into(&folder("old"), Role::Mount, "old").unwrap()).unwrap();
    let transport = QuicTransport::with_tuning(&stranger, tuning()).unwrap();
    let reason = identity_reason(transport.call(serving.local_address(), call(Service::Metadata, "", vec![])).await);
    assert!(reason.contains("certificate") || reason.contains("cluster"), "{reason}");
}
