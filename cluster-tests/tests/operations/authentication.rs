//! Every server refuses a client without a certificate, with one of another cluster, or of a role that may not
//! use the service, and says why; the programs show the reason.

use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, program, said, write_config};
use cairn_net::identity::{ClusterAuthority, Identity, client_config_without_certificate};
use cairn_net::transport::quic::{QuicTransport, Tuning};
use cairn_net::transport::{Call, Transport, TransportError};
use cairn_proto::ids::{ClusterId, RequestId};
use cairn_proto::protocol::{Role, Service, ServiceError};
use cairn_runtime::config::{IdentityFiles, NodeConfig};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

const SERVICES: [Service; 5] =
    [Service::Metadata, Service::ChunkControl, Service::Admin, Service::Raft, Service::Chunk];
const ROLES: [Role; 4] = [Role::Metadata, Role::Chunk, Role::Mount, Role::Admin];

/// Returns the addresses of the servers that offer a service.
fn offering(cluster: &DevCluster, service: Service) -> Vec<SocketAddr> {
    // The administrators' service lives on the metadata servers.
    let is_chunk = service.server_role() == Some(Role::Chunk);
    let names = if is_chunk { cluster.chunk_servers() } else { cluster.metadata_servers() };
    names.iter().map(|name| cluster.settings(name).listen().expect("address")).collect()
}

fn issue(cluster: &DevCluster, authority: &ClusterAuthority, role: Role, name: &str) -> IdentityFiles {
    authority.issue_into(&cluster.outside().join(authority.cluster().to_string()), role, name).expect("identity")
}

async fn ask(transport: &QuicTransport, address: SocketAddr, service: Service) -> Result<(), TransportError> {
    let call = Call {
        service,
        request: RequestId::random(),
        timeout: Duration::from_secs(60),
        // This is not a valid message of any service, so an authorized caller gets a decoding error.
        header: vec![0xff; 16].into(),
        payload: Vec::new(),
    };
    transport.call(address, call).await.map(|_| ())
}

/// These timeouts only detect a hang.
fn patient() -> Tuning {
    let bound = Duration::from_secs(30);
    Tuning { connect_timeout: bound, idle_timeout: bound, ..Tuning::default() }
}

pub(crate) fn transport(files: &IdentityFiles) -> QuicTransport {
    QuicTransport::with_tuning(&Identity::load(files).expect("identity"), patient()).expect("transport")
}

/// Checks that the client's identity is refused by every server, for a reason that contains this text.
async fn assert_refused_everywhere(cluster: &DevCluster, what: &str, client: &QuicTransport, reason: &str) {
    for service in [Service::Metadata, Service::Chunk] {
        for address in offering(cluster, service) {
            let refusal = ask(client, address, service).await.expect_err(what);
            eprintln!("{what}: {refusal}");
            assert!(matches!(refusal, TransportError::Identity { .. }), "{refusal}");
            assert!(refusal.to_string().contains(reason), "{refusal}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_certificates_and_roles_are_refused_with_the_reason() {
    let cluster = DevCluster::start();
    let authority = cluster.authority();
    let ca = CertificateDer::from_pem_slice(authority.certificate_pem().as_bytes()).expect("PEM");
    let with_tls = |tls| QuicTransport::with_tls(authority.cluster(), tls, patient()).expect("transport");

    let nobody = with_tls(client_config_without_certificate(&ca).expect("TLS"));
    assert_refused_everywhere(&cluster, "no certificate", &nobody, "certificate").await;

    // Of another cluster: neither side takes the other for its own.
    let foreign = ClusterAuthority::generate(ClusterId::random()).expect("authority");
    let stolen_name = ClusterAuthority::generate(authority.cluster()).expect("authority");
    for other in [&foreign, &stolen_name] {
        let client = transport(&issue(&cluster, other, Role::Mount, "mount1"));
        assert_refused_everywhere(&cluster, "another cluster", &client, "").await;
    }

    // Trusting the right authority, but with a certificate of the other: the server must refuse.
    let mixed = with_tls(mixed_client(&ca, &issue(&cluster, &foreign, Role::Mount, "mount1")));
    assert_refused_everywhere(&cluster, "another cluster's certificate", &mixed, "").await;

    // A role that may not, for every role and service.
    for role in ROLES {
        let transport = transport(&issue(&cluster, &authority, role, &format!("tester-{}", role.as_str())));
        for service in SERVICES {
            for address in offering(&cluster, service) {
                let answer = ask(&transport, address, service).await.expect_err("the message is none");
                let forbidden =
                    matches!(&answer, TransportError::Refused { error: ServiceError::Forbidden { .. }, .. });
                assert_eq!(forbidden, !service.admits(role), "{} to {service:?}: {answer}", role.as_str());
                if forbidden {
                    let text = answer.to_string();
                    assert!(text.contains(role.as_str()), "the reason names the role: {text}");
                }
            }
        }
    }
    cluster.wait_healthy();
}

#[test]
fn programs_say_why_they_are_refused() {
    let cluster = DevCluster::start();
    let (own, foreign) = (cluster.authority(), ClusterAuthority::generate(ClusterId::random()).expect("authority"));
    let point = cluster.outside().join("point");
    std::fs::create_dir(&point).expect("mkdir");
    let (status, mount) = (("cairnctl", "admin", "status"), ("cairn-mount", "mount1", point.to_str().expect("UTF-8")));
    for ((executable, configured, argument), authority, role, name, reasons) in [
        (status, &foreign, Role::Admin, "admin", &["certificate"][..]),
        (status, &own, Role::Mount, "mount7", &["mount", "refused"]),
        (mount, &foreign, Role::Mount, "mount1", &["certificate"]),
        (mount, &own, Role::Admin, "admin2", &["admin"]),
    ] {
        let identity = issue(&cluster, authority, role, name);
        let config = cluster.outside().join(format!("{configured}-disguised.toml"));
        write_config(&config, &NodeConfig { identity, metrics: None, ..cluster.settings(configured) });
        let mut command = Command::new("timeout");
        let (code, text) = said(command.arg("60").arg(program(executable)).arg(argument).arg("--config").arg(config));
        eprintln!("{executable} with the certificate {name}: {text}");
        assert!(code != 0 && reasons.iter().all(|reason| text.contains(reason)), "{text}");
    }
}

fn mixed_client(ca: &CertificateDer<'static>, files: &IdentityFiles) -> rustls::ClientConfig {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(ca.clone()).expect("authority");
    let certificate = CertificateDer::from_pem_file(&files.certificate).expect("certificate");
    let key = PrivateKeyDer::from_pem_file(&files.key).expect("key");
    let provider = std::sync::Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let mut config = rustls::ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("TLS 1.3")
        .with_root_certificates(roots)
        .with_client_auth_cert(vec![certificate], key)
        .expect("certificate and key fit");
    config.alpn_protocols = vec![cairn_proto::protocol::PROTOCOL.to_string().into_bytes()];
    config
}
