//! The calls of the node service.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::Path;

use cairn_cluster_tests::csi_messages::access_mode::{MULTI_NODE_READER_ONLY, SINGLE_NODE_SINGLE_WRITER};
use cairn_cluster_tests::csi_messages::{Capabilities, NodeGetInfoResponse, VolumeUsage, unit};
use cairn_cluster_tests::harness::{names, size, sync, wait_until};
use rustix::fs::{StatVfsMountFlags, statvfs};
use tonic::Code;

use super::driver::{BOUND, Driver, MIB, code};
use super::groups::succeeds_as;
use super::kubelet::NodeVolume;

fn write_error(path: &Path) -> Option<ErrorKind> {
    fs::write(path, "x").err().map(|error| error.kind())
}

fn check_bad_requests(driver: &Driver, volume: &NodeVolume) {
    let changed = |change: fn(&mut NodeVolume)| {
        let mut changed = volume.clone();
        change(&mut changed);
        changed
    };
    let (no_id, no_staging) = (changed(|volume| volume.id.clear()), changed(|volume| volume.staging.clear()));
    for (number, (bad, expected)) in [
        (no_id.clone(), Code::InvalidArgument),
        (changed(|volume| volume.capability = None), Code::InvalidArgument),
        (changed(|volume| volume.staging = "relative".into()), Code::InvalidArgument),
        (volume.with_options(&[], "staff"), Code::InvalidArgument),
        (volume.with_options(&["suid"], ""), Code::FailedPrecondition),
        (changed(|volume| volume.id.push_str("000")), Code::NotFound),
        (changed(|volume| volume.id = "unknown".into()), Code::NotFound),
    ]
    .into_iter()
    .enumerate()
    {
        assert_eq!([code(bad.stage()), code(bad.publish("a", false))], [expected; 2], "request {number}");
    }
    assert_eq!(code(no_staging.publish("a", false)), Code::FailedPrecondition);
    let without_path = |method| code(volume.client.call::<_, ()>(method, volume.at(Path::new(""))));
    let codes = [
        code(no_staging.stage()),
        code(no_staging.unstage()),
        code(no_id.unstage()),
        code(no_id.unpublish("a")),
        code(no_id.statistics("a")),
        code(volume.publish_at(Path::new(""), false)),
        code(volume.publish_at(&volume.staging, false)),
        without_path("/csi.v1.Node/NodeUnpublishVolume"),
        without_path("/csi.v1.Node/NodeGetVolumeStats"),
    ];
    assert_eq!(codes, [Code::InvalidArgument; 9]);
    assert_eq!(code(volume.statistics("a")), Code::NotFound);
    assert_eq!(code(volume.client.call::<_, ()>("/csi.v1.Node/NodeExpandVolume", ())), Code::Unimplemented);
    assert!(driver.mount_points().is_empty());
}

#[test]
fn volumes_are_staged_and_published_as_the_specification_requires() {
    let driver = Driver::start();
    driver.start_node(&[]);
    let volume = NodeVolume::create(&driver, "data").with_options(&["noexec"], "");
    let info: NodeGetInfoResponse = volume.client.call("/csi.v1.Node/NodeGetInfo", ()).expect("the node's name");
    let offered: Capabilities = volume.client.call("/csi.v1.Node/NodeGetCapabilities", ()).expect("capabilities");
    let offered = Vec::from_iter(offered.capabilities.into_iter().map(|one| one.kind.expect("a kind").value));
    assert_eq!((&*info.node_id, offered, volume.client.is_ready()), ("node-1", vec![1, 2, 5, 6], true));
    check_bad_requests(&driver, &volume);

    let [a, again, b] = ["a", "a", "b"].map(|pod| volume.start_pod(pod));
    let [reader, _] = [(); 2].map(|()| volume.publish("reader", true).expect("a read-only target"));
    assert_eq!((&again, driver.mount_points().len(), driver.mount_processes().len()), (&a, 4, 1));
    fs::write(a.join("file"), vec![1; MIB as usize]).and_then(|()| File::open(&a)?.sync_all()).expect("write");
    for root in [&b, &reader, &driver.volumes().join("data")] {
        assert_eq!(fs::read(root.join("file")).expect("read").len(), MIB as usize);
    }
    assert_eq!(write_error(&reader.join("file")), Some(ErrorKind::ReadOnlyFilesystem));
    let always = StatVfsMountFlags::NOSUID | StatVfsMountFlags::NODEV | StatVfsMountFlags::NOEXEC;
    assert!([&a, &reader].iter().all(|target| statvfs(*target).expect("statvfs").f_flag.contains(always)));

    let usage = volume.statistics("a").expect("statistics").usage;
    assert_eq!(usage[0], VolumeUsage { available: 63 * MIB, total: 64 * MIB, used: MIB, unit: unit::BYTES });
    assert_eq!((usage[1].used, usage[1].unit, volume.fault("a")), (1, unit::INODES, None));
    driver.controller.expand_volume(&volume.id, 100 * MIB).expect("an expansion");
    let total = || statvfs(&a).map(|space| space.f_blocks * space.f_frsize).expect("statvfs");
    wait_until("the new size", BOUND, || total() == 100 * MIB as u64);

    let (other, mut intruder) = (NodeVolume::create(&driver, "other"), volume.clone());
    intruder.id.clone_from(&other.id);
    let conflicts = [
        code(volume.with_options(&["noatime"], "").stage()),
        code(intruder.stage()),
        code(volume.publish("a", true)),
        code(volume.publish("reader", false)),
        code(other.publish("a", false)),
    ];
    assert_eq!(conflicts, [Code::AlreadyExists; 5]);
    assert_eq!(code(other.statistics("a")), Code::NotFound);
    intruder.stop_pod("a");
    assert!(a.join("file").exists() && volume.staging.join("file").exists(), "a call for another volume has no effect");
    let exclusive = other.with_mode(SINGLE_NODE_SINGLE_WRITER);
    let codes = ["c", "c", "d"].map(|pod| code(exclusive.publish(pod, false)));
    assert_eq!(codes, [Code::Ok, Code::Ok, Code::FailedPrecondition]);
    exclusive.unpublish("c").and_then(|()| exclusive.publish("d", false)).expect("the next pod");
    exclusive.stop_pod("d");

    fs::write(a.join("buffered"), "last").expect("write");
    ["a", "a", "reader"].into_iter().for_each(|pod| volume.unpublish(pod).expect("unpublished"));
    (0..2).for_each(|_| volume.stop_pod("b"));
    assert_eq!(fs::read_to_string(driver.volumes().join("data/buffered")).expect("read"), "last");
    assert!(driver.mount_points().is_empty() && names(&driver.home.join("pods")).is_empty());

    // Unpublishing never removes files, even if they are on the node's disk.
    fs::create_dir(&a).and_then(|()| fs::write(a.join("local"), "x")).expect("write");
    assert!(volume.unpublish("a").is_err() && a.join("local").exists());
}

#[test]
fn a_static_volume_is_an_existing_directory_and_a_group_gets_only_its_root() {
    let driver = Driver::without_roles();
    driver.start_node(&[]);
    let root = driver.volumes().join("team/data");
    fs::create_dir_all(root.join("old")).and_then(|()| fs::write(root.join("old/file"), "x")).expect("write");
    symlink("data", root.with_file_name("link")).expect("symlink");
    let at = |path: &str| {
        let mut volume = NodeVolume::new(&driver, "static", "my data, shared");
        volume.attributes.insert("path".to_owned(), path.to_owned());
        volume
    };
    let codes = ["/missing", "/team/link", "/team/data/old/file", "/team/.."].map(|path| code(at(path).stage()));
    assert_eq!(codes, [Code::NotFound, Code::NotFound, Code::NotFound, Code::InvalidArgument]);
    let state = |path: &str| {
        let found = fs::metadata(root.join(path)).expect("stat");
        (found.gid(), found.mode() & 0o7777, found.ctime(), found.ctime_nsec())
    };
    sync(&root);
    let before = [".", "old", "old/file"].map(state);

    let reader = at("team/data/").with_mode(MULTI_NODE_READER_ONLY).with_options(&[], "2000");
    assert_eq!(write_error(&reader.start_pod("a").join("new")), Some(ErrorKind::ReadOnlyFilesystem));
    assert_eq!(code(at("/team/data").publish("b", false)), Code::FailedPrecondition);
    assert_eq!(state("."), before[0]);
    reader.stop_pod("a");

    let volume = at("/team/data").with_options(&[], "2000");
    let target = volume.start_pod("a");
    let changed = state(".");
    assert_eq!((changed.0, changed.1), (2000, 0o2775));
    volume.start_pod("b");
    assert_eq!([".", "old", "old/file"].map(state), [changed, before[1], before[2]]);
    // Two users of the group can change each other's files if their umask allows that.
    for (user, script) in [(1001, "umask 002; mkdir new; echo a >new/file"), (1002, "echo b >>new/file")] {
        assert!(succeeds_as(&target, (user, 2000), script), "{script}");
    }
    assert_eq!(["new", "new/file"].map(state).map(|found| (found.0, found.1)), [(2000, 0o2775), (2000, 0o664)]);

    // The mount follows its directory, but a new pod must not get it for another directory at the same path.
    fs::rename(&root, root.with_file_name("earlier")).and_then(|()| fs::create_dir(&root)).expect("replace");
    assert_eq!((code(volume.publish("c", false)), names(&target).len()), (Code::AlreadyExists, 2));
}

#[test]
fn each_new_volume_with_the_same_name_is_empty_and_nothing_remains() {
    let driver = Driver::start();
    driver.start_node(&[]);
    // The mount of the first volume is still there when its name is used again.
    let first = NodeVolume::create(&driver, "data");
    fs::write(first.start_pod("first").join("file"), "x").expect("write");
    driver.controller.delete_volume(&first.id).expect("deleted");
    assert!(first.fault("first").is_some_and(|fault| fault.contains("deleted")));
    assert_eq!(code(first.publish("late", false)), Code::NotFound);
    assert_eq!(code(NodeVolume::create(&driver, "data").publish("second", false)), Code::AlreadyExists);
    first.stop_pod("first");

    for _ in 0..size(3, 30, 300) {
        let volume = NodeVolume::create(&driver, "data");
        let target = volume.start_pod("pod");
        assert!(names(&target).is_empty());
        fs::write(target.join("file"), "x").expect("write");
        volume.stop_pod("pod");
        driver.controller.delete_volume(&volume.id).expect("deleted");
    }
    driver.wait_for_volumes(&[]);
    wait_until("the end of the mount processes", BOUND, || driver.mount_processes().is_empty());
    assert!(driver.mount_points().is_empty());
    assert_eq!(names(&driver.home.join("node/sockets")), ["mounts.sock", "newest.sock", "node.sock"]);
    let sessions = driver.cluster.administer(&["leases"]);
    assert!(sessions.contains("csi-node") && !sessions.contains("staged"), "{sessions}");
}
