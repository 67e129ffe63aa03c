//! The short way, with a network beside it that only counts.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixSocket, UnixStream};

use super::listener::PENDING_TIMEOUT;
use super::socket::Namespace;
use super::test_network::{NAME, Network, address};
use super::*;
use crate::transport::{Answer, Call, Incoming, PeerIdentity, RequestHandler, Transport, TransportError};
use cairn_proto::ids::{ClusterId, RequestId};
use cairn_proto::protocol::{Role, Service, ServiceError};

const LARGE: usize = 3 << 20;

/// Answers with the data that came, or refuses.
struct Echo;

#[async_trait]
impl RequestHandler for Echo {
    async fn handle(&self, peer: Arc<PeerIdentity>, incoming: Incoming) -> Result<Answer, ServiceError> {
        assert_eq!((peer.role, &peer.name[..]), (Role::Mount, NAME));
        match &incoming.header[..] {
            b"refuse" => Err(ServiceError::BadSequence),
            _ => Ok(Answer { header: incoming.header, payload: vec![incoming.payload] }),
        }
    }
}

/// Also on a busy machine a server that is there is found.
fn patient(network: Arc<Network>) -> LocalTransport {
    LocalTransport::with_connector(network.transport(), Connector::unhurried(network.transport()))
}

fn call(service: Service, header: &'static [u8], bytes: usize) -> Call {
    let payload = vec![Bytes::from(vec![7; bytes / 2]), Bytes::from(vec![9; bytes - bytes / 2])];
    let (request, timeout) = (RequestId(1), Duration::from_secs(60));
    Call { service, request, timeout, header: header.into(), payload }
}

#[tokio::test]
async fn much_data_stays_on_this_machine() {
    let (network, server) = (Arc::new(Network::default()), address());
    let serving = serve(server, network.pending.clone(), Arc::new(Echo)).unwrap();
    let transport = Arc::new(patient(network.clone()));
    let many = (0..20).map(|_| {
        let transport = transport.clone();
        cairn_runtime::task::spawn(async move { transport.call(server, call(Service::Chunk, b"put", LARGE)).await })
    });
    for answer in futures::future::join_all(many).await {
        let answer = answer.unwrap().unwrap();
        assert_eq!(&answer.header[..], b"put");
        assert_eq!(answer.payload.concat(), [vec![7; LARGE / 2], vec![9; LARGE / 2]].concat());
    }
    let refused = transport.call(server, call(Service::Chunk, b"refuse", LARGE)).await;
    assert!(matches!(refused, Err(TransportError::Refused { error: ServiceError::BadSequence, .. })), "{refused:?}");
    assert_eq!(network.counts().1, 0);
    // Other services are not asked there, and few bytes are not worth it.
    transport.call(server, call(Service::Metadata, b"commit", LARGE)).await.unwrap();
    transport.call(server, call(Service::Chunk, b"put", 100)).await.unwrap();
    assert_eq!(network.counts().1, 2);
    drop(serving);
}

#[tokio::test]
async fn the_network_helps_out() {
    let (network, server) = (Arc::new(Network::default()), address());
    let transport = patient(network.clone());
    let put = || transport.call(server, call(Service::Chunk, b"put", LARGE));
    put().await.unwrap();
    assert_eq!(network.counts().1, 1, "nobody is here");
    let transport = patient(network.clone());
    let put = || transport.call(server, call(Service::Chunk, b"put", LARGE));
    let serving = serve(server, network.pending.clone(), Arc::new(Echo)).unwrap();
    put().await.unwrap();
    assert_eq!(network.counts().1, 1);
    drop(serving);
    tokio::task::yield_now().await;
    put().await.unwrap();
    assert_eq!(network.counts().1, 2, "the server has gone");
    let serving = serve(server, network.pending.clone(), Arc::new(Echo)).unwrap();
    drop(serving);
}

/// Other users' mounts are let go without an answer. They do not try again with each request.
#[tokio::test]
async fn who_is_not_served_takes_the_network() {
    let (network, server) = (Arc::new(Network::default()), address());
    let listener = UnixListener::bind(Socket::Requests.name(server)).unwrap();
    let refused = Arc::new(AtomicUsize::new(0));
    let count = refused.clone();
    cairn_runtime::task::spawn(async move {
        while listener.accept().await.is_ok() {
            count.fetch_add(1, Ordering::Relaxed);
        }
    });
    let transport = patient(network.clone());
    for _ in 0..3 {
        transport.call(server, call(Service::Chunk, b"put", LARGE)).await.unwrap();
    }
    assert_eq!((network.counts().1, refused.load(Ordering::Relaxed)), (3, 1));
}

/// The kernel connects to it all the same.
#[tokio::test(start_paused = true)]
async fn a_server_that_does_not_accept_holds_nobody_up() {
    let (network, server) = (Arc::new(Network::default()), address());
    let _listener = UnixListener::bind(Socket::Requests.name(server)).unwrap();
    let transport = LocalTransport::new(network.transport());
    let begun = tokio::time::Instant::now();
    for _ in 0..3 {
        transport.call(server, call(Service::Chunk, b"put", LARGE)).await.unwrap();
    }
    assert_eq!(network.counts().1, 3);
    assert!(begun.elapsed() < Duration::from_secs(5), "{:?}", begun.elapsed());
}

/// What is no request ends the connection, and no other one.
#[tokio::test]
async fn other_bytes_are_refused() {
    let (network, server) = (Arc::new(Network::default()), address());
    let _serving = serve(server, network.pending.clone(), Arc::new(Echo)).unwrap();
    let (mut stream, _) = Connector::unhurried(network.transport()).connect(server, Socket::Requests).await.unwrap();
    stream.write_all(&[0xff; 64]).await.unwrap();
    assert!(is_closed(&mut stream).await);
    let answer = patient(network).call(server, call(Service::Chunk, b"put", LARGE)).await;
    assert_eq!(answer.unwrap().payload.concat().len(), LARGE);
}

async fn is_closed(stream: &mut UnixStream) -> bool {
    let read = tokio::time::timeout(2 * PENDING_TIMEOUT, stream.read(&mut [0; 16])).await;
    matches!(read, Ok(Ok(0) | Err(_)))
}

/// Connects from a socket with a new name. Returns the connection, that name and the challenge.
async fn connect_by_hand(server: std::net::SocketAddr) -> (UnixStream, String, u128) {
    let (socket, name) = (UnixSocket::new_stream().unwrap(), format!("test/{}", rand::random::<u64>()));
    socket.bind(format!("\0{name}")).unwrap();
    let mut stream = socket.connect(Socket::Requests.name(server)).await.unwrap();
    let challenge = stream.read_u128().await.unwrap();
    (stream, name, challenge)
}

/// The listener has the name that the client looks for, and passes on a challenge of the real server.
#[tokio::test]
async fn a_listener_that_is_not_the_server_receives_nothing_even_if_it_relays() {
    let (network, real, wanted) = (Arc::new(Network::default()), address(), address());
    let _serving = serve(real, network.pending.clone(), Arc::new(Echo)).unwrap();
    let listener = UnixListener::bind(Socket::Requests.name(wanted)).unwrap();
    let (_upstream, _, challenge) = connect_by_hand(real).await;
    for challenge in [0, challenge] {
        let relay = async {
            let (mut client, _) = listener.accept().await.unwrap();
            client.write_u128(challenge).await.unwrap();
            client.read(&mut [0; 64]).await.unwrap()
        };
        let transport = patient(network.clone());
        let put = transport.call(wanted, call(Service::Chunk, b"put", LARGE));
        let (answer, received) = tokio::join!(put, relay);
        assert_eq!((answer.is_ok(), received), (true, 0));
    }
    assert_eq!(network.counts(), (0, 2));
}

#[tokio::test]
async fn a_connection_is_attached_once_and_only_if_both_ends_agree() {
    let (network, server) = (Arc::new(Network::default()), address());
    let _serving = serve(server, network.pending.clone(), Arc::new(Echo)).unwrap();
    let (_stream, name, challenge) = connect_by_hand(server).await;
    let attach = |socket: Socket, challenge, namespace, name: &str| {
        let peer = Arc::new(PeerIdentity { cluster: ClusterId(1), role: Role::Mount, name: NAME.into() });
        let attachment = Attachment { peer, withdrawn: Box::pin(std::future::pending()) };
        network.pending.attach(&socket.connection(challenge, namespace, name.as_bytes()), attachment)
    };
    let (here, elsewhere) = (Namespace::current().unwrap(), Namespace([0; 32]));
    assert!(!attach(Socket::Requests, challenge, &elsewhere, &name), "a relay between namespaces can copy the name");
    assert!(!attach(Socket::Requests, challenge, &here, "another"));
    assert!(!attach(Socket::Requests, !challenge, &here, &name));
    assert!(!attach(Socket::Files, challenge, &here, &name));
    assert!(attach(Socket::Requests, challenge, &here, &name));
    assert!(!attach(Socket::Requests, challenge, &here, &name));
}

#[tokio::test]
async fn a_connection_that_is_not_attached_is_closed_without_a_response() {
    let (network, server) = (Arc::new(Network::default()), address());
    let _serving = serve(server, network.pending.clone(), Arc::new(Echo)).unwrap();
    let (mut early, ..) = connect_by_hand(server).await;
    early.write_all(&[0; 64]).await.unwrap();
    assert!(is_closed(&mut early).await);

    let begun = tokio::time::Instant::now();
    let (mut silent, ..) = connect_by_hand(server).await;
    tokio::time::pause();
    assert_eq!(silent.read(&mut [0; 16]).await.unwrap(), 0);
    assert!(begun.elapsed() >= PENDING_TIMEOUT);
}

#[tokio::test]
async fn a_connection_is_authenticated_once_and_ends_when_either_end_is_revoked() {
    for role in [Role::Mount, Role::Chunk] {
        let (network, server) = (Arc::new(Network::default()), address());
        let _serving = serve(server, network.pending.clone(), Arc::new(Echo)).unwrap();
        let transport = patient(network.clone());
        let put = || transport.call(server, call(Service::Chunk, b"put", 64 << 10));
        put().await.unwrap();
        put().await.unwrap();
        assert_eq!(network.counts(), (1, 0));
        network.revoke(role);
        put().await.unwrap();
        assert_eq!(network.counts(), (1, 1), "{role:?}");
    }
}
