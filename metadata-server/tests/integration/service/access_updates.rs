//! Many waiting processes learn of a new member one after another, but of a restriction all at once.

use std::time::Duration;

use cairn_proto::protocol::Role;
use cairn_proto::protocol::access_list::AccessVersion;
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::protocol::joining::JoiningRequest;
use cairn_proto::protocol::revocation::Revocation;
use cairn_proto::typed;
use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::support::{Cluster, quick};

const SECOND: Duration = Duration::from_secs(1);

/// Returns the time from the end of `change` until the last of the waiting chunk servers has a response.
async fn delay_of(cluster: &Cluster, servers: usize, change: impl Future<Output = ()>) -> Duration {
    let server = cluster.client(Role::Chunk, "server");
    let fetch = || server.follow(typed!(JoiningRequest::AccessList { known: AccessVersion::default(), from: 0 }));
    let known = fetch().await.unwrap().version;
    let poll = async |_| server.follow(typed!(JoiningRequest::AccessChanges { known, wait_ms: 25_000 })).await.unwrap();
    let change = async {
        sleep(2 * SECOND).await;
        change.await;
        Instant::now()
    };
    let (_, changed) = tokio::join!(join_all((0..servers).map(poll)), change);
    changed.elapsed()
}

#[tokio::test(start_paused = true)]
async fn only_additions_wait_for_their_turn() {
    let cluster = Cluster::start_paused(1, quick()).await;
    let admin = cluster.client(Role::Admin, "admin");
    let grant = async |name: &str, read_only| {
        let (certificate, folder, users) = (name.to_owned(), Some(b"/".to_vec()), (0, u32::MAX));
        admin.report(typed!(AdminRequest::Grant { certificate, folder, read_only, users })).await;
    };
    assert_eq!(delay_of(&cluster, 100, grant("first", false)).await, Duration::ZERO);
    let paced = delay_of(&cluster, 1100, grant("second", false)).await;
    assert!((490..=510).contains(&paced.as_millis()), "{paced:?}");
    assert_eq!(delay_of(&cluster, 1100, grant("second", true)).await, Duration::ZERO);

    let revocation_behind_a_queue = async {
        grant("third", false).await;
        sleep(SECOND / 10).await;
        let revocation = Revocation { role: Role::Mount, name: "first".into(), valid_from_s: 1 };
        admin.report(typed!(AdminRequest::Revoke(revocation))).await;
    };
    assert_eq!(delay_of(&cluster, 1100, revocation_behind_a_queue).await, Duration::ZERO);
}
