//! The jar for Hadoop and Spark keeps its contract, and Spark works through it. These tests need Java and Spark, so
//! they belong to the release tier.

mod spark;

use std::fs;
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
    java.args([BOUND_SECONDS, "java", &own_hosts(cluster, hosts), "-cp", &class_path]).env("LC_ALL", "C");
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
    let calls = ["close", "empty", "hsync", "rename", "delete", "mkdirs"];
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
        assert!(root.join("mkdirs/d/directory").is_dir());
        let expected = [&written, &written, &written, &missing, &missing, &Ok(String::new())];
        for ((name, read), expected) in names.iter().zip(reads).zip(expected) {
            assert!(read.join().expect("no panic") == *expected, "{name}");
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
