//! Volumes for pods with user namespaces.

use cairn_cluster_tests::harness::csi_client::CsiClient;
use cairn_cluster_tests::harness::{run, said, shell};
use tonic::Code;

use super::driver::{Driver, MIB, code};
use super::kubelet::NodeVolume;
use crate::containers::id_maps::{AS_USER, container};

#[test]
fn pods_with_different_ranges_of_ids_and_other_clients_see_the_same_owners() {
    let driver = Driver::start();
    driver.start_node(&[]);
    let create = |value: &str| {
        let mut request = CsiClient::volume_request(value, MIB, None);
        request.parameters.insert("idmap".into(), value.into());
        driver.controller.create(request)
    };
    assert_eq!(code(create("perhaps")), Code::InvalidArgument);
    let [mapped, plain] = ["true", "false"].map(|value| {
        let created = create(value).expect("a volume");
        let mut volume = NodeVolume::new(&driver, value, &created.volume_id);
        volume.attributes = created.volume_context;
        volume.start_pod(value)
    });
    run(&mut container(&mapped, 100_000, &format!("mkdir -m 777 home; {AS_USER} touch home/file")));
    let owners = "echo $(stat -c %u:%g home home/file)";
    for mut observer in [container(&mapped, 300_000, owners), shell(&driver.volumes().join("true"), owners)] {
        assert_eq!(run(&mut observer).trim(), "0:0 1000:2000");
    }
    assert!(said(&mut container(&plain, 100_000, "true")).1.contains("Invalid argument"));
    let with_option = NodeVolume::create(&driver, "option").with_options(&["idmap"], "").start_pod("option");
    run(&mut container(&with_option, 100_000, "touch file"));
}
