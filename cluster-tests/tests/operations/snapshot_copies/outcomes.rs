//! A command that copies says where the files are, and a refused one leaves nothing behind.

use std::fs;
use std::io::Write;
use std::process::Stdio;
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, Shape, wait_for};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use super::trees::{archive, populate};

fn words(line: &str) -> Vec<&str> {
    Vec::from_iter(["snapshot"].into_iter().chain(line.split(' ')))
}

#[test]
fn sending_back_restores_the_files_and_names_the_destination() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let home = cluster.mount(1).join("home");
    populate(&home);
    let original = archive(&home);
    cluster.administer(&words("create /home receiving-dock"));
    let sent = cluster.json(&words("send /home --to /vault/"));
    assert_eq!(json!([sent["source_path"], sent["path"], sent["same_cluster"]]), json!(["/home", "/vault", true]));
    cluster.assert_refused(&words("delete /home receiving-dock"), "is held by");
    cluster.assert_prints(&words("holds /home"), "sent to");

    fs::remove_dir_all(home.join("docs")).expect("rm -r");
    let (back, id) = (words("send /vault --to /home --verify"), sent["cluster"].as_str().expect("the cluster"));
    let changed = archive(&home);
    cluster.assert_refused(&back, "add --yes");
    assert!(archive(&home) == changed);
    cluster.assert_prints(
        &[&back[..], &["--yes"]].concat(),
        &format!("/home in the same cluster {id} differed from it and was rolled back"),
    );
    assert!(archive(&home) == original);
    cluster.assert_prints(&back, "is up to date");
    let listed = cluster.json(&words("list /home"));
    assert_eq!(listed[0]["snapshots"].as_array().map(Vec::len), Some(2), "{listed}");
    cluster.assert_prints(&words("clone /home receiving-dock /test"), &format!("to /test in cluster {id}"));
    cluster.assert_prints(&words("rollback /home receiving-dock"), &format!("/home in cluster {id}"));
}

#[test]
fn a_refused_copy_leaves_nothing_behind() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    populate(&cluster.mount(1).join("home"));
    fs::create_dir(cluster.mount(1).join("small")).expect("mkdir");
    cluster.administer(&["quota", "set", "/small", "--bytes", "1M"]);
    let (changes, data) = (cluster.outside().join("changes"), cluster.data());
    let (changes, data) = (changes.display(), data.display());
    for line in ["create /home one", "create /home two", &format!("send /home two --base one --file {changes}")] {
        cluster.administer(&words(line));
    }
    let state = || (archive(&cluster.mount(1)), cluster.json(&words("list")).as_array().map(Vec::len));
    let before = state();
    for (line, reason) in [
        ("send /home one --to offsite:home", "must begin with a slash"),
        ("send /home one --to offsite:", "must begin with a slash"),
        (format!("send /home one --to {data}:home").as_str(), "must begin with a slash"),
        ("send offsite:home one --to /copy", "must begin with a slash"),
        ("send /home one --to ann@host:/home", "does not name a cluster"),
        ("send /home one --to offsite", "may mean a cluster or a directory"),
        ("clone /home one offsite:home", "must begin with a slash"),
        (format!("receive {changes} offsite:/home").as_str(), "only `cairnctl snapshot send` accepts"),
        (format!("receive {changes} /copy").as_str(), "into /copy: the destination does not have the snapshot"),
        ("send /home one --to /home/copy", "overlap"),
        ("send /home one --to /small/copy", "quota"),
        ("clone /home one /small/copy", "quota"),
    ] {
        cluster.assert_refused(&words(line), reason);
        assert!(state() == before, "{line}");
    }
    assert_eq!(cluster.json(&words("holds")), json!([]));
}

#[test]
fn a_send_file_is_received_from_a_pipe() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    populate(&cluster.mount(1).join("home"));
    cluster.administer(&words("create /home one"));
    let file = cluster.output(&words("send /home --file -")).stdout;
    for (input, to, length) in [("-", "a", file.len()), ("/dev/stdin", "b", file.len()), ("-", "c", file.len() - 1)] {
        let mut command = cluster.command(&words(&format!("receive {input} /{to} --no-hold")));
        let mut receiver = command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().expect("cairnctl starts");
        receiver.stdin.take().expect("a pipe").write_all(&file[..length]).expect("write");
        let (is_received, copy) = (receiver.wait().expect("wait").success(), cluster.mount(1).join(to));
        assert_eq!([is_received, copy.exists()], [length == file.len(); 2]);
        assert!(!is_received || archive(&copy) == archive(&cluster.mount(1).join("home")));
    }
    assert_eq!(cluster.json(&words("holds")), json!([]));
}

#[test]
fn an_interrupted_command_ends_its_session() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    populate(&cluster.mount(1).join("home"));
    cluster.administer(&words("create /home one"));
    for (signal, code) in [(Signal::INT, 130), (Signal::TERM, 143)] {
        // Nothing reads the pipe, so the command blocks.
        let mut command = cluster.command(&words("send /home --file -"));
        let mut sender = command.stdout(Stdio::piped()).spawn().expect("cairnctl starts");
        wait_for("the hold", Duration::from_secs(120), || cluster.json(&words("holds")).get(0).map(drop));
        kill_process(Pid::from_child(&sender), signal).expect("kill");
        assert_eq!(sender.wait().expect("wait").code(), Some(code));
        assert_eq!(cluster.json(&words("holds")), json!([]));
    }
}
