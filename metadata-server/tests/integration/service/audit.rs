//! The audit log says who did what.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::Service;
use cairn_proto::protocol::metadata::{
    AttributeChanges, LoggedOperation, MetadataReply, MetadataRequest, Mutation, MutationResult, NewNode, RenameMode,
    XattrMode,
};
use cairn_runtime::telemetry::AuditLog;

use super::support::{Cluster, Mount, create, name, quick, until};

const ROOT: InodeId = InodeId::ROOT;

/// The audit log of one server.
pub(super) struct Log {
    _directory: tempfile::TempDir,
    file: PathBuf,
}

impl Log {
    pub(super) fn of(cluster: &Cluster, server: usize) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("audit.log");
        cluster.audit_to(server, AuditLog::open(&file).unwrap());
        Self { _directory: directory, file }
    }

    /// Waits for that many lines and returns them without time and author. It waits in real time, as the writer does.
    pub(super) fn lines(&self, count: usize) -> Vec<String> {
        let begun = Instant::now();
        loop {
            let text = std::fs::read_to_string(&self.file).unwrap();
            if text.matches('\n').count() >= count {
                let short = |line: &str| {
                    let audited = line.split_once(' ').unwrap().1.split_once(" certificate=").unwrap().0;
                    format!("{audited}{}", if line.ends_with(" outcome=unknown") { "?" } else { "" })
                };
                return text.lines().map(short).collect();
            }
            assert!(begun.elapsed() < Duration::from_secs(30), "fewer than {count} lines: {text}");
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

async fn start(members: u64) -> (Cluster, Mount) {
    let cluster = Cluster::start_paused(members, quick()).await;
    let mount = cluster.mount("laptop").await;
    (cluster, mount)
}

/// Reserves inode numbers, and returns a function that gives the nth.
async fn reserve(mount: &Mount) -> impl Fn(u64) -> InodeId + use<> {
    match mount.mutate(Mutation::ReserveInodes { count: 64 }).await.unwrap() {
        MutationResult::InodeNumbers { first, .. } => move |number| InodeId(first.0 + number),
        other => panic!("{other:?}"),
    }
}

type Operation = (Mutation, Option<InodeId>);

fn batch(operations: impl IntoIterator<Item = Operation>) -> Mutation {
    let logged = |(mutation, inode)| LoggedOperation { time: Timestamp::default(), inode, user: None, mutation };
    Mutation::Batch { operations: operations.into_iter().map(logged).collect() }
}

fn make(node: NewNode, parent: InodeId, text: &str, inode: InodeId) -> Operation {
    let (name, mode, umask, uid, gid) = (name(text), 0o755, 0, 0, 0);
    let (exclusive, open, exclusive_lease) = (true, None, false);
    (Mutation::Create { parent, name, node, mode, umask, uid, gid, exclusive, open, exclusive_lease }, Some(inode))
}

fn rename(from: &str, to: &str, mode: RenameMode) -> Operation {
    (Mutation::Rename { parent: ROOT, name: name(from), new_parent: ROOT, new_name: name(to), mode }, None)
}

fn unlink(parent: InodeId, text: &str) -> Operation {
    (Mutation::Unlink { parent, name: name(text) }, None)
}

fn chmod(inode: InodeId) -> Operation {
    let changes = AttributeChanges { mode: Some(0o700), ..AttributeChanges::default() };
    (Mutation::SetAttributes { inode, changes }, None)
}

#[tokio::test(flavor = "multi_thread")]
async fn it_tells_who_removed_renamed_or_gave_rights_and_nothing_else() {
    let mut cluster = Cluster::start(1, quick()).await;
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("audit.log");
    cluster.audit_to(0, AuditLog::open(&file).unwrap());
    let mount = cluster.mount("laptop").await;
    let inode = mount.create("a\nb", None).await;
    let mode = AttributeChanges { mode: Some(0o4755), ..AttributeChanges::default() };
    let (parent, new_parent) = (InodeId::ROOT, InodeId::ROOT);
    for mutation in [
        Mutation::SetAttributes { inode, changes: mode },
        Mutation::SetAttributes { inode, changes: AttributeChanges::default() },
        Mutation::Rename { parent, name: name("a\nb"), new_parent, new_name: name("c"), mode: RenameMode::Replace },
        Mutation::Unlink { parent, name: name("missing") },
        Mutation::Unlink { parent, name: name("c") },
        create("new", None),
    ] {
        let (stamp, covered, taken_for) = (mount.stamp(), Vec::new(), Vec::new());
        let sent =
            mount.client.metadata(MetadataRequest::Mutate { user: Some(1000), stamp, mutation, covered, taken_for });
        assert!(matches!(sent.await, Ok(MetadataReply::Mutated { .. })));
    }
    let text =
        until("three lines", || async { std::fs::read_to_string(&file).ok().filter(|text| text.lines().count() >= 3) });
    let text = text.await;
    let deeds: Vec<&str> = text.lines().filter_map(|line| Some(line.split_once(' ')?.1)).collect();
    let expected = [
        r#"gave "/a\nb" to "mode 4755" certificate=laptop user=1000 from=127.0.0.1:"#,
        r#"renamed "/a\nb" to "/c" certificate=laptop user=1000 from=127.0.0.1:"#,
        r#"removed "/c" certificate=laptop user=1000 from=127.0.0.1:"#,
    ];
    assert_eq!(deeds.len(), expected.len(), "{text}");
    deeds.iter().zip(expected).for_each(|(audited, expected)| assert!(audited.starts_with(expected), "{audited}"));
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn each_operation_of_a_batch_has_the_paths_of_its_moment() {
    let (cluster, mount) = start(1).await;
    let log = Log::of(&cluster, 0);
    let number = reserve(&mount).await;
    let (stored, new, file) = (number(0), number(1), number(2));
    mount.mutate(batch([make(NewNode::Directory, ROOT, "public", stored)])).await.unwrap();
    let operations = [
        make(NewNode::Directory, ROOT, "new", new),
        make(NewNode::File, stored, "x", file),
        rename("public", "payroll", RenameMode::Replace),
        chmod(file),
        // This one is refused.
        rename("payroll", "new", RenameMode::NoReplace),
        (Mutation::Link { inode: file, parent: new, name: name("y") }, None),
        unlink(stored, "x"),
        rename("payroll", "new", RenameMode::Exchange),
        chmod(file),
        chmod(stored),
    ];
    mount.mutate(batch(operations)).await.unwrap();
    for name in ["user.note", "security.capability"].map(Bytes::from) {
        let (value, mode) = (Bytes::from("1"), XattrMode::Any);
        mount.mutate(Mutation::SetXattr { inode: file, name: name.clone(), value, mode }).await.unwrap();
        mount.mutate(Mutation::RemoveXattr { inode: file, name }).await.unwrap();
    }
    let expected = [
        r#"renamed "/public" to "/payroll""#,
        r#"gave "/payroll/x" to "mode 0700""#,
        r#"removed "/payroll/x""#,
        r#"exchanged "/payroll" to "/new""#,
        r#"gave "/payroll/y" to "mode 0700""#,
        r#"gave "/new" to "mode 0700""#,
        r#"gave "/payroll/y" to "the attribute security.capability""#,
        r#"gave "/payroll/y" to "no attribute security.capability""#,
    ];
    assert_eq!(log.lines(expected.len()), expected);
}

#[tokio::test(start_paused = true)]
async fn a_path_of_more_than_4096_bytes_starts_at_an_inode() {
    let (cluster, mount) = start(1).await;
    let log = Log::of(&cluster, 0);
    let (number, long) = (reserve(&mount).await, "d".repeat(255));
    let parent = |depth| if depth == 0 { ROOT } else { number(depth - 1) };
    let directories = (0..17).map(|depth| make(NewNode::Directory, parent(depth), &long, number(depth)));
    mount.mutate(batch(directories.chain([chmod(number(15)), chmod(number(16))]))).await.unwrap();
    let path = format!("/{long}").repeat(16);
    let expected = [path.clone(), format!("inode {}{path}", number(0))];
    assert_eq!(log.lines(2), expected.map(|path| format!(r#"gave "{path}" to "mode 0700""#)));
}

#[tokio::test(start_paused = true)]
async fn a_used_sequence_number_is_never_logged_as_done() {
    let (cluster, mount) = start(1).await;
    let send = async |stamp, mutation| {
        let request =
            MetadataRequest::Mutate { user: None, stamp, mutation, covered: Vec::new(), taken_for: Vec::new() };
        assert!(matches!(mount.client.metadata(request).await, Ok(MetadataReply::Mutated { result: Ok(_), .. })));
    };
    let (number, earlier) = (reserve(&mount).await, mount.stamp());
    send(earlier, create("a", None)).await;
    // The log has not seen that request, like the log of a new leader. It cannot check what the request was, and must
    // survive one that describes a directory inside itself.
    let log = Log::of(&cluster, 0);
    let cycle = batch([make(NewNode::Directory, number(0), "d", number(0)), unlink(number(0), "x")]);
    send(earlier, cycle.clone()).await;
    send(earlier, cycle).await;
    let stamp = mount.stamp();
    send(stamp, create("b", None)).await;
    send(stamp, unlink(ROOT, "a").0).await;
    let stamp = mount.stamp();
    send(stamp, unlink(ROOT, "b").0).await;
    send(stamp, unlink(ROOT, "b").0).await;
    send(mount.stamp(), rename("a", "c", RenameMode::Replace).0).await;
    let unconfirmed = format!(r#"removed "inode {}{}/x"?"#, number(0), "/d".repeat(2047));
    assert_eq!(log.lines(3), [&unconfirmed, r#"removed "/b""#, r#"renamed "/a" to "/c""#]);
}

#[tokio::test(start_paused = true)]
async fn a_change_whose_proposal_fails_is_logged_as_unconfirmed() {
    let (mut cluster, mount) = start(3).await;
    mount.create("a", None).await;
    let leader = cluster.leader().await;
    let log = Log::of(&cluster, leader);
    for follower in (0..3).filter(|server| *server != leader) {
        cluster.stop_node(follower).await;
    }
    let request = mount.change(unlink(ROOT, "a").0);
    let reply = mount.client.ask::<_, MetadataReply>(cluster.address(leader), Service::Metadata, &request).await;
    assert!(reply.is_err(), "{reply:?}");
    assert_eq!(log.lines(1), [r#"removed "/a"?"#]);
}
