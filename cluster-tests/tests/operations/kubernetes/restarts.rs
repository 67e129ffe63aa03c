//! A pod keeps writing while the driver's pods are replaced, and while an upgrade fails.

use std::path::Path;

use cairn_cluster_tests::harness::{wait_for, wait_until};
use serde_json::json;

use super::claims::{Claims, MIB};
use super::existing_cluster::ExistingCluster;
use super::node::{BOUND, Node, selector};

/// Appends numbered lines through one descriptor that holds a lock, and syncs some of them. Any error ends the pod.
const WRITER: &str = "exec 3>>/data/log; /usr/bin/flock 3; n=0; \
    until [ -e /stop ]; do n=$((n + 1)); echo $n >&3; [ $((n % 10)) != 0 ] || sync /data/log; \
    echo $n >/data/new; mv /data/new /data/last; sleep 0.05; done; echo $n";
const DAEMON_SETS: [&str; 2] = ["ds/cairn-node", "ds/cairn-mounts"];

#[test]
fn a_writing_pod_survives_upgrades_and_the_deletion_of_either_pod() {
    let node = Node::start();
    let cluster = ExistingCluster::with_chart(&node);
    let claims = Claims::new(&node);
    let claim = claims.create("data", 64 * MIB, None);
    claims.create("other", 16 * MIB, None);
    node.start_pod("writer", "data", |pod| pod["containers"][0]["command"] = json!(["sh", "-ec", WRITER]));
    let log = format!("{}/{}/log", cluster.volumes, claim.volume);
    node.eventually(&format!("test -s {log}"));

    let continues = |event: &str| {
        let lines = || node.run(&format!("wc -l <{log}")).parse::<u64>().expect("a number");
        let before = lines();
        wait_until(&format!("more lines after {event}"), BOUND, || {
            let phase = node.run("kubectl get pod/writer -o jsonpath={.status.phase}");
            assert_eq!(phase, "Running", "after {event}: {}", node.run("kubectl logs writer"));
            lines() > before + 10
        });
        assert_eq!(node.attempt(&format!("flock -n -E 9 {log} true")).0, 9, "the lock was lost in {event}");
    };
    let replace = |event: &str, components: &[&str], action: &dyn Fn()| {
        let old: Vec<String> = components.iter().map(|component| node.pod_ids(component)).collect();
        action();
        for (component, old) in components.iter().zip(old) {
            let is_replaced = || Some(node.pod_ids(component)).filter(|ids| !ids.is_empty() && !ids.contains(&old));
            wait_for(&format!("the new {component} pod of {event}"), BOUND, is_replaced);
        }
        node.await_rollout(&DAEMON_SETS);
        continues(event);
    };
    continues("the start");
    for round in 1..=2 {
        // A new tag changes all pods, as a new version does.
        let tag = format!("localhost/cairn:{} localhost/cairn:next{round}", env!("CARGO_PKG_VERSION"));
        node.run(&format!("ctr --namespace k8s.io images tag {tag}"));
        let upgrade = || node.helm("upgrade", &format!("--reuse-values --set image.tag=next{round}"));
        replace("an upgrade", &["node", "mounts", "controller"], &upgrade);
        for component in ["node", "mounts"] {
            let delete = || drop(node.run(&format!("kubectl delete pods {}", selector(component))));
            replace(&format!("the deletion of the {component} pod"), &[component], &delete);
        }
    }

    // The client of this release cannot run. The old pod must stay for longer than its probe takes to fail.
    let (good, old) = (node.image_tag(), node.pod_ids("mounts"));
    node.load_image(Path::new("/bin/false"));
    let bad = node.image_tag();
    assert_ne!(bad, good, "another program must give the image another tag");
    let upgrade = format!("--reuse-values --set image.tag={bad} --wait --timeout 70s");
    node.assert_helm_fails("upgrade", &upgrade, "cairn-mounts");
    let pods = node.json(&format!("kubectl get pods {} -o json", selector("mounts")));
    let mut states: Vec<_> = pods["items"]
        .as_array()
        .expect("a list")
        .iter()
        .map(|pod| {
            let (metadata, container) = (&pod["metadata"], &pod["status"]["containerStatuses"][0]);
            assert!(metadata["deletionTimestamp"].is_null() && container["started"] == true, "{pod}");
            (metadata["uid"] == old.as_str(), container["ready"] == true)
        })
        .collect();
    states.sort_unstable();
    assert_eq!(states, [(false, false), (true, true)], "only the old pod must be ready: {pods}");
    continues("a failed upgrade");
    node.start_pod("other", "other", |_| {});
    node.exec("other", "echo stalled >/data/file; sync /data/file");
    node.run(&format!("helm rollback cairn --wait --timeout {}s", BOUND.as_secs()));
    wait_until("the end of the bad pod", BOUND, || node.pod_ids("mounts") == old);
    continues("a rollback");
    assert_eq!(node.exec("other", "cat /data/file"), "stalled");
    node.run("kubectl delete pod/other");
    node.eventually("[ $(pgrep -fc '^/usr/local/bin/cairn-mount ') = 1 ]");

    // The successors can publish and remove a volume that their predecessors mounted.
    node.start_pod("reader", "data", |_| {});
    node.exec("writer", "touch /stop");
    node.eventually("kubectl get pod/writer -o jsonpath={.status.phase} | grep -E 'Succeeded|Failed'");
    let last = node.run("kubectl logs writer");
    assert!(last.parse::<u64>().is_ok(), "{last}");
    assert_eq!(node.exec("reader", &format!("seq {last} | cmp - /data/log; cat /data/last")), last);

    // A client that is killed is replaced, and the pod keeps its mount.
    node.exec("reader", "sync /data/log");
    node.run("kill -KILL $(pgrep -f '^/usr/local/bin/cairn-mount ')");
    node.exec("reader", &format!("seq {last} | cmp - /data/log; cp /data/log /data/copy; sync /data/copy"));
    node.run("kubectl delete pod/writer pod/reader");
    node.eventually("! grep 'kubelet.* fuse.cairn' /proc/mounts");
}
