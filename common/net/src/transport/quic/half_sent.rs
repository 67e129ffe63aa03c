//! Tests a real server against a peer that sends many incomplete requests at once.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ClientConfig, Endpoint, TransportConfig};

use super::{QuicServer, QuicTransport, Tuning};
use crate::identity::{ClusterAuthority, Identity, client_config, server_name};
use crate::transport::frame::RequestFrame;
use crate::transport::{Answer, Call, Incoming, PeerIdentity, RequestHandler, Transport};
use cairn_proto::ids::{ClusterId, RequestId};
use cairn_proto::limits::MAX_PAYLOAD_BYTES;
use cairn_proto::protocol::{Role, Service, ServiceError};
use cairn_runtime::machine::Machine;

/// Without a budget, this many requests would occupy about 750 MiB.
const REQUESTS: usize = 48;
/// The upper bound on the bytes sent: the peer's budget, one connection window, and the data in flight.
const MOST_TAKEN: usize = 220 << 20;
/// The number of bytes that the peer must always be able to send.
const LEAST_TAKEN: usize = 64 << 20;
/// This timeout only turns a hang into a test failure.
const LIMIT: Duration = Duration::from_secs(60);

struct Echo;

#[async_trait]
impl RequestHandler for Echo {
    async fn handle(&self, _: Arc<PeerIdentity>, incoming: Incoming) -> Result<Answer, ServiceError> {
        Ok(Answer { header: incoming.header, payload: Vec::new() })
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn half_sent_requests_take_a_peers_share_and_no_more() {
    let folder = tempfile::tempdir().unwrap();
    let authority = ClusterAuthority::generate(ClusterId::random()).unwrap();
    let identity = |role, name| Identity::load(&authority.issue_into(folder.path(), role, name).unwrap()).unwrap();
    let tuning = Tuning { connect_timeout: LIMIT, idle_timeout: LIMIT, machine: Machine::SMALL, ..Tuning::default() };
    let (address, served) = ("127.0.0.1:0".parse().unwrap(), identity(Role::Chunk, "chunk1"));
    let server = QuicServer::serve_with(address, &served, Arc::new(Echo), tuning.clone()).unwrap();

    let tls = QuicClientConfig::try_from(client_config(&identity(Role::Mount, "greedy")).unwrap()).unwrap();
    let (mut config, mut transport) = (ClientConfig::new(Arc::new(tls)), TransportConfig::default());
    transport.keep_alive_interval(Some(Duration::from_millis(300)));
    config.transport_config(Arc::new(transport));
    let endpoint = Endpoint::client("127.0.0.1:0".parse().unwrap()).unwrap();
    let name = server_name(Role::Chunk, authority.cluster());
    let greedy = endpoint.connect_with(config, server.local_address(), &name).unwrap().await.unwrap();
    let sent = Arc::new(AtomicUsize::new(0));
    let frame = RequestFrame {
        service: Service::Chunk,
        header_bytes: 1,
        payload_bytes: MAX_PAYLOAD_BYTES,
        timeout: LIMIT,
        request: RequestId(7),
    };
    let mut senders = Vec::new();
    for _ in 0..REQUESTS {
        let (mut stream, answer) = greedy.open_bi().await.unwrap();
        let (sent, fixed) = (sent.clone(), frame.encode().unwrap());
        senders.push(cairn_runtime::task::spawn(async move {
            stream.write_all(&fixed).await.unwrap();
            let piece = vec![7; 1 << 20];
            for _ in 0..15 {
                stream.write_all(&piece).await.unwrap();
                sent.fetch_add(piece.len(), Ordering::Relaxed);
            }
            std::future::pending::<()>().await;
            drop(answer);
        }));
    }
    let taken = async {
        while sent.load(Ordering::Relaxed) < LEAST_TAKEN {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(LIMIT, taken).await.expect("the server takes the peer's share");
    let mut before = usize::MAX;
    while before != sent.load(Ordering::Relaxed) {
        before = sent.load(Ordering::Relaxed);
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    assert!(before < MOST_TAKEN, "{} MiB were taken", before >> 20);

    let modest = QuicTransport::with_tuning(&identity(Role::Mount, "modest"), tuning).unwrap();
    let (service, request, timeout) = (Service::Chunk, RequestId::random(), LIMIT);
    let (header, payload) = (vec![1].into(), vec![vec![0; MAX_PAYLOAD_BYTES].into()]);
    let call = Call { service, request, timeout, header, payload };
    modest.call(server.local_address(), call).await.expect("others have their own share");
    assert!(!senders.iter().any(|sender| sender.is_finished()), "the call waited until requests were given up");
}
