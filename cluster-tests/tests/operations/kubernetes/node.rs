//! A Kubernetes node from `deploy/kubernetes-node` that has Cairn's image.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use cairn_cluster_tests::harness::{program, release_directory, repository, run, said, wait_until};
use serde_json::{Value, json};
use tempfile::TempDir;

/// The time after which a wait counts as a hang. Kubernetes retries a failed step after up to two minutes.
pub(super) const BOUND: Duration = Duration::from_secs(240);
pub(super) const BUSYBOX: &str = "localhost/busybox:test";
pub(super) const CHART: &str = "deploy/helm/cairn";

pub(super) fn build_directory() -> PathBuf {
    release_directory().parent().expect("a profile lies in the build directory").to_owned()
}

/// A running node, which is removed when this value is dropped.
pub(super) struct Node {
    directory: TempDir,
}

impl Node {
    /// Starts a node whose current namespace is the one that the manual creates.
    pub(super) fn start() -> Self {
        let node = Self { directory: tempfile::tempdir().expect("a temporary directory") };
        run(&mut node.script("up"));
        node.load_image(&program("cairn-mount"));
        node.run("kubectl apply -f deploy/helm/namespace.yaml; kubectl config set-context --current --namespace cairn");
        node.eventually("kubectl get serviceaccount/default configmap/kube-root-ca.crt");
        node
    }

    /// Builds and imports an image that has the given program as its client.
    pub(super) fn load_image(&self, client: &Path) {
        let (programs, archive) = (tempfile::tempdir().expect("a temporary directory"), self.path("image.tar"));
        for name in ["cairn-meta", "cairn-chunk", "cairn-s3", "cairn-csi", "cairnctl"] {
            symlink(program(name), programs.path().join(name)).expect("symlink");
        }
        symlink(client, programs.path().join("cairn-mount")).expect("symlink");
        run(Command::new(repository("deploy/image")).arg("--programs").arg(programs.path()).arg(&archive));
        run(self.script("load").arg(archive).arg("localhost/cairn"));
    }

    /// Returns the tag that only the newest image has.
    pub(super) fn image_tag(&self) -> String {
        fs::read_to_string(self.path("image.tar.tag")).expect("the image's tag").trim().to_owned()
    }

    /// Returns a path that is the same on the node and outside. `node/lib` is the node's `/var/lib`.
    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn script(&self, action: &str) -> Command {
        let mut command = Command::new(repository("deploy/kubernetes-node"));
        command.arg(self.path("node")).arg(action);
        command.env("CARGO_TARGET_DIR", build_directory()).current_dir(repository(""));
        command
    }

    fn shell(&self, line: &str) -> Command {
        let mut command = self.script("run");
        command.args(["sh", "-ec", line]);
        command
    }

    /// Runs a shell command on the node, and returns its exit status and everything that it printed.
    pub(super) fn attempt(&self, line: &str) -> (i32, String) {
        said(&mut self.shell(line))
    }

    /// Runs a shell command that must succeed, and returns its standard output.
    pub(super) fn run(&self, line: &str) -> String {
        run(&mut self.shell(line)).trim().to_owned()
    }

    pub(super) fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.run(line)).expect("JSON")
    }

    /// Repeats a shell command until it succeeds.
    pub(super) fn eventually(&self, line: &str) {
        wait_until(line, BOUND, || self.attempt(line).0 == 0);
    }

    /// Creates an object, and returns it as the API server has stored it.
    pub(super) fn create(&self, object: &Value) -> Value {
        let file = self.path("object.json");
        fs::write(&file, object.to_string()).expect("write");
        self.json(&format!("kubectl create --validate=false -o json -f {}", file.display()))
    }

    /// Runs `helm install` or `helm upgrade`, which must succeed.
    pub(super) fn helm(&self, action: &str, options: &str) {
        self.run(&helm_command(action, CHART, options));
    }

    pub(super) fn assert_helm_fails(&self, action: &str, options: &str, reason: &str) {
        let (status, text) = self.attempt(&helm_command(action, CHART, options));
        assert!(status != 0 && text.contains(reason), "helm {action} {options}: {text}");
    }

    /// Waits until the given workloads run only ready pods of their current version.
    pub(super) fn await_rollout(&self, workloads: &[&str]) {
        for workload in workloads {
            self.run(&format!("kubectl rollout status {workload} --timeout {}s", BOUND.as_secs()));
        }
    }

    /// Starts a pod that has a claim at `/data`. The machine's programs are available in `/usr/bin`.
    pub(super) fn start_pod(&self, name: &str, claim: &str, change: impl FnOnce(&mut Value)) {
        let mut volumes = vec![json!({"name": "data", "persistentVolumeClaim": {"claimName": claim}})];
        let mut mounts = vec![json!({"name": "data", "mountPath": "/data"})];
        for name in ["usr", "lib", "lib64"].into_iter().filter(|name| Path::new("/").join(name).exists()) {
            volumes.push(json!({"name": name, "hostPath": {"path": format!("/{name}")}}));
            mounts.push(json!({"name": name, "mountPath": format!("/{name}"), "readOnly": true}));
        }
        let mut spec = json!({
            "restartPolicy": "Never",
            "automountServiceAccountToken": false,
            "containers": [{"name": "main", "image": BUSYBOX, "volumeMounts": mounts}],
            "volumes": volumes,
        });
        change(&mut spec);
        self.create(&json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}));
        self.run(&format!("kubectl wait --for condition=Ready pod/{name} --timeout {}s", BOUND.as_secs()));
    }

    /// Runs a shell command in a pod, and returns its output. The command must not contain single quotes.
    pub(super) fn exec(&self, pod: &str, line: &str) -> String {
        self.run(&format!("kubectl exec {pod} -- sh -ec '{line}'"))
    }

    pub(super) fn assert_exec_fails(&self, pod: &str, line: &str, reason: &str) {
        let (status, text) = self.attempt(&format!("kubectl exec {pod} -- sh -ec '{line}'"));
        assert!(status != 0 && text.contains(reason), "{line}: {text}");
    }

    /// Returns the IDs of the pods of one of the chart's components.
    pub(super) fn pod_ids(&self, component: &str) -> String {
        self.run(&format!("kubectl get pods {} -o jsonpath={{.items[*].metadata.uid}}", selector(component)))
    }
}

/// Returns a command line of Helm, with idle containers in place of the sidecars.
pub(super) fn helm_command(action: &str, chart: &str, options: &str) -> String {
    let sidecars = "sidecars.registry=localhost,sidecars.provisioner=busybox:test,sidecars.resizer=busybox:test";
    format!("helm {action} cairn {chart} --timeout {}s --set {sidecars} {options}", BOUND.as_secs())
}

/// Returns the option of `kubectl` that selects one of the chart's components.
pub(super) fn selector(component: &str) -> String {
    format!("-l app.kubernetes.io/component={component}")
}

impl Drop for Node {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let logs = "kubectl get pods; kubectl get events --field-selector type=Warning | tail -n 20; \
                tail -n 25 /var/log/pods/*_cairn-*/*/*.log /var/log/cairn-*.log";
            eprintln!("{}", self.attempt(&format!("set +e; {logs}")).1);
        }
        let (status, text) = said(&mut self.script("down"));
        assert!(status == 0 || std::thread::panicking(), "the node did not stop: {text}");
    }
}
