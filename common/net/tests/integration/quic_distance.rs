//! The round-trip times that the transport reports, measured through a relay that delays datagrams.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_net::transport::Transport;
use cairn_proto::protocol::{Role, Service};
use tokio::net::UdpSocket;
use tokio::time::Instant;

use crate::support::{call, echoing, eventually, local};

const DELAY: Duration = Duration::from_millis(200);

/// Forwards datagrams between one client and `server`. While `is_slow` is set, each datagram from the server is held
/// for [`DELAY`]. Returns the address that the client connects to.
async fn relay(server: SocketAddr, is_slow: Arc<AtomicBool>) -> SocketAddr {
    let socket = Arc::new(UdpSocket::bind(local(0)).await.unwrap());
    let address = socket.local_addr().unwrap();
    cairn_runtime::task::spawn(async move {
        let (mut buffer, mut client) = (vec![0; 1 << 16], address);
        loop {
            let (length, from) = socket.recv_from(&mut buffer).await.unwrap();
            if from != server {
                client = from;
                socket.send_to(&buffer[..length], server).await.unwrap();
            } else if is_slow.load(Ordering::SeqCst) {
                let (socket, datagram) = (socket.clone(), buffer[..length].to_vec());
                cairn_runtime::task::spawn(async move {
                    tokio::time::sleep(DELAY).await;
                    socket.send_to(&datagram, client).await
                });
            } else {
                socket.send_to(&buffer[..length], client).await.unwrap();
            }
        }
    });
    address
}

/// QUIC's estimate is a moving average, which stays high if most round trips are delayed by load.
#[tokio::test(flavor = "multi_thread")]
async fn one_fast_request_shows_that_a_server_is_near() {
    let (cluster, _, server) = echoing(Role::Metadata);
    let is_slow = Arc::new(AtomicBool::new(true));
    let address = relay(server.local_address(), is_slow.clone()).await;
    let transport = cluster.transport(Role::Mount);
    let request = || transport.call(address, call(Service::Metadata, "echo", Vec::new()));

    request().await.unwrap();
    eventually("the connection has an estimate", || transport.round_trip(address).is_some()).await;
    let far = transport.shortest_round_trip(address).unwrap();
    assert!(far >= DELAY, "{far:?}");

    is_slow.store(false, Ordering::SeqCst);
    let begun = Instant::now();
    request().await.unwrap();
    let took = begun.elapsed();
    is_slow.store(true, Ordering::SeqCst);
    request().await.unwrap();
    let near = transport.shortest_round_trip(address).unwrap();
    assert!(near <= took, "the shortest round trip is {near:?}, but a request took {took:?}");
}
