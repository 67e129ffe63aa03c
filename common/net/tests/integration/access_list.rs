//! P8: both ends of a connection apply the access list, and programs follow the leader's list.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_net::identity::{ACCESS_FILE, AccessList, Closed, Identity, NotAdmitted, ShownCertificate};
use cairn_net::membership::{LeaderSearch, follow_access_list};
use cairn_net::transport::fake::{self, FakeTransport, Outcome};
use cairn_net::transport::quic::{QuicServer, QuicTransport};
use cairn_net::transport::{Call, Transport};
use cairn_proto::clock::Timestamp;
use cairn_proto::protocol::access_list::{AccessChanges, AccessEntry, KeyRecord, RecordPolicy};
use cairn_proto::protocol::joining::{JoiningReply, JoiningRequest};
use cairn_proto::protocol::{Role, Service, ServiceError};
use parking_lot::Mutex;

use crate::support::{Cluster, Echo, assert_reason, call, eventually, local, tuning};

fn shown(identity: &Identity) -> ShownCertificate {
    identity.known().own().unwrap()
}

fn record(identity: &Identity, is_revoked: bool) -> AccessEntry {
    AccessEntry::Key(KeyRecord { key: shown(identity).key, is_revoked, since: Timestamp::default() })
}

fn list(changes: u64, entries: Vec<AccessEntry>) -> Arc<AccessList> {
    Arc::new(AccessList::new(changes, RecordPolicy::Required, entries))
}

/// Returns an identity that the joining authority has signed.
fn joined(cluster: &Cluster, role: Role, name: &str) -> Identity {
    let files = cluster.authority.issue_into(cluster.folder.path(), role, name).unwrap();
    let issued = cluster.authority.delegate().unwrap().issue(role, name).unwrap();
    issued.write(&files.certificate, &files.key).unwrap();
    Identity::load(&files).unwrap()
}

#[tokio::test]
async fn a_revoked_server_gets_no_further_request() {
    let cluster = Cluster::new();
    let (served, mount, echo) =
        (cluster.identity(Role::Chunk, "stolen"), cluster.identity(Role::Mount, "m"), Arc::new(Echo::default()));
    let server = QuicServer::serve_with(local(0), &served, echo.clone(), tuning()).unwrap();
    let transport = QuicTransport::with_tuning(&mount, tuning()).unwrap();
    let ask = || transport.call(server.local_address(), call(Service::Chunk, "", vec![]));
    for _ in 0..8 {
        ask().await.expect("it is admitted, on every connection");
    }
    mount.gate().install(list(1, vec![record(&served, true)]));
    // On one thread, this lets the tasks that watch the connections run.
    tokio::task::yield_now().await;
    for _ in 0..8 {
        let error = ask().await.expect_err("it is revoked");
        assert_reason!(error, Unreachable, "revoked");
    }
    assert_eq!(echo.started.load(Ordering::SeqCst), 8);
}

#[tokio::test]
async fn a_certificate_of_the_joining_authority_needs_a_record_at_both_ends() {
    let cluster = Cluster::new();
    let (served, mount) = (joined(&cluster, Role::Metadata, "s"), joined(&cluster, Role::Mount, "m"));
    let server = QuicServer::serve_with(local(0), &served, Arc::new(Echo::default()), tuning()).unwrap();
    let ask = async |at_server: Vec<AccessEntry>, at_mount: Vec<AccessEntry>| {
        served.gate().install(list(1, at_server));
        mount.gate().install(list(1, at_mount));
        let transport = QuicTransport::with_tuning(&mount, tuning()).unwrap();
        transport
            .call(server.local_address(), call(Service::Metadata, "", vec![]))
            .await
            .map_err(|error| error.to_string())
    };
    let (of_mount, of_server) = (vec![record(&mount, false)], vec![record(&served, false)]);
    let refused = ask(vec![], of_server.clone()).await.expect_err("the server does not know the mount");
    assert!(refused.contains("certificate of m is refused") && refused.contains("certificate admit"), "{refused}");
    let refused = ask(of_mount.clone(), vec![]).await.expect_err("the mount does not know the server");
    assert!(refused.contains("certificate of s is refused"), "{refused}");
    ask(of_mount, of_server).await.expect("both are recorded");
}

/// How a simulated metadata server behaves. It remembers no changes, so it sends only whole lists.
#[derive(Clone)]
enum Server {
    /// It serves the first list, and moves on to the next one after each request.
    Leader(Vec<Arc<AccessList>>),
    Follower(Arc<AccessList>),
}

#[derive(Default)]
struct Servers(Mutex<HashMap<SocketAddr, Server>>);

const PAGE: usize = 2;

impl Servers {
    fn transport(self: Arc<Self>) -> Arc<FakeTransport> {
        FakeTransport::new(move |address, call| self.clone().call(address, call))
    }

    async fn call(self: Arc<Self>, address: SocketAddr, call: Call) -> Outcome {
        let server = self.0.lock().get(&address).cloned();
        let (list, is_leader) = match server {
            None => return Err(fake::unreachable(address)),
            Some(Server::Follower(list)) => (list, false),
            Some(Server::Leader(lists)) => {
                self.0.lock().insert(address, Server::Leader(lists[usize::from(lists.len() > 1)..].to_vec()));
                (lists[0].clone(), true)
            }
        };
        let reply = match fake::message(&call) {
            JoiningRequest::AccessList { known, from } if list.version() != known => {
                Ok(JoiningReply::AccessList(Some(list.page(from as usize, PAGE, is_leader))))
            }
            _ if !is_leader => Err(ServiceError::NotLeader { leader: None }),
            JoiningRequest::AccessChanges { known, .. } if list.version() != known => {
                let changes = AccessChanges { version: list.version(), policy: list.policy(), edits: Vec::new() };
                Ok(JoiningReply::AccessChanges(Some(changes)))
            }
            JoiningRequest::AccessChanges { wait_ms, .. } => {
                tokio::time::sleep(Duration::from_millis(wait_ms.into())).await;
                Ok(JoiningReply::AccessChanges(None))
            }
            _ => Ok(JoiningReply::AccessList(None)),
        };
        fake::outcome(address, reply)
    }
}

fn servers_named(changes: u64, count: usize) -> Arc<AccessList> {
    list(changes, (0..count).map(|number| AccessEntry::ChunkServer(format!("{changes}-{number}"))).collect())
}

#[tokio::test(start_paused = true)]
async fn a_chunk_server_follows_the_newest_list() {
    let cluster = Cluster::new();
    let (chunk, mount) = (cluster.identity(Role::Chunk, "c"), shown(&cluster.identity(Role::Mount, "m")));
    let servers = Arc::new(Servers::default());
    follow_access_list(&chunk, servers.clone().transport(), || vec![local(1), local(2)], LeaderSearch::default(), None);
    let in_force_with = async |server: Server| {
        servers.0.lock().insert(local(2), server);
        tokio::time::sleep(Duration::from_secs(60)).await;
        chunk.gate().list().entries().to_vec()
    };
    assert_eq!(chunk.gate().admit(&mount).await, Err(Closed::NoList));

    let newer = servers_named(10, 1);
    assert_eq!(in_force_with(Server::Follower(newer.clone())).await, newer.entries());
    assert_eq!(in_force_with(Server::Follower(servers_named(9, 1))).await, newer.entries(), "that follower is behind");
    assert_eq!(chunk.gate().admit(&mount).await, Err(Closed::NoList), "a follower may lack a revocation");

    for (changes, count) in [(1, 0), (2, PAGE), (3, PAGE + 1), (4, 2 * PAGE + 1)] {
        let whole = servers_named(changes, count);
        assert_eq!(in_force_with(Server::Leader(vec![whole.clone()])).await, whole.entries());
    }
    assert_eq!(chunk.gate().admit(&mount).await, Ok(()));
    let (before, after) = (servers_named(5, 2 * PAGE), servers_named(6, 2 * PAGE));
    let mixed = |list: &AccessList| list.entries().contains(&before.entries()[0]);
    tokio::select! {
        () = chunk.gate().until(mixed) => panic!("pages of two versions were put together"),
        entries = in_force_with(Server::Leader(vec![before.clone(), before.clone(), after.clone()])) => assert_eq!(entries, after.entries()),
    }
}

#[tokio::test]
async fn a_server_that_restarts_still_refuses_what_it_refused() {
    let cluster = Cluster::new();
    let (stolen, file) = (cluster.identity(Role::Metadata, "stolen"), cluster.folder.path().join(ACCESS_FILE));
    let leader = Server::Leader(vec![list(1, vec![record(&stolen, true)])]);
    let servers = Arc::new(Servers(Mutex::new(HashMap::from([(local(1), leader)])))).transport();
    let first = follow_access_list(
        &cluster.identity(Role::Chunk, "c"),
        servers,
        || vec![local(1)],
        LeaderSearch::default(),
        Some(file.clone()),
    );
    eventually("the list is stored", || file.exists()).await;
    first.abort();

    let restarted = cluster.identity(Role::Chunk, "c");
    follow_access_list(
        &restarted,
        FakeTransport::unreachable(),
        || vec![local(1)],
        LeaderSearch::default(),
        Some(file),
    );
    assert_eq!(restarted.gate().admit(&shown(&stolen)).await, Err(Closed::Refused(NotAdmitted::Revoked)));
}
