//! `DeleteVolume` removes all of its volume and nothing else.

use std::fs::{self, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::process::Command;

use cairn_cluster_tests::harness::{names, run, shell, wait_until};
use rustix::process::Signal;
use tonic::Code;

use super::driver::{BOUND, Driver, MIB, code, end_with};
use crate::trash::support::settle;

#[test]
fn deleting_a_volume_removes_read_only_directories_and_spares_everything_else() {
    let driver = Driver::without_roles();
    let (controller, client, volumes) = (driver.start_controller(), &driver.controller, driver.volumes());
    let create = |name| client.create_volume(name, MIB, None).expect("a volume").volume_id;
    let [doomed, _, nested, moved] = ["doomed", "kept", "nested", "moved"].map(create);
    let at = |path: &str| volumes.join(path);
    ["kept/file", "nested/file"].into_iter().for_each(|path| fs::write(at(path), "data").expect("write"));
    fs::create_dir_all(at("doomed/a/b/c")).expect("mkdir");
    symlink("../kept", at("doomed/link")).expect("symlink");
    let refused = fs::hard_link(at("kept/file"), at("doomed/a/b/c/file")).expect_err("the volumes have two quotas");
    assert_eq!(refused.kind(), ErrorKind::CrossesDevices);
    fs::write(at("../linked"), "data").expect("write");
    fs::hard_link(at("../linked"), at("doomed/a/b/c/file")).expect("link");
    fs::rename(at("nested"), at("doomed/a/nested")).expect("rename");
    for (path, mode) in [("doomed/a/b/c", 0o555), ("doomed/a/b", 0), ("doomed", 0o500)] {
        fs::set_permissions(at(path), Permissions::from_mode(mode)).expect("chmod");
    }
    // The copy has the attribute that marks a volume, and the other directories only look deleted.
    run(Command::new("cp").arg("-a").arg(at("kept")).arg(at("copy")));
    [".creating-mine", ".deleting-1", "manual"].into_iter().for_each(|name| fs::create_dir(at(name)).expect("mkdir"));

    let (cluster, inode) = doomed.split_once(':').expect("a handle");
    let handle = |path| format!("{cluster}:{}", fs::metadata(at(path)).expect("stat").ino());
    let elsewhere = format!("00000000-0000-0000-0000-000000000001:{inode}");
    for id in [handle("copy"), handle("manual"), handle("."), format!("{cluster}:1"), elsewhere] {
        assert_eq!(code(client.delete_volume(&id)), Code::FailedPrecondition, "{id}");
    }
    for id in ["kept", "/", "../kept", &format!("{cluster}:"), &format!("{cluster}:0"), &handle("kept/file")] {
        assert_eq!(code(client.delete_volume(id)), Code::Ok, "{id}");
    }
    assert_eq!(code(client.delete_volume("")), Code::InvalidArgument);

    // A volume is found wherever it is, and its old name may belong to something else.
    fs::rename(at("moved"), at("manual/renamed")).expect("rename");
    fs::create_dir(at("moved")).expect("mkdir");
    assert_eq!([&doomed, &doomed, &moved].map(|id| code(client.delete_volume(id))), [Code::Ok; 3]);
    assert_eq!(code(client.expand_volume(&doomed, MIB)), Code::NotFound);
    let mut expected = vec![".creating-mine", ".deleting-1", "copy", "kept", "manual", "moved", "nested"];
    driver.wait_for_volumes(&expected);
    assert_eq!(["kept/file", "nested/file"].map(|path| fs::read_to_string(at(path)).expect("read")), ["data"; 2]);
    assert_eq!(fs::read_to_string(at("../linked")).expect("read"), "data");
    assert_eq!((names(&at("manual")).len(), create("nested")), (0, nested));

    // A new volume with the old name is not affected by a repeated call for the old one.
    let again = create("doomed");
    assert!(again != doomed && client.delete_volume(&doomed).is_ok());

    // The next controller finishes the removals that a killed one has left.
    end_with(controller, Signal::KILL);
    fs::rename(at("kept"), at(&format!(".deleting-{}", fs::metadata(at("kept")).expect("stat").ino())))
        .expect("rename");
    // Other entries with the same prefix push the unfinished volume beyond the first page of a listing.
    let others = Vec::from_iter((0..600).map(|number| format!(".creating-{number:03}")));
    others.iter().for_each(|name| fs::create_dir(at(name)).expect("mkdir"));
    fs::create_dir_all(at(&format!(".creating-{:x}/part", u128::MAX))).expect("mkdir");
    driver.start_controller();
    expected[3] = "doomed";
    expected.splice(..0, others.iter().map(String::as_str));
    driver.wait_for_volumes(&expected);
}

#[test]
fn an_immutable_file_outlives_the_deletion_of_its_volume_until_its_flag_is_cleared() {
    let driver = Driver::start();
    let id = driver.controller.create_volume("data", MIB, None).expect("a volume").volume_id;
    run(&mut shell(&driver.volumes(), "echo kept >data/file; chattr +i data/file"));
    driver.controller.delete_volume(&id).expect("a deletion");
    wait_until("the warning", BOUND, || driver.log("controller").contains("chattr -R -ia"));
    assert_eq!(run(&mut shell(&driver.volumes(), "cat .deleting-*/file; chattr -i .deleting-*/file")).trim(), "kept");
    driver.wait_for_volumes(&[]);
}

#[test]
fn a_deleted_volume_returns_from_the_trash_into_a_new_one() {
    let driver = Driver::start();
    let (cluster, volumes) = (&driver.cluster, driver.volumes());
    cluster.administer(&["trash", "set", "--keep", "24h"]);
    let create = || driver.controller.create_volume("data", MIB, None).expect("a volume").volume_id;
    let old = create();
    run(&mut shell(&volumes, "mkdir data/a; echo kept >data/a/file; touch data/earlier.lock"));
    settle(cluster, &volumes);
    run(&mut shell(&volumes, "rm data/earlier.lock; sync ."));
    driver.controller.delete_volume(&old).expect("a deletion");
    driver.wait_for_volumes(&[]);

    let (new, deleted) = (create(), format!(".deleting-{}", old.split_once(':').expect("a handle").1));
    let trash = |arguments: &[&str]| run(cluster.command(&[&["trash"], arguments].concat()).current_dir(&volumes));
    assert_eq!(trash(&["list", "data", "--json"]).trim(), "[]");
    trash(&["restore", &deleted, "--to", "data"]);
    assert_eq!(fs::read_to_string(volumes.join("data/a/file")).expect("read"), "kept\n");
    // The new volume keeps its own mark, and the driver spares a volume that was restored in place.
    trash(&["restore", &deleted]);
    driver.controller.delete_volume(&new).expect("a deletion");
    driver.wait_for_volumes(&[&deleted]);
}
