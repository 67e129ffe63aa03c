//! Volumes with rate limits.

use std::time::{Duration, Instant};

use cairn_cluster_tests::harness::csi_client::CsiClient;
use tonic::Code;

use super::driver::{Driver, MIB, code};
use super::kubelet::NodeVolume;

#[test]
fn a_parameter_limits_the_operations_of_a_pod() {
    let driver = Driver::start();
    driver.start_node(&[]);
    let create = |value: &str| {
        let mut request = CsiClient::volume_request("limited", MIB, None);
        request.parameters.insert("op_limit".into(), value.into());
        driver.controller.create(request)
    };
    assert_eq!(code(create("few")), Code::InvalidArgument);
    let created = create("10").expect("a volume");
    let mut volume = NodeVolume::new(&driver, "limited", &created.volume_id);
    volume.attributes = created.volume_context;
    let (pod, begun) = (volume.start_pod("pod"), Instant::now());
    (0..8).for_each(|index| std::fs::create_dir(pod.join(format!("d{index}"))).expect("mkdir"));
    // A slow machine cannot break a lower bound.
    assert!(begun.elapsed() >= Duration::from_millis(500));
}
