//! The mutations of one directory entry are applied in order of arrival, in paused time.

use std::time::Duration;

use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{MetadataReply, Mutation, OpenMode, RenameMode};
use tokio::time::{Instant, sleep};

use super::support::{Cluster, create, lookup, name, quick};

const ROOT: InodeId = InodeId::ROOT;
const MOMENT: Duration = Duration::from_millis(50);

fn unlink(file: &str) -> Mutation {
    Mutation::Unlink { parent: ROOT, name: name(file) }
}

fn rename(from: &str, to: &str) -> Mutation {
    let mode = RenameMode::Replace;
    Mutation::Rename { parent: ROOT, name: name(from), new_parent: ROOT, new_name: name(to), mode }
}

#[tokio::test(start_paused = true)]
async fn a_slow_holder_does_not_replace_the_name_that_another_client_is_removing() {
    // After the longer delay, both requests are answered with `Busy`, and keep their places.
    for (delay, removal) in
        [(MOMENT, unlink("state")), (8 * MOMENT, unlink("state")), (MOMENT, rename("state", "mine"))]
    {
        let (_cluster, [holder, remover]) = Cluster::with_mounts(1, quick(), ["holder", "remover"]).await;
        let _alive = (holder.beat(), remover.beat());
        holder.create("state", Some(OpenMode::Write)).await;
        holder.create("next", Some(OpenMode::Write)).await;
        let _obeys = remover.obey(false);
        let replace = async {
            sleep(MOMENT).await;
            holder.mutate(rename("next", "state")).await
        };
        let obey = async {
            sleep(MOMENT + delay).await;
            holder.obey(false)
        };
        let (removed, replaced, _obeys) = tokio::join!(remover.mutate(removal), replace, obey);
        assert!(removed.is_ok() && replaced.is_ok(), "{removed:?}, {replaced:?}");
        assert!(holder.query(lookup("state")).await.is_ok(), "the removal has started again, with the next file");
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_change_of_the_same_entry_holds_a_mutation_up() {
    let (_cluster, [holder, first, second]) = Cluster::with_mounts(1, quick(), ["holder", "first", "second"]).await;
    let _alive = (holder.beat(), first.beat(), second.beat(), first.obey(false), second.obey(false));
    for file in ["opened", "removed"] {
        holder.create(file, Some(OpenMode::Write)).await;
    }
    let mut open = create("opened", Some(OpenMode::Read));
    if let Mutation::Create { exclusive, .. } = &mut open {
        *exclusive = false;
    }
    let attempt = async |request| first.client.attempt(RequestId::random(), &request).await;
    assert_eq!(attempt(first.change(open)).await, Ok(MetadataReply::Busy));
    let begun = Instant::now();
    assert_eq!(second.mutate(create("opened", None)).await, Err(FsError::Exists));
    assert!(begun.elapsed() < MOMENT, "an open changes no entry");

    assert_eq!(attempt(first.change(unlink("removed"))).await, Ok(MetadataReply::Busy));
    let begun = Instant::now();
    assert_eq!(second.mutate(unlink("other")).await, Err(FsError::NotFound));
    assert!(begun.elapsed() < MOMENT, "each name has its own queue");
    let behind = second.client.attempt(RequestId::random(), &second.change(create("removed", None))).await;
    assert_eq!(behind, Ok(MetadataReply::Busy));
}
