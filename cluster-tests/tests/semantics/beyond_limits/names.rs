//! Directory listings, and open files that lose their last name.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io::{ErrorKind, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, chown};
use std::path::Path;
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, OwnMount, Shape, allow_many_open_files, wait_until};
use cairn_proto::tunables::Tunables;
use rustix::fs::{CWD, FileType, Mode};

use crate::calls::{Entry, LISTING_BYTES, next_entries};

fn make_empty_file(path: &Path) {
    rustix::fs::mknodat(CWD, path, FileType::RegularFile, Mode::from_raw_mode(0o644), 0).expect("mknod");
}

#[test]
fn open_files_survive_removal_during_a_failover() {
    const FILES: usize = 20;
    let cluster = DevCluster::with_shape(Shape { meta: 3, ..Shape::by_scale() });
    let (one, two) = (cluster.mount(1), cluster.add_mount());
    // The kernel locks the directory during a removal, so each file has its own.
    for number in 0..FILES {
        fs::create_dir(one.join(number.to_string())).expect("mkdir");
        fs::write(one.join(format!("{number}/file")), b"old").expect("write");
        fs::write(one.join(format!("{number}/new")), b"new").expect("write");
    }
    let files: Vec<File> =
        (0..FILES).map(|number| File::open(two.join(format!("{number}/file"))).expect("open")).collect();
    for number in 0..FILES {
        for name in ["file", "new"] {
            fs::metadata(one.join(format!("{number}/{name}"))).expect("stat");
        }
    }
    let check_ins = || cluster.log("mount1").matches("checks in with another leader").count();
    let (leader, before) = (cluster.leader(), check_ins());
    // The reader is held back until the removals wait at the new leader.
    let reader = cluster.freeze("mount2");
    cluster.kill9(&leader);
    std::thread::scope(|scope| {
        for number in 0..FILES {
            let (file, new) = (one.join(format!("{number}/file")), one.join(format!("{number}/new")));
            scope.spawn(move || match number % 2 {
                0 => fs::remove_file(file).expect("unlink"),
                _ => fs::rename(new, file).expect("rename"),
            });
        }
        wait_until("the new leader", Duration::from_secs(30), || check_ins() > before);
        // The removals follow the lookups of their names.
        std::thread::sleep(Duration::from_millis(150));
        drop(reader);
    });
    let is_lost = |file: &&File| {
        let mut bytes = [0; 3];
        file.read_exact_at(&mut bytes, 0).is_err() || bytes != *b"old"
    };
    assert_eq!(files.iter().filter(is_lost).count(), 0, "open files that cannot be read, of {FILES}");
}

/// The first entries of one `getdents64` call at an offset.
fn entries_at(mut directory: &File, offset: u64, most: usize) -> Vec<Entry> {
    directory.seek(SeekFrom::Start(offset)).expect("lseek");
    next_entries(directory, LISTING_BYTES).expect("getdents64").into_iter().take(most).collect()
}

/// Reads a listing from an offset to its end, 100 entries at a time, and checks that each of the numbered names comes once.
fn assert_lists_once(what: &str, names: usize, mut offset: u64, mut read: impl FnMut(u64) -> Vec<Entry>) {
    let mut seen: BTreeMap<String, usize> = BTreeMap::new();
    loop {
        let entries = read(offset);
        let Some(last) = entries.last() else { break };
        offset = last.behind;
        entries.into_iter().for_each(|entry| *seen.entry(entry.name).or_default() += 1);
        assert!(seen.values().all(|count| *count < 50), "{what}: the listing does not end");
    }
    let counts: Vec<usize> = (0..names).map(|name| seen.get(&name.to_string()).copied().unwrap_or(0)).collect();
    let missing = counts.iter().filter(|count| **count == 0).count();
    let repeated = counts.iter().filter(|count| **count > 1).count();
    assert_eq!((missing, repeated), (0, 0), "{what}: missing and repeated entries, of {names}");
}

/// A directory of several pages, created through the first mount and cached by the second.
fn cached_directory(one: &Path, two: &Path) -> usize {
    let names = (Tunables::PRODUCTION.first_page_entries + Tunables::PRODUCTION.page_entries) as usize + 400;
    fs::create_dir(one.join("listed")).expect("mkdir");
    (0..names).for_each(|name| make_empty_file(&one.join(format!("listed/{name}"))));
    for entry in fs::read_dir(two.join("listed")).expect("opendir") {
        entry.expect("readdir").metadata().expect("stat");
    }
    names
}

#[test]
fn a_listing_is_complete_after_a_seek_to_its_first_entry() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let (one, two) = (cluster.mount(1), cluster.add_mount());
    let names = cached_directory(&one, &two);
    let directory = File::open(two.join("listed")).expect("open");
    let behind_dots = entries_at(&directory, 0, 2)[1].behind;
    make_empty_file(&two.join("listed/new"));
    assert_lists_once("one descriptor", names, behind_dots, |offset| entries_at(&directory, offset, 100));
}

/// File servers that export a mount open the directory again for each request.
#[test]
fn an_offset_is_valid_for_every_descriptor_of_a_directory() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let (one, two) = (cluster.mount(1), cluster.add_mount());
    let names = cached_directory(&one, &two);
    let open = || File::open(two.join("listed")).expect("open");
    make_empty_file(&two.join("listed/new"));
    assert_lists_once("new descriptors", names, 0, |offset| entries_at(&open(), offset, 100));
    let directory = open();
    assert_lists_once("one descriptor that is rewound while another mount adds names", names, 0, |offset| {
        let entries = entries_at(&directory, offset, 100);
        // A listing may include the added names. With one more name after each of them, it would never end.
        if entries.iter().any(|entry| !entry.name.starts_with("at ")) {
            make_empty_file(&one.join(format!("listed/at {offset}")));
        }
        entries_at(&directory, 0, 1);
        entries
    });
}

#[test]
fn open_directories_keep_their_attributes_when_another_mount_removes_thousands() {
    allow_many_open_files();
    let cluster = DevCluster::with_shape(Shape::of(1));
    let (one, two) = (cluster.mount(1), cluster.add_mount());
    let count = Tunables::PRODUCTION.recalled_inodes + 100;
    (0..count).for_each(|number| fs::create_dir(one.join(number.to_string())).expect("mkdir"));
    let open: Vec<File> = (0..count).map(|number| File::open(two.join(number.to_string())).expect("open")).collect();
    (0..count).for_each(|number| fs::remove_dir(one.join(number.to_string())).expect("rmdir"));
    let is_lost = |directory: &&File| !directory.metadata().is_ok_and(|found| found.is_dir() && found.nlink() == 0);
    assert_eq!(open.iter().filter(is_lost).count(), 0, "removed directories without attributes, of {count}");
}

#[test]
fn what_a_grant_forbids_fails_at_once_and_loses_nothing_else() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let one = cluster.mount(1);
    fs::set_permissions(&one, Permissions::from_mode(0o777)).expect("chmod");
    let mount = OwnMount::with_grant(&cluster, "users", &["--users", "1000-1999"]);
    // Enough work for the client to get inode numbers of its own, if the server gives it any.
    const DIRECTORIES: usize = 200;
    for number in 0..DIRECTORIES {
        let directory = mount.point().join(number.to_string());
        fs::create_dir(&directory).expect("mkdir");
        make_empty_file(&directory.join("file"));
        let refused = chown(directory.join("file"), Some(5), None).expect_err("user 5 is outside the range");
        assert_eq!(refused.kind(), ErrorKind::PermissionDenied);
    }
    assert!((0..DIRECTORIES).all(|number| one.join(format!("{number}/file")).exists()));
}
