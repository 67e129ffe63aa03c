//! The work that an operation takes depends on the changes, and not on the size or the depth of the tree.

use crate::memory_cluster::{caller, name};
use cairn_proto::protocol::metadata::{RenameMode, XattrMode};
use cairn_transfer::Progress;

use super::site::{Site, data, send_file};

#[tokio::test(start_paused = true)]
async fn a_diff_takes_the_same_requests_in_a_larger_tree() {
    let mut requests = Vec::new();
    for files in [10, 200] {
        let site = Site::start().await;
        let source = site.directory("/source").await;
        let (one, two) =
            (site.mkdir(source.inode(), "one", 0o755).await, site.mkdir(source.inode(), "two", 0o755).await);
        for number in 0..files {
            site.write([one, two][number % 2], &number.to_string(), 0, data(0, 5)).await;
        }
        let old = site.snapshot(&source, "old").await;
        site.write(one, "2", 1, data(1, 5)).await;
        site.write(two, "new", 0, data(2, 5)).await;
        let [from, to] = ["one", "two"].map(|text| (source.inode(), name(text)));
        site.user.names.rename(caller(), from, to, RenameMode::Exchange).await.expect("exchange");
        let new = site.snapshot(&source, "new").await;
        site.user.shut_down().await.expect("the user's client sends no further request");
        let before = site.cluster.requests();
        let differences = cairn_transfer::diff(&source.at(old.id), &source.at(new.id)).await.expect("diff");
        requests.push(site.cluster.requests() - before);
        let paths =
            Vec::from_iter(differences.iter().flat_map(|one| &one.new).map(|path| path.escape_ascii().to_string()));
        assert_eq!(paths, [".", "one", "one", "one/new", "two", "two/2"]);
    }
    assert!(requests[0] == requests[1] && (1..20).contains(&requests[0]), "{requests:?}");
}

#[tokio::test(start_paused = true)]
async fn an_incremental_file_holds_only_the_changed_bytes() {
    let site = Site::start().await;
    let (source, copy) = (site.directory("/source").await, site.directory("/copy").await);
    site.write(source.inode(), "large", 0, data(0, 9 << 20)).await;
    let old = site.snapshot(&source, "old").await;
    for piece in 0..10 {
        site.write(source.inode(), "large", piece * 900_001, data(piece + 1, 10_000)).await;
    }
    let [from, to] = ["large", "moved"].map(|text| (source.inode(), name(text)));
    site.user.names.rename(caller(), from, to, RenameMode::Replace).await.expect("rename");
    let new = site.snapshot(&source, "new").await;
    let file = send_file(&source, &new, Some(&old)).await;
    assert!((100_000..102_000).contains(&file.len()), "{} bytes", file.len());
    site.receive(&send_file(&source, &old, None).await, &copy).await.expect("the base");
    let received = site.receive(&file, &copy).await.expect("the changes");
    site.walk(&copy, received.snapshot).await.assert_same(&site.walk(&source, new.id).await, "received");
}

#[tokio::test(start_paused = true)]
async fn a_deep_tree_is_cloned_and_removed() {
    let (site, progress) = (Site::start().await, Progress::default());
    let (source, clone) = (site.directory("/source").await, site.directory("/clone").await);
    let (empty, mut parent) = (site.snapshot(&source, "empty").await, source.inode());
    for _ in 0..150 {
        parent = site.mkdir(parent, "d", 0o755).await;
    }
    let deep = site.snapshot(&source, "deep").await;
    cairn_transfer::clone(&source.at(deep.id), &clone, &progress).await.expect("clone");
    site.walk_live(&clone).await.assert_same(&site.walk(&source, deep.id).await, "cloned");
    cairn_transfer::roll_back(&source, empty.id, &site, &progress).await.expect("rollback");
    site.walk_live(&source).await.assert_same(&site.walk(&source, empty.id).await, "rolled back");
}

#[tokio::test(start_paused = true)]
async fn frames_of_every_size_are_decoded() {
    let site = Site::start().await;
    let (source, copy) = (site.directory("/source").await, site.directory("/copy").await);
    for (text, count, length) in [("small", 300, 0), ("medium", 2, 64 << 10), ("large", 130, 64 << 10)] {
        let inode = site.write(source.inode(), text, 0, data(0, 1)).await;
        for number in 0..count {
            let (key, value) = (format!("user.{number}").into(), data(number, length));
            site.user.updates.set_xattr(caller(), inode, key, value, XattrMode::Any).await.expect("setxattr");
        }
    }
    let snapshot = site.snapshot(&source, "one").await;
    let received = site.receive(&send_file(&source, &snapshot, None).await, &copy).await.expect("receive");
    site.walk(&copy, received.snapshot).await.assert_same(&site.walk(&source, snapshot.id).await, "received");
}
