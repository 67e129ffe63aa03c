//! What a mount's certificate opens is all that it opens: for programs on the mount, and for a client of the test's own
//! that asks the servers directly, as a stolen key would. A revoked one opens nothing.

use std::fs::{self, File, Permissions};
use std::io::{ErrorKind, Write};
use std::net::SocketAddr;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::Path;
use std::time::{Duration, Instant};

use cairn_cluster_tests::harness::{
    DevCluster, OwnMount, Shape, Stopped, any_file_contains, names, run, shell, wait_until, write_synced,
};
use cairn_net::transport::quic::QuicTransport;
use cairn_net::transport::{TransportError, request};
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{InodeId, RequestId, SessionEpoch, SessionId, SlotId, TableEpoch};
use cairn_proto::name::Name;
use cairn_proto::protocol::chunk::{ChunkReply, ChunkRequest};
use cairn_proto::protocol::locks::{LockKind, LockOwner, LockRange, LockRequest};
use cairn_proto::protocol::metadata::{
    AttributeChanges, LoggedOperation, MetadataReply, MetadataRequest, Mutation, MutationResult, OpenMode, Query,
    QueryResult, RenameMode, Stamp, TakenFor,
};
use cairn_proto::protocol::{Service, ServiceError};
use cairn_proto::table_changes::TableUpdate;
use cairn_runtime::config;

use crate::authentication::transport;

const BOUND: Duration = Duration::from_secs(60);
/// A stolen key is worthless a second after it was revoked; a busy machine may take longer.
const WORTHLESS: Duration = Duration::from_secs(10);

/// Asks the servers directly, with a session.
struct Client {
    transport: QuicTransport,
    servers: Vec<SocketAddr>,
    session: SessionId,
}

impl Client {
    async fn open(config: &Path) -> Self {
        let config = config::load(config).expect("configuration");
        let transport = transport(&config.identity);
        let mut client = Self { transport, servers: config.metadata, session: SessionId(0) };
        let opened = client.ask(&MetadataRequest::OpenSession { client: "direct\nsession 1".into() }).await;
        let Ok(MetadataReply::Session { session, .. }) = opened else { panic!("{opened:?}") };
        client.session = session;
        client
    }

    async fn ask(&self, message: &MetadataRequest) -> Result<MetadataReply, TransportError> {
        let begun = Instant::now();
        loop {
            for server in &self.servers {
                let (id, timeout) = (RequestId::random(), BOUND);
                match request(&self.transport, *server, Service::Metadata, id, timeout, message, Vec::new()).await {
                    Ok((reply, _)) => return Ok(reply),
                    Err(TransportError::Refused { error: ServiceError::NotLeader { .. }, .. })
                        if begun.elapsed() < BOUND => {}
                    Err(error) => return Err(error),
                }
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    async fn query(&self, query: Query) -> Result<MetadataReply, TransportError> {
        self.ask(&MetadataRequest::Query { session: self.session, query, lease: false }).await
    }

    fn mutate(&self, mutation: Mutation, taken_for: Vec<TakenFor>) -> MetadataRequest {
        let (session, epoch, slot) = (self.session, SessionEpoch(1), SlotId(0));
        let stamp = Stamp { session, epoch, slot, sequence: 1 };
        MetadataRequest::Mutate { user: None, stamp, mutation, covered: Vec::new(), taken_for }
    }

    /// It must not be carried out.
    async fn is_refused(&self, message: MetadataRequest) {
        let answer = self.ask(&message).await;
        let is_refused = matches!(&answer, Err(TransportError::Refused { error: ServiceError::Forbidden { .. }, .. }));
        assert!(is_refused, "{message:?} is answered with {answer:?}");
    }
}

fn inode(path: &Path) -> InodeId {
    InodeId(fs::symlink_metadata(path).expect("stat").ino())
}

fn name(text: &str) -> Name {
    Name::new(text.as_bytes().to_vec()).expect("a name")
}

/// Every request that can name an inode, with one outside of the folder.
fn requests_about(client: &Client, outside: &Path, inside: InodeId) -> Vec<MetadataRequest> {
    let (folder, file) = (inode(outside), inode(&outside.join("file")));
    let lock = LockRequest {
        inode: file,
        owner: LockOwner { kind: LockKind::Posix, id: 1 },
        range: LockRange::WHOLE,
        write: false,
        pid: 1,
    };
    let session = client.session;
    let queries = [
        Query::Attributes { inode: file },
        Query::Lookup { parent: folder, name: name("file") },
        Query::ReadDirectory { inode: folder, after: 0, up_to: u64::MAX, limit: 10, attributes: true },
        Query::Extents { inode: file, from: 0, to: 10 },
        Query::Xattrs { inode: file },
        Query::Parent { inode: folder },
        Query::LockInTheWay { session, lock },
    ];
    let rename = |parent, new_parent| {
        let (name, new_name, mode) = (name("file"), name("moved"), RenameMode::Replace);
        Mutation::Rename { parent, name, new_parent, new_name, mode }
    };
    let changes = AttributeChanges { mode: Some(0o777), ..AttributeChanges::default() };
    let mutations = [
        Mutation::Open { inode: file, mode: OpenMode::Read, exclusive_lease: false },
        Mutation::SetAttributes { inode: file, changes },
        Mutation::Link { inode: file, parent: inside, name: name("linked") },
        Mutation::Unlink { parent: folder, name: name("file") },
        rename(folder, inside),
        rename(inside, folder),
        Mutation::CopyRange {
            source: file,
            source_offset: 0,
            inode: inside,
            offset: 0,
            length: 1,
            clear_suid_sgid: false,
        },
        Mutation::SetLock { lock, ticket: 0, behind: false },
    ];
    let mut messages: Vec<_> =
        queries.into_iter().map(|query| MetadataRequest::Query { session, query, lease: true }).collect();
    messages.extend(mutations.map(|mutation| client.mutate(mutation, Vec::new())));
    // A batch that claims to create the inode.
    let mutation = Mutation::SetAttributes { inode: file, changes };
    let operations = vec![LoggedOperation { time: Timestamp::default(), inode: Some(file), user: None, mutation }];
    messages.push(client.mutate(Mutation::Batch { operations }, Vec::new()));
    // Whether a name stands for something else would tell that it is there.
    let taken = TakenFor { parent: folder, name: name("file"), inode: InodeId(9) };
    messages.push(client.mutate(Mutation::Release { opens: Vec::new() }, vec![taken]));
    messages
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mount_opens_the_folder_that_it_was_granted_and_nothing_else() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let all = cluster.mount(1);
    fs::create_dir_all(all.join("teams/one/deep")).expect("mkdir");
    fs::create_dir(all.join("secret")).expect("mkdir");
    for file in ["teams/one/file", "secret/file", "secret/moves"] {
        fs::write(all.join(file), file).expect("write");
    }
    let guest = cluster.issue("guest");
    cluster.administer(&["grant", "add", "--unused", "guest", "--folder", "/teams/one"]);
    assert!(cluster.administer(&["grant", "list"]).contains("guest  /teams/one"));

    let mount = OwnMount::nearby(&cluster, "guest-mount", &guest, &[]);
    let (root, shown) = (mount.point(), all.join("teams/one"));
    assert_eq!(names(root), ["deep", "file"]);
    assert_eq!(fs::metadata(root).expect("stat").ino(), 1);
    assert_eq!(fs::read(root.join("file")).expect("read"), b"teams/one/file");
    write_synced(root.join("deep/new"), b"of the guest");
    fs::hard_link(root.join("deep/new"), root.join("second")).expect("link");
    fs::rename(root.join("second"), root.join("deep/renamed")).expect("rename");
    assert_eq!(fs::read(shown.join("deep/renamed")).expect("read"), b"of the guest");
    fs::write(shown.join("deep/new"), b"of another").expect("write");
    assert_eq!(fs::read(root.join("deep/renamed")).expect("read"), b"of another", "leases are recalled there, too");

    let client = Client::open(&guest).await;
    let inside = client.query(Query::Lookup { parent: InodeId::ROOT, name: name("file") }).await;
    let Ok(MetadataReply::Answered { answer: Ok(QueryResult::Attributes(inside)), .. }) = inside else {
        panic!("{inside:?}")
    };
    assert_eq!(inside.inode, inode(&shown.join("file")));
    for message in requests_about(&client, &all.join("secret"), inside.inode) {
        client.is_refused(message).await;
    }
    client.is_refused(attributes(client.session, inode(&all.join("teams")))).await;

    // A request for several separate inodes is carried out for those inside.
    let secret = inode(&all.join("secret/file"));
    let reclaim = MetadataRequest::Reclaim { session: client.session, inodes: vec![secret] };
    let reclaimed = client.ask(&reclaim).await;
    assert!(matches!(&reclaimed, Ok(MetadataReply::Reclaimed { held, .. }) if held.is_empty()), "{reclaimed:?}");
    let in_advance =
        client.mutate(Mutation::LeaseInAdvance { inodes: vec![secret, inode(&all.join("secret"))] }, Vec::new());
    let held = client.ask(&in_advance).await;
    assert!(
        matches!(&held, Ok(MetadataReply::Mutated { result: Ok(MutationResult::Leased { inodes }), .. })
            if inodes.is_empty()),
        "{held:?}"
    );

    // What lies there is decided by where it is now.
    let moves = inode(&all.join("secret/moves"));
    fs::rename(all.join("secret/moves"), shown.join("moves")).expect("rename");
    assert!(client.query(Query::Attributes { inode: moves }).await.is_ok());
    fs::rename(shown.join("moves"), all.join("secret/moves")).expect("rename");
    client.is_refused(attributes(client.session, moves)).await;
    let deep = inode(&shown.join("deep/new"));
    assert!(client.query(Query::Attributes { inode: deep }).await.is_ok());
    fs::rename(shown.join("deep"), all.join("secret/deep")).expect("rename");
    client.is_refused(attributes(client.session, deep)).await;

    // A session is its certificate's.
    let other = Client::open(&cluster.issue("other")).await;
    other.is_refused(MetadataRequest::CloseSession { session: client.session, epoch: SessionEpoch(1) }).await;
    let (session, generation, inodes) = (client.session, Default::default(), vec![inside.inode]);
    other.is_refused(MetadataRequest::ReturnLeases { session, generation, number: 9, inodes }).await;
    let list = cluster.administer(&["session", "list"]);
    let of_guest = list.lines().find(|line| line.contains("direct\\nsession 1") && line.contains("certificate guest"));
    assert!(of_guest.is_some_and(|line| line.contains("folder /teams/one") && line.contains("127.0.0.1")), "{list}");

    cluster.administer(&["grant", "remove", "guest"]);
    client.is_refused(attributes(client.session, inside.inode)).await;
}

/// The response to a batch can be lost. Its retry then names a directory that the first attempt has removed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_that_has_removed_a_directory_can_be_repeated() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let team = cluster.mount(1).join("team");
    fs::create_dir_all(team.join("old/inner")).expect("mkdir");
    let old = inode(&team.join("old"));
    let guest = cluster.issue("guest");
    cluster.administer(&["grant", "add", "--unused", "guest", "--folder", "/team"]);
    let client = Client::open(&guest).await;
    let operations = [(old, "inner"), (InodeId::ROOT, "old")].map(|(parent, removed)| {
        let mutation = Mutation::RemoveDirectory { parent, name: name(removed) };
        LoggedOperation { time: Timestamp::default(), inode: None, user: None, mutation }
    });
    let batch = client.mutate(Mutation::Batch { operations: operations.into() }, Vec::new());
    for attempt in 1..=2 {
        // A move makes the leader forget which inodes it has found in the granted directory, as a failover does.
        fs::create_dir(cluster.mount(1).join("moves")).expect("mkdir");
        fs::rename(cluster.mount(1).join("moves"), team.join(attempt.to_string())).expect("rename");
        let reply = client.ask(&batch).await;
        let Ok(MetadataReply::Mutated { result: Ok(MutationResult::Batch { refused, .. }), .. }) = reply else {
            panic!("attempt {attempt}: {reply:?}")
        };
        assert_eq!(refused, []);
    }
    assert!(!team.join("old").exists());
}

fn attributes(session: SessionId, inode: InodeId) -> MetadataRequest {
    MetadataRequest::Query { session, query: Query::Attributes { inode }, lease: false }
}

#[test]
fn a_client_that_was_away_replays_nothing_into_a_newly_granted_directory() {
    let cluster = DevCluster::with_shape(Shape::of(1).with_timeouts("session_ms=6000,exclusive_lease_ms=3000"));
    let (all, recovery) = (cluster.mount(1), cluster.outside().join("recovery"));
    for directory in ["old", "new"] {
        fs::create_dir(all.join(directory)).expect("mkdir");
    }
    let guest = cluster.issue("guest");
    cluster.administer(&["grant", "add", "--unused", "guest", "--folder", "/old"]);
    let mount = OwnMount::nearby(&cluster, "guest-mount", &guest, &["--recovery-dir", &recovery.to_string_lossy()]);
    let mut file = File::create(mount.point().join("file")).expect("create");
    file.write_all(b"stored").and_then(|()| file.sync_all()).expect("a first write");

    // Without a chunk server, the client cannot store the data before it is frozen.
    let stopped = cluster.freeze("chunk1");
    file.write_all("buffered".repeat(20_000).as_bytes()).expect("a buffered write");
    drop(file);
    let frozen = Stopped::new(mount.pid());
    wait_until("the expiry of the session", BOUND, || cluster.log("meta1").contains("silence="));
    cluster.administer(&["grant", "remove", "guest"]);
    cluster.administer(&["grant", "add", "guest", "--folder", "/new"]);
    drop((stopped, frozen));

    wait_until("the data in the recovery directory", BOUND, || any_file_contains(&recovery, "bufferedbuffered"));
    let refusal = fs::write(mount.point().join("later"), "later").expect_err("no name follows lost data");
    assert_eq!(refusal.raw_os_error(), Some(libc::EIO));
    let root = File::open(mount.point()).expect("open");
    assert_eq!(root.sync_all().expect_err("the loss is reported").raw_os_error(), Some(libc::EIO));
    root.sync_all().expect("a loss is reported once");
    fs::write(mount.point().join("later"), "later").expect("the client continues");
    assert_eq!(names(&all.join("new")), ["later"]);
    assert_eq!(fs::read(all.join("old/file")).expect("read"), b"stored");
}

#[test]
fn a_mount_reads_only_or_speaks_for_some_users_only() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let all = cluster.mount(1);
    let files = [("roots", 0, 0o600), ("readable", 0, 0o644), ("theirs", 1500, 0o600)];
    for (file, owner, mode) in files {
        fs::write(all.join(file), file).expect("write");
        chown(all.join(file), Some(owner), Some(owner)).expect("chown");
        fs::set_permissions(all.join(file), Permissions::from_mode(mode)).expect("chmod");
    }
    fs::set_permissions(&all, Permissions::from_mode(0o777)).expect("chmod");

    let mount = OwnMount::with_grant(&cluster, "reader", &["--read-only"]);
    assert_eq!(fs::read(mount.point().join("roots")).expect("read"), b"roots");
    let refused = fs::write(mount.point().join("new"), b"x").expect_err("it only reads");
    assert_eq!(refused.kind(), ErrorKind::ReadOnlyFilesystem);
    drop(mount);

    // Root of the machine asks, and its kernel lets it: the servers do not.
    let mount = OwnMount::with_grant(&cluster, "users", &["--users", "1000-1999"]);
    let point = mount.point();
    for (directory, mode) in [("closed", 0o711), ("listed", 0o755)] {
        fs::create_dir(all.join(directory)).expect("mkdir");
        fs::set_permissions(all.join(directory), Permissions::from_mode(mode)).expect("chmod");
    }
    for of_root in ["roots", "closed"] {
        assert_eq!(File::open(point.join(of_root)).expect_err("it is root's").kind(), ErrorKind::PermissionDenied);
    }
    assert_eq!(fs::read_dir(point.join("listed")).expect("opendir").count(), 0);
    assert_eq!(fs::read(point.join("readable")).expect("read"), b"readable");
    assert_eq!(fs::read(point.join("theirs")).expect("read"), b"theirs");
    fs::write(point.join("theirs"), b"changed").expect("write");
    assert!(fs::write(point.join("readable"), b"x").is_err(), "others may only read it");
    // A new directory has the group of the project, which the grant does not cover.
    run(&mut shell(&all, "install -d -m 2770 -o 1500 -g 3001 project"));
    let member = "setpriv --reuid 1500 --regid 1500 --groups 3001 sh -ec 'umask 2; mkdir d; : >d/file; cp -a d copy'";
    run(&mut shell(&point.join("project"), member));
    let copied = run(&mut shell(&all, "echo $(stat -c %g:%a project/copy project/copy/file)"));
    assert_eq!(copied.trim(), "3001:2775 3001:664");
    let refused = [
        chown(point.join("theirs"), Some(0), None),
        chown(point.join("theirs"), None, Some(3001)),
        fs::set_permissions(point.join("readable"), Permissions::from_mode(0o666)),
        rustix::fs::setxattr(point.join("theirs"), "trusted.a", b"b", rustix::fs::XattrFlags::empty())
            .map_err(Into::into),
    ];
    assert_eq!(refused.map(|result| result.expect_err("it is refused").raw_os_error()), [Some(libc::EPERM); 4]);
    fs::write(point.join("made"), b"by root").expect("write");
    assert_eq!(fs::metadata(all.join("made")).expect("stat").uid(), 65_534, "nobody's");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revoked_certificate_is_worthless_at_once_and_a_new_one_is_not() {
    let cluster = DevCluster::start();
    let stolen = cluster.issue("laptop");
    let client = Client::open(&stolen).await;
    let table = client.ask(&MetadataRequest::Table { known: TableEpoch(0) }).await;
    let Ok(MetadataReply::Table(TableUpdate::Whole(table))) = table else { panic!("{table:?}") };
    let (disk, location) = table.disks.iter().next().expect("a disk");
    let held = ChunkRequest::Held { table: table.epoch, disk: *disk, blocks: Vec::new() };
    let ask_chunk = || async {
        let (id, timeout) = (RequestId::random(), BOUND);
        request::<_, ChunkReply>(&client.transport, location.address, Service::Chunk, id, timeout, &held, Vec::new())
            .await
    };
    ask_chunk().await.expect("it is admitted");
    cluster.administer(&["certificate", "revoke", "--role", "mount", "--name", "laptop"]);
    let revoked = Instant::now();
    for server in ["a chunk server", "the metadata leader"] {
        let refused = loop {
            let answer = match server {
                "a chunk server" => ask_chunk().await.err(),
                _ => client.ask(&attributes(client.session, InodeId::ROOT)).await.err(),
            };
            assert!(revoked.elapsed() < WORTHLESS, "{server} still answers");
            if let Some(refused) = answer {
                break refused.to_string();
            }
        };
        eprintln!("{server} refuses after {} ms: {refused}", revoked.elapsed().as_millis());
        assert!(refused.contains("revoked"), "{refused}");
    }
    assert!(cluster.administer(&["certificate", "revoked"]).contains("mount     laptop"));
    wait_until("its session to end", BOUND, || {
        !cluster.administer(&["session", "list"]).contains("certificate laptop")
    });
    // Certificates carry seconds.
    tokio::time::sleep(Duration::from_secs(2)).await;
    Client::open(&cluster.issue("laptop")).await;
}
