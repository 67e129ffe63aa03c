//! A Cairn cluster that runs on the node outside Kubernetes, and the chart's installation with its tokens.

use cairn_cluster_tests::harness::program;

use super::node::Node;

/// A cluster of one machine, whose whole file system is mounted on the node.
pub(super) struct ExistingCluster<'a> {
    node: &'a Node,
    /// The path of the directory `/volumes` on the node.
    pub(super) volumes: String,
}

impl<'a> ExistingCluster<'a> {
    /// Starts the cluster, and installs the chart as the manual does.
    pub(super) fn with_chart(node: &'a Node) -> Self {
        let [config, data, point] = ["etc", "data", "mount"].map(|name| node.path(name).display().to_string());
        let (cluster, cairnctl) = (Self { node, volumes: format!("{point}/volumes") }, program("cairnctl"));
        let (cairnctl, machine) = (cairnctl.display(), format!("--no-start --name outside --config-dir {config}"));
        let start = |role: &str, arguments: &str| {
            let line = format!("{} --config {config}/outside-{role}.toml", program(&format!("cairn-{role}")).display());
            node.run(&format!("setsid -f {line} {arguments} >/var/log/cairn-{role}.log 2>&1"));
        };
        node.run(&format!("{cairnctl} cluster create {machine} --data-dir {data} --address 10.88.0.1 --replicas 1"));
        start("meta", "");
        start("chunk", "");
        node.eventually(&cluster.cairnctl("token list"));
        node.run(&format!(
            "mkdir {point}; {} | {cairnctl} join {machine}",
            cluster.cairnctl("token create --for mount")
        ));
        start("mount", &point);
        node.eventually(&format!("mountpoint {point}"));
        node.run(&format!("mkdir {0}; sync {0}", cluster.volumes));

        let create = "token create --for mount --folder /volumes --uses 1000";
        let [token, node_token] = ["--manage", ""].map(|more| node.run(&cluster.cairnctl(&format!("{create} {more}"))));
        let tag = node.image_tag();
        node.helm("install", &format!("--wait --set image.tag={tag},token={token},nodeToken={node_token}"));
        cluster
    }

    /// Returns the shell command that runs `cairnctl` as the cluster's administrator.
    pub(super) fn cairnctl(&self, arguments: &str) -> String {
        let config = self.node.path("etc/outside-admin.toml");
        format!("{} {arguments} --config {}", program("cairnctl").display(), config.display())
    }
}
