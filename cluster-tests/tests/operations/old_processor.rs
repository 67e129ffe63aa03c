//! The servers run on x86-64-v2 without further extensions, which is what some hypervisors offer by default.

use std::process::Command;
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, Running, Shape, program, require_program, wait_until, write_synced};

use crate::machines::{CHECK, is_healthy};

/// It has neither PCLMUL, AES-NI nor AVX.
const PROCESSOR: &str = "qemu64,+popcnt,+pni,+sse4.1,+sse4.2,+ssse3";

#[test]
fn the_servers_store_a_file_on_a_processor_without_pclmul() {
    require_program("qemu-x86_64", "qemu-user");
    let cluster = DevCluster::with_shape(Shape::of(1));
    let mut servers = [("meta1", "cairn-meta"), ("chunk1", "cairn-chunk")].map(|(name, server)| {
        cluster.kill9(name);
        let mut command = Command::new("qemu-x86_64");
        command.args(["-cpu", PROCESSOR]).arg(program(server)).arg("--config").arg(cluster.config(name));
        Running::start(&mut command)
    });
    let mut assert_running = || servers.iter_mut().for_each(|server| assert_eq!(server.try_wait().unwrap(), None));
    wait_until("the emulated servers", Duration::from_secs(120), || {
        assert_running();
        is_healthy(&cluster.output(&CHECK))
    });
    write_synced(cluster.mount(1).join("file"), vec![7; 100_000]);
    assert_running();
}
