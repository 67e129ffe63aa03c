//! Wire versions: two programs speak the newest that both know, and a message that the other is too old for
//! never leaves.

use std::sync::atomic::Ordering;

use crate::support::{call, echoing, tuning};
use cairn_net::identity::client_config;
use cairn_net::transport::quic::QuicTransport;
use cairn_net::transport::{Transport, TransportError};
use cairn_proto::protocol::{Role, Service, WireVersion};

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_the_peer_is_too_old_for_is_not_sent() {
    let (cluster, handler, server) = echoing(Role::Metadata);
    let mut new = call(Service::Metadata, "new", vec![]);
    new.version = WireVersion::V2;
    cluster.transport(Role::Mount).call(server.local_address(), new.clone()).await.expect("both speak cairn/2");

    // A connection between this program and one of the first release.
    let mut tls = client_config(&cluster.identity(Role::Mount, "old")).unwrap();
    tls.alpn_protocols = vec![WireVersion::V1.alpn().to_vec()];
    let old = QuicTransport::with_tls(cluster.authority.cluster(), tls, tuning()).unwrap();
    let error = old.call(server.local_address(), new).await.expect_err("must not be sent");
    assert!(matches!(error, TransportError::TooOld { speaks: WireVersion::V1, needs: WireVersion::V2, .. }), "{error}");
    assert_eq!(handler.started.load(Ordering::SeqCst), 1, "the server saw the first call only");
    old.call(server.local_address(), call(Service::Metadata, "known", vec![])).await.expect("cairn/1 goes on");
}
