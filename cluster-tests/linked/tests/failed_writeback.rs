//! A metadata server whose disk fails to write something back, once, as Linux tells it: one error, then clean
//! pages that the disk never got. Whatever the next process shows must survive a loss of power.

use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use cairn_cluster_tests::harness::{PowerLossHost, Seed};
use cairn_meta::namespace::command::{Action, Command as Entry, Outcome};
use cairn_meta::raft::{GroupOptions, GroupTimings, MetadataGroup};
use cairn_meta::storage::{ReadView, StorageError, Transaction};
use cairn_net::transport::fake::FakeTransport;
use cairn_proto::clock::SystemClock;
use cairn_proto::ids::{ClusterId, Incarnation, MetadataNodeId, RequestId};
use cairn_proto::protocol::admin::MetadataMember;
use rand::RngExt;

const DATA: &str = "CAIRN_TEST_GROUP";
const WRITES: &str = "CAIRN_TEST_WRITES";

fn key(number: u64) -> Vec<u8> {
    [&[1][..], &number.to_be_bytes()].concat()
}

/// Numbers the commands.
fn count(tx: &mut Transaction<'_>, command: &Entry) -> Result<Outcome, StorageError> {
    if matches!(command.action, Action::OpenSession { .. }) {
        let next = counted(tx);
        tx.put(key(next), vec![7; 3000]);
    }
    Ok(Outcome::Done)
}

fn counted(view: &dyn ReadView) -> u64 {
    (0..).find(|number| view.get(&key(*number)).expect("readable").is_none()).expect("an end")
}

async fn start(data: PathBuf) -> Arc<MetadataGroup> {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
    let member = MetadataMember { node: MetadataNodeId(1), incarnation: Incarnation(1), name: "meta1".into(), address };
    let group = MetadataGroup::start(GroupOptions {
        data,
        cluster: ClusterId(1),
        initial_members: vec![member.clone()],
        member,
        servers: Vec::new(),
        transport: FakeTransport::unreachable(),
        clock: Arc::new(SystemClock),
        logic: Arc::new(count),
        timings: GroupTimings {
            snapshot_entries: 40,
            keep_entries: 5,
            cache_bytes: 8 << 20,
            ..GroupTimings::default()
        },
    });
    let group = group.await.expect("the group starts");
    let mut leadership = group.leadership();
    tokio::time::timeout(Duration::from_secs(60), leadership.wait_for(Option::is_some))
        .await
        .expect("a leader in time")
        .expect("the group runs");
    group
}

/// The child process that acts as the server, not a standalone test. It prints its state, writes more if `WRITES` is
/// set, and kills itself with SIGKILL.
#[test]
fn group_child() {
    let Ok(data) = std::env::var(DATA) else { return };
    let say = |text: String| writeln!(std::io::stdout().lock(), "\n{text}").expect("standard output");
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("threads");
    runtime.block_on(async {
        let group = start(data.into()).await;
        group.linearize().await.expect("it leads");
        say(format!("has {}", counted(&*group.view())));
        let writes = if std::env::var_os(WRITES).is_some() { 300 } else { 0 };
        // A flush of the state that failed is tried again, and ends nothing.
        for _ in 0..writes {
            let open = Action::OpenSession { client: String::new(), slots: 1 };
            if group.propose(RequestId::random(), open).await.is_err() {
                break;
            }
            say("one more".into());
        }
    });
    rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL).expect("kill");
}

fn child(data: &Path, writes: bool) -> (Child, impl Iterator<Item = String>) {
    let mut command = Command::new(std::env::current_exe().expect("own path"));
    command.args(["--exact", "failed_writeback::group_child", "--nocapture"]).env(DATA, data).stdout(Stdio::piped());
    if writes {
        command.env(WRITES, "1");
    }
    let mut child = command.spawn().expect("the child starts");
    let lines = BufReader::new(child.stdout.take().expect("piped")).lines().map_while(Result::ok);
    (child, lines)
}

fn has(line: &str) -> Option<u64> {
    line.strip_prefix("has ").and_then(|count| count.parse().ok())
}

/// What a server that starts now shows.
fn shown(data: &Path) -> u64 {
    let (mut child, mut lines) = child(data, false);
    let count = lines.find_map(|line| has(&line)).expect("the server starts");
    child.wait().expect("its own child");
    count
}

#[test]
fn what_a_server_shows_after_a_failed_writeback_is_on_its_disk() {
    let mut dice = Seed::new("failed_writeback").rng(0);
    let folder = tempfile::tempdir().expect("temporary folder");
    let data = folder.path().join("data");
    let mut layer = PowerLossHost::start(folder.path(), &folder.path().join("backing"), &["data"]);
    let mut acknowledged = 0;
    for round in 0..5 {
        let (mut server, mut lines) = child(&data, true);
        acknowledged = lines.find_map(|line| has(&line)).expect("the server starts").max(acknowledged);
        let fails_after = dice.random_range(5..70);
        let mut more = lines.filter(|line| line == "one more");
        acknowledged += more.by_ref().take(fails_after).count() as u64;
        layer.control.fail_syncs(1).expect("the layer answers");
        acknowledged += more.count() as u64;
        server.wait().expect("its own child");
        let before = shown(&data);
        assert!(before >= acknowledged, "round {round}: {before} of {acknowledged}");
        layer.lose_power(dice.random());
        let after = shown(&data);
        assert!(after >= before, "round {round}: {before} were shown, {after} are there after the loss of power");
        acknowledged = after;
    }
    assert!(layer.stop());
}
