//! A local cluster whose chunk servers each run on a machine of their own. A machine is a network namespace on a bridge
//! that leads nowhere else. The metadata server and the first mount run in the test's namespace, which has the bridge.

use std::fs::{self, File};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::os::fd::{AsFd, AsRawFd};
use std::path::Path;
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, NEAR, OwnMount, Shape, ip, own_network, wait_for, write_config};
use cairn_proto::ids::{ClusterId, Incarnation};
use cairn_runtime::config::NodeConfig;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

/// With four chunk servers and three replicas, each server lacks a quarter of the blocks.
pub(crate) const SHAPE: Shape = Shape { meta: 1, chunk: 4, ..Shape::STANDARD };

/// A network namespace.
pub(crate) struct Machine {
    network: File,
    pub(crate) address: IpAddr,
}

fn current_network() -> File {
    File::open("/proc/thread-self/ns/net").expect("the network namespace")
}

fn enter(network: &File) {
    move_into_link_name_space(network.as_fd(), Some(LinkNameSpaceType::Network)).expect("setns");
}

/// Starts the cluster. The first machine runs `chunk1`, and so on.
pub(crate) fn start() -> (DevCluster, Vec<Machine>) {
    own_network();
    ip("link add switch up type bridge");
    ip(&format!("address add {NEAR}/24 dev switch"));
    let machines: Vec<Machine> = (1..=SHAPE.chunk as u8).map(Machine::new).collect();
    // `dev up` starts every server here, and the leader does not let a chunk server change its address quickly. This
    // namespace therefore borrows the addresses of the machines for the first start.
    let borrow =
        |verb: &str| machines.iter().for_each(|at| ip(&format!("address {verb} {}/24 dev switch", at.address)));
    borrow("add");
    let write_settings =
        |data: &Path, _: &Path| fs::write(data.join("cluster.toml"), settings(&machines)).expect("write");
    let cluster = DevCluster::on_data(SHAPE, write_settings);
    cluster.switch_defragmentation_off();
    let names = cluster.chunk_servers();
    cluster.kill9_all(&names);
    borrow("delete");
    for (name, machine) in names.iter().zip(&machines) {
        machine.run(|| cluster.prepare_start(name)).go();
    }
    for name in &names {
        let answers = || TcpStream::connect(cluster.metrics_address(name)).ok();
        wait_for("a chunk server on its machine", Duration::from_secs(90), answers);
    }
    cluster.wait_healthy();
    (cluster, machines)
}

/// Returns the settings of a new local cluster.
fn settings(machines: &[Machine]) -> String {
    let (cluster, incarnation) = (ClusterId::random(), Incarnation::random());
    let mut text = format!(
        "cluster = '{cluster}'\nreplicas = {}\n[[metadata]]\nname = 'meta1'\nnode = 1\nincarnation = '{incarnation}'\n\
         address = '{NEAR}:7001'\nmetrics = '{NEAR}:9001'\n",
        SHAPE.replicas
    );
    for (number, Machine { address, .. }) in (1..).zip(machines) {
        text += &format!("[[chunk]]\nname = 'chunk{number}'\naddress = '{address}:7101'\nmetrics = '{address}:9101'\n");
    }
    text
}

impl Machine {
    fn new(number: u8) -> Self {
        let outside = current_network();
        own_network();
        let [a, b, c, _] = NEAR.octets();
        let machine = Self { network: current_network(), address: Ipv4Addr::new(a, b, c, 10 + number).into() };
        enter(&outside);
        let network = format!("/proc/{}/fd/{}", std::process::id(), machine.network.as_raw_fd());
        ip(&format!("link add port{number} up master switch type veth peer name eth0 netns {network}"));
        machine.run(|| {
            ip(&format!("address add {}/24 dev eth0", machine.address));
            ip("link set eth0 up");
        });
        machine
    }

    /// Calls a function on this machine. The processes that it starts stay there.
    pub(crate) fn run<T>(&self, work: impl FnOnce() -> T) -> T {
        let outside = current_network();
        enter(&self.network);
        let result = work();
        enter(&outside);
        result
    }

    /// Mounts the cluster on this machine, with a new certificate. [`DevCluster::counter`] knows the mount by `name`.
    pub(crate) fn mount(&self, cluster: &DevCluster, name: &str) -> OwnMount {
        let config = NodeConfig { metrics: Some(SocketAddr::new(self.address, 9000)), ..cluster.new_client(name) };
        write_config(cluster.config(name), &config);
        self.run(|| OwnMount::nearby(cluster, name, &cluster.config(name), &[]))
    }
}
