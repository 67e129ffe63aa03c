//! The leader keeps renames with a whiteout out of the log until every server can apply them.

use cairn_meta::namespace::feature_level::Feature;
use cairn_meta::namespace::test_kit::builders::{ROOT, rename};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{MutationResult, RenameMode};

use super::support::{Cluster, lookup, quick};

#[tokio::test(start_paused = true)]
async fn a_whiteout_is_refused_below_its_feature_level() {
    let cluster = Cluster::start_before_claims(quick()).await;
    let mount = cluster.renewed_mount("m").await;
    mount.create("old", None).await;
    let change = rename((ROOT, "old"), (ROOT, "new"), RenameMode::Whiteout { replaces: false, uid: 3, gid: 4 });
    let error = mount.client.metadata(mount.change(change.clone())).await.unwrap_err();
    assert!(error.to_string().contains("requires feature level 7, but the cluster is at level 6"), "{error}");
    assert_eq!(mount.query(lookup("new")).await, Err(FsError::NotFound));
    cluster.raise_to(Feature::Whiteouts.level()).await;
    // The refusal has left a gap in the sequence numbers of the first slot.
    assert_eq!(mount.mutate_in(1, change).await.0, Ok(MutationResult::Done));
    for name in ["old", "new"] {
        mount.query(lookup(name)).await.expect(name);
    }
}
