//! The disk cache of a node.

use super::driver::{Driver, MIB, code};
use super::kubelet::NodeVolume;
use crate::disk_cache::support::{assert_fails, command, json};

#[test]
fn volumes_use_the_cache_of_their_node_unless_they_decline_it() {
    let driver = Driver::start();
    let directory = driver.home.join("cache").display().to_string();
    for (role, flags) in [("node", &[][..]), ("mounts", &["--cache-dir", &directory, "--cache-size", "64Mi"])] {
        driver.launch(driver.prepare(role, flags));
    }
    ["node", "mounts"].into_iter().for_each(|role| driver.wait_until_ready(role));
    let volume = |name, option| NodeVolume::create(&driver, name).with_options(&[option], "");
    let cache = json("status", volume("cached", "cached_files=50000").start_pod("a"))["cache"].take();
    assert!(
        cache["directory"] == directory && cache["limit_bytes"] == 64 * MIB && cache["cached_files"] == 50_000,
        "{cache}"
    );
    assert_fails(&mut command("status", volume("plain", "nocache").start_pod("b")), "has no disk cache");
    assert_eq!(code(volume("moved", "cache_dir=/tmp").stage()), tonic::Code::FailedPrecondition);
}
