//! Joins the packets that a connection sends in quick succession into one system call.
//!
//! quinn passes at most ten packets to the socket at a time, which is 14 KiB at an MTU of 1,500. Linux accepts 64 KiB
//! in one call (UDP GSO), and most of its work is per call rather than per byte. [`BatchingSocket`] therefore collects
//! packets while quinn's task for the connection runs, and [`BatchingRuntime`] sends them when that task yields. No
//! packet waits for a timer, and the packets keep their order.

use std::cell::RefCell;
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use quinn::udp::{EcnCodepoint, RecvMeta, Transmit};
use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime, UdpPoller};

use super::tuning::MAX_BATCH_BYTES;

/// The maximum number of packets in one system call (`UDP_MAX_SEGMENTS` in Linux before 6.9).
const MAX_BATCH_PACKETS: usize = 64;

type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

thread_local! {
    /// The outbox of the quinn task that is running on this thread, if there is one.
    static OUTBOX: RefCell<Option<Outbox>> = const { RefCell::new(None) };
}

/// Packets for one destination. All packets except the last have the size `packet_bytes`.
struct Batch {
    socket: Arc<dyn AsyncUdpSocket>,
    route: Route,
    packet_bytes: usize,
    contents: Vec<u8>,
}

/// The destination, the source address and the congestion mark, which all packets of a batch share.
type Route = (SocketAddr, Option<IpAddr>, Option<EcnCodepoint>);

fn route(transmit: &Transmit<'_>) -> Route {
    (transmit.destination, transmit.src_ip, transmit.ecn)
}

/// Returns the maximum number of bytes in a batch of packets of this size.
fn capacity(packet_bytes: usize) -> usize {
    MAX_BATCH_BYTES.min(MAX_BATCH_PACKETS * packet_bytes)
}

impl Batch {
    /// Starts a batch with the packets in `transmit`, but only if they fill at most half of the batch. A single packet
    /// never starts a batch, so a small request is sent without being copied.
    fn start(socket: &Arc<dyn AsyncUdpSocket>, transmit: &Transmit<'_>) -> Option<Self> {
        let packet_bytes = transmit.segment_size?;
        (2 * transmit.contents.len() <= capacity(packet_bytes)).then(|| {
            let mut contents = Vec::with_capacity(capacity(packet_bytes));
            contents.extend_from_slice(transmit.contents);
            Self { socket: socket.clone(), route: route(transmit), packet_bytes, contents }
        })
    }

    /// Returns whether `transmit` can be appended to the batch. The kernel splits a batch at multiples of
    /// `packet_bytes`, so the boundaries between packets must fall on these offsets.
    fn accepts(&self, socket: &Arc<dyn AsyncUdpSocket>, transmit: &Transmit<'_>) -> bool {
        let has_same_size = match transmit.segment_size {
            Some(packet_bytes) => packet_bytes == self.packet_bytes,
            None => transmit.contents.len() <= self.packet_bytes,
        };
        has_same_size
            && Arc::ptr_eq(&self.socket, socket)
            && self.route == route(transmit)
            && self.contents.len().is_multiple_of(self.packet_bytes)
            && self.contents.len() + transmit.contents.len() <= capacity(self.packet_bytes)
    }

    fn try_send(&self) -> io::Result<()> {
        let (destination, src_ip, ecn) = self.route;
        let (contents, segment_size) = (&self.contents[..], Some(self.packet_bytes));
        self.socket.try_send(&Transmit { destination, ecn, contents, segment_size, src_ip })
    }
}

/// The packets that a task has written to the socket and that are still waiting to be passed to the kernel.
#[derive(Default)]
struct Outbox {
    batch: Option<Batch>,
    /// Wakes the task when the kernel's send buffer has space for the batch.
    writable: Option<Pin<Box<dyn UdpPoller>>>,
}

impl Outbox {
    fn try_send(&mut self, socket: &Arc<dyn AsyncUdpSocket>, transmit: &Transmit<'_>) -> io::Result<()> {
        if let Some(batch) = &mut self.batch {
            if batch.accepts(socket, transmit) {
                batch.contents.extend_from_slice(transmit.contents);
                return Ok(());
            }
            batch.try_send()?;
        }
        *self = Self { batch: Batch::start(socket, transmit), writable: None };
        if self.batch.is_some() { Ok(()) } else { socket.try_send(transmit) }
    }

    /// Sends the batch. If the kernel's send buffer is full, keeps the batch and arranges for the task to be woken.
    fn flush(&mut self, cx: &mut Context<'_>) {
        let Some(batch) = &self.batch else { return };
        while batch.try_send().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
            let writable = self.writable.get_or_insert_with(|| batch.socket.clone().create_io_poller());
            match writable.as_mut().poll_writable(cx) {
                Poll::Pending => return,
                Poll::Ready(Ok(())) => {}
                // The batch is lost, and QUIC recovers from the loss.
                Poll::Ready(Err(_)) => break,
            }
        }
        *self = Self::default();
    }

    /// Polls a task, collects the packets that it sends, and then sends them.
    fn poll_task(&mut self, task: &mut Task, cx: &mut Context<'_>) -> Poll<()> {
        OUTBOX.set(Some(std::mem::take(self)));
        let mut result = task.as_mut().poll(cx);
        // quinn's task yields after about 20 packets, which fill only half of a batch. Poll the task once more to fill
        // the batch.
        if result.is_pending() && OUTBOX.with_borrow(|outbox| outbox.as_ref().is_some_and(|o| o.batch.is_some())) {
            result = task.as_mut().poll(cx);
        }
        *self = OUTBOX.take().unwrap_or_default();
        self.flush(cx);
        result
    }
}

/// Runs quinn's tasks on tokio, and gives each task an outbox.
#[derive(Debug)]
pub(super) struct BatchingRuntime;

impl Runtime for BatchingRuntime {
    fn spawn(&self, mut task: Task) {
        let mut outbox = Outbox::default();
        cairn_runtime::task::spawn(std::future::poll_fn(move |cx| outbox.poll_task(&mut task, cx)));
    }

    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        TokioRuntime.new_timer(at)
    }

    fn wrap_udp_socket(&self, socket: std::net::UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        TokioRuntime.wrap_udp_socket(socket)
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}

/// A socket that puts packets into the outbox of the running task. Outside a task of [`BatchingRuntime`], the socket
/// sends packets immediately.
#[derive(Debug)]
pub(super) struct BatchingSocket(pub(super) Arc<dyn AsyncUdpSocket>);

impl AsyncUdpSocket for BatchingSocket {
    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        OUTBOX.with_borrow_mut(|outbox| match outbox {
            Some(outbox) => outbox.try_send(&self.0, transmit),
            None => self.0.try_send(transmit),
        })
    }

    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        self.0.clone().create_io_poller()
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        self.0.poll_recv(cx, bufs, meta)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.0.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.0.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.0.may_fragment()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::task::Waker;

    use parking_lot::Mutex;
    use proptest::prelude::*;

    use super::*;

    /// A socket that splits batches as Linux does, and whose send buffer is full at the given calls.
    #[derive(Debug, Default)]
    struct Kernel {
        is_full: Mutex<VecDeque<bool>>,
        packets: Mutex<Vec<(u16, Vec<u8>)>>,
        calls: Mutex<usize>,
    }

    #[derive(Debug)]
    struct NotYetWritable;

    impl UdpPoller for NotYetWritable {
        fn poll_writable(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Pending
        }
    }

    impl AsyncUdpSocket for Kernel {
        fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
            if self.is_full.lock().pop_front() == Some(true) {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            let packets = transmit.contents.chunks(transmit.segment_size.unwrap_or(usize::MAX));
            assert!(transmit.contents.len() <= 65_507 && packets.len() <= 64, "Linux rejects this batch");
            self.packets.lock().extend(packets.map(|packet| (transmit.destination.port(), packet.to_vec())));
            *self.calls.lock() += 1;
            Ok(())
        }

        fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
            Box::pin(NotYetWritable)
        }

        fn poll_recv(&self, _: &mut Context, _: &mut [IoSliceMut], _: &mut [RecvMeta]) -> Poll<io::Result<usize>> {
            Poll::Pending
        }

        fn local_addr(&self) -> io::Result<SocketAddr> {
            Err(io::ErrorKind::Unsupported.into())
        }
    }

    /// The port, the packet size and the total size of a transmit.
    type Shape = (u16, usize, usize);

    /// Sends the transmits as quinn does, `per_poll` at a time. Checks that the same packets reach the kernel in the
    /// same order, and returns the number of system calls.
    fn send(shapes: &[Shape], per_poll: usize, is_full: Vec<bool>) -> usize {
        let contents = |index: usize, bytes: usize| (0..bytes).map(|at| (index + at / 7) as u8).collect::<Vec<u8>>();
        let mut expected = Vec::new();
        for (index, (port, packet_bytes, bytes)) in shapes.iter().enumerate() {
            expected.extend(contents(index, *bytes).chunks(*packet_bytes).map(|packet| (*port, packet.to_vec())));
        }
        let polls = shapes.len() + is_full.len() + 1;
        let kernel = Arc::new(Kernel { is_full: Mutex::new(is_full.into()), ..Kernel::default() });
        let (socket, shapes, mut next) = (BatchingSocket(kernel.clone()), shapes.to_vec(), 0);
        let mut task: Task = Box::pin(std::future::poll_fn(move |_| {
            for &(port, packet_bytes, bytes) in shapes[next..].iter().take(per_poll) {
                let transmit = Transmit {
                    destination: ([127, 0, 0, 1], port).into(),
                    ecn: None,
                    contents: &contents(next, bytes),
                    segment_size: (bytes > packet_bytes).then_some(packet_bytes),
                    src_ip: None,
                };
                if socket.try_send(&transmit).is_err() {
                    break;
                }
                next += 1;
            }
            Poll::Pending
        }));
        let mut outbox = Outbox::default();
        for _ in 0..polls {
            assert!(outbox.poll_task(&mut task, &mut Context::from_waker(Waker::noop())).is_pending());
        }
        assert!(*kernel.packets.lock() == expected, "packets were lost, changed or reordered");
        *kernel.calls.lock()
    }

    #[test]
    fn a_batch_is_filled_up_to_the_limits_of_linux() {
        let calls =
            |count, packet_bytes, packets| send(&vec![(1, packet_bytes, packet_bytes * packets); count], 99, vec![]);
        assert_eq!([calls(6, 1452, 7), calls(7, 1452, 7)], [1, 2], "the limit on bytes");
        assert_eq!([calls(8, 100, 8), calls(9, 100, 8)], [1, 2], "the limit on packets");
        assert_eq!([calls(2, 8972, 3), calls(2, 8972, 4)], [1, 2], "jumbo frames");
        assert_eq!(calls(3, 1452, 1), 3, "single packets are sent immediately");
    }

    #[test]
    fn a_batch_spans_two_polls_of_the_task() {
        assert_eq!(send(&[(1, 1452, 7 * 1452); 60], 3, vec![]), 10);
    }

    fn shape() -> impl Strategy<Value = Shape> {
        let port = prop_oneof![9 => Just(1u16), 1 => Just(2)];
        let packet_bytes = prop_oneof![7 => Just(1452usize), 1 => Just(100), 1 => Just(8972)];
        let missing = prop_oneof![4 => Just(0usize), 1 => 1..100usize];
        (port, packet_bytes, 1..=7usize, missing)
            .prop_map(|(port, size, count, less)| (port, size, size * count - less))
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn the_same_packets_arrive_in_order_even_if_the_send_buffer_fills(
            shapes in prop::collection::vec(shape(), 0..30),
            per_poll in 1..9usize,
            is_full in prop::collection::vec(any::<bool>(), 0..20),
        ) {
            send(&shapes, per_poll, is_full);
        }
    }
}
