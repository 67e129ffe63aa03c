//! An administrator sends snapshots to a second cluster, directly and through files.

use std::fs;
use std::os::unix::fs::FileExt;
use std::process::{Command, Stdio};
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, Shape, cairnctl, run, wait_for};
use serde_json::Value;

use super::trees::{archive, populate};

/// Turns a hang into a failure.
const BOUND: Duration = Duration::from_secs(120);

/// Returns the name and the UUID of each snapshot of a directory.
fn snapshots(cluster: &DevCluster, directory: &str) -> Vec<(Value, Value)> {
    let listed = cluster.json(&["snapshot", "list", directory]);
    let all = listed[0]["snapshots"].as_array().expect("snapshots").iter();
    all.map(|one| (one["name"].clone(), one["uuid"].clone())).collect()
}

#[test]
fn an_interrupted_transfer_is_resumed_and_the_next_one_is_incremental() {
    let (main, offsite) = (DevCluster::with_shape(Shape::of(1)), DevCluster::with_shape(Shape::of(1)));
    let (home, copy) = (main.mount(1).join("home"), offsite.mount(1).join("home"));
    populate(&home);
    main.administer(&["snapshot", "create", "/home", "monday"]);
    let to = format!("{}:/home", offsite.data().display());

    // Without its chunk server, the source can deliver only what precedes the first large file.
    main.kill9("chunk1");
    let mut command = main.command(&["snapshot", "send", "/home", "monday", "--to", &to]);
    let mut sender = command.stderr(Stdio::null()).spawn().expect("cairnctl starts");
    wait_for("a part of the copy", BOUND, || fs::read_dir(&copy).ok()?.next()?.ok());
    sender.kill().expect("kill");
    assert!(!sender.wait().expect("wait").success());
    assert!(snapshots(&offsite, "/home").iter().all(|(name, _)| name != "monday"));
    main.up();
    let resumed = main.json(&["snapshot", "send", "/home", "monday", "--to", &to, "--verify"]);
    assert!(archive(&copy) == archive(&home));
    offsite.administer(&["snapshot", "delete", "/home", resumed["preserved"].as_str().expect("the interrupted state")]);

    let large = fs::File::options().write(true).open(home.join("large")).expect("open");
    large.write_all_at(&[1; 50_000], 123_456).expect("write");
    drop(large);
    main.administer(&["snapshot", "create", "/home", "tuesday"]);
    let pull = ["snapshot", "send", &format!("{}:/home", main.config("mount1").display()), "--to", "/home"];
    let pulled = offsite.json(&pull);
    assert!(pulled["base"] == "monday" && pulled["bytes"] == 50_000 && pulled["preserved"].is_null(), "{pulled}");
    assert!(archive(&copy) == archive(&home));
    assert_eq!(snapshots(&offsite, "/home"), snapshots(&main, "/home"));
    assert!(offsite.administer(&pull).contains("the destination already has snapshot tuesday"));

    let mut mixed = cairnctl(&["snapshot", "rollback", "/home", "monday", "--config"]);
    mixed.arg(main.config("admin"));
    let mixed = mixed.arg("--client-config").arg(offsite.config("mount1")).output().expect("cairnctl starts");
    assert!(String::from_utf8_lossy(&mixed.stderr).contains("belongs to another cluster"), "{mixed:?}");
}

#[test]
fn only_an_intact_file_with_the_right_base_is_received() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let (home, copy) = (cluster.mount(1).join("home"), cluster.mount(1).join("shared/copy"));
    let [full, changes, bad] =
        ["full", "changes", "bad"].map(|name| cluster.outside().join(name).display().to_string());
    populate(&home);
    let inherit = "mkdir -m 2775 shared && chgrp 77 shared && setfacl -d -m g:77:rwx shared";
    run(Command::new("sh").args(["-c", inherit]).current_dir(cluster.mount(1)));
    cluster.administer(&["snapshot", "create", "/home", "one"]);
    let change = "fallocate -p -o 4096 -l 100000 large && mv docs a && mv empty docs && mv a empty";
    run(Command::new("sh").args(["-c", change]).current_dir(&home));
    cluster.administer(&["snapshot", "create", "/home", "two"]);
    cluster.administer(&["snapshot", "send", "/home", "one", "--file", &full]);
    cluster.administer(&["snapshot", "send", "/home", "two", "--base", "one", "--file", &changes]);
    cluster.assert_refused(&["snapshot", "send", "/home", "two", "--file", &full], "it already exists");

    cluster.assert_refused(&["snapshot", "receive", &changes, "/shared/copy"], "does not have the snapshot \"one\"");
    cluster.administer(&["snapshot", "receive", &full, "/shared/copy"]);
    let (before, mut bytes) =
        ((snapshots(&cluster, "/shared/copy"), archive(&copy)), fs::read(&changes).expect("read"));
    fs::write(&bad, &bytes[..bytes.len() - 1]).expect("write");
    cluster.assert_refused(&["snapshot", "receive", &bad, "/shared/copy"], "it is truncated");
    *bytes.last_mut().expect("a byte") ^= 1;
    fs::write(&bad, &bytes).expect("write");
    cluster.assert_refused(&["snapshot", "receive", &bad, "/shared/copy"], "it is damaged");
    assert!((snapshots(&cluster, "/shared/copy"), archive(&copy)) == before);
    cluster.administer(&["snapshot", "receive", &changes, "/shared/copy"]);
    assert!(archive(&copy) == archive(&home));
    assert_eq!(snapshots(&cluster, "/shared/copy"), snapshots(&cluster, "/home"));
}
