//! A volume is not unmounted while its process has changes that it cannot store.

use std::fs;
use std::io::Write;

use tonic::Code;

use super::driver::{Driver, code};
use super::kubelet::NodeVolume;

#[test]
fn a_volume_stays_staged_until_its_changes_are_stored() {
    let driver = Driver::start();
    driver.start_node(&[]);
    let [volume, idle] = ["job", "idle"].map(|name| NodeVolume::create(&driver, name));
    let (target, _) = (volume.start_pod("pod"), idle.start_pod("idle"));
    let mut file = fs::File::create(target.join("result")).expect("create");
    file.write_all(b"x").and_then(|()| file.sync_all()).expect("a first write");
    let stopped = driver.cluster.freeze("chunk1");
    file.write_all(&[b'x'; 99_999]).expect("a buffered write");
    drop(file);
    volume.unpublish("pod").expect("the pod's mount is removed");
    assert_eq!(code(volume.unstage()), Code::Unavailable);
    assert!(driver.mount_points().contains(&volume.staging));

    // A volume without buffered changes does not need the cluster.
    let leader = driver.cluster.freeze("meta1");
    idle.stop_pod("idle");
    drop((leader, stopped));
    driver.cluster.wait_healthy();
    volume.unstage().expect("the changes are stored");
    assert!(driver.mount_points().is_empty());
    assert!(fs::read(driver.volumes().join("job/result")).expect("read") == [b'x'; 100_000]);
}
