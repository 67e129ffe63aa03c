//! A user compares, clones and rolls back snapshots, and publishes a changed tree atomically.

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use cairn_cluster_tests::harness::{DevCluster, Raise, Shape, sync};
use rustix::fs::{CWD, Mode, OFlags, RenameFlags, openat, renameat_with};
use serde_json::json;

use super::trees::{archive, populate};

const PAGES: usize = 20;

#[test]
fn a_snapshot_is_compared_cloned_and_rolled_back() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let (home, test) = (cluster.mount(1).join("home"), cluster.mount(1).join("test"));
    populate(&home);
    cluster.administer(&["snapshot", "create", "/home", "one"]);
    let original = archive(&home);
    fs::rename(home.join("docs"), home.join("new\nname")).expect("rename");
    fs::remove_file(home.join("fifo")).expect("unlink");
    fs::write(home.join("large"), "shorter").expect("write");
    fs::write(home.join("added"), "").expect("write");
    let id = cluster.json(&["snapshot", "create", "/home", "two"])["id"].to_string();
    let changed = archive(&home);
    let printed = cluster.administer(&["snapshot", "diff", "/home", "one", "two"]);
    assert_eq!(printed, "M ./\n+ added\n- fifo\nM large\nR docs/ -> new\\nname/\n");
    let backwards = cluster.json(&["snapshot", "diff", "/home", "two", "one"]);
    let mut renamed =
        json!({"change": "renamed", "path": "docs", "from": "new\nname", "directory": true, "links": null});
    renamed["inode"] = fs::metadata(home.join("new\nname")).expect("stat").ino().into();
    assert_eq!(backwards[2], renamed);

    let cloned = cluster.json(&["snapshot", "clone", "/home", "one", "/test"]);
    assert!(cloned["bytes"].as_u64() < Some(100) && cloned["shared_bytes"].as_u64() > Some(5 << 20), "{cloned}");
    assert!(archive(&test) == original);
    for (arguments, reason) in [
        ("clone /home one /test", "choose a new or empty directory"),
        ("clone /home one /a/b", "there is no directory \"/a/b\""),
        ("clone /home one /a --path large", "there is no directory \"large\""),
        ("clone --id 999999999 --to /a", "there is no snapshot with the ID 999999999"),
        ("rollback /home three", "has no snapshot named \"three\""),
        ("diff /home/large one two", "there is no directory"),
        ("send /home --to /missing/cluster:/home", "needs a client certificate"),
    ] {
        cluster.assert_refused(&Vec::from_iter(["snapshot"].into_iter().chain(arguments.split(' '))), reason);
    }

    let rolled_back = cluster.json(&["snapshot", "rollback", "/home", "one"]);
    assert!(archive(&home) == original);
    cluster.administer(&["snapshot", "rollback", "/home", rolled_back["preserved"].as_str().expect("a name")]);
    assert!(archive(&home) == changed);

    fs::remove_dir_all(&home).expect("rm -r");
    sync(cluster.mount(1));
    cluster.administer(&["snapshot", "clone", "--id", &id, "--to", "/home"]);
    assert!(archive(&home) == changed);
}

/// Opens a directory once, and returns the version that all its pages have.
fn read_version(directory: &Path) -> usize {
    let directory = File::open(directory).expect("the directory always exists");
    let versions = Vec::from_iter((0..PAGES).map(|page| {
        let (file, mut text) = (openat(&directory, page.to_string(), OFlags::RDONLY, Mode::empty()), String::new());
        File::from(file.expect("open")).read_to_string(&mut text).expect("read");
        text.parse::<usize>().expect("a whole page")
    }));
    assert_eq!(versions, [versions[0]; PAGES]);
    versions[0]
}

#[test]
fn readers_see_all_of_the_old_tree_or_all_of_the_new_one() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let (site, seen) = (cluster.mount(1).join("site"), cluster.add_mount().join("site/current"));
    let write_pages = |directory: &Path, version: usize| {
        (0..PAGES).for_each(|page| fs::write(directory.join(page.to_string()), version.to_string()).expect("write"));
        sync(directory);
    };
    fs::create_dir_all(site.join("current")).expect("mkdir");
    fs::write(site.join("current/logo"), "unchanged").expect("write");
    write_pages(&site.join("current"), 0);
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop = Raise(&is_done);
        scope.spawn(|| {
            let mut last = 0;
            while !is_done.load(Ordering::SeqCst) {
                let version = read_version(&seen);
                assert!(version >= last, "version {version} after {last}");
                last = version;
                std::thread::yield_now();
            }
        });
        for version in 1..=3 {
            let (name, next) = (format!("v{version}"), format!("next{version}"));
            cluster.administer(&["snapshot", "create", "/site", &name]);
            cluster.administer(&["snapshot", "clone", "/site", &name, &format!("/site/{next}"), "--path", "current"]);
            write_pages(&site.join(&next), version);
            assert_eq!(read_version(&seen), version - 1);
            renameat_with(CWD, site.join(&next), CWD, site.join("current"), RenameFlags::EXCHANGE).expect("exchange");
            assert_eq!(read_version(&seen), version);
        }
    });
    assert_eq!(fs::read_to_string(seen.join("logo")).expect("read"), "unchanged");
}
