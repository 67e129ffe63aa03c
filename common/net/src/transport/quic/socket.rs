//! The UDP socket of an endpoint. The socket uses large buffers and limits batches of packets to a size that Linux
//! accepts. A client's connected socket also reports "port unreachable" errors. The client therefore detects a killed
//! server within one round trip, without waiting for an idle timeout. The connection (`Link`) that owns the socket
//! decides how to react.

use std::fmt;
use std::future::Future;
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsRawFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use quinn::udp::{BATCH_SIZE, RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncUdpSocket, UdpPoller};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::io::Interest;
use tokio::sync::Notify;

use super::batching::BatchingSocket;
use super::tuning::Tuning;

/// A UDP socket for quinn.
pub(super) struct TunedSocket {
    io: tokio::net::UdpSocket,
    state: UdpSocketState,
    max_segments: usize,
    receive_segments: usize,
    unreachable: Arc<Notify>,
}

impl TunedSocket {
    /// Creates a server's socket.
    pub(super) fn bind(address: SocketAddr, tuning: &Tuning) -> io::Result<Arc<BatchingSocket>> {
        let socket = open(address, tuning)?;
        socket.bind(&address.into())?;
        Self::wrap(socket, tuning, Arc::default())
    }

    /// Creates a client's socket, which receives packets only from `server`. When the server's machine reports that the
    /// port is closed, the socket notifies `unreachable`. If no task is waiting on `unreachable`, the notification is
    /// kept for the next task that waits.
    pub(super) fn connect(
        server: SocketAddr,
        tuning: &Tuning,
        unreachable: Arc<Notify>,
    ) -> io::Result<Arc<BatchingSocket>> {
        let socket = open(server, tuning)?;
        socket.bind(&any_address(server).into())?;
        socket.connect(&server.into())?;
        Self::wrap(socket, tuning, unreachable)
    }

    fn wrap(socket: Socket, tuning: &Tuning, unreachable: Arc<Notify>) -> io::Result<Arc<BatchingSocket>> {
        let socket: std::net::UdpSocket = socket.into();
        socket.set_nonblocking(true)?;
        let state = UdpSocketState::new((&socket).into())?;
        if !tuning.receive_offload && state.gro_segments() > 1 {
            disable_receive_offload(&socket)?;
        }
        // quinn uses this value to size its receive buffers.
        let receive_segments = tuning.receive_segments().min(state.gro_segments());
        Ok(Arc::new(BatchingSocket(Arc::new(Self {
            io: tokio::net::UdpSocket::from_std(socket)?,
            state,
            max_segments: tuning.max_segments(),
            receive_segments,
            unreachable,
        }))))
    }

    fn note(&self, error: &io::Error) {
        if error.kind() == io::ErrorKind::ConnectionRefused {
            self.unreachable.notify_one();
        }
    }
}

/// Switches off UDP GRO, which quinn has switched on. The kernel would truncate a batch that exceeds the buffer.
fn disable_receive_offload(socket: &std::net::UdpSocket) -> io::Result<()> {
    let (off, size): (libc::c_int, _) = (0, size_of::<libc::c_int>() as libc::socklen_t);
    // SAFETY: the kernel reads one integer, which outlives the call.
    let result =
        unsafe { libc::setsockopt(socket.as_raw_fd(), libc::SOL_UDP, libc::UDP_GRO, (&raw const off).cast(), size) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

fn any_address(server: SocketAddr) -> SocketAddr {
    match server {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    }
}

/// Returns the source address of the current route to a server. No packet is sent.
pub(super) fn address_towards(server: SocketAddr) -> io::Result<IpAddr> {
    let socket = std::net::UdpSocket::bind(any_address(server))?;
    socket.connect(server)?;
    Ok(socket.local_addr()?.ip())
}

/// Returns the size of the receive buffer that the kernel grants when this process requests the configured size.
pub(super) fn granted_buffer_bytes(tuning: &Tuning) -> io::Result<usize> {
    let socket = open((Ipv4Addr::LOCALHOST, 0).into(), tuning)?;
    // Linux doubles the requested size to allow for its own bookkeeping, and reports the doubled size.
    Ok(socket.recv_buffer_size()? / 2)
}

fn open(address: SocketAddr, tuning: &Tuning) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM.nonblocking().cloexec(), Some(Protocol::UDP))?;
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    // Only root may exceed net.core.[rw]mem_max. For other users, the kernel caps the requested size.
    let bytes = tuning.socket_buffer_bytes;
    if rustix::net::sockopt::set_socket_recv_buffer_size_force(&socket, bytes).is_err() {
        socket.set_recv_buffer_size(bytes)?;
    }
    if rustix::net::sockopt::set_socket_send_buffer_size_force(&socket, bytes).is_err() {
        socket.set_send_buffer_size(bytes)?;
    }
    Ok(socket)
}

impl AsyncUdpSocket for TunedSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Poller { socket: self, waiting: None })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.io.try_io(Interest::WRITABLE, || match self.state.try_send((&self.io).into(), transmit) {
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => Err(e),
            Err(e) => {
                // The packet is lost, and QUIC recovers from the loss. The error EMSGSIZE is expected when QUIC probes
                // the path with a packet that is larger than the MTU.
                self.note(&e);
                tracing::trace!(destination = %transmit.destination, error = %e, "UDP send failed");
                Ok(())
            }
            Ok(()) => Ok(()),
        })
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.io.poll_recv_ready(cx))?;
            let mut received = 0;
            let result = self.io.try_io(Interest::READABLE, || {
                received = self.state.recv((&self.io).into(), bufs, meta)?;
                // If buffers are left over, the socket is empty. Saying so saves the system call that would find out.
                if received < bufs.len().min(BATCH_SIZE) { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(()) }
            });
            match result {
                // A socket error affects only one packet and must never shut down the endpoint.
                Err(e) if received == 0 => self.note(&e),
                _ => return Poll::Ready(Ok(received)),
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.io.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.state.max_gso_segments().min(self.max_segments)
    }

    fn max_receive_segments(&self) -> usize {
        self.receive_segments
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }
}

impl fmt::Debug for TunedSocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TunedSocket").field("io", &self.io).finish_non_exhaustive()
    }
}

type Writable = Pin<Box<dyn Future<Output = io::Result<()>> + Send + Sync>>;

/// Waits until the socket is writable again. Each waiting task has its own poller.
struct Poller {
    socket: Arc<TunedSocket>,
    waiting: Option<Writable>,
}

impl UdpPoller for Poller {
    fn poll_writable(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let socket = self.socket.clone();
        let waiting = self.waiting.get_or_insert_with(|| Box::pin(async move { socket.io.writable().await }));
        let result = ready!(waiting.as_mut().poll(cx));
        self.waiting = None;
        Poll::Ready(result)
    }
}

impl fmt::Debug for Poller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Poller").finish_non_exhaustive()
    }
}
