//! QUIC settings, tuned for data center networks and the loopback interface rather than the internet.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use super::congestion::{ASSUMED_ROUND_TRIP, NoiseTolerant};
use super::reset_key::RandomConnectionIds;
use cairn_runtime::machine::Machine;
use quinn::congestion::CubicConfig;
use quinn::crypto::HmacKey;
use quinn::{AckFrequencyConfig, EndpointConfig, IdleTimeout, MtuDiscoveryConfig, TransportConfig, VarInt};

/// The largest UDP payload over IPv4, in bytes. Linux also rejects a GSO batch that is larger than this.
pub(super) const MAX_BATCH_BYTES: usize = 65_507;
/// The smallest packet size that QUIC allows, in bytes. Every network can carry packets of this size.
const SMALLEST_MTU_BYTES: u16 = 1200;
/// Socket buffers smaller than this, in bytes, hold too few packets of the maximum size.
const LARGE_PACKETS_NEED_BYTES: usize = 1 << 20;
/// The packet size on the loopback interface when socket buffers are small, in bytes.
const MODEST_LOOPBACK_MTU_BYTES: u16 = 6500;
/// The largest UDP payload in an Ethernet frame over IPv6, in bytes.
const ETHERNET_MTU_BYTES: u16 = 1452;
/// The maximum number of concurrent requests on one connection.
pub(super) const MAX_STREAMS: u32 = 4096;
/// The number of concurrent requests that a new connection allows. quinn allocates memory for every permitted stream,
/// so a server allows [`MAX_STREAMS`] only once a connection has had [`BUSY_STREAMS`] requests at the same time.
const FIRST_STREAMS: u32 = 256;
pub(super) const BUSY_STREAMS: usize = 32;
/// The flow control window of one stream, in bytes. It equals the maximum payload size.
const STREAM_WINDOW_BYTES: u32 = 16 << 20;
/// The flow control window of one connection, in bytes.
pub(super) const CONNECTION_WINDOW_BYTES: u32 = 64 << 20;
/// How many bytes a client may send before the server has confirmed the handshake. The server cannot acknowledge them
/// until then. If they filled the congestion window, quinn could not repeat a lost packet of the handshake.
const UNCONFIRMED_WINDOW_BYTES: u32 = 16 << 10;
/// The initial congestion window on the loopback interface, in bytes. The window is further limited to half of a socket
/// buffer.
const LOOPBACK_INITIAL_WINDOW_BYTES: usize = 1 << 20;
/// The initial congestion window on a network, in bytes. A small value is enough, because the window doubles with each
/// round trip. A large value would cause packet loss, because several connections start at once and could overflow the
/// queue of a low-bandwidth link.
const NETWORK_INITIAL_WINDOW_BYTES: usize = 64 << 10;
/// The number of packets that a peer may receive without acknowledging them at once. A response with one verification
/// group has 12 packets at an MTU of 1,500, so its acknowledgment travels with the next request. A much larger value
/// would stall connections whose congestion window is small.
const UNACKNOWLEDGED_PACKETS: u32 = 14;

/// The part that an endpoint plays in a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Server,
    /// A client that pings its server for as long as the connection lasts.
    PingingClient,
    /// A client that pings its server only while it waits for a response; see [`super::liveness`].
    QuietClient,
}

/// The configurable QUIC parameters. The defaults are the values that performed best in measurements.
#[derive(Clone, Debug)]
pub struct Tuning {
    /// The UDP payload size on the loopback interface, in bytes. Connections use this size from their first packet. The
    /// size is reduced if the kernel grants only small socket buffers.
    pub loopback_mtu_bytes: u16,
    /// The maximum UDP payload size on a network, in bytes. MTU discovery starts at 1200 bytes and tries increasingly
    /// large packets (RFC 8899). If the network cannot carry packets of the maximum size, only a few of these probes
    /// are lost.
    pub network_mtu_bytes: u16,
    /// Whether to pass packets to the kernel in batches (UDP GSO). A batch is kept below 64 KiB, because Linux rejects
    /// a larger one. quinn-udp treats a rejected batch as sent, so its packets would be lost silently.
    pub segmentation_offload: bool,
    /// Whether the kernel may deliver packets in batches (UDP GRO).
    pub receive_offload: bool,
    /// The timeout of a handshake on the client. A server waits five times as long.
    pub connect_timeout: Duration,
    /// After a failed connection attempt, calls to the same server fail immediately for this long.
    pub back_off: Duration,
    /// A server is unresponsive after this long without a packet, although it was pinged.
    pub idle_timeout: Duration,
    /// The interval at which the connecting side pings the server.
    pub keep_alive: Duration,
    /// A connection without requests is closed after this long.
    pub unused_timeout: Duration,
    /// The machine that determines the number of connections for file data, and a server's memory budgets.
    pub machine: Machine,
    /// The size of the socket's send buffer and of its receive buffer, in bytes. The kernel may grant less.
    pub socket_buffer_bytes: usize,
}

impl Default for Tuning {
    fn default() -> Self {
        Self {
            loopback_mtu_bytes: 65_000,
            network_mtu_bytes: 8972,
            segmentation_offload: true,
            receive_offload: true,
            connect_timeout: Duration::from_secs(1),
            back_off: Duration::from_millis(150),
            idle_timeout: Duration::from_secs(2),
            keep_alive: Duration::from_millis(400),
            unused_timeout: Duration::from_secs(20),
            machine: Machine::current(),
            socket_buffer_bytes: 4 << 20,
        }
    }
}

impl Tuning {
    /// Returns these settings for a socket that receives little. quinn gives each socket a buffer for 32 batches of
    /// packets, which takes 45 KiB with these settings and 6 MiB with the default ones.
    #[must_use]
    pub fn with_small_buffers(self) -> Self {
        let (loopback_mtu_bytes, network_mtu_bytes) = (ETHERNET_MTU_BYTES, ETHERNET_MTU_BYTES);
        Self { loopback_mtu_bytes, network_mtu_bytes, receive_offload: false, ..self }
    }

    /// Returns these settings, reduced to fit the socket buffer size that the kernel grants.
    pub(super) fn settled(mut self, granted_buffer_bytes: usize) -> Self {
        self.socket_buffer_bytes = self.socket_buffer_bytes.min(granted_buffer_bytes);
        if self.socket_buffer_bytes < LARGE_PACKETS_NEED_BYTES {
            self.loopback_mtu_bytes = self.loopback_mtu_bytes.min(MODEST_LOOPBACK_MTU_BYTES);
        }
        self.loopback_mtu_bytes = self.loopback_mtu_bytes.max(SMALLEST_MTU_BYTES);
        self.network_mtu_bytes = self.network_mtu_bytes.max(SMALLEST_MTU_BYTES);
        self
    }

    fn largest_mtu(&self) -> u16 {
        self.loopback_mtu_bytes.max(self.network_mtu_bytes)
    }

    /// Returns the maximum number of packets per system call, for connections that use batches (see [`Self::batches`]).
    pub(super) fn max_segments(&self) -> usize {
        let batched = [self.loopback_mtu_bytes, self.network_mtu_bytes].into_iter().filter(|mtu| self.batches(*mtu));
        batched.map(|mtu| MAX_BATCH_BYTES / usize::from(mtu)).min().unwrap_or(1)
    }

    /// Returns whether packets of this size are sent in batches. At least two packets must fit into a batch.
    fn batches(&self, mtu: u16) -> bool {
        self.segmentation_offload && usize::from(mtu) <= MAX_BATCH_BYTES / 2
    }

    /// Returns the maximum number of packets that the kernel may deliver in one batch. A batch never exceeds 64 KiB.
    pub(super) fn receive_segments(&self) -> usize {
        if self.receive_offload { MAX_BATCH_BYTES.div_ceil(usize::from(self.largest_mtu())) + 1 } else { 1 }
    }

    pub(super) fn endpoint(&self, reset_key: Arc<dyn HmacKey>) -> EndpointConfig {
        let mut config = EndpointConfig::new(reset_key);
        // Without this setting, the peer would be limited to 1472 bytes per packet. The call cannot fail, because the
        // value is at least the minimum of 1200.
        let _ = config.max_udp_payload_size(self.largest_mtu());
        config.cid_generator(|| Box::new(RandomConnectionIds));
        config.min_reset_interval(Duration::from_millis(5));
        config
    }

    pub(super) fn transport(&self, peer: IpAddr, side: Side) -> TransportConfig {
        let (mtu, first_mtu) = if peer.is_loopback() {
            (self.loopback_mtu_bytes, self.loopback_mtu_bytes)
        } else {
            (self.network_mtu_bytes, SMALLEST_MTU_BYTES)
        };
        let mut discovery = MtuDiscoveryConfig::default();
        discovery.upper_bound(mtu);
        let mut acks = AckFrequencyConfig::default();
        acks.ack_eliciting_threshold(VarInt::from_u32(UNACKNOWLEDGED_PACKETS));
        let mut congestion = CubicConfig::default();
        let window = match peer.is_loopback() {
            true => LOOPBACK_INITIAL_WINDOW_BYTES.min(self.socket_buffer_bytes / 2),
            false => NETWORK_INITIAL_WINDOW_BYTES,
        };
        congestion.initial_window(window as u64);

        // The shorter timeout of the two sides applies. A quiet client closes an unused connection before it expires.
        let is_pinging = side == Side::PingingClient;
        let idle_timeout = if is_pinging { self.idle_timeout } else { self.idle_timeout + self.unused_timeout * 3 / 2 };
        let send_window = if side == Side::Server { CONNECTION_WINDOW_BYTES } else { UNCONFIRMED_WINDOW_BYTES };
        let mut config = TransportConfig::default();
        config
            .max_concurrent_bidi_streams(VarInt::from_u32(if side == Side::Server { FIRST_STREAMS } else { 0 }))
            .max_concurrent_uni_streams(VarInt::from_u32(0))
            .stream_receive_window(VarInt::from_u32(STREAM_WINDOW_BYTES))
            .receive_window(VarInt::from_u32(CONNECTION_WINDOW_BYTES))
            .send_window(u64::from(send_window))
            .initial_rtt(ASSUMED_ROUND_TRIP)
            .initial_mtu(first_mtu)
            .mtu_discovery_config(Some(discovery))
            .ack_frequency_config(Some(acks))
            .enable_segmentation_offload(self.batches(mtu))
            .datagram_receive_buffer_size(None)
            .max_idle_timeout(IdleTimeout::try_from(idle_timeout).ok())
            .keep_alive_interval(is_pinging.then_some(self.keep_alive));
        // Between processes on one machine, a lost packet always means that a buffer is full. Loopback connections
        // therefore use plain CUBIC, and only network connections ignore random packet loss.
        if peer.is_loopback() {
            config.congestion_controller_factory(Arc::new(congestion));
        } else {
            config.congestion_controller_factory(Arc::new(NoiseTolerant(Arc::new(congestion))));
        }
        config
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_never_exceeds_what_linux_sends() {
        for loopback_mtu_bytes in [1200, 6500, 32_000, 33_000, 65_507] {
            for network_mtu_bytes in [1200, 1452, 8972, 32_000, 65_507] {
                let tuning = Tuning { loopback_mtu_bytes, network_mtu_bytes, ..Tuning::default() };
                for mtu in [loopback_mtu_bytes, network_mtu_bytes] {
                    let segments = if tuning.batches(mtu) { tuning.max_segments() } else { 1 };
                    assert!(segments >= 1 && segments * usize::from(mtu) <= MAX_BATCH_BYTES, "{tuning:?}");
                }
            }
        }
        assert_eq!(Tuning::default().max_segments(), 7);
    }

    #[test]
    fn small_socket_buffers_get_small_packets() {
        assert_eq!(Tuning::default().settled(8 << 20).loopback_mtu_bytes, 65_000);
        assert_eq!(Tuning::default().settled(212_992).loopback_mtu_bytes, 6500);
    }
}
