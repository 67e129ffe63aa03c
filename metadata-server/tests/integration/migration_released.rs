//! The metadata and the backups that former releases stored migrate to equal and valid states, and the metadata rolls
//! back to the same bytes. The servers have real databases, but no network and no chunk servers.

use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use cairn_meta::namespace::{self, cluster, invariants, migrate};
use cairn_meta::raft::roll_back::Rollback;
use cairn_meta::raft::{GroupOptions, MetadataGroup, checkpoint, node_identity, restore};
use cairn_meta::service::{MetadataService, ServiceOptions, ServiceTimings};
use cairn_net::transport::fake::Routes;
use cairn_net::transport::{PeerIdentity, Transport};
use cairn_proto::clock::SystemClock;
use cairn_proto::ids::ClusterId;
use cairn_proto::protocol::Role;
use cairn_proto::protocol::admin::MetadataMember;
use cairn_testing::file_damage::Files;
use futures::future::join_all;

use crate::raft_support::{contents, within};
use crate::slow_machine::{LIMIT, timings};

/// A variable that names another directory with archives, laid out like `cluster-tests/released`.
const OTHER_ARCHIVES: &str = "CAIRN_TEST_RELEASED";

struct Server {
    data: PathBuf,
    cluster: ClusterId,
    member: MetadataMember,
    first_members: Vec<MetadataMember>,
}

impl Server {
    fn of(data: PathBuf) -> Self {
        let (identity, first_members) = node_identity::load(&data).unwrap();
        let listed = first_members.iter().find(|member| member.node == identity.node).cloned();
        let (node, incarnation, address) = (identity.node, identity.incarnation, ([127, 0, 0, 1], 1).into());
        let member = listed.unwrap_or_else(|| MetadataMember { node, incarnation, name: "restored".into(), address });
        Self { data, cluster: identity.cluster, member, first_members }
    }

    fn link(&self, routes: &Arc<Routes>) -> Arc<dyn Transport> {
        let peer = PeerIdentity { cluster: self.cluster, role: Role::Metadata, name: self.member.name.clone() };
        routes.link(Some(self.member.address), peer)
    }

    fn files(&self) -> Files {
        let mut files = Files::read(&self.data).unwrap();
        files.0.retain(|path, _| !path.ends_with("LOCK") && !path.ends_with("spare"));
        files
    }
}

/// Runs the servers until they serve and have equal states.
async fn migrate(servers: &[Server]) {
    let (routes, mut running) = (Arc::<Routes>::default(), Vec::new());
    for server in servers {
        checkpoint::keep(&server.data).unwrap();
        let (cluster, transport, clock) = (server.cluster, server.link(&routes), Arc::new(SystemClock));
        let options = GroupOptions {
            data: server.data.clone(),
            cluster,
            member: server.member.clone(),
            initial_members: server.first_members.clone(),
            servers: Vec::new(),
            transport: transport.clone(),
            clock: clock.clone(),
            logic: Arc::new(namespace::apply),
            timings: timings(),
        };
        let group = MetadataGroup::start(options).await.unwrap();
        let timings = ServiceTimings::default();
        let options = ServiceOptions { cluster, partitions: 4, replicas: 1, trash_keep_s: None, timings };
        let service = MetadataService::start(group.clone(), transport, clock, options);
        routes.connect(server.member.address, service.clone());
        running.push((group, service));
    }
    let (leader, service) = within("a leader", || running.iter().find(|(_, service)| service.is_leading())).await;
    service.shutdown().await;
    for (group, _) in &running {
        within("equal states", || (contents(&*group.view()) == contents(&*leader.view())).then_some(())).await;
    }
    {
        let view = leader.view();
        assert_eq!(migrate::progress(&*view).unwrap(), None);
        assert_eq!(invariants::check(&*view).unwrap(), [""; 0]);
        assert!(cluster::sessions(&*view).unwrap().is_empty() && cluster::inodes(&*view).unwrap() > 1000);
    }
    for (server, (group, service)) in servers.iter().zip(running) {
        service.shutdown().await;
        routes.disconnect(server.member.address);
        group.shutdown().await;
        drop(service);
        within("the databases to be released", || (Arc::strong_count(&group) == 1).then_some(())).await;
    }
}

async fn roll_back(servers: &[Server]) {
    let (routes, mut rollbacks) = (Arc::<Routes>::default(), Vec::new());
    for server in servers {
        let rollback = Arc::new(Rollback::begin(&server.data, &server.member).await.unwrap().unwrap());
        routes.connect(server.member.address, rollback.clone());
        rollbacks.push((rollback, server.link(&routes)));
    }
    let runs = rollbacks.iter().map(|(rollback, link)| rollback.run(&**link, LIMIT, |_| ()));
    join_all(runs).await.into_iter().for_each(Result::unwrap);
}

fn list(directory: &Path, is_wanted: impl Fn(&str) -> bool) -> Vec<PathBuf> {
    let entries = directory.read_dir().unwrap().map(Result::unwrap);
    entries.filter(|entry| is_wanted(&entry.file_name().to_string_lossy())).map(|entry| entry.path()).collect()
}

async fn check_release(commit: &str) {
    let own = || Path::new(env!("CARGO_MANIFEST_DIR")).join("../cluster-tests/released");
    let release = std::env::var_os(OTHER_ARCHIVES).map_or_else(own, PathBuf::from).join(commit);
    let archives = list(&release, |name| name.contains(".tar."));
    assert!(!archives.is_empty());
    for archive in archives {
        eprintln!("{}", archive.display());
        let directory = tempfile::tempdir().unwrap();
        let mut unpack = Command::new("tar");
        unpack.arg("-xf").arg(archive).args(["--strip-components=1", "--exclude=chunk*", "--exclude=spare", "-C"]);
        assert!(unpack.arg(directory.path()).status().unwrap().success());
        let directories = list(directory.path(), |name| name.starts_with("meta") && !name.contains('.'));
        let servers = Vec::from_iter(directories.into_iter().map(Server::of));
        let stored = Vec::from_iter(servers.iter().map(Server::files));
        migrate(&servers).await;
        roll_back(&servers).await;
        assert!(servers.iter().zip(stored).all(|(server, stored)| server.files().0 == stored.0));

        for backup in list(directory.path(), |name| name.ends_with(".backup")) {
            let (data, file) = (backup.with_extension("restored"), BufReader::new(File::open(&backup).unwrap()));
            let address = ([127, 0, 0, 1], 1).into();
            restore::restore(&data, file, servers[0].cluster, "restored".into(), address).await.unwrap();
            let restored = [Server::of(data)];
            migrate(&restored).await;
            assert!(Rollback::begin(&restored[0].data, &restored[0].member).await.is_err(), "it has no way back");
        }
    }
}

#[tokio::test]
async fn the_data_of_format_1_migrates_and_rolls_back() {
    check_release("5f01e99").await;
}

#[tokio::test]
async fn the_data_of_format_2_migrates_and_rolls_back() {
    check_release("9e65546").await;
}

#[tokio::test]
async fn the_data_of_format_3_migrates_and_rolls_back() {
    check_release("a51d6af3").await;
}

#[tokio::test]
async fn the_data_of_format_4_migrates_and_rolls_back() {
    check_release("829d8e24").await;
}

#[tokio::test]
async fn the_data_of_format_5_migrates_and_rolls_back() {
    check_release("190caac7").await;
}

#[tokio::test]
async fn the_data_of_format_6_migrates_and_rolls_back() {
    check_release("28029768").await;
}
