//! The servers run on x86-64-v2 without further extensions, which is what some hypervisors offer by default.

use std::fs::{self, File};
use std::process::{Child, Command};
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, Shape, program, require_program, wait_for};

use crate::machines::{CHECK, is_healthy};

/// It has neither PCLMUL, AES-NI nor AVX.
const PROCESSOR: &str = "qemu64,+popcnt,+pni,+sse4.1,+sse4.2,+ssse3";

struct Emulated(Child);

impl Drop for Emulated {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn the_servers_store_a_file_on_a_processor_without_pclmul() {
    require_program("qemu-x86_64", "qemu-user");
    let cluster = DevCluster::with_shape(Shape::of(1));
    let mut servers = [("meta1", "cairn-meta"), ("chunk1", "cairn-chunk")].map(|(name, server)| {
        cluster.kill9(name);
        let mut command = Command::new("qemu-x86_64");
        command.args(["-cpu", PROCESSOR]).arg(program(server)).arg("--config").arg(cluster.config(name));
        Emulated(command.spawn().unwrap())
    });
    let mut assert_running = || servers.iter_mut().for_each(|server| assert_eq!(server.0.try_wait().unwrap(), None));
    wait_for("the emulated servers", Duration::from_secs(120), || {
        assert_running();
        is_healthy(&cluster.command(&CHECK).output().unwrap()).then_some(())
    });
    let file = cluster.mount(1).join("file");
    fs::write(&file, vec![7; 100_000]).unwrap();
    File::open(&file).unwrap().sync_all().unwrap();
    assert_running();
}
