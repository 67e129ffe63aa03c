//! The audit log says who did what.

use cairn_common::ids::InodeId;
use cairn_common::protocol::metadata::{AttributeChanges, MetadataReply, MetadataRequest, Mutation, RenameMode};
use cairn_common::telemetry::AuditLog;
use cairn_meta::namespace::feature_level::ACCESS_LEVEL;

use super::support::{Cluster, create, name, quick, until};

#[tokio::test(flavor = "multi_thread")]
async fn it_tells_who_removed_renamed_or_gave_rights_and_nothing_else() {
    let mut cluster = Cluster::start(1, quick()).await;
    cluster.raise_to(ACCESS_LEVEL).await;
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
            mount.client.metadata(MetadataRequest::MutateFor { user: 1000, stamp, mutation, covered, taken_for });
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
    deeds.iter().zip(expected).for_each(|(deed, expected)| assert!(deed.starts_with(expected), "{deed}"));
    cluster.stop().await;
}
