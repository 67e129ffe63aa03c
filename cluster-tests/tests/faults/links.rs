//! Links as people have them, in a network of the test's own.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use cairn_cluster_tests::harness::{NEAR, ip, own_network};
use cairn_net::identity::{ClusterAuthority, Identity};
use cairn_net::transport::quic::{QuicServer, QuicTransport};
use cairn_net::transport::{Answer, Call, Incoming, PeerIdentity, RequestHandler, Transport};
use cairn_proto::ids::{ClusterId, RequestId};
use cairn_proto::protocol::{Role, Service, ServiceError};
use tokio::sync::Notify;

/// The response follows the change of address by this long: more than the client needs to notice its new address, less
/// than a silent connection lives.
const WORK: Duration = Duration::from_millis(1350);

/// Holds the request "under way" until the client's address has changed.
#[derive(Default)]
struct Works {
    arrived: Notify,
    moved: Notify,
}

#[async_trait]
impl RequestHandler for Works {
    async fn handle(&self, _: Arc<PeerIdentity>, incoming: Incoming) -> Result<Answer, ServiceError> {
        if incoming.header == "under way" {
            self.arrived.notify_one();
            self.moved.notified().await;
            tokio::time::sleep(WORK).await;
        }
        Ok(Answer { header: incoming.header, payload: Vec::new() })
    }
}

/// The server's machine is reached from this address of the client's.
fn reach_from(client: &str) {
    ip(&format!("address add {client}/32 dev lo"));
    ip(&format!("route replace local {NEAR} dev lo table local src {client}"));
}

#[test]
fn a_request_under_way_survives_a_new_address() {
    own_network();
    ip(&format!("address add {NEAR}/32 dev lo"));
    reach_from("192.0.2.2");
    let folder = tempfile::tempdir().expect("folder");
    let authority = ClusterAuthority::generate(ClusterId::random()).expect("authority");
    let identity = |role, name| {
        let files = authority.issue_into(folder.path(), role, name).expect("certificate");
        Identity::load(&files).expect("identity")
    };
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("runtime");
    runtime.block_on(async {
        let works = Arc::new(Works::default());
        let server = QuicServer::serve((NEAR, 0).into(), &identity(Role::Metadata, "meta1"), works.clone());
        let server = server.expect("serves");
        let transport = QuicTransport::new(&identity(Role::Mount, "mount1")).expect("transport");
        let call = |address: SocketAddr, word: &'static str| {
            let (service, request, timeout) = (Service::Metadata, RequestId::random(), Duration::from_secs(60));
            let (header, payload) = (Bytes::from_static(word.as_bytes()), Vec::new());
            transport.call(address, Call { service, request, timeout, header, payload })
        };
        call(server.local_address(), "connects").await.expect("an answer");
        let moves = async {
            tokio::time::timeout(Duration::from_secs(60), works.arrived.notified()).await.expect("the request arrives");
            reach_from("192.0.2.3");
            ip("address del 192.0.2.2/32 dev lo");
            works.moved.notify_one();
        };
        let (answer, ()) = tokio::join!(call(server.local_address(), "under way"), moves);
        assert_eq!(&answer.expect("the connection survives").header[..], b"under way");
        server.shutdown(Duration::from_secs(1)).await;
    });
}
