//! What pods can do with the volumes of an existing cluster.

use cairn_cluster_tests::harness::csi_client::Source;
use cairn_cluster_tests::harness::{size, wait_until};
use serde_json::json;

use super::claims::{Claims, MIB};
use super::existing_cluster::ExistingCluster;
use super::node::{BOUND, Node};

#[test]
fn a_claim_is_shared_expanded_snapshotted_and_cloned() {
    let node = Node::start();
    let cluster = ExistingCluster::with_chart(&node);
    let claims = Claims::new(&node);
    let grants = node.json(&cluster.cairnctl("grant list --json"));
    let driver = grants.as_array().expect("a list").iter().filter(|grant| grant["folder"] == "/volumes");
    let mut managers: Vec<bool> = driver.map(|grant| grant["manager"] == true).collect();
    managers.sort_unstable();
    assert_eq!(managers, [false, true], "only the controller is a manager: {grants}");

    let shared = claims.create("shared", 16 * MIB, None);
    for pod in ["one", "two"] {
        node.start_pod(pod, "shared", |_| {});
    }
    node.exec("one", "echo one >/data/file");
    assert_eq!(node.exec("two", "echo two >>/data/file; cat /data/file"), "one\ntwo");
    assert_eq!(node.run(&format!("cat {}/{}/file", cluster.volumes, shared.volume)), "one\ntwo");
    let mount = node.exec("one", "grep -w /data /proc/mounts");
    assert!(mount.contains("fuse.cairn") && mount.contains("nosuid,nodev"), "{mount}");

    let size = || node.exec("one", "echo $(($(stat -f -c \"%b * %S\" /data)))").parse::<i64>().expect("a number");
    let fill = "dd if=/dev/urandom of=/data/large bs=1M count=160 conv=fsync";
    assert_eq!(size(), 16 * MIB);
    node.assert_exec_fails("one", fill, "uota exceeded");
    claims.expand(&shared, 256 * MIB);
    wait_until("the new size in df", BOUND, || size() == 256 * MIB);
    node.exec("one", fill);

    let digest = node.exec("two", "md5sum /data/large");
    let snapshot = claims.controller.create_snapshot(&shared.handle, "snapshot-1").expect("CreateSnapshot");
    node.exec("two", "echo later >/data/file");
    let sources = [
        ("restored", Source::Snapshot(snapshot.snapshot_id), "one\ntwo"),
        ("cloned", Source::Volume(shared.handle.clone()), "later"),
    ];
    for (name, source, content) in sources {
        claims.create(name, 256 * MIB, Some(source));
        node.start_pod(name, name, |_| {});
        assert_eq!(node.exec(name, "cat /data/file; echo changed >/data/file"), content);
        assert_eq!(node.exec(name, "md5sum /data/large"), digest);
    }
    assert_eq!(node.exec("one", "cat /data/file"), "later");

    node.start_pod("reader", "shared", |pod| pod["volumes"][0]["persistentVolumeClaim"]["readOnly"] = true.into());
    assert_eq!(node.exec("reader", "cat /data/file"), "later");
    node.assert_exec_fails("reader", "touch /data/new", "Read-only");

    // The kubelet would give the group to every file, unless the driver takes over that task.
    let owned = claims.create("owned", 16 * MIB, None);
    node.run(&format!("touch {}/{}/earlier", cluster.volumes, owned.volume));
    let user = json!({"runAsUser": 1000, "runAsGroup": 1000, "fsGroup": 2000});
    node.start_pod("user", "owned", |pod| pod["securityContext"] = user);
    let groups = "mkdir /data/new; touch /data/new/file; stat -c %g /data /data/new/file /data/earlier";
    assert_eq!(node.exec("user", groups), "2000\n2000\n0");

    node.run(&format!("cd {}; mkdir existing; echo old >existing/file", cluster.volumes));
    claims.create_static("existing", "/existing");
    node.start_pod("existing", "existing", |_| {});
    assert_eq!(node.exec("existing", "cat /data/file"), "old");

    node.eventually(
        "kubectl get --raw /api/v1/nodes/node1/proxy/metrics \
         | grep 'kubelet_volume_stats_capacity_bytes.*\"owned\"} 1.6777216e+07'",
    );
}

#[test]
fn deleted_claims_leave_no_mount_session_or_directory() {
    let node = Node::start();
    let cluster = ExistingCluster::with_chart(&node);
    let claims = Claims::new(&node);
    let traces = || {
        let sessions = node.json(&cluster.cairnctl("status --json"))["sessions"].as_array().expect("a list").len();
        let lists = [
            "grep fuse.cairn /proc/mounts; pgrep -c cairn-mount",
            &format!("ls -A {}", cluster.volumes),
            "find /var/lib/cairn-csi ! -type d ! -path '*/identity/*' | sort",
            "find /var/lib/kubelet/plugins -path '*/kubernetes.io/csi/*/*'",
            "find /var/lib/kubelet/pods -path '*/kubernetes.io~csi/*'",
        ];
        let rest = node.attempt(&format!("set +e; {}", lists.join("; "))).1;
        format!("{sessions} sessions\n{rest}")
    };
    let before = traces();
    for cycle in 0..size(30, 30, 300) {
        let claim = claims.create("data", 16 * MIB, None);
        node.start_pod("user", "data", |_| {});
        let work = "ls -A /data; mkdir /data/directory; seq 100000 >/data/directory/file; chmod 500 /data/directory";
        assert_eq!(node.exec("user", work), "", "the claim of cycle {cycle} has the files of an earlier one");
        assert!(cycle > 0 || traces() != before);
        node.run("kubectl delete pod/user");
        claims.delete(&claim);
    }
    let mut reported = String::new();
    wait_until(&format!("the initial state:\n{before}"), BOUND, || {
        let now = traces();
        if now != before && now != reported {
            eprintln!("still present:\n{now}");
            reported.clone_from(&now);
        }
        now == before
    });
}
