//! Servers that are not there, die, hang and come back: callers learn it fast and go on soon.
//!
//! A failure that must be noticed without a timeout is recognized by the reason in its error, and the timeouts are long.
//! The timeouts themselves are measured in paused time.

#![allow(clippy::print_stdout, reason = "the server process tells its address")]

use std::io::{BufRead, BufReader};
use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::pin::pin;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::support::addresses::own_address;
use crate::support::{Cluster, Echo, LIMIT, assert_reason, call, echoing, eventually, local, tuning};
use cairn_net::identity::Identity;
use cairn_net::transport::quic::{QuicServer, QuicTransport, Tuning};
use cairn_net::transport::{Call, Transport};
use cairn_proto::protocol::{Role, Service};
use cairn_runtime::config::IdentityFiles;
use tokio::time::Instant;

const FILES: &str = "CAIRN_TEST_SERVER_FILES";
const ADDRESS: &str = "CAIRN_TEST_SERVER_ADDRESS";

/// Not a test: the server process that the tests below start and kill.
#[test]
fn server_process() {
    let Ok(folder) = std::env::var(FILES) else { return };
    let files = files(Path::new(&folder));
    let address = std::env::var(ADDRESS).unwrap().parse().unwrap();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let identity = Identity::load(&files).unwrap();
        let server = QuicServer::serve_with(address, &identity, Arc::new(Echo::default()), tuning()).unwrap();
        println!("\nserving {}", server.local_address());
        // Bounded, in case the test that started it dies.
        tokio::time::sleep(5 * LIMIT).await;
    });
}

fn files(folder: &Path) -> IdentityFiles {
    IdentityFiles { ca: folder.join("ca.pem"), certificate: folder.join("server.pem"), key: folder.join("server.key") }
}

struct ServerProcess(Child, SocketAddr);

impl ServerProcess {
    fn start(cluster: &Cluster) -> Self {
        cluster.authority.issue_into(cluster.folder.path(), Role::Metadata, "server").unwrap();
        Self::start_again(cluster, own_address())
    }

    fn start_again(cluster: &Cluster, address: SocketAddr) -> Self {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "quic_failure::server_process", "--nocapture"])
            .env(FILES, cluster.folder.path())
            .env(ADDRESS, address.to_string())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let address = lines
            .map_while(Result::ok)
            .find_map(|line| line.strip_prefix("serving ").map(|address| address.parse().unwrap()))
            .expect("the server process serves");
        Self(child, address)
    }

    fn signal(&self, signal: rustix::process::Signal) {
        let pid = rustix::process::Pid::from_raw(self.0.id() as i32).unwrap();
        rustix::process::kill_process(pid, signal).unwrap();
        // Stopping takes effect a little later; until then the process answers.
        let stopped = || {
            let status = std::fs::read_to_string(format!("/proc/{}/stat", self.0.id())).unwrap();
            status.rsplit_once(") ").is_some_and(|(_, state)| state.starts_with('T'))
        };
        while signal == rustix::process::Signal::STOP && !stopped() {
            std::thread::yield_now();
        }
    }

    fn kill(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The other tests show that these values determine how soon a failure is noticed and a server is tried again.
#[test]
fn the_default_timeouts_are_short() {
    let tuning = Tuning::default();
    assert!(tuning.keep_alive <= Duration::from_millis(500), "{tuning:?}");
    assert!(tuning.idle_timeout <= Duration::from_secs(2), "{tuning:?}");
    assert!(tuning.back_off <= Duration::from_millis(300), "{tuning:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn where_nobody_listens_calls_fail_at_once() {
    let cluster = Cluster::new();
    let transport = cluster.transport(Role::Mount);
    let free = own_address();
    for _ in 0..20 {
        let error = transport.call(free, call(Service::Metadata, "", vec![])).await.unwrap_err();
        assert_reason!(error, Unreachable, "nothing is listening");
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_address_fails_within_the_connect_timeout_and_then_at_once() {
    let cluster = Cluster::new();
    let transport = Arc::new(QuicTransport::new(&cluster.identity(Role::Mount, "client")).unwrap());
    // Takes packets and says nothing, as a stopped server or a black hole does.
    let silent = UdpSocket::bind(local(0)).unwrap();
    let address = silent.local_addr().unwrap();
    let started = Instant::now();
    let calls: Vec<_> = (0..10)
        .map(|_| {
            let transport = transport.clone();
            cairn_runtime::task::spawn(
                async move { transport.call(address, call(Service::Metadata, "", vec![])).await },
            )
        })
        .collect();
    for call in calls {
        let error = call.await.unwrap().unwrap_err();
        assert_reason!(error, Unreachable, "handshake");
    }
    assert!(started.elapsed() < Duration::from_millis(1500), "one attempt was shared: {:?}", started.elapsed());
    let again = Instant::now();
    transport.call(address, call(Service::Metadata, "", vec![])).await.unwrap_err();
    assert!(again.elapsed() < Duration::from_millis(50), "{:?}", again.elapsed());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_server_fails_fast_and_a_restarted_one_serves_at_once() {
    let cluster = Cluster::new();
    let transport = cluster.transport(Role::Mount);
    let mut server = ServerProcess::start(&cluster);
    let address = server.1;
    transport.call(address, call(Service::Metadata, "one", vec![])).await.unwrap();

    // A request is under way when the server dies.
    let mut waiting = pin!(transport.call(address, call(Service::Metadata, "hold", vec![])));
    assert!(futures::poll!(&mut waiting).is_pending());
    transport.call(address, call(Service::Metadata, "later", vec![])).await.unwrap();
    server.kill();
    // The closed port gives it away, not its silence.
    let error = waiting.await.unwrap_err();
    assert_reason!(error, NoAnswer, "nothing is listening");

    for _ in 0..50 {
        let error = transport.call(address, call(Service::Metadata, "", vec![])).await.unwrap_err();
        assert_reason!(error, Unreachable, "nothing is listening");
        // The calls span several back-off periods.
        tokio::time::sleep(Duration::from_millis(10)).await;
    }

    let _server = ServerProcess::start_again(&cluster, address);
    tokio::time::sleep(tuning().back_off).await;
    transport.call(address, call(Service::Metadata, "two", vec![])).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_restarted_between_two_requests_costs_at_most_one_of_them() {
    let cluster = Cluster::new();
    let transport = cluster.transport(Role::Mount);
    let mut server = ServerProcess::start(&cluster);
    let address = server.1;
    transport.call(address, call(Service::Metadata, "one", vec![])).await.unwrap();
    // The next server takes the port so soon that nothing tells the client of the gap: it learns of
    // it from a stateless reset, which it believes because the identity is the same.
    let identity = Identity::load(&files(cluster.folder.path())).unwrap();
    server.kill();
    let _server = QuicServer::serve_with(address, &identity, Arc::new(Echo::default()), tuning()).unwrap();
    if let Err(error) = transport.call(address, call(Service::Metadata, "two", vec![])).await {
        // A keep-alive may have met the closed port.
        let said = error.to_string();
        assert!(said.contains("was restarted") || said.contains("nothing is listening"), "{error}");
        transport.call(address, call(Service::Metadata, "three", vec![])).await.expect("only one request fails");
    }
}

#[tokio::test]
async fn a_stopped_server_is_noticed_by_its_silence() {
    let cluster = Cluster::new();
    let transport = cluster.transport(Role::Mount);
    let server = ServerProcess::start(&cluster);
    transport.call(server.1, call(Service::Metadata, "one", vec![])).await.unwrap();
    server.signal(rustix::process::Signal::STOP);
    tokio::time::pause();
    let stopped = Instant::now();
    let long = Call { timeout: 4 * LIMIT, ..call(Service::Metadata, "two", vec![]) };
    let error = transport.call(server.1, long).await.unwrap_err();
    assert_reason!(error, NoAnswer, "unresponsive");
    assert!(stopped.elapsed() < tuning().idle_timeout + Duration::from_secs(2), "{:?}", stopped.elapsed());
    tokio::time::resume();
    server.signal(rustix::process::Signal::CONT);
    transport.call(server.1, call(Service::Metadata, "three", vec![])).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_is_closed_as_unused_only_when_no_request_is_in_progress() {
    const UNUSED: Duration = Duration::from_secs(1);
    let (cluster, echo, server) = echoing(Role::Metadata);
    let tuning = Tuning { unused_timeout: UNUSED, ..tuning() };
    let transport = QuicTransport::with_tuning(&cluster.identity(Role::Mount, "client"), tuning).unwrap();
    let slow_response = async {
        eventually("the request arrives", || echo.started.load(Ordering::SeqCst) == 1).await;
        eventually("it has a socket", || sockets_to(server.local_address()) == 1).await;
        tokio::time::sleep(2 * UNUSED).await;
        echo.release();
    };
    let (response, ()) =
        tokio::join!(transport.call(server.local_address(), call(Service::Metadata, "hold", vec![])), slow_response);
    response.expect("the connection stays open for the request");
    eventually("the unused connection is closed", || echo.last_peer.lock().strong_count() == 0).await;
    eventually("its socket is closed", || sockets_to(server.local_address()) == 0).await;
}

/// Counts the UDP sockets that are connected to a server.
fn sockets_to(server: SocketAddr) -> usize {
    let SocketAddr::V4(server) = server else { panic!("{server} is not an IPv4 address") };
    let remote = format!("{:08X}:{:04X}", u32::from_ne_bytes(server.ip().octets()), server.port());
    let table = std::fs::read_to_string("/proc/net/udp").unwrap();
    table.lines().filter(|line| line.split_whitespace().nth(2) == Some(&remote)).count()
}

/// Forwards the packets between one client and a server. Returns its address and the number of packets so far.
async fn relay(server: SocketAddr) -> (SocketAddr, Arc<AtomicUsize>) {
    let socket = tokio::net::UdpSocket::bind(local(0)).await.unwrap();
    let (address, packets) = (socket.local_addr().unwrap(), Arc::new(AtomicUsize::new(0)));
    let counted = packets.clone();
    cairn_runtime::task::spawn(async move {
        let (mut packet, mut client) = (vec![0; 1 << 16], server);
        while let Ok((length, from)) = socket.recv_from(&mut packet).await {
            client = if from == server { client } else { from };
            counted.fetch_add(1, Ordering::SeqCst);
            socket.send_to(&packet[..length], if from == server { client } else { server }).await.unwrap();
        }
    });
    (address, packets)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_is_silent_unless_a_response_is_awaited() {
    let (cluster, echo, server) = echoing(Role::Chunk);
    let (transport, (address, packets)) = (cluster.transport(Role::Mount), relay(server.local_address()).await);
    let packets_in_four_intervals = async || {
        let before = packets.load(Ordering::SeqCst);
        tokio::time::sleep(4 * tuning().keep_alive).await;
        packets.load(Ordering::SeqCst) - before
    };
    transport.call(address, call(Service::Chunk, "one", vec![])).await.unwrap();
    // Acknowledgments follow the response.
    while packets_in_four_intervals().await > 0 {}
    assert_eq!(echo.last_peer.lock().strong_count(), 1, "the connection has fallen silent before it was closed");

    let pings = async {
        let before = packets.load(Ordering::SeqCst);
        eventually("pings", || packets.load(Ordering::SeqCst) > before + 12).await;
        echo.release();
    };
    tokio::join!(transport.call(address, call(Service::Chunk, "hold", vec![])), pings).0.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_connection_neither_hides_a_dead_chunk_server_nor_fails_a_request_to_a_restarted_one() {
    let cluster = Cluster::new();
    let transport = cluster.transport(Role::Mount);
    cluster.authority.issue_into(cluster.folder.path(), Role::Chunk, "server").unwrap();
    let mut server = ServerProcess::start_again(&cluster, own_address());
    let address = server.1;
    let read = async || transport.call(address, call(Service::Chunk, "read", vec![])).await;
    read().await.unwrap();
    tokio::time::sleep(6 * tuning().keep_alive).await;
    server.kill();
    let mut server = ServerProcess::start_again(&cluster, address);
    read().await.expect("the request is repeated on a new connection");

    tokio::time::sleep(6 * tuning().keep_alive).await;
    server.kill();
    let error = read().await.unwrap_err();
    assert!(error.to_string().contains("nothing is listening"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_beyond_the_limit_of_a_peer_replaces_the_one_that_has_been_silent_longest() {
    const MOST: usize = 256;
    let (cluster, echo, server) = echoing(Role::Metadata);
    let identity = cluster.identity(Role::Mount, "client");
    let connect = async || {
        let tuning = Tuning { unused_timeout: 10 * LIMIT, ..tuning().with_small_buffers() };
        let transport = QuicTransport::with_tuning(&identity, tuning).unwrap();
        transport.call(server.local_address(), call(Service::Metadata, "one", vec![])).await.unwrap();
        (transport, echo.last_peer.lock().clone())
    };
    let mut connections = vec![connect().await];
    tokio::time::sleep(Duration::from_secs(3)).await;
    while connections.len() < MOST {
        connections.push(connect().await);
    }
    let closed = || Vec::from_iter((0..MOST).filter(|index| connections[*index].1.strong_count() == 0));
    assert!(closed().is_empty());
    let _further = connect().await;
    eventually("a connection is closed", || !closed().is_empty()).await;
    assert_eq!(closed(), [0]);
}
