//! The jar for Hadoop and Spark keeps its contract, and Spark works through it. These tests need Java and Spark, so
//! they belong to the release tier.

mod spark;

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_cluster_tests::harness::{DevCluster, OwnMount, Shape, names, own_network, repository, run, said};

use crate::block_locations::{locations, machines};

/// Turns a hang into a failure.
const BOUND_SECONDS: &str = "600";

fn beside_this_file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/operations/hadoop").join(name)
}

fn spark_home() -> PathBuf {
    std::env::var_os("SPARK_HOME").expect("SPARK_HOME is not set; run this test through deploy/test --release").into()
}

fn build_jar(cluster: &DevCluster) -> PathBuf {
    let jar = cluster.outside().join("cairn-hadoop.jar");
    run(Command::new(repository("deploy/hadoop-jar")).arg(&jar));
    jar
}

/// Returns the option that makes Java resolve names without a name server. `more` are lines of a hosts file.
fn own_hosts(cluster: &DevCluster, more: &str) -> String {
    let (path, host) = (cluster.outside().join("hosts"), rustix::system::uname());
    let text = format!("127.0.0.1 localhost {}\n{more}", host.nodename().to_string_lossy());
    fs::write(&path, text).expect("write");
    format!("-Djdk.net.hosts.file={}", path.display())
}

/// Runs a part of `Contract.java` in the ASCII locale, and returns what it has printed.
fn contract(cluster: &DevCluster, hosts: &str, arguments: &[String]) -> String {
    let class_path = format!("{}:{}/jars/*", build_jar(cluster).display(), spark_home().display());
    let mut java = Command::new("timeout");
    java.arg(BOUND_SECONDS);
    if matches!(arguments[0].as_str(), "entries" | "specification") {
        // These parts need a process to which modes apply.
        java.args(["setpriv", "--bounding-set=-dac_override,-dac_read_search"]);
    }
    java.args(["java", &own_hosts(cluster, hosts), "-cp", &class_path]).env("LC_ALL", "C");
    run(java.arg(beside_this_file("Contract.java")).args(arguments))
}

fn text(path: &Path) -> String {
    path.display().to_string()
}

#[test]
fn the_jar_behaves_as_hadoop_expects_and_one_of_many_racers_wins() {
    own_network();
    let cluster = DevCluster::with_shape(Shape::of(1));
    let (first, second) = (cluster.mount(1), cluster.add_mount());
    contract(&cluster, "", &["calls".into(), text(&first), text(&second), text(&cluster.outside())]);
    assert_eq!(names(&first.join("names")), ["gr\u{fc}n e\u{301} 100%41:?#"], "one UTF-8 name, and no checksum file");
}

#[test]
fn the_jar_follows_the_details_of_the_specification() {
    own_network();
    let cluster = DevCluster::with_shape(Shape::of(1));
    contract(&cluster, "", &["specification".into(), text(&cluster.mount(1))]);
}

#[test]
fn an_interrupt_changes_no_outcome() {
    own_network();
    let cluster = DevCluster::with_shape(Shape::of(1));
    contract(&cluster, "", &["interrupts".into(), text(&cluster.mount(1))]);
}

#[test]
fn an_odd_entry_does_not_fail_a_listing() {
    own_network();
    let cluster = DevCluster::with_shape(Shape::of(1));
    let (root, outside) = (cluster.mount(1), cluster.outside().join("file"));
    let odd = |name: &[u8]| root.join("odd").join(OsStr::from_bytes(name));
    for directory in [odd(b"cut\xe2\x82"), root.join("closed")] {
        fs::create_dir_all(directory).expect("mkdir");
    }
    for (path, content) in [
        (odd("caf\u{e9}".as_bytes()), "UTF-8"),
        (odd(b"caf\xe9"), "Latin-1"),
        (odd("caf\u{fdd0}E9".as_bytes()), "like an escape"),
        (odd(b"cut\xe2\x82/inner"), "below a cut character"),
        (odd(b"unreadable"), "secret"),
        (outside.clone(), "local"),
    ] {
        fs::write(path, content).expect("write");
    }
    for (name, target) in [
        (".loop", ".loop"),
        ("up", ".."),
        ("dangling", "missing"),
        ("below-a-file", "caf\u{e9}/below"),
        ("too-long", &"x".repeat(300)),
        ("into-closed", "../closed/file"),
        ("outside", &text(&outside)),
    ] {
        symlink(target, odd(name.as_bytes())).expect("symlink");
    }
    for path in [odd(b"unreadable"), root.join("closed")] {
        fs::set_permissions(path, fs::Permissions::from_mode(0o000)).expect("chmod");
    }
    contract(&cluster, "", &["entries".into(), text(&root)]);
    assert_eq!(fs::read_to_string(odd(b"th\xe9")).expect("read"), "Latin-1");
}

#[test]
fn the_jar_reports_the_locations_that_the_mount_shows() {
    let (cluster, machines) = machines::start();
    let hosts: String = machines.iter().map(|machine| format!("{0} host-{0}\n", machine.address)).collect();
    let printed = contract(&cluster, &hosts, &["locations".into(), text(&cluster.mount(1))]);
    let found = locations(&cluster.mount(1).join("located"));
    assert!(found.len() > 600, "the file needs several pages");
    let mut expected = String::new();
    for prefix in ["", "host-"] {
        for location in &found {
            let hosts: Vec<String> = location.servers.iter().map(|server| format!("{prefix}{}", server.ip())).collect();
            let hosts = if hosts.is_empty() { "localhost".into() } else { hosts.join(" ") };
            expected += &format!("{:?} {hosts}\n", location.range);
        }
    }
    assert_eq!(printed, expected);
}

/// Each call has a mount of its own, whose client is killed as soon as the call returns.
#[test]
fn what_a_call_has_done_survives_the_client() {
    own_network();
    let cluster = DevCluster::with_shape(Shape::of(1));
    let calls = ["close", "empty", "hsync", "rename", "delete", "mkdirs", "interrupted-close", "interrupted-rename"];
    let mounts = calls.map(|call| OwnMount::with_flags(&cluster, call, &[]));
    let mut arguments = vec!["durable".to_owned()];
    for (call, mount) in calls.iter().zip(&mounts) {
        fs::create_dir(cluster.mount(1).join(call)).expect("mkdir");
        arguments.extend([call.to_string(), text(mount.point()), mount.pid().to_string()]);
    }
    contract(&cluster, "", &arguments);
    let root = cluster.mount(1);
    let read = |name: &str| fs::read_to_string(root.join(name)).map_err(|error| error.kind());
    let (written, missing) = (Ok("0123456789".repeat(10_000)), Err(std::io::ErrorKind::NotFound));
    std::thread::scope(|scope| {
        // Each read waits until the leader has evicted a dead client.
        let names = ["close/d/file", "hsync/d/file", "rename/d/new", "rename/d/file", "delete/d/file", "empty/d/file"];
        let reads = names.map(|name| scope.spawn(move || read(name)));
        let interrupted = ["interrupted-close/d/file", "interrupted-rename/d/new"];
        let interrupted = interrupted.map(|name| (name, scope.spawn(move || read(name))));
        assert!(root.join("mkdirs/d/directory").is_dir());
        let expected = [&written, &written, &written, &missing, &missing, &Ok(String::new())];
        for ((name, read), expected) in names.iter().zip(reads).zip(expected) {
            assert!(read.join().expect("no panic") == *expected, "{name}");
        }
        for (name, read) in interrupted {
            assert!(read.join().expect("no panic") == written, "{name}");
        }
    });
}

#[test]
fn the_example_runs_with_one_command() {
    own_network();
    let cluster = DevCluster::with_shape(Shape::of(1));
    let example = |mount: &Path| {
        let mut command = Command::new("timeout");
        command.arg(BOUND_SECONDS).arg(repository("deploy/spark-example")).arg(mount);
        said(command.env("SPARK_HOME", spark_home()).env("JAVA_TOOL_OPTIONS", own_hosts(&cluster, "")))
    };
    let (code, printed) = example(&cluster.outside());
    assert!(code == 1 && printed.contains("is not on a Cairn mount"), "{printed}");
    let (code, printed) = example(&cluster.mount(1));
    assert!(code == 0 && printed.contains("The result is right"), "{printed}");
    let (_, files) = said(Command::new("find").arg(cluster.mount(1)).args(["-type", "f"]));
    assert!(files.contains("/region=3/part-") && files.contains("/_SUCCESS") && !files.contains(".crc"), "{files}");
}

#[test]
fn structured_streaming_resumes_without_warnings_and_reads_odd_names() {
    own_network();
    let cluster = DevCluster::with_shape(Shape::of(1));
    let mut command = Command::new("timeout");
    command.arg(BOUND_SECONDS).arg(spark_home().join("bin/spark-submit")).current_dir(cluster.outside());
    command.env("JAVA_TOOL_OPTIONS", own_hosts(&cluster, "")).env("SPARK_LOCAL_IP", "127.0.0.1");
    command.args(["--master", "local[2]", "--jars"]).arg(build_jar(&cluster));
    for setting in [
        "spark.hadoop.fs.cairn.impl=cairn.hadoop.CairnFileSystem",
        "spark.hadoop.fs.AbstractFileSystem.cairn.impl=cairn.hadoop.CairnFs",
        &format!("spark.hadoop.fs.cairn.mount={}", text(&cluster.mount(1))),
        "spark.ui.enabled=false",
    ] {
        command.args(["--conf", setting]);
    }
    let (code, printed) = said(command.arg(beside_this_file("stream.py")).arg(cluster.mount(1)));
    assert!(code == 0 && printed.contains("rows: first second"), "{printed}");
    assert!(!printed.contains("Could not use FileContext API"), "{printed}");
}
