//! A mount tells truly which chunk servers store each range of a file, and it reads from the server on its own machine.

pub(crate) mod machines;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write;
use std::net::SocketAddr;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, OwnMount, Shape, wait_until};
use rustix::fs::{XattrFlags, getxattr, listxattr, removexattr, setxattr};
use rustix::io::Errno;

pub(crate) const SAME_MACHINE: &str = "cairn_mount_same_machine_read_bytes_total";
const FROM_FILES: &str = "cairn_mount_local_read_bytes_total";
pub(crate) const RECEIVED: &str = "cairn_mount_get_bytes_total";
const MIB: u64 = 1 << 20;
/// The test data consists of lines of this length, no two of which are equal.
const LINE_BYTES: u64 = 64;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Location {
    pub(crate) range: Range<u64>,
    pub(crate) servers: BTreeSet<SocketAddr>,
}

pub(crate) fn attribute(path: &Path, name: &str) -> Result<String, Errno> {
    let mut value = vec![0; 64 << 10];
    let length = getxattr(path, name, &mut value[..])?;
    Ok(String::from_utf8_lossy(&value[..length]).into_owned())
}

fn page(path: &Path, from: u64) -> Vec<Location> {
    let parse = |line: &str| {
        let mut words = line.split(' ');
        let [start, length]: [u64; 2] =
            [(); 2].map(|()| words.next().and_then(|word| word.parse().ok()).expect("a number"));
        Location {
            range: start..start + length,
            servers: words.map(|word| word.parse().expect("an address")).collect(),
        }
    };
    attribute(path, &format!("user.cairn.locations.{from}")).expect("getxattr").lines().map(parse).collect()
}

/// Reads all pages, and checks that their ranges cover the file without a gap.
pub(crate) fn locations(path: &Path) -> Vec<Location> {
    let (mut all, mut at) = (Vec::new(), 0);
    loop {
        let page = page(path, at);
        if page.is_empty() {
            assert_eq!(at, fs::metadata(path).expect("stat").len());
            return all;
        }
        for location in page {
            assert!(location.range.start == at && location.range.end > at, "{location:?} follows {at}");
            at = location.range.end;
            all.push(location);
        }
    }
}

fn lines(range: Range<u64>) -> String {
    range.step_by(LINE_BYTES as usize).map(|offset| format!("line {offset:>58}\n")).collect()
}

/// Returns the chunk servers that have the line at this offset somewhere in their files.
fn holders(cluster: &DevCluster, offset: u64) -> BTreeSet<SocketAddr> {
    let line = lines(offset..offset + LINE_BYTES);
    let configs = cluster.chunk_servers().into_iter().map(|name| cluster.settings(&name));
    let has_line = |data: &Path| {
        let mut grep = Command::new("grep");
        let found = grep.args(["-rqF", "--include=*.segment", line.trim_end()]).arg(data).status();
        found.expect("grep starts").success()
    };
    configs.filter(|config| has_line(config.data().expect("a directory"))).filter_map(|config| config.listen).collect()
}

#[test]
fn the_reported_servers_are_those_whose_disks_have_the_bytes() {
    let cluster = DevCluster::with_shape(machines::SHAPE);
    cluster.switch_defragmentation_off();
    // `holders` searches the segment files for the text.
    let writer = OwnMount::with_flags(&cluster, "writer", &["--nocompress"]);
    let top = writer.point().join("top");
    fs::create_dir(&top).expect("mkdir");
    let (path, hole) = (top.join("file"), 9 * MIB..20 * MIB);
    let file = File::create(&path).expect("create");
    for range in [0..hole.start, hole.end..25 * MIB] {
        file.write_all_at(lines(range.clone()).as_bytes(), range.start).expect("write");
    }
    // Nothing was synced, so this also shows that buffered data gets its locations.
    let found = locations(&path);
    cluster.wait_healthy();
    assert!(found.contains(&Location { range: hole.clone(), servers: BTreeSet::new() }), "{found:?}");
    for Location { range, servers } in found.iter().filter(|location| location.range != hole) {
        assert!(servers.len() == 3 && range.start / (4 * MIB) == (range.end - 1) / (4 * MIB), "{found:?}");
        assert_eq!(*servers, holders(&cluster, range.start), "the start of {range:?}");
        assert_eq!(*servers, holders(&cluster, range.end - LINE_BYTES), "the end of {range:?}");
    }
    assert_eq!(page(&path, 5)[0], Location { range: 5..found[0].range.end, ..found[0].clone() });
    assert_eq!(locations(&cluster.add_mount().join("top/file")), found, "another client");

    cluster.administer(&["snapshot", "create", "/top", "s"]);
    file.set_len(100).expect("truncate");
    assert_eq!(locations(&path), [Location { range: 0..100, ..found[0].clone() }]);
    let in_snapshot = top.join(".snapshots/s/file");
    wait_until("the snapshot", Duration::from_secs(30), || in_snapshot.exists());
    assert_eq!(locations(&in_snapshot), found);
}

#[test]
fn files_of_any_size_have_locations_and_bad_requests_are_refused() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    cluster.switch_defragmentation_off();
    let mount = cluster.mount(1);
    // A page has 257 extents: the first one, and 256 more.
    for (pieces, fits) in [(257, true), (258, false), (600, false)] {
        let path = mount.join(format!("sparse{pieces}"));
        let file = File::create(&path).expect("create");
        let written: Vec<Range<u64>> = (0..pieces).map(|piece| (piece << 40)..(piece << 40) + 100).collect();
        written.iter().for_each(|range| file.write_all_at(&[7; 100], range.start).expect("write"));
        file.set_len(i64::MAX as u64).expect("truncate");
        let found = locations(&path);
        let stored = found.iter().filter(|location| !location.servers.is_empty());
        assert_eq!(stored.map(|location| location.range.clone()).collect::<Vec<_>>(), written);
        assert_eq!(page(&path, 0) == found, fits, "{pieces} pieces");
    }

    let (small, first) = (mount.join("small"), "user.cairn.locations.0");
    fs::write(&small, "").expect("write");
    assert_eq!(attribute(&small, first), Ok(String::new()));
    fs::write(&small, "inline").expect("write");
    assert_eq!(attribute(&small, first), Ok("0 6\n".into()));
    assert_eq!(attribute(&small, "user.cairn.locations.7"), Ok(String::new()));
    assert_eq!(attribute(&small, "user.cairn.locations.-1"), Err(Errno::INVAL));
    assert_eq!(attribute(&mount, first), Err(Errno::NODATA));
    assert_eq!(getxattr(&small, first, &mut [0; 3]), Err(Errno::RANGE));
    for name in [first, "user.cairn.noreplace"] {
        assert_eq!(setxattr(&small, name, b"1", XattrFlags::empty()), Err(Errno::OPNOTSUPP));
        assert_eq!(removexattr(&small, name), Err(Errno::OPNOTSUPP));
    }
    assert_eq!(listxattr(&small, &mut [0; 100]), Ok(0));
}

#[test]
fn only_a_thread_that_asks_for_it_renames_without_replacing() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let at = |name: &str| cluster.mount(1).join(name);
    let [root, file, other, free, directory, empty] = ["", "file", "other", "free", "directory", "empty"].map(at);
    fs::write(&file, "file").and_then(|()| fs::write(&other, "other")).expect("write");
    fs::create_dir(&directory).and_then(|()| fs::create_dir(&empty)).expect("mkdir");
    let rename = |from: &Path, to: &Path| rustix::fs::rename(from, to);
    let ask_and_rename = || {
        assert_eq!(attribute(&root, "user.cairn.noreplace"), Ok("1".into()));
        assert_eq!(rename(&file, &other), Err(Errno::EXIST));
        assert_eq!(rename(&directory, &empty), Err(Errno::EXIST));
        assert_eq!(rename(&file, &free), Ok(()));
        assert_eq!(fs::read_to_string(&other).expect("read"), "other");
        let replace = || [rename(&free, &other), rename(&directory, &empty)];
        assert_eq!(std::thread::scope(|scope| scope.spawn(replace).join()).expect("no panic"), [Ok(()), Ok(())]);
    };
    std::thread::scope(|scope| scope.spawn(ask_and_rename).join()).expect("no panic");
    assert_eq!(fs::read_to_string(&other).expect("read"), "file");
}

/// A client whose grant is restricted gets no files from a chunk server, so it must choose the server for its requests.
/// A random choice would read a third of the local blocks locally. On a busy machine the local server can be so slow
/// that the client rightly turns to another, so the test may take several attempts.
#[test]
fn a_client_prefers_the_replica_on_its_own_machine() {
    const FILE_BYTES: u64 = 64 << 10;
    let (cluster, machines) = machines::start();
    let (machine, top) = (&machines[0], cluster.mount(1).join("top"));
    fs::create_dir(&top).expect("mkdir");
    let content = |number: u64| lines(number * FILE_BYTES..(number + 1) * FILE_BYTES);
    let (files, mut here) = (48, 0.0);
    for number in 0..files {
        let path = top.join(number.to_string());
        let mut file = File::create(&path).expect("create");
        file.write_all(content(number).as_bytes()).and_then(|()| file.sync_all()).expect("write");
        let is_here = |location: &Location| location.servers.iter().any(|server| server.ip() == machine.address);
        here +=
            locations(&path).into_iter().filter(is_here).map(|location| location.range.count()).sum::<usize>() as f64;
    }
    cluster.wait_healthy();
    let all = (files * FILE_BYTES) as f64;
    assert!(here > all / 3.0 && here < all, "the machine has {here} of {all} bytes");

    for is_restricted in [true, false] {
        let reads_locally = |attempt: u32| {
            let name = format!("reader-{is_restricted}-{attempt}");
            if is_restricted {
                cluster.administer(&["grant", "add", "--unused", &name, "--folder", "/top"]);
            }
            let mount = machine.mount(&cluster, &name);
            let top = mount.point().join(if is_restricted { "" } else { "top" });
            for number in 0..files {
                assert!(fs::read_to_string(top.join(number.to_string())).expect("read") == content(number));
            }
            let [same, direct, received] =
                [SAME_MACHINE, FROM_FILES, RECEIVED].map(|of| cluster.counter(&name, of, ""));
            eprintln!("{name}: {here} of {all} bytes are here; received {received}, {same} from here, {direct} direct");
            assert!(received - same >= all - here, "remote bytes were counted as local");
            assert!(direct <= same && (direct == 0.0 || !is_restricted));
            same >= 0.9 * here
        };
        assert!((0..10).any(reads_locally), "restricted: {is_restricted}");
    }
}
