//! `cairnctl top` beside real writers.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use cairn_cluster_tests::harness::{
    DevCluster, OwnMount, Running, Shape, program, repository, run, said, shell, wait_for, wait_until,
};

use super::{BOUND, column, guest, json_as};

/// Starts a process that appends ten bytes at a time to a file.
fn writer(directory: &Path, name: &str) -> Running {
    Running::start(&mut shell(directory, &format!("exec >>{name}; while :; do echo 123456789; sleep 0.02 >&-; done")))
}

#[test]
fn a_terminal_names_a_busy_writer_among_five_quiet_clients_in_time() {
    let cluster = DevCluster::start();
    let [.., busy] = [(); 5].map(|()| cluster.add_mount());
    let writer = Running::start(&mut shell(&busy, "exec dd if=/dev/urandom of=busy.log bs=512"));
    let top =
        format!("stty rows 24 cols 200; exec timeout 20 {:?} top --data {:?}", program("cairnctl"), cluster.data());
    let (begun, mut terminal) = (Instant::now(), Command::new("script"));
    let mut terminal =
        Running::start(terminal.args(["-qfc", &top, "/dev/null"]).stdin(Stdio::piped()).stdout(Stdio::piped()));
    let process = format!("dd[{}]", writer.pid());
    let mut missing = vec!["\x1b[H", "1 busy client", busy.to_str().expect("text"), &process, "/busy.log"];
    let mut lines = BufReader::new(terminal.stdout.take().expect("a pipe")).lines();
    while !missing.is_empty() {
        let line = lines.next().unwrap_or_else(|| panic!("{missing:?} never appeared")).expect("text");
        missing.retain(|part| !line.contains(part));
    }
    eprintln!("the writer was named after {:?}", begun.elapsed());
    assert!(begun.elapsed() < Duration::from_secs(3));
}

#[test]
fn a_client_sees_only_its_own_load_and_an_administrator_sees_all() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    run(&mut shell(&cluster.mount(1), "mkdir -m 777 guest; sync ."));
    let (config, guest) = guest(&cluster);
    let writers =
        [writer(guest.point(), "own"), writer(&cluster.mount(1), "shared"), writer(&cluster.add_mount(), "shared")];
    wait_until("all three writers", BOUND, || {
        let all = cluster.json(&["top", "--sort", "bytes"]);
        eprintln!("{all}");
        writers.iter().all(|writer| column(&all["processes"], "pid").contains(&writer.pid().into()))
            && column(&all["paths"], "path").contains(&"/guest/own".into())
            && column(&all["contended"], "path") == ["/shared"]
            && column(&all["users"], "user")[0] == 0
    });
    // The other clients keep reporting for this administrator.
    let _watcher = Running::start(cluster.command(&["top", "--count", "1000"]).stdout(Stdio::null()));
    let sample = || json_as(&config, &["top", "--sort", "bytes", "--limit", "100"]);
    // On a busy machine, a report may contain only the close by the writer's `sleep`.
    let is_writer = |row: &serde_json::Value| row["path"] == "/own" && row["pid"] == writers[0].pid();
    let own = wait_for("the guest's writer", BOUND, || Some(sample()).filter(|own| is_writer(&own["paths"][0])));
    assert_eq!(own["busy_clients"], 1);
    assert!(column(&own["contended"], "inode").is_empty() && !own.to_string().contains("shared"), "{own}");
    let full = std::fs::File::create("/dev/full").expect("open");
    assert!(!cluster.command(&["top"]).stdout(full).status().expect("cairnctl starts").success());
    cluster.assert_refused(&["top", "--limit", "101"], "1..=100");
}

#[test]
fn a_client_reports_only_while_somebody_watches() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let _writer = writer(&cluster.mount(1), "file");
    let reports = || cluster.counter("meta1", "cairn_load_reports_total", "");
    let is_silent = || {
        let before = reports();
        std::thread::sleep(Duration::from_secs(3));
        reports() == before
    };
    assert!(is_silent() && reports() == 0.0);
    wait_until("a report", BOUND, || cluster.json(&["top"])["busy_clients"] == 1 && reports() > 0.0);
    wait_until("the end of the reports", BOUND, is_silent);
}

#[test]
fn a_short_burst_of_an_idle_client_is_seen_in_time() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let mount = OwnMount::with_flags(&cluster, "idle", &["--idle-after-s", "1"]);
    wait_until("an idle client", BOUND, || cluster.counter("meta1", "cairn_sessions_idle", "") > 0.0);
    let mut top = Running::start(cluster.command(&["top", "--json", "--count", "5"]).stdout(Stdio::piped()));
    let mut samples = BufReader::new(top.stdout.take().expect("a pipe")).lines().map(|line| line.expect("text"));
    samples.next().expect("a sample");
    run(&mut shell(mount.point(), "head -c 1000000 /dev/zero >burst; sync burst"));
    assert!(samples.any(|sample| sample.contains("/burst")));
}

#[test]
fn a_viewer_leaves_quietly_and_does_not_degrade_the_cluster() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let config = cluster.issue("viewer");
    let end = |hangup: &str, signals: &str| {
        let mut top = Command::new("env");
        top.arg(hangup).arg(program("cairnctl")).args(["top", "--count", "1000", "--client-config"]).arg(&config);
        let mut top = Running::start(top.stdout(Stdio::piped()).stderr(Stdio::piped()));
        let mut lines = BufReader::new(top.stdout.take().expect("a pipe")).lines();
        lines.next().expect("a sample").expect("text");
        run(&mut shell(&cluster.outside(), &format!("for s in {signals}; do kill -$s {}; sleep 0.3; done", top.pid())));
        let code = top.exit(BOUND).code();
        assert!(!std::io::read_to_string(top.stderr.take().expect("a pipe")).expect("text").contains("interrupted"));
        (code, cluster.json(&["status"])["sessions"].to_string().contains("cairnctl-"))
    };
    assert_eq!(end("--default-signal=HUP", "HUP"), (Some(129), false));
    assert_eq!(end("--ignore-signal=HUP", "HUP INT"), (Some(130), false));
    assert_eq!(end("--default-signal=HUP", "KILL"), (None, true));
    wait_until("a mere notice", BOUND, || {
        let (code, text) = said(&mut cluster.command(&["status", "--check", "--json"]));
        code == 0 && text.contains("mount-silent")
    });
}

#[test]
fn writes_through_an_overlay_count_for_the_writer() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let script = "\"$0\" \"$PWD\"; mkdir -m 777 lower upper work merged
        mount -t overlay overlay -o lowerdir=lower,upperdir=upper,workdir=work merged
        exec setpriv --reuid 1234 sh -c 'while echo x; do sleep 0.02 >&-; done' >merged/file";
    let mut writer = Command::new("unshare");
    writer.args(["--mount", "sh", "-ec", script]).arg(repository("cluster-tests/programs/drop-other-mounts"));
    let _writer = Running::start(writer.current_dir(cluster.mount(1)));
    wait_until("the writer's user", BOUND, || {
        let user = &cluster.json(&["top", "--sort", "bytes"])["users"][0];
        user["user"] == 1234 && user["written_bytes_per_s"] != 0
    });
}
