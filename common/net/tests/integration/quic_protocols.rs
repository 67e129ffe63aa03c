//! Programs that speak different protocols exchange no request, and each side names both releases.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use cairn_net::identity::{client_config, server_config};
use cairn_net::transport::quic::{QuicServer, QuicTransport};
use cairn_net::transport::{Answer, Incoming, PeerIdentity, RequestHandler, Transport, TransportError, ask};
use cairn_proto::protocol::admin::{AdminReply, AdminRequest};
use cairn_proto::protocol::{PROTOCOL, Protocol, RELEASE, Role, Service, ServiceError};
use cairn_proto::typed;
use parking_lot::Mutex;
use quinn::crypto::rustls::QuicServerConfig;

use crate::support::{Cluster, Echo, LIMIT, call, local, tuning};

const EARLIER: Protocol = Protocol(PROTOCOL.0 - 1);
const LATER: Protocol = Protocol(PROTOCOL.0 + 1);

/// Returns the names that the programs of a protocol offer.
fn names(newest: Protocol) -> Vec<Vec<u8>> {
    (1..=newest.0).rev().map(|number| format!("cairn/{number}").into_bytes()).collect()
}

fn assert_names(error: &TransportError, own: &str, peer: &str) {
    assert!(matches!(error, TransportError::OtherProtocol { .. }), "{error}");
    let both = format!("the {own} runs Cairn {RELEASE} ({PROTOCOL}), but the {peer}");
    assert!(error.to_string().contains(&both) && error.to_string().contains("; upgrade the older"), "{error}");
}

#[tokio::test]
async fn a_server_refuses_and_lists_callers_of_earlier_and_later_protocols() {
    let (cluster, echo) = (Cluster::new(), Arc::new(Echo::default()));
    let served = cluster.identity(Role::Metadata, "server");
    let server = QuicServer::serve_with(local(0), &served, echo.clone(), tuning()).unwrap();
    let chunk = cluster.identity(Role::Chunk, "c");
    for protocol in [Protocol(1), EARLIER, LATER] {
        let mut tls = client_config(&chunk).unwrap();
        tls.alpn_protocols = names(protocol);
        // The caller is a bare connection, so that the server's own words arrive.
        let mut endpoint = quinn::Endpoint::client(local(0)).unwrap();
        let crypto = quinn::crypto::rustls::QuicClientConfig::try_from(tls).unwrap();
        endpoint.set_default_client_config(quinn::ClientConfig::new(Arc::new(crypto)));
        let name = cairn_net::identity::server_name(Role::Metadata, cluster.authority.cluster());
        let connection = endpoint.connect(server.local_address(), &name).unwrap().await.unwrap();
        let quinn::ConnectionError::ApplicationClosed(close) = connection.closed().await else { panic!() };
        let expected = format!(
            "incompatible releases: the server runs Cairn {RELEASE} ({PROTOCOL}), but the caller speaks cairn/{0}, the \
             protocol of Cairn 0.{0}.0; upgrade",
            protocol.0
        );
        assert!(close.reason.starts_with(expected.as_bytes()), "{close}");
        assert_eq!(close.error_code.into_inner(), 2, "released programs print the reason for this code");
        let [peer] = &served.known().refused_peers()[..] else { panic!("one peer") };
        assert_eq!((peer.address, peer.protocol), (local(0).ip(), protocol));
        assert_eq!(peer.certificate, Some((Role::Chunk, "c".to_owned())));
    }

    let mut tls = client_config(&chunk).unwrap();
    tls.alpn_protocols = names(LATER);
    let later = QuicTransport::with_tls(cluster.authority.cluster(), tls, tuning()).unwrap();
    for _ in 0..2 {
        let error = later.call(server.local_address(), call(Service::ChunkControl, "", vec![])).await.unwrap_err();
        assert_names(&error, "server", &format!("caller speaks {LATER}"));
    }
    assert_eq!(echo.started.load(Ordering::SeqCst), 0);

    let upgraded = QuicTransport::with_tuning(&chunk, tuning()).unwrap();
    upgraded.call(server.local_address(), call(Service::ChunkControl, "", vec![])).await.unwrap();
    assert_eq!(served.known().refused_peers(), []);
}

#[tokio::test]
async fn a_caller_sends_nothing_to_a_server_of_another_protocol() {
    let cluster = Cluster::new();
    let caller = cluster.identity(Role::Metadata, "new");
    let earlier = format!("server speaks {EARLIER}, the protocol of Cairn 0.{}.0", EARLIER.0);
    for (offered, words) in [(names(EARLIER), &*earlier), (vec![b"h3".to_vec()], "server speaks another protocol")] {
        let mut tls = server_config(&cluster.identity(Role::Metadata, "old"), false).unwrap();
        tls.alpn_protocols = offered;
        let config = quinn::ServerConfig::with_crypto(Arc::new(QuicServerConfig::try_from(tls).unwrap()));
        let server = quinn::Endpoint::server(config, local(0)).unwrap();
        let transport = QuicTransport::with_tuning(&caller, tuning()).unwrap();
        let gets_a_request = async {
            let Ok(connection) = server.accept().await.unwrap().await else { return false };
            connection.accept_bi().await.is_ok()
        };
        let calling = transport.call(server.local_addr().unwrap(), call(Service::Raft, "", vec![]));
        let (result, has_request) = tokio::join!(calling, gets_a_request);
        let error = result.unwrap_err();
        assert_names(&error, "caller", words);
        assert_eq!(matches!(error, TransportError::OtherProtocol { is_earlier: true, .. }), words == earlier);
        assert!(!has_request);
    }
    let [peer] = &caller.known().refused_peers()[..] else { panic!("one peer") };
    assert_eq!((&peer.certificate, peer.protocol), (&Some((Role::Metadata, "old".to_owned())), EARLIER));
}

/// Decodes each request, and records the port from which it came.
#[derive(Default)]
struct Decoding(Mutex<Vec<u16>>);

#[async_trait::async_trait]
impl RequestHandler for Decoding {
    async fn handle(&self, _: Arc<PeerIdentity>, incoming: Incoming) -> Result<Answer, ServiceError> {
        self.0.lock().extend(incoming.from.map(|from| from.port()));
        incoming.message::<AdminRequest>()?;
        Answer::message(&AdminReply::Done)
    }
}

#[tokio::test]
async fn an_unknown_request_gets_one_error_and_its_connection_survives() {
    let (cluster, handler) = (Cluster::new(), Arc::new(Decoding::default()));
    let (server, transport) = (cluster.serve(Role::Metadata, handler.clone()), cluster.transport(Role::Admin));
    let mut unknown = call(Service::Admin, "", vec![]);
    unknown.header = vec![250].into();
    let error = transport.call(server.local_address(), unknown).await.unwrap_err();
    let TransportError::Refused { error: ServiceError::Invalid { reason }, .. } = &error else { panic!("{error}") };
    assert!(reason.contains(RELEASE) && reason.contains("upgrade the servers first"), "{reason}");
    ask(&transport, server.local_address(), LIMIT, &typed!(AdminRequest::RequireKeyRecords)).await.unwrap();
    let ports = handler.0.lock().clone();
    assert_eq!(ports, [ports[0]; 2], "each request was sent once, on the same connection");
}
