//! How long a change of a grant waits for the buffered changes of its clients, in paused time.

use std::sync::Arc;
use std::time::Duration;

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::Role;
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::protocol::metadata::{Mutation, OpenMode};
use cairn_proto::typed;
use tokio::time::sleep;

use super::support::{Cluster, Mount, quick, stamped, write};

/// A client that holds the exclusive lease on a file, and a reader with another certificate.
struct Scene {
    cluster: Cluster,
    holder: Arc<Mount>,
    reader: Arc<Mount>,
    inode: InodeId,
}

/// What became of the change of the grant and of the holder's data.
#[derive(Debug)]
struct Ending {
    error: Option<String>,
    is_changed: bool,
    is_stored: bool,
}

impl Scene {
    async fn new() -> Self {
        let (cluster, [holder, reader]) = Cluster::with_mounts(1, quick(), ["holder", "reader"]).await;
        let inode = holder.create("file", Some(OpenMode::Write)).await;
        Self { cluster, holder, reader, inode }
    }

    /// Makes the holder's grant read-only, or removes it without a `folder`. The holder stores its data after `seconds`.
    async fn change(&self, folder: Option<&str>, seconds: u64) -> Ending {
        let Self { cluster, holder, reader, inode } = self;
        let (admin, _alive) = (cluster.client(Role::Admin, "admin"), (holder.beat(), reader.beat()));
        let (certificate, folder) = ("holder".to_owned(), folder.map(Vec::from));
        let request = AdminRequest::Grant { certificate, folder, read_only: true, users: (0, u32::MAX) };
        let store = async {
            sleep(Duration::from_secs(seconds)).await;
            if holder.client.metadata(stamped(holder.stamp(), write(*inode, b"kept"), &[*inode])).await.is_ok() {
                holder.mutate(Mutation::GiveUpExclusive { inodes: vec![*inode] }).await.unwrap();
            }
        };
        let (changed, ()) = tokio::join!(admin.command(&request), store);
        Ending {
            error: changed.err().map(|error| error.to_string()),
            is_changed: !admin.report(typed!(AdminRequest::Grants)).await.is_empty(),
            is_stored: reader.size(*inode).await == 4,
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_narrower_grant_waits_a_minute_for_buffered_changes_and_then_fails() {
    for (seconds, is_in_time) in [(59, true), (61, false)] {
        let ending = Scene::new().await.change(Some("/"), seconds).await;
        assert_eq!((ending.error.is_none(), ending.is_changed), (is_in_time, is_in_time), "{ending:?}");
        assert!(ending.is_stored, "{ending:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_removal_of_a_grant_waits_five_seconds_and_then_proceeds() {
    for (seconds, is_in_time) in [(4, true), (6, false)] {
        let ending = Scene::new().await.change(None, seconds).await;
        assert!(ending.error.is_none() && ending.is_changed, "{ending:?}");
        assert_eq!(ending.is_stored, is_in_time);
    }
}

#[tokio::test(start_paused = true)]
async fn a_narrower_grant_waits_five_seconds_for_a_claim_and_then_names_its_session() {
    for (seconds, is_in_time) in [(4, true), (6, false)] {
        let mut scene = Scene::new().await;
        let alive = scene.reader.beat();
        assert_eq!(scene.reader.size(scene.inode).await, 0, "the lease of the silent holder becomes a claim");
        drop(alive);
        scene.holder = scene.holder.resume().await.unwrap();
        let ending = scene.change(Some("/"), seconds).await;
        let remedy = format!("session evict --session {}", scene.holder.session);
        assert_eq!(ending.error.as_ref().map(|error| error.contains(&remedy)), (!is_in_time).then_some(true));
        assert!(ending.is_changed == is_in_time && ending.is_stored, "{ending:?}");
    }
}
