//! The servers that the chart runs with `servers.enabled=true`.

use std::fs;
use std::thread::sleep;
use std::time::Duration;

use cairn_cluster_tests::harness::{wait_for, wait_until};
use serde_json::{Value, json};

use super::claims::{Claims, MIB};
use super::node::{BOUND, CHART, Node, helm_command, selector};

const ENABLED: &str = "--set servers.enabled=true";
const CAIRNCTL: &str = "kubectl exec deploy/cairn-admin -- cairnctl";

fn labelled_node() -> Node {
    let node = Node::start();
    node.run("kubectl label node node1 cairn/meta=true cairn/chunk=true");
    node
}

fn await_installation(node: &Node) {
    let (job, seconds) = (selector("installation"), BOUND.as_secs());
    node.run(&format!("kubectl wait --for condition=Complete job {job} --timeout {seconds}s"));
}

fn await_default_trash(node: &Node) {
    node.eventually(&format!("{CAIRNCTL} status --json | grep '\"keep_s\": 86400,'"));
}

/// Runs `cairnctl trash` as the manual does.
fn trash(node: &Node, arguments: &str) {
    node.await_rollout(&["deploy/cairn-controller"]);
    let line = format!("cairnctl trash {arguments} --client-config /var/lib/cairn-csi/identity/*/*-mount.toml");
    node.exec("deploy/cairn-controller", &line);
}

#[test]
fn the_cluster_is_created_once_and_never_again() {
    let node = labelled_node();
    node.helm("install", &format!("{ENABLED} --wait --wait-for-jobs"));
    await_default_trash(&node);
    let claim = Claims::new(&node).create("data", 16 * MIB, None);
    node.start_pod("writer", "data", |_| {});
    let digest = node.exec("writer", "seq 500000 >/data/file; sync /data/file; md5sum /data/file");
    node.run("kubectl delete pod/writer");
    node.eventually("! grep fuse.cairn /proc/mounts");
    node.run(&format!("{CAIRNCTL} status"));
    assert_eq!(node.run("find /var/lib/cairn -name ca.key -o -name '*admin.key'"), "", "keys were left on the node");
    for role in ["meta", "chunk"] {
        node.eventually(&format!("kubectl get pdb/cairn-{role} -o jsonpath={{.status.expectedPods}} | grep -x 1"));
    }
    let names = "cairn-admin cairn-authority cairn-joining cairn-token";
    let secrets = || node.run(&format!("kubectl get secrets {names} -o jsonpath={{.items[*].data}}"));
    let original = secrets();

    let old = node.pod_ids("meta");
    node.helm("upgrade", &format!("{ENABLED} --wait --set servers.meta.resources.requests.memory=900Mi"));
    assert_ne!(node.pod_ids("meta"), old);
    assert_eq!(node.run("kubectl get jobs -o name"), "");

    // The servers of another protocol must all stop before an upgrade. A chart that records none has another one.
    node.run("kubectl annotate statefulset/cairn-meta cairn/protocol-");
    let stop = "delete statefulset cairn-meta cairn-chunk --cascade=foreground";
    node.assert_helm_fails("upgrade", ENABLED, stop);
    node.run(&format!("kubectl {stop}"));
    node.helm("upgrade", &format!("{ENABLED} --wait"));
    assert_eq!(node.run("kubectl get jobs -o name"), "");

    // The metadata server's disk is missing. Neither its pod nor a second installation may format the directory.
    node.run("helm uninstall cairn --wait --cascade foreground; mv /var/lib/cairn/meta /var/lib/cairn/unplugged");
    node.helm("install", ENABLED);
    await_installation(&node);
    node.eventually("kubectl logs cairn-meta-0 | grep cairnctl:");
    assert_eq!(node.run("find /var/lib/cairn/meta -type f"), "");
    assert_eq!(secrets(), original);

    // Without the Secrets, the installation still does not replace the data of a server.
    node.run("helm uninstall cairn --wait --cascade foreground");
    node.run("rm -r /var/lib/cairn/meta; mv /var/lib/cairn/unplugged /var/lib/cairn/meta");
    let backup = node.path("admin.json");
    let mut admin = node.json("kubectl get secret/cairn-admin -o json");
    admin["metadata"] = json!({"name": "cairn-admin"});
    fs::write(&backup, admin.to_string()).expect("write");
    node.run("kubectl delete secret/cairn-admin");
    node.helm("install", ENABLED);
    node.eventually("kubectl logs job/cairn-installation | grep 'the Secret cairn-admin is missing'");
    node.run(&format!("kubectl create -f {}", backup.display()));
    await_installation(&node);
    assert_eq!(secrets(), original);
    node.start_pod("reader", "data", |_| {});
    assert_eq!(node.exec("reader", "md5sum /data/file"), digest);

    node.exec("reader", "rm /data/file; sync /data");
    trash(&node, &format!("restore /{}/file", claim.volume));
    assert_eq!(node.exec("reader", "md5sum /data/file"), digest, "the restored file differs");
}

/// Appends numbered lines through one descriptor, and writes a result when it is told to stop. Any error ends the pod.
const WRITER: &str = "trap 'seq 200000 >/data/result; exit' TERM; exec 3>/data/log; n=0; \
    while :; do n=$((n + 1)); echo $n >&3; sleep 0.1; done";

#[test]
fn an_upgraded_release_refuses_the_drain_of_its_servers_and_loses_no_data() {
    let node = labelled_node();
    node.run("kubectl config set-context --current --namespace default");
    node.helm("install", &format!("{ENABLED},storageClass.parameters.mode=770 --wait --wait-for-jobs"));
    Claims::new(&node).create("data", 16 * MIB, None);
    node.start_pod("writer", "data", |pod| pod["containers"][0]["command"] = json!(["sh", "-ec", WRITER]));

    node.assert_helm_fails("upgrade", "--reuse-values --set storageClass.parameters.mode=750", "delete storageclass");
    let changes =
        ["servers.meta", "servers.chunk", "node", "mounts"].map(|pod| format!("{pod}.resources.requests.cpu=20m"));
    node.helm("upgrade", &format!("--reuse-values --wait --set {}", changes.join(",")));
    node.await_rollout(&["sts/cairn-meta", "sts/cairn-chunk", "ds/cairn-node", "ds/cairn-mounts"]);
    assert_eq!(node.run("kubectl get jobs -o name"), "");
    let priorities = node.run("kubectl get pod/cairn-meta-0 pod/cairn-chunk-0 -o jsonpath={.items[*].spec.priority}");
    assert_eq!(priorities, "2000001000 2000001000", "the kubelet evicts every pod of a lower priority");
    let lines = || node.exec("writer", "wc -l </data/log").parse::<u64>().expect("a number");
    let written = lines() + 10;
    wait_until("more lines after the upgrade", BOUND, || lines() >= written);

    let servers = || [node.pod_ids("meta"), node.pod_ids("chunk")];
    let before = servers();
    let (status, text) = node.attempt("kubectl drain node1 --ignore-daemonsets --force --timeout 30s");
    for server in ["cairn-meta-0", "cairn-chunk-0"] {
        let is_refused = text.lines().any(|line| line.contains(server) && line.contains("disruption budget"));
        assert!(status != 0 && is_refused, "{server}: {text}");
    }
    assert!(text.contains("evicting pod default/cairn-controller"), "{text}");
    node.eventually("! kubectl get pod/writer && ! grep fuse.cairn /proc/mounts");
    assert_eq!(servers(), before);
    node.run("kubectl uncordon node1");

    // This pod ends while the only chunk server does not respond.
    node.start_pod("late", "data", |_| {});
    node.exec("late", "seq 10000 >/data/late; sync /data/late");
    node.run("kill -STOP $(pgrep -x cairn-chunk)");
    node.exec("late", "seq 10001 30000 >>/data/late");
    node.run("kubectl delete pod/late");
    sleep(Duration::from_secs(20));
    node.run("kill -CONT $(pgrep -x cairn-chunk)");
    node.eventually("! grep fuse.cairn /proc/mounts");

    node.start_pod("reader", "data", |_| {});
    node.exec("reader", "cd /data; seq 200000 | cmp - result; seq 30000 | cmp - late; seq $(wc -l <log) | cmp - log");
    assert!(node.exec("reader", "wc -l </data/log").parse::<u64>().expect("a number") >= written);
}

/// Starts one of the chart's servers as if it ran on another node: with its own address, name and empty volume.
fn start_elsewhere(node: &Node, role: &str, machine: &str) {
    let mut spec = node.json(&format!("kubectl get sts/cairn-{role} -o json"))["spec"]["template"]["spec"].take();
    spec["hostNetwork"] = false.into();
    spec["volumes"][0] = json!({"name": "data", "emptyDir": {}});
    let container = &mut spec["containers"][0];
    container["env"][0] = json!({"name": "NODE_NAME", "value": machine});
    container["resources"] = json!({});
    let metadata = json!({"name": format!("{machine}-{role}")});
    node.create(&json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}));
}

fn await_servers(node: &Node, count: usize) {
    wait_for(&format!("{count} servers"), BOUND, || {
        let status: Value = serde_json::from_str(&node.attempt(&format!("{CAIRNCTL} status --json")).1).ok()?;
        (status["nodes"].as_array()?.iter().filter(|server| server["state"] == "up").count() == count).then_some(())
    });
}

fn assert_unusable_places_are_refused(node: &Node) {
    node.run("kubectl label namespace default pod-security.kubernetes.io/enforce=baseline");
    node.assert_helm_fails("install", &format!("{ENABLED} --namespace default"), "forbids Cairn's pods");
    node.run("kubectl taint node node1 dedicated=control:NoSchedule; kubectl cordon node1");
    let tolerating = |value: &str| {
        let tolerations = json!([{"key": "dedicated", "value": value}]);
        format!("{ENABLED} --dry-run=server --set-json 'servers.tolerations={tolerations}'")
    };
    node.assert_helm_fails("install", &tolerating("other"), "node1 has the taint dedicated");
    node.helm("install", &tolerating("control"));
    node.run("kubectl taint node node1 dedicated-; kubectl uncordon node1");
}

/// Checks that a chunk server leaves this share of the file system at `path` free.
fn assert_keeps_free(node: &Node, server: &str, path: &str, percent: u64) {
    let size: u64 = node.run(&format!("echo $(($(stat -f -c '%b * %S' {path})))")).parse().expect("a number");
    let status: Value = serde_json::from_str(&node.attempt(&format!("{CAIRNCTL} status --json")).1).expect("JSON");
    let found = status["nodes"].as_array().expect("a list").iter().find(|found| found["name"] == server);
    assert_eq!(found.expect(server)["disks"][0]["capacity_bytes"], size - size / 100 * percent, "{status}");
}

#[test]
fn further_servers_join_and_stop_only_when_the_cluster_can_do_without_them() {
    let node = labelled_node();
    assert_unusable_places_are_refused(&node);

    // The first attempt names a missing image. The second one waits for servers, and the third one continues it.
    let three = format!("{ENABLED},servers.meta.count=3,servers.chunk.count=3");
    node.helm("upgrade --install", &format!("{three},image.tag=missing,image.pullPolicy=Never"));
    node.eventually(
        "kubectl get pods cairn-meta-0 cairn-meta-1 cairn-meta-2 cairn-chunk-0 cairn-chunk-1 cairn-chunk-2",
    );
    node.helm("upgrade --install", &three);
    node.eventually("kubectl get secret/cairn-joining");
    node.helm("upgrade --install", &three);
    let affinity = node.run("kubectl get job/cairn-installation-3 -o jsonpath={.spec.template.spec.affinity}");
    assert!(affinity.contains("[\"node1\"]"), "{affinity}");
    for (role, machine) in [("meta", "node2"), ("meta", "node3"), ("chunk", "node2"), ("chunk", "node3")] {
        start_elsewhere(&node, role, machine);
    }
    await_installation(&node);
    await_servers(&node, 6);
    await_default_trash(&node);
    let running = format!("kubectl get pods {} --field-selector status.phase=Running -o name", selector("meta"));
    assert_eq!(node.run(&running).lines().count(), 1, "a node runs one server of a kind");
    let config = node.run("kubectl get secret/cairn-admin -o jsonpath='{.data.cairn-admin\\.toml}' | base64 -d");
    assert_eq!(config.matches(":7001").count(), 3, "{config}");
    node.run("kubectl wait --for condition=Ready pod/node2-chunk --timeout 120s");
    assert_keeps_free(&node, "node1-chunk", "/var/lib/cairn", 0);
    assert_keeps_free(&node, "node2-chunk", "/var/lib/kubelet", 20);
    // The budget follows the replication factor with which the cluster was created, whatever the number of servers.
    assert_eq!(node.json("kubectl get secret/cairn-admin -o json")["metadata"]["annotations"]["cairn/replicas"], "3");
    for (recorded, spare) in [(2, 0), (3, 1)] {
        node.run(&format!("kubectl annotate --overwrite secret/cairn-admin cairn/replicas={recorded}"));
        let rendered = node.run(&helm_command("template", CHART, &format!("{three} --dry-run=server --is-upgrade")));
        assert_eq!(rendered.matches("\n  maxUnavailable: 1").count(), 1 + spare, "{rendered}");
    }

    // The hook returns for the first server. For the second one it waits, because no majority would remain.
    for role in ["meta", "chunk"] {
        let hook = |machine: &str, seconds: u32| {
            let line = format!("timeout {seconds} kubectl exec {machine}-{role} -- cairn-pod await-stop {role}");
            node.attempt(&line).0
        };
        node.run(&format!("kubectl wait --for condition=Ready pod/node2-{role} pod/node3-{role} --timeout 120s"));
        assert_eq!(hook("node3", 120), 0);
        node.run(&format!("kubectl delete pod/node3-{role}"));
        await_servers(&node, if role == "meta" { 5 } else { 4 });
        assert_eq!(hook("node2", 10), 124, "the hook did not wait");
    }

    // A metadata server that has lost its volume becomes a member again only after the old member was removed.
    start_elsewhere(&node, "meta", "node3");
    node.eventually("kubectl logs node3-meta | grep 'cairnctl node remove node3-meta'");
    node.run(&format!("{CAIRNCTL} node remove node3-meta"));
    await_servers(&node, 5);
}
