//! Snapshots of volumes, and clones of snapshots and of volumes.

use std::fs::{self, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::Path;
use std::time::Duration;

use cairn_cluster_tests::csi_messages::{
    CreateSnapshotRequest, CreateVolumeRequest, ListSnapshotsRequest, ListSnapshotsResponse,
};
use cairn_cluster_tests::harness::csi_client::{CsiClient, Source};
use cairn_cluster_tests::harness::{names, signal, wait_until};
use rustix::process::Signal;
use tonic::{Code, Status};

use super::driver::{BOUND, Driver, MIB, code, wait_for_exit};

/// Returns the handles in a page of snapshots, and the token of the next page.
fn list(client: &CsiClient, request: ListSnapshotsRequest) -> Result<(Vec<String>, String), Status> {
    let page: ListSnapshotsResponse = client.call("/csi.v1.Controller/ListSnapshots", request)?;
    let handles = page.entries.into_iter().map(|entry| entry.snapshot.expect("a snapshot").snapshot_id);
    Ok((handles.collect(), page.next_token))
}

fn check_listings(client: &CsiClient, all: &[String; 3], last_volume: &str) {
    let any = ListSnapshotsRequest::default;
    let handles = |request| list(client, request).expect("a page").0;
    let whole = list(client, ListSnapshotsRequest { max_entries: 3, ..any() });
    assert_eq!(whole.ok(), Some((all.to_vec(), String::new())));
    let (first, starting_token) = list(client, ListSnapshotsRequest { max_entries: 2, ..any() }).expect("a page");
    assert_eq!([first, handles(ListSnapshotsRequest { starting_token, ..any() })], [&all[..2], &all[2..]]);
    assert_eq!(handles(ListSnapshotsRequest { snapshot_id: all[1].clone(), ..any() }), all[1..2]);
    assert_eq!(handles(ListSnapshotsRequest { source_volume_id: last_volume.into(), ..any() }), all[2..]);
    assert!(handles(ListSnapshotsRequest { snapshot_id: "unknown".into(), ..any() }).is_empty());
    assert!(handles(ListSnapshotsRequest { source_volume_id: "unknown".into(), ..any() }).is_empty());
    assert_eq!(code(list(client, ListSnapshotsRequest { starting_token: "x".into(), ..any() })), Code::Aborted);
    assert_eq!(code(list(client, ListSnapshotsRequest { max_entries: -1, ..any() })), Code::InvalidArgument);
}

#[test]
fn snapshots_are_created_listed_and_deleted_as_the_specification_requires() {
    let driver = Driver::start();
    let client = &driver.controller;
    let [one, two] = ["one", "two"].map(|name| client.create_volume(name, MIB, None).expect("a volume").volume_id);
    driver.cluster.administer(&["snapshot", "create", "/k8s/volumes/one", "manual"]);
    let first = client.create_snapshot(&one, "first").expect("a snapshot");
    assert!(
        first.ready_to_use && first.source_volume_id == one && first.creation_time.clone().expect("a time").seconds > 0
    );
    assert_eq!(client.create_snapshot(&one, "first").expect("the same snapshot"), first);
    for (volume, name, expected) in [
        (&*two, "first", Code::AlreadyExists),
        (&*one, "manual", Code::AlreadyExists),
        ("unknown", "other", Code::NotFound),
        ("", "other", Code::InvalidArgument),
        (&*one, "", Code::InvalidArgument),
    ] {
        assert_eq!(code(client.create_snapshot(volume, name)), expected, "{volume} {name}");
    }
    let parameters = [("mode".to_owned(), "755".to_owned())].into();
    let request = CreateSnapshotRequest { source_volume_id: one.clone(), name: "other".into(), parameters };
    assert_eq!(code(client.call::<_, ()>("/csi.v1.Controller/CreateSnapshot", request)), Code::InvalidArgument);

    let all = [(&one, "first"), (&one, "second"), (&two, "third")];
    let all = all.map(|(volume, name)| client.create_snapshot(volume, name).expect("a snapshot").snapshot_id);
    let (inode_and_number, number) =
        (all[1].split_once(':').expect("a handle").1, all[1].rsplit(':').next().expect("a part"));
    assert_eq!(code(client.delete_snapshot(&format!("{two}:{number}"))), Code::Ok, "a handle with another volume");
    let elsewhere = format!("00000000-0000-0000-0000-000000000001:{inode_and_number}");
    assert_eq!(code(client.delete_snapshot(&elsewhere)), Code::FailedPrecondition);
    check_listings(client, &all, &two);

    driver.cluster.administer(&["snapshot", "hold", "/k8s/volumes/one", "first", "--tag", "audit"]);
    let in_use = client.delete_snapshot(&all[0]).expect_err("the snapshot is held");
    assert!(in_use.code() == Code::FailedPrecondition && in_use.message().contains("audit"), "{in_use}");
    driver.cluster.administer(&["snapshot", "release", "/k8s/volumes/one", "first"]);

    assert_eq!([&*all[0], &*all[0], "unknown"].map(|id| code(client.delete_snapshot(id))), [Code::Ok; 3]);
    assert_eq!(code(client.delete_snapshot("")), Code::InvalidArgument);
    assert_eq!(list(client, ListSnapshotsRequest::default()).expect("a page").0, all[1..]);
}

fn check_copy(root: &Path, text: &str) {
    assert_eq!(fs::read_to_string(root.join("link")).expect("read"), text);
    assert!(fs::read(root.join("directory/big")).expect("read") == vec![7; 2 * MIB as usize]);
    assert_eq!(fs::metadata(root).expect("stat").mode() & 0o7777, 0o2750);
}

#[test]
fn a_clone_has_the_files_of_its_source_and_is_independent_of_it() {
    let driver = Driver::start();
    let (client, volumes) = (&driver.controller, driver.volumes());
    let (source, root) =
        (client.create_volume("source", 8 * MIB, None).expect("a volume").volume_id, volumes.join("source"));
    fs::create_dir(root.join("directory")).expect("mkdir");
    fs::write(root.join("directory/big"), vec![7; 2 * MIB as usize]).expect("write");
    symlink("text", root.join("link")).expect("symlink");
    fs::set_permissions(&root, Permissions::from_mode(0o2750)).expect("chmod");
    // Nothing is synced, so the copies must include what the mount has buffered.
    fs::write(root.join("text"), "old").expect("write");
    let snapshot = client.create_snapshot(&source, "snapshot").expect("a snapshot").snapshot_id;
    fs::write(root.join("text"), "new").expect("write");

    let (of_volume, of_snapshot) = (Some(Source::Volume(source.clone())), Some(Source::Snapshot(snapshot.clone())));
    let clone = client.create_volume("clone", 8 * MIB, of_volume.clone()).expect("a clone");
    assert_eq!(clone.content_source, CsiClient::volume_request("", 0, of_volume.clone()).volume_content_source);
    for other in [None, of_snapshot.clone()] {
        assert_eq!(code(client.create_volume("clone", 8 * MIB, other)), Code::AlreadyExists);
    }
    for too_large in [&of_volume, &of_snapshot] {
        assert_eq!(code(client.create_volume("small", 2 * MIB, too_large.clone())), Code::OutOfRange);
    }
    for missing in
        [Source::Volume("unknown".into()), Source::Snapshot("unknown".into()), Source::Snapshot(format!("{source}:1"))]
    {
        assert_eq!(code(client.create_volume("missing", MIB, Some(missing))), Code::NotFound);
    }

    client.delete_volume(&source).expect("deleted");
    driver.wait_for_volumes(&["clone"]);
    assert_eq!(client.create_volume("clone", 8 * MIB, of_volume).expect("the same clone"), clone);
    let restored = client.create_volume("restored", 3 * MIB, of_snapshot).expect("a snapshot outlives its volume");
    client.delete_snapshot(&snapshot).expect("deleted");
    check_copy(&volumes.join("clone"), "new");
    check_copy(&volumes.join("restored"), "old");
    [clone, restored].iter().for_each(|volume| client.delete_volume(&volume.volume_id).expect("deleted"));
    driver.wait_for_volumes(&[]);
    wait_for_no_snapshots(&driver);
}

#[test]
fn a_volume_that_exceeds_its_quota_is_copied_at_its_own_size() {
    let driver = Driver::start();
    let client = &driver.controller;
    let create = |name: &str, bytes, inodes: &str, source: Option<&Source>| {
        let parameters = [("inodes".to_owned(), inodes.to_owned())].into();
        client.create(CreateVolumeRequest { parameters, ..CsiClient::volume_request(name, bytes, source.cloned()) })
    };
    let volume = create("full", 8 * MIB, "9", None).expect("a volume").volume_id;
    for name in ["a", "b", "c"] {
        fs::write(driver.volumes().join("full").join(name), vec![7; MIB as usize]).expect("write");
    }
    // Buffered writes can have the same result.
    driver.cluster.administer(&["quota", "set", "/k8s/volumes/full", "--bytes", "2M", "--inodes", "2"]);
    let snapshot = client.create_snapshot(&volume, "snapshot").expect("a snapshot");
    assert_eq!(snapshot.size_bytes, 2 * MIB);
    let check = |name: &str, source: Source| {
        for (bytes, inodes, needed) in [(2 * MIB - 1, "2", "least 2097152 bytes"), (2 * MIB, "1", "least 2 inodes")] {
            let refusal = create(name, bytes, inodes, Some(&source)).expect_err("too small");
            assert!(refusal.code() == Code::OutOfRange && refusal.message().contains(needed), "{refusal}");
        }
        let copy = create(name, 2 * MIB, "2", Some(&source)).expect("a copy");
        assert_eq!(create(name, 2 * MIB, "2", Some(&source)).expect("the same copy"), copy);
        assert_eq!((copy.capacity_bytes, names(&driver.volumes().join(name)).len()), (2 * MIB, 3));
        let refused = fs::create_dir(driver.volumes().join(name).join("more")).expect_err("the copy has its quota");
        assert_eq!(refused.kind(), ErrorKind::QuotaExceeded);
    };
    check("clone", Source::Volume(volume.clone()));

    // The size of a snapshot does not depend on what becomes of its volume.
    client.expand_volume(&volume, 16 * MIB).expect("an expansion");
    let later = client.create_snapshot(&volume, "later").expect("a snapshot");
    client.delete_volume(&volume).expect("deleted");
    driver.wait_for_volumes(&["clone"]);
    let page: ListSnapshotsResponse = client.call("/csi.v1.Controller/ListSnapshots", ()).expect("a page");
    let listed = Vec::from_iter(page.entries.into_iter().filter_map(|entry| entry.snapshot));
    assert_eq!((later.size_bytes, &listed), (16 * MIB, &vec![snapshot.clone(), later]));
    check("restored", Source::Snapshot(snapshot.snapshot_id));
}

fn wait_for_no_snapshots(driver: &Driver) {
    let has_none = || !driver.cluster.administer(&["snapshot", "list"]).contains(".creating-");
    wait_until("the removal of the temporary snapshots", BOUND, has_none);
}

#[test]
fn a_failure_that_its_caller_has_missed_goes_to_the_next_call() {
    let driver = Driver::start();
    let (client, file) = (&driver.controller, driver.volumes().join("source/file"));
    let source = Some(Source::Volume(client.create_volume("source", 0, None).expect("a volume").volume_id));
    fs::write(&file, vec![7; 2 * MIB as usize]).expect("write");
    let clone = |client: &CsiClient| client.create_volume("clone", MIB, source.clone());
    let stopped = Vec::from_iter(driver.cluster.metadata_servers().iter().map(|name| driver.cluster.freeze(name)));
    clone(&client.with_timeout(Duration::from_secs(2))).expect_err("no response in time");
    // A further call shows that the first has begun, and gives the driver time to notice its end.
    assert_eq!(code(clone(client)), Code::Aborted);
    drop(stopped);
    wait_until("the copy to fail", BOUND, || driver.log("controller").contains("OutOfRange"));
    fs::remove_file(file).expect("unlink");
    assert_eq!(code(clone(client)), Code::OutOfRange);
    clone(client).expect("a new attempt");
}

#[test]
fn a_clone_that_a_crash_has_interrupted_is_never_reported_as_complete() {
    // The source spans several pages of a listing.
    const FILES: usize = 700;
    let driver = Driver::without_roles();
    let (controller, client, volumes) = (driver.start_controller(), &driver.controller, driver.volumes());
    let source = Some(Source::Volume(client.create_volume("source", 0, None).expect("a volume").volume_id));
    (0..FILES).for_each(|number| fs::write(volumes.join(format!("source/{number}")), "x").expect("write"));
    std::thread::scope(|scope| {
        let call = scope.spawn(|| client.create_volume("clone", 0, source.clone()));
        while !call.is_finished() && names(&volumes).len() == 1 {}
        signal(controller, Signal::KILL);
    });
    wait_for_exit(controller);
    driver.start_controller();
    let clone = client.create_volume("clone", 0, source).expect("a clone");
    assert_eq!(names(&volumes.join("clone")).len(), FILES);
    client.delete_volume(&clone.volume_id).expect("deleted");
    driver.wait_for_volumes(&["source"]);
    wait_for_no_snapshots(&driver);
}

#[test]
fn a_volume_and_its_clone_are_built_in_the_directory_that_has_their_class() {
    let driver = Driver::start();
    let (client, volumes) = (&driver.controller, driver.volumes());
    let create = |name, directory: &str, source| {
        let parameters = [("directory".to_owned(), directory.to_owned())].into();
        client.create(CreateVolumeRequest { parameters, ..CsiClient::volume_request(name, 0, source) })
    };
    client.create_volume("plain", 0, None).expect("a volume");
    for directory in ["classed", "plain", "..", "a/b", ""] {
        assert_eq!(code(create("one", directory, None)), Code::InvalidArgument, "{directory}");
    }
    fs::create_dir(volumes.join("classed")).expect("mkdir");
    driver.cluster.administer(&["class", "set", "/k8s/volumes/classed", "1"]);
    let one = create("one", "classed", None).expect("a volume");
    assert_eq!(create("one", "classed", None).expect("the same volume"), one);
    fs::write(volumes.join("classed/one/file"), "data").expect("write");
    create("two", "classed", Some(Source::Volume(one.volume_id.clone()))).expect("a clone");
    client.delete_volume(&one.volume_id).expect("a deletion");
    assert_eq!(fs::read_to_string(volumes.join("classed/two/file")).expect("read"), "data");

    // These are the remains of an interrupted creation.
    let remains = format!(".creating-{:016x}{:016x}", fs::metadata(volumes.join("classed")).expect("stat").ino(), 1);
    [volumes.join("classed"), volumes.clone()]
        .iter()
        .for_each(|parent| fs::create_dir(parent.join(&remains)).expect("mkdir"));
    create("three", "classed", None).expect("a volume");
    driver.wait_for_volumes(&["classed", "plain"]);
    assert_eq!(names(&volumes.join("classed")), ["three", "two"]);
}
