//! What the transport tests share: a cluster's authority in a temporary folder, identities, and a
//! handler that does what the request says.

pub(crate) mod addresses;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use cairn_net::identity::{ClusterAuthority, Identity};
use cairn_net::transport::quic::{QuicServer, QuicServerHandle, QuicTransport, Tuning};
use cairn_net::transport::{Answer, Call, Incoming, PeerIdentity, RequestHandler};
use cairn_proto::ids::{ClusterId, RequestId};
use cairn_proto::protocol::{Role, Service, ServiceError};
use tempfile::TempDir;
use tokio::sync::watch;

/// The longest wait for something that must happen. It only turns a hang into a failure.
pub(crate) const LIMIT: Duration = Duration::from_secs(60);

/// Network parameters whose timeouts a slow machine does not reach.
pub(crate) fn tuning() -> Tuning {
    Tuning { connect_timeout: LIMIT, idle_timeout: LIMIT, ..Tuning::default() }
}

/// An authority and where its identities are written.
pub(crate) struct Cluster {
    pub authority: ClusterAuthority,
    pub folder: TempDir,
}

impl Cluster {
    pub(crate) fn new() -> Self {
        let authority = ClusterAuthority::generate(ClusterId::random()).unwrap();
        Self { authority, folder: tempfile::tempdir().unwrap() }
    }

    pub(crate) fn identity(&self, role: Role, name: &str) -> Identity {
        Identity::load(&self.authority.issue_into(self.folder.path(), role, name).unwrap()).unwrap()
    }

    pub(crate) fn serve(&self, role: Role, handler: Arc<dyn RequestHandler>) -> QuicServerHandle {
        QuicServer::serve_with(local(0), &self.identity(role, "server"), handler, tuning()).unwrap()
    }

    pub(crate) fn transport(&self, role: Role) -> QuicTransport {
        QuicTransport::with_tuning(&self.identity(role, "client"), tuning()).unwrap()
    }
}

/// Starts a cluster with an [`Echo`] server of this role.
pub(crate) fn echoing(role: Role) -> (Cluster, Arc<Echo>, QuicServerHandle) {
    let (cluster, echo) = (Cluster::new(), Arc::new(Echo::default()));
    let server = cluster.serve(role, echo.clone());
    (cluster, echo, server)
}

/// Checks that a call has failed with an error of this kind, whose reason contains these words.
macro_rules! assert_reason {
    ($error:expr, $kind:ident, $words:literal) => {
        let cairn_net::transport::TransportError::$kind { reason, .. } = &$error else { panic!("{}", $error) };
        assert!(reason.contains($words), "{}", $error);
    };
}
pub(crate) use assert_reason;

pub(crate) fn local(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

/// Answers with the same message and payload. A message that starts with `hold` waits for [`Echo::release`] first;
/// `fail` and `panic` do what they say.
#[derive(Default)]
pub(crate) struct Echo {
    pub started: AtomicUsize,
    pub finished: AtomicUsize,
    /// The caller of the last request. The server keeps it for as long as that connection is open.
    pub last_peer: parking_lot::Mutex<std::sync::Weak<PeerIdentity>>,
    released: watch::Sender<()>,
}

impl Echo {
    /// Lets the requests that have started finish.
    pub(crate) fn release(&self) {
        self.released.send_replace(());
    }
}

#[async_trait]
impl RequestHandler for Echo {
    async fn handle(&self, peer: Arc<PeerIdentity>, incoming: Incoming) -> Result<Answer, ServiceError> {
        *self.last_peer.lock() = Arc::downgrade(&peer);
        let mut released = self.released.subscribe();
        self.started.fetch_add(1, Ordering::SeqCst);
        let word = String::from_utf8_lossy(&incoming.header).into_owned();
        if word.starts_with("hold") {
            released.changed().await.unwrap();
        }
        self.finished.fetch_add(1, Ordering::SeqCst);
        match word.as_str() {
            "fail" => Err(ServiceError::NoSpace { reason: "disk1 is full".to_owned() }),
            "panic" => panic!("as the request wished"),
            _ => Ok(Answer { header: incoming.header, payload: vec![incoming.payload] }),
        }
    }
}

pub(crate) fn call(service: Service, word: &str, payload: Vec<Bytes>) -> Call {
    Call {
        service,
        request: RequestId::random(),
        timeout: LIMIT,
        header: Bytes::copy_from_slice(word.as_bytes()),
        payload,
    }
}

/// Waits until the condition holds; fails the test after [`LIMIT`].
pub(crate) async fn eventually(what: &str, condition: impl Fn() -> bool) {
    for _ in 0..LIMIT.as_millis() / 10 {
        if condition() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("not within {LIMIT:?}: {what}");
}
