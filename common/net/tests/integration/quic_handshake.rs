//! A handshake whose last packet is lost while the client already sends a large request.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cairn_net::transport::Transport;
use cairn_proto::protocol::{Role, Service};
use tokio::net::UdpSocket;
use tokio::time::Instant;

use crate::support::{call, echoing, eventually, local};

/// The time in which a client could fill its congestion window.
const FILLING: Duration = Duration::from_millis(100);
/// The loss ends by then even if the server has stopped probing.
const LONGEST_LOSS: Duration = Duration::from_secs(2);
/// A shorter packet cannot contain the client's certificate.
const CERTIFICATE_BYTES: usize = 200;

/// Returns the length of a datagram's first packet if that is a Handshake packet (RFC 9000, section 17.2.4).
fn handshake_packet_bytes(datagram: &[u8]) -> Option<usize> {
    (datagram[0] & 0xb0 == 0xa0).then(|| {
        let source_id = 6 + usize::from(datagram[5]);
        let length = source_id + 1 + usize::from(datagram[source_id]);
        // quinn writes every length in two bytes.
        length + 2 + usize::from(u16::from_be_bytes([datagram[length] & 0x3f, datagram[length + 1]]))
    })
}

/// Forwards datagrams between one client and `server`, and returns the address that the client connects to.
///
/// The client's certificate is lost until the server has acknowledged a later packet of the handshake. QUIC then repeats
/// it only within the congestion window. The server sends that acknowledgment with a probe, so every second probe is
/// lost too, which keeps it probing. While `is_muted` is set, everything from the server is lost.
async fn losing_relay(server: SocketAddr, is_muted: Arc<AtomicBool>) -> SocketAddr {
    let socket = UdpSocket::bind(local(0)).await.unwrap();
    let address = socket.local_addr().unwrap();
    cairn_runtime::task::spawn(async move {
        let (mut buffer, mut client) = (vec![0; 1 << 16], address);
        let (mut answered, mut probes, mut is_overtaken, mut is_healed) = (None::<Instant>, 0, false, false);
        loop {
            let (mut length, from) = socket.recv_from(&mut buffer).await.unwrap();
            let is_handshake = buffer[0] & 0x80 != 0;
            let is_delivered = match (answered, from == server) {
                (_, true) if is_muted.load(Ordering::SeqCst) => false,
                _ if is_healed || !is_handshake => true,
                (None, from_server) => {
                    answered = from_server.then(Instant::now);
                    true
                }
                (Some(since), _) if since.elapsed() > LONGEST_LOSS => true,
                (Some(_), true) => {
                    (probes, is_healed) = (probes + 1, is_overtaken);
                    is_healed || probes % 2 == 1
                }
                (Some(since), false) => {
                    length = handshake_packet_bytes(&buffer).unwrap_or(length);
                    let passes = length < CERTIFICATE_BYTES && since.elapsed() > FILLING;
                    is_overtaken |= passes;
                    passes
                }
            };
            client = if from == server { client } else { from };
            if is_delivered {
                socket.send_to(&buffer[..length], if from == server { client } else { server }).await.unwrap();
            }
        }
    });
    address
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_request_does_not_block_the_repetition_of_the_handshake() {
    let (cluster, _, server) = echoing(Role::Chunk);
    let (transport, payload) = (cluster.transport(Role::Mount), Bytes::from(vec![7; 2 << 20]));
    for _ in 0..4 {
        let address = losing_relay(server.local_address(), Arc::default()).await;
        let answer = transport.call(address, call(Service::Chunk, "echo", vec![payload.clone()])).await.unwrap();
        assert!(answer.payload.concat() == payload);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_confirmed_connection_sends_more_without_acknowledgments() {
    let ((cluster, echo, server), is_muted) = (echoing(Role::Metadata), Arc::<AtomicBool>::default());
    let address = losing_relay(server.local_address(), is_muted.clone()).await;
    // This is twice what an unconfirmed connection may send.
    let (transport, payload) = (cluster.transport(Role::Mount), Bytes::from(vec![7; 32 << 10]));
    let request = || transport.call(address, call(Service::Metadata, "echo", vec![payload.clone()]));
    request().await.unwrap();

    is_muted.store(true, Ordering::SeqCst);
    tokio::select! {
        () = eventually("the whole request has arrived", || echo.started.load(Ordering::SeqCst) == 2) => {}
        result = request() => panic!("the request has ended without its server: {:?}", result.err()),
    }
}
