//! The servers that the chart runs with `servers.enabled=true`.

use std::fs;

use cairn_cluster_tests::harness::wait_for;
use serde_json::{Value, json};

use super::claims::{Claims, MIB};
use super::node::{BOUND, Node, selector};

const ENABLED: &str = "--set servers.enabled=true";
const CAIRNCTL: &str = "kubectl exec deploy/cairn-admin -- cairnctl";

fn labelled_node() -> Node {
    let node = Node::start();
    node.run("kubectl label node node1 cairn/meta=true cairn/chunk=true");
    node
}

fn await_installation(node: &Node) {
    node.run(&format!("kubectl wait --for condition=Complete job/cairn-installation --timeout {}s", BOUND.as_secs()));
}

#[test]
fn the_cluster_is_created_once_and_never_again() {
    let node = labelled_node();
    node.helm("install", &format!("{ENABLED} --wait --wait-for-jobs"));
    Claims::new(&node).create("data", 16 * MIB, None);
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

#[test]
fn further_servers_join_and_stop_only_when_the_cluster_can_do_without_them() {
    let node = labelled_node();
    node.helm("install", &format!("{ENABLED},servers.meta.count=3,servers.chunk.count=3"));
    for (role, machine) in [("meta", "node2"), ("meta", "node3"), ("chunk", "node2"), ("chunk", "node3")] {
        start_elsewhere(&node, role, machine);
    }
    await_installation(&node);
    await_servers(&node, 6);
    let running = format!("kubectl get pods {} --field-selector status.phase=Running -o name", selector("meta"));
    assert_eq!(node.run(&running).lines().count(), 1, "a node runs one server of a kind");
    let config = node.run("kubectl get secret/cairn-admin -o jsonpath='{.data.cairn-admin\\.toml}' | base64 -d");
    assert_eq!(config.matches(":7001").count(), 3, "{config}");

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
