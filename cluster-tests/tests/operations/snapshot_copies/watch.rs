//! A user follows the changes of a directory with `cairnctl watch`.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use cairn_cluster_tests::harness::{DevCluster, Running, Shape, read_log, run, sync, wait_until, write_synced};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

pub(super) const BOUND: Duration = Duration::from_secs(120);

/// A watcher whose output and remarks go to a file.
pub(super) struct Watcher {
    pub(super) process: Running,
    pub(super) log: PathBuf,
}

impl Watcher {
    pub(super) fn start(cluster: &DevCluster, command: &mut Command) -> Self {
        let log = cluster.outside().join(format!("watcher-{}", rand::random::<u64>()));
        let file = File::create(&log).expect("create");
        Self { process: Running::start(command.stderr(file.try_clone().expect("dup")).stdout(file)), log }
    }

    /// Waits for a text, and returns everything that has been printed.
    #[track_caller]
    pub(super) fn prints(&mut self, part: &str) -> String {
        let began = Instant::now();
        loop {
            let (exit, text) = (self.process.try_wait().expect("a child"), read_log(&self.log));
            if text.contains(part) {
                return text;
            }
            assert!(exit.is_none() && began.elapsed() < BOUND, "no {part:?}; exit: {exit:?}; printed: {text}");
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    #[track_caller]
    fn ends(&mut self, code: i32, part: &str) -> String {
        let text = self.prints(part);
        assert_eq!(self.process.exit(BOUND).code(), Some(code), "{text}");
        text
    }
}

pub(super) fn make_top(cluster: &DevCluster) -> PathBuf {
    let top = cluster.mount(1).join("top");
    fs::create_dir(&top).expect("mkdir");
    sync(&top);
    top
}

/// Returns the command for a watcher of `/top` that has a cursor and runs a script.
pub(super) fn consumer(cluster: &DevCluster, script: &str) -> Command {
    let mut command = cluster.command(&["watch", "/top", "--cursor", "cursor", "--initial", "--exec", "sh"]);
    command.args(["--", "-ec", script]).env("TOP", cluster.mount(1).join("top")).current_dir(cluster.outside());
    command
}

fn changes(text: &str) -> Vec<Value> {
    text.lines().filter(|line| line.starts_with('{')).map(|line| serde_json::from_str(line).expect(line)).collect()
}

fn wait_for_cleanup(cluster: &DevCluster) {
    assert_eq!(cluster.json(&["snapshot", "holds"]), json!([]));
    wait_until("the deletion of the snapshots", BOUND, || {
        !cluster.administer(&["snapshot", "list"]).contains("watch-")
    });
}

#[test]
fn a_consumer_gets_the_same_batch_after_a_failure_and_a_kill() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let top = make_top(&cluster);
    write_synced(top.join(OsStr::from_bytes(b"$(id)\n\\xff\xff")), "old contents");
    let first = changes(&Watcher::start(&cluster, &mut consumer(&cluster, "cat; false")).ends(1, "repeat the batch"));
    assert_eq!(
        json!([first[0]["change"], first[0]["path"], first[0]["last"]]),
        json!(["added", "$(id)\n\\\\xff\\xff", true])
    );
    write_synced(top.join("later"), "new contents");
    let mut mistaken = cluster.command(&["watch", "/", "--cursor", "cursor", "--exec", "cat"]);
    Watcher::start(&cluster, mistaken.current_dir(cluster.outside())).ends(1, "the cursor belongs to /top;");
    cluster.assert_refused(&["watch", "/top/later"], "watch its directory");
    cluster.assert_prints(&["snapshot", "list"], "temporary  watch-");

    let gate = cluster.outside().join("gate");
    fs::write(&gate, "").expect("write");
    let script = r#"cat - "$TOP/$CAIRN_SNAPSHOT"/*; echo .; while [ -e gate ]; do sleep 0.1; done"#;
    let mut killed = Watcher::start(&cluster, &mut consumer(&cluster, script));
    assert_eq!(changes(&killed.prints("\nold contents.")), first);
    Watcher::start(&cluster, &mut consumer(&cluster, "cat")).ends(1, "another watcher uses it");
    drop(killed);
    let mut last = Watcher::start(&cluster, &mut consumer(&cluster, "cat"));
    assert!(changes(&last.prints("Waiting for the program")).is_empty());
    fs::remove_file(gate).expect("unlink");
    assert_eq!(changes(&last.prints("\"later\""))[..1], first[..]);
    fs::remove_dir_all(&top).expect("rm -r");
    last.ends(3, "has been removed");
    run(cluster.command(&["watch", "/top", "--cursor", "cursor", "--forget"]).current_dir(cluster.outside()));
    wait_until("the end of the killed watcher's session", BOUND, || {
        !cluster.administer(&["session", "list"]).contains("cairnctl-")
    });
    wait_for_cleanup(&cluster);
}

#[test]
fn changes_are_printed_with_and_without_a_schedule() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let top = make_top(&cluster);
    cluster.assert_refused(&["watch", "/top", "--scheduled"], "cairnctl snapshot schedule /top --every 1s");
    Watcher::start(&cluster, &mut cluster.command(&["watch", "/top", "--cursor", "cursor"])).ends(2, "--exec");
    Watcher::start(&cluster, consumer(&cluster, "cat").current_dir(&top)).ends(1, "lies in the watched directory");
    write_synced(top.join("a"), "");
    cluster.administer(&["snapshot", "create", "/", "first"]);
    cluster.administer(&["snapshot", "schedule", "/", "--every", "1s", "--keep-last", "5"]);
    let mut temporary = Watcher::start(&cluster, cluster.command(&["watch", "."]).current_dir(&top));
    let mut scheduled = Watcher::start(&cluster, &mut cluster.command(&["watch", "/top", "--scheduled"]));
    temporary.prints("Watching /top\n");
    scheduled.prints(" old\n");
    fs::rename(top.join("a"), top.join("b\nc")).expect("rename");
    for mut watcher in [temporary, scheduled] {
        watcher.prints("M ./\nR a -> b\\nc\n");
        kill_process(Pid::from_child(&watcher.process), Signal::INT).expect("kill");
        watcher.ends(130, "");
    }
    wait_for_cleanup(&cluster);
}

#[test]
fn a_build_survives_its_failures_and_learns_of_moves() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let (top, moved) = (make_top(&cluster), cluster.mount(1).join("moved"));
    fs::create_dir(top.join("current")).expect("mkdir");
    write_synced(top.join("current/source"), "one");
    cluster.assert_refused(&["watch", "/top", "--exclude", "/top/out"], "write ./PATH");
    cluster.assert_refused(&["watch", "/top", "--keep-going"], "--exec");
    let script = r#"cat; cd "$CAIRN_DIRECTORY"; cp "$CAIRN_SNAPSHOT/source" out; sync out
        echo "built $(cat out) in $CAIRN_WATCHED"; false"#;
    let mut command = cluster.command(&["watch", ".", "--every", "100ms", "--initial", "--exclude", "out"]);
    command.args(["--keep-going", "--exec", "sh", "--", "-ec", script]).current_dir(top.join("current"));
    let mut builder = Watcher::start(&cluster, &mut command);
    let mut command = cluster.command(&["watch", "/top/current", "--every", "0.5s", "--exit-if-moved"]);
    let mut strict = Watcher::start(&cluster, &mut command);
    builder.prints("built one in /top/current\nwarning: sh has failed");
    strict.prints("Watching");

    fs::rename(&top, &moved).expect("rename");
    strict.ends(3, "has been moved to /moved/current");
    let text = builder.prints("built one in /moved/current");
    assert!(text.contains("/top/current has been moved to /moved/current"), "{text}");
    let described = |line: &Value| json!([line["change"], line["path"], line["watched"], line["moved_from"]]);
    let expected =
        json!([["added", "source", "/top/current", null], ["modified", ".", "/moved/current", "/top/current"]]);
    assert_eq!(Value::from_iter(changes(&text).iter().map(described)), expected);
    write_synced(moved.join("current/source"), "two");
    builder.prints("built two in /moved/current");
}

#[test]
fn a_feed_outlasts_its_session_and_the_leader_but_not_a_restore_of_the_metadata() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let (top, backup) = (make_top(&cluster), cluster.outside().join("backup"));
    run(cluster.command(&["meta", "backup"]).arg(&backup));
    let mut watcher = Watcher::start(&cluster, &mut consumer(&cluster, "cat"));
    watcher.prints("Watching");
    let sessions = cluster.json(&["session", "list"]);
    let own = sessions.as_array().and_then(|all| all.iter().find(|one| one.to_string().contains("cairnctl-")));
    let session = own.unwrap_or_else(|| panic!("{sessions}"))["session"].to_string();
    cluster.administer(&["session", "evict", "--session", &session]);
    watcher.prints("opening a new one\nWatching");
    cluster.kill9("meta1");
    cluster.up();
    write_synced(top.join("later"), "");
    watcher.prints("\"later\"");
    drop(watcher);
    cluster.lose_metadata();
    cluster.restore_metadata(&backup);
    cluster.leader();
    Watcher::start(&cluster, &mut consumer(&cluster, "cat")).ends(3, "--initial");
}

#[test]
fn a_conversion_is_no_change_and_a_restored_file_is_added_within_the_quota() {
    let cluster = DevCluster::with_shape(Shape { chunk: 2, ..Shape::of(1) });
    let top = make_top(&cluster);
    cluster.administer(&["trash", "set", "--keep", "24h"]);
    cluster.administer(&["quota", "set", "/top", "--bytes", "1M"]);
    write_synced(top.join("file"), vec![7; 700_000]);
    let mut watcher = Watcher::start(&cluster, &mut cluster.command(&["watch", "/top"]));
    watcher.prints("Watching");
    cluster.administer(&["replicas", "set", "/top", "2", "--wait"]);
    fs::create_dir(top.join("mark")).expect("mkdir");
    assert_eq!(watcher.prints("+ mark/\n"), "Watching /top\nM ./\n+ mark/\n");
    cluster.administer(&["snapshot", "create", "/top", "retaining"]);
    fs::remove_file(top.join("file")).expect("unlink");
    watcher.prints("- file\n");
    wait_until("the file in the trash", BOUND, || cluster.administer(&["trash", "list", "/top"]).contains("/top/file"));
    cluster.administer(&["trash", "restore", "/top/file"]);
    watcher.prints("+ file\n");
}
