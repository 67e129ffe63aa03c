//! Large listings, which leave the threads that handle requests and take their leases in pieces, in paused time.

use std::time::Duration;

use cairn_proto::ids::InodeId;
use cairn_proto::limits::ATTEMPT_TIMEOUT;
use cairn_proto::protocol::Service;
use cairn_proto::protocol::metadata::{MetadataReply, MetadataRequest, OpenMode, Query, QueryResult};
use cairn_proto::tunables::Tunables;
use futures::future::join_all;
use tokio::runtime::{Builder, Runtime};

use super::support::{Cluster, Mount, chmod, lookup, quick};

fn listing(limit: u32) -> Query {
    Query::ReadDirectory { inode: InodeId::ROOT, after: 0, up_to: u64::MAX, limit, attributes: true }
}

async fn create_files(mount: &Mount, count: u32) -> Vec<InodeId> {
    let mut files = Vec::new();
    for number in 0..count {
        files.push(mount.create(&number.to_string(), None).await);
    }
    files
}

fn with_one_blocking_thread() -> Runtime {
    Builder::new_current_thread().enable_all().start_paused(true).max_blocking_threads(1).build().unwrap()
}

#[test]
fn a_session_starts_only_four_unbounded_reads() {
    with_one_blocking_thread().block_on(async {
        let (cluster, [mount]) = Cluster::with_mounts(1, quick(), ["mount"]).await;
        mount.attributes(InodeId::ROOT).await;
        let (release, released) = std::sync::mpsc::channel::<()>();
        let _occupied = tokio::task::spawn_blocking(move || released.recv_timeout(Duration::from_secs(60)));
        let usage = MetadataRequest::Usage { session: mount.session, inode: InodeId::ROOT };
        let ask = |_| mount.client.ask::<_, MetadataReply>(cluster.address(0), Service::Metadata, &usage);
        let stall = async {
            // The paused clock does not advance automatically while the thread is occupied.
            for _ in 0..ATTEMPT_TIMEOUT.as_millis() {
                tokio::task::yield_now().await;
                tokio::time::advance(Duration::from_millis(1)).await;
            }
            release.send(()).unwrap();
        };
        let (replies, ()) = tokio::join!(join_all((0..6).map(ask)), stall);
        assert_eq!(replies.iter().filter(|reply| reply.is_ok()).count(), 4, "{replies:?}");
    });
}

#[test]
fn small_requests_are_answered_while_large_listings_wait() {
    with_one_blocking_thread().block_on(async {
        let (_cluster, [mount]) = Cluster::with_mounts(1, quick(), ["mount"]).await;
        let _running = (mount.beat(), mount.obey(false));
        create_files(&mount, 100).await;
        // This renews the leader lease. The clock then stands still while the only other thread is occupied.
        mount.query(lookup("0")).await.unwrap();
        let (release, released) = std::sync::mpsc::channel::<()>();
        let occupied = tokio::task::spawn_blocking(move || released.recv_timeout(Duration::from_secs(60)));
        let mut large = join_all((0..10).map(|_| mount.lease(listing(100))));
        let small = async {
            for query in [lookup("0"), listing(50), Query::Xattrs { inode: InodeId::ROOT }] {
                mount.lease(query).await.0.unwrap();
                mount.keep_alive().await.unwrap();
            }
        };
        tokio::select! {
            biased;
            _ = &mut large => panic!("the large listings ran on the thread that handles requests"),
            () = small => release.send(()).unwrap(),
        }
        occupied.await.unwrap().unwrap();
        for (answer, _) in large.await {
            assert!(matches!(answer, Ok(QueryResult::Entries { entries, end: true, .. }) if entries.len() == 100));
        }
    });
}

#[tokio::test(start_paused = true)]
async fn a_large_listing_has_a_lease_on_each_file_that_no_other_client_holds() {
    let (_cluster, [reader, writer]) = Cluster::with_mounts(1, quick(), ["reader", "writer"]).await;
    let _running = (reader.beat(), writer.beat(), writer.obey(false));
    let files = create_files(&writer, 300).await;
    let held = writer.create("held", Some(OpenMode::Write)).await;
    let (Ok(QueryResult::Entries { entries, .. }), Some(grant)) = reader.lease(listing(512)).await else { panic!() };
    assert_eq!((grant.generation, grant.refused), (reader.generation(), vec![held]));
    assert_eq!(Vec::from_iter(entries.iter().filter_map(|entry| Some(entry.attributes?.inode))), files);
    for file in [files[0], files[299]] {
        let release = async {
            let (inode, ticket, ..) = reader.recalls().await[0];
            assert_eq!(inode, file);
            reader.recall_done(ticket, false).await;
        };
        let (changed, ()) = tokio::join!(writer.mutate(chmod(file, 0o600)), release);
        changed.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn long_queries_that_wait_for_a_recall_do_not_delay_a_listing() {
    // Even a lookup is long, and finds the exclusive lease only while it has a permit.
    Tunables { short_read_records: 1, ..Tunables::PRODUCTION }.install();
    let cluster = Cluster::start_paused(1, quick()).await;
    // The requests wait on the leader for 200 ms before they are parked.
    let (holder, reader) = (cluster.renewed_mount("holder").await, cluster.renewed_mount("reader").await);
    let _alive = (holder.beat(), reader.beat());
    holder.create("held", Some(OpenMode::Write)).await;
    let mut waiting = join_all((0..10).map(|_| reader.query(lookup("held"))));
    assert!(tokio::time::timeout(Duration::from_millis(100), &mut waiting).await.is_err());
    tokio::time::timeout(Duration::from_millis(100), reader.query(listing(512))).await.unwrap().unwrap();
    let _obeys = holder.obey(false);
    assert!(waiting.await.iter().all(Result::is_ok));
}
