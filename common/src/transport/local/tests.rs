//! The short way, with a network beside it that only counts.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;

use super::*;
use crate::ids::{ClusterId, RequestId};
use crate::protocol::{Role, Service, ServiceError};
use crate::transport::{Answer, Call, Incoming, PeerIdentity, RequestHandler, Transport, TransportError};

const LARGE: usize = 3 << 20;

/// Answers with the data that came, or refuses.
struct Echo;

#[async_trait]
impl RequestHandler for Echo {
    async fn handle(&self, peer: Arc<PeerIdentity>, incoming: Incoming) -> Result<Answer, ServiceError> {
        assert_eq!(peer.role, Role::Mount);
        match &incoming.header[..] {
            b"refuse" => Err(ServiceError::BadSequence),
            _ => Ok(Answer { header: incoming.header, payload: vec![incoming.payload] }),
        }
    }
}

/// Counts what is sent over it.
#[derive(Default)]
struct Network(AtomicUsize);

#[async_trait]
impl Transport for Network {
    async fn call(&self, _: SocketAddr, call: Call) -> Result<Answer, TransportError> {
        self.0.fetch_add(1, Ordering::Relaxed);
        Ok(Answer { header: call.header, payload: Vec::new() })
    }
}

/// The sockets of all tests of a process share one namespace, and those of other processes, too.
fn address() -> SocketAddr {
    static NEXT: AtomicU16 = AtomicU16::new(1);
    let [_, _, high, low] = std::process::id().to_be_bytes();
    SocketAddr::from(([127, 99, high, low], NEXT.fetch_add(1, Ordering::Relaxed)))
}

/// Also on a busy machine a server that is there is found.
fn patient(network: Arc<Network>) -> LocalTransport {
    LocalTransport::patient(network, Duration::from_secs(60))
}

fn call(service: Service, header: &'static [u8], bytes: usize) -> Call {
    let payload = vec![Bytes::from(vec![7; bytes / 2]), Bytes::from(vec![9; bytes - bytes / 2])];
    let (request, timeout) = (RequestId(1), Duration::from_secs(60));
    Call { service, request, timeout, header: header.into(), payload, version: VERSION }
}

#[tokio::test]
async fn much_data_stays_on_this_machine() {
    let (network, server) = (Arc::new(Network::default()), address());
    let serving = serve(server, ClusterId(1), Arc::new(Echo)).unwrap();
    let transport = Arc::new(patient(network.clone()));
    let many = (0..20).map(|_| {
        let transport = transport.clone();
        tokio::spawn(async move { transport.call(server, call(Service::Chunk, b"put", LARGE)).await })
    });
    for answer in futures::future::join_all(many).await {
        let answer = answer.unwrap().unwrap();
        assert_eq!(&answer.header[..], b"put");
        assert_eq!(answer.payload.concat(), [vec![7; LARGE / 2], vec![9; LARGE / 2]].concat());
    }
    let refused = transport.call(server, call(Service::Chunk, b"refuse", LARGE)).await;
    assert!(matches!(refused, Err(TransportError::Refused { error: ServiceError::BadSequence, .. })), "{refused:?}");
    assert_eq!(network.0.load(Ordering::Relaxed), 0);
    // Nobody showed a certificate there: other services are not asked, and few bytes are not worth it.
    transport.call(server, call(Service::Metadata, b"commit", LARGE)).await.unwrap();
    transport.call(server, call(Service::Chunk, b"put", 100)).await.unwrap();
    assert_eq!(network.0.load(Ordering::Relaxed), 2);
    drop(serving);
}

#[tokio::test]
async fn the_network_helps_out() {
    let (network, server) = (Arc::new(Network::default()), address());
    let transport = patient(network.clone());
    let put = || transport.call(server, call(Service::Chunk, b"put", LARGE));
    put().await.unwrap();
    assert_eq!(network.0.load(Ordering::Relaxed), 1, "nobody is here");
    let transport = patient(network.clone());
    let put = || transport.call(server, call(Service::Chunk, b"put", LARGE));
    let serving = serve(server, ClusterId(1), Arc::new(Echo)).unwrap();
    put().await.unwrap();
    assert_eq!(network.0.load(Ordering::Relaxed), 1);
    drop(serving);
    tokio::task::yield_now().await;
    put().await.unwrap();
    assert_eq!(network.0.load(Ordering::Relaxed), 2, "the server has gone");
    let serving = serve(server, ClusterId(1), Arc::new(Echo)).unwrap();
    drop(serving);
}

/// Other users' mounts are let go without an answer. They do not try again with each request.
#[tokio::test]
async fn who_is_not_served_takes_the_network() {
    let (network, server) = (Arc::new(Network::default()), address());
    let listener = tokio::net::UnixListener::bind(socket_of(server)).unwrap();
    let refused = Arc::new(AtomicUsize::new(0));
    let count = refused.clone();
    tokio::spawn(async move {
        while listener.accept().await.is_ok() {
            count.fetch_add(1, Ordering::Relaxed);
        }
    });
    let transport = patient(network.clone());
    for _ in 0..3 {
        transport.call(server, call(Service::Chunk, b"put", LARGE)).await.unwrap();
    }
    assert_eq!((network.0.load(Ordering::Relaxed), refused.load(Ordering::Relaxed)), (3, 1));
}

/// The kernel connects to it all the same.
#[tokio::test(start_paused = true)]
async fn a_server_that_does_not_accept_holds_nobody_up() {
    let (network, server) = (Arc::new(Network::default()), address());
    let _listener = tokio::net::UnixListener::bind(socket_of(server)).unwrap();
    let transport = LocalTransport::new(network.clone());
    let begun = tokio::time::Instant::now();
    for _ in 0..3 {
        transport.call(server, call(Service::Chunk, b"put", LARGE)).await.unwrap();
    }
    assert_eq!(network.0.load(Ordering::Relaxed), 3);
    assert!(begun.elapsed() < Duration::from_secs(5), "{:?}", begun.elapsed());
}

/// What is no request ends the connection, and no other one.
#[tokio::test]
async fn other_bytes_are_refused() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let server = address();
    let _serving = serve(server, ClusterId(1), Arc::new(Echo)).unwrap();
    let mut stranger = tokio::net::UnixStream::connect(socket_of(server)).await.unwrap();
    assert_eq!(stranger.read_u8().await.unwrap(), 0, "the greeting");
    stranger.write_all(&[0xff; 64]).await.unwrap();
    assert!(!matches!(stranger.read(&mut [0; 16]).await, Ok(1..)));
    let transport = patient(Arc::new(Network::default()));
    assert_eq!(
        transport.call(server, call(Service::Chunk, b"put", LARGE)).await.unwrap().payload.concat().len(),
        LARGE
    );
}
