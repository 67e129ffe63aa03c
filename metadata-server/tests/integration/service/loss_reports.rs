//! The leader names the paths of lost changes, and shows the reports to administrators.

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::Role;
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::protocol::losses::{
    LossKind, LossReport, MAX_LOSS_TEXT_BYTES, MAX_NAMED_LOSSES, MAX_PATHS_PER_RECEIPT, Place, RecordedLoss,
};
use cairn_proto::protocol::metadata::{MetadataReply, MetadataRequest, Mutation, MutationResult, NewNode};

use super::support::{Client, Cluster, Mount, name, quick, until};

const ROOT: InodeId = InodeId::ROOT;

async fn create(mount: &Mount, parent: InodeId, text: &str, node: NewNode, uid: u32) -> InodeId {
    let (name, mode, umask, gid, exclusive, open, exclusive_lease) = (name(text), 0o755, 0, 0, true, None, false);
    let create = Mutation::Create { parent, name, node, mode, umask, uid, gid, exclusive, open, exclusive_lease };
    match mount.mutate(create).await.unwrap() {
        MutationResult::Node { attributes, .. } => attributes.inode,
        other => panic!("{other:?}"),
    }
}

fn report(id: u64, wanted: &[InodeId]) -> LossReport {
    let named = wanted.iter().map(|inode| (LossKind::Data, Place { inode: *inode, below: Vec::new() })).collect();
    let (reason, recovery) = ("a conflict".to_owned(), Some("/recovery/0/report".to_owned()));
    LossReport { id, reason, recovery, count: 3, lost_bytes: 9, named, top: ROOT, wanted: wanted.to_vec() }
}

/// Returns the paths of the receipt, with `?` for an unknown path.
async fn send(mount: &Mount, report: LossReport) -> Vec<String> {
    match mount.client.metadata(MetadataRequest::ReportLosses { session: mount.session, report }).await.unwrap() {
        MetadataReply::Losses(receipt) => {
            receipt.paths.into_iter().map(|path| String::from_utf8(path.unwrap_or(b"?".into())).unwrap()).collect()
        }
        other => panic!("{other:?}"),
    }
}

async fn listed(admin: &Client) -> Vec<RecordedLoss> {
    admin.details().await.losses.unwrap()
}

fn paths(loss: &RecordedLoss) -> Vec<&str> {
    loss.named.iter().map(|(_, path)| str::from_utf8(path).unwrap()).collect()
}

async fn start() -> (Cluster, Client, Mount) {
    let cluster = Cluster::start(1, quick()).await;
    let (admin, mount) = (cluster.client(Role::Admin, "admin"), cluster.mount("mount1").await);
    (cluster, admin, mount)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_report_is_listed_once_with_its_paths_even_after_an_eviction() {
    let (mut cluster, admin, mount) = start().await;
    let directory = create(&mount, ROOT, "dir", NewNode::Directory, 0).await;
    let file = create(&mount, directory, "file", NewNode::File, 0).await;
    let mut first = report(1, &[file, ROOT, InodeId(999)]);
    first.named.push((LossKind::Operation, Place { inode: directory, below: b"/new".to_vec() }));
    assert_eq!(send(&mount, first.clone()).await, ["/dir/file", "", "?"]);
    assert_eq!(send(&mount, LossReport { top: directory, ..first }).await, ["/file", "?", "?"]);
    admin.admin(AdminRequest::EvictSession { session: mount.session }).await.unwrap();
    assert_eq!(send(&mount, report(2, &[file])).await, ["/dir/file"]);

    let [second, first] = &listed(&admin).await[..] else { panic!("not two reports") };
    assert_eq!(paths(first), ["/dir/file", "/", "<inode 999>", "/dir/new"]);
    assert_eq!((first.client.as_deref(), first.recovery.as_deref()), (Some("mount1"), Some("/recovery/0/report")));
    assert_eq!((&second.client, &*second.certificate, second.session), (&None, "mount1", mount.session));
    assert!(
        mount.client.admin(AdminRequest::Report { part_timeout_ms: 0 }).await.is_err(),
        "a client cannot read the list"
    );
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_learns_no_path_that_its_grant_hides() {
    let (mut cluster, admin, mount) = start().await;
    let team = create(&mount, ROOT, "team", NewNode::Directory, 0).await;
    let outside = create(&mount, ROOT, "team2", NewNode::File, 1000).await;
    let own = create(&mount, team, "own", NewNode::File, 1000).await;
    let foreign = create(&mount, team, "foreign", NewNode::File, 0).await;
    let (certificate, folder) = ("limited".to_owned(), Some(b"/team".to_vec()));
    let grant = AdminRequest::Grant { certificate, folder, read_only: false, users: (1000, 1000) };
    until("the grant", || async { admin.admin(grant.clone()).await.ok() }).await;
    let limited = cluster.mount("limited").await;
    assert_eq!(send(&limited, report(1, &[own, foreign, outside])).await, ["/own", "?", "?"]);
    assert_eq!(send(&limited, LossReport { top: outside, ..report(1, &[outside]) }).await, ["?"]);
    assert_eq!(paths(&listed(&admin).await[0]), ["/team/own", "/team/foreign", &format!("<inode {outside}>")]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_and_receipts_are_bounded() {
    let (mut cluster, admin, mount) = start().await;
    for extra in [0, 1] {
        let text = "x".repeat(MAX_LOSS_TEXT_BYTES + extra);
        let named = vec![(LossKind::Data, Place { inode: ROOT, below: text.clone().into() }); MAX_NAMED_LOSSES + extra];
        let large = report(extra as u64, &vec![ROOT; MAX_PATHS_PER_RECEIPT + extra]);
        let large = LossReport { reason: text.clone(), recovery: Some(text), named, ..large };
        assert_eq!(send(&mount, large).await.len(), MAX_PATHS_PER_RECEIPT);
        let loss = &listed(&admin).await[0];
        assert_eq!(loss.named.len(), MAX_NAMED_LOSSES);
        for text in [&loss.reason, loss.recovery.as_ref().unwrap(), paths(loss)[0]] {
            assert_eq!((text.len(), text.ends_with('…')), (MAX_LOSS_TEXT_BYTES, extra == 1));
        }
    }
    // These paths have 256 and 512 bytes, and a receipt ends at 256 KiB.
    let short = create(&mount, ROOT, &"a".repeat(255), NewNode::Directory, 0).await;
    let long = create(&mount, short, &"b".repeat(255), NewNode::File, 0).await;
    assert_eq!(send(&mount, report(2, &[short; 1024])).await.len(), 1024);
    assert_eq!(send(&mount, report(3, &[long; 513])).await.len(), 512);
    cluster.stop().await;
}
