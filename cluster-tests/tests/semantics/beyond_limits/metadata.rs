//! The metadata server after large deletions and across a change of leader.

use std::fs::{self, File, FileTimes, Permissions};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, chown};
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use cairn_cluster_tests::harness::{DevCluster, OwnMount, Shape, size, wait_for, wait_until};
use cairn_proto::tunables::Tunables;
use cairn_runtime::telemetry::metric_names::{NAMESPACE_APPLY_SECONDS, NAMESPACE_SLOWEST_COMMAND_SECONDS};
use rustix::fs::{FallocateFlags, fallocate};

const BOUND: Duration = Duration::from_secs(30);

/// Writes one extent for each number, with holes between them.
fn write_extents(file: &File, numbers: std::ops::Range<usize>) {
    for number in numbers {
        file.write_all_at(&[7; 512], 1024 * number as u64).expect("write");
    }
    file.sync_all().expect("fsync");
}

#[test]
fn a_punched_range_can_be_written_again() {
    rewrite_a_punched_range();
}

/// The tests in `metadata-server/namespace/src/storage` count the steps instead of measuring the time.
#[test]
fn writes_into_a_punched_range_are_applied_in_time() {
    let [first, again] = rewrite_a_punched_range();
    assert!(again < 0.5 + 10.0 * first, "apply took {first} s in a new file and {again} s in a punched one");
}

/// Returns the seconds that the leader needed to apply the same writes in a new file and in a punched one.
fn rewrite_a_punched_range() -> [f64; 2] {
    const REWRITTEN: usize = 4096;
    let extents = size(8192, 8192, 100_000);
    let cluster = DevCluster::with_shape(Shape::of(1));
    let leader = cluster.leader();
    let apply_seconds = || cluster.counter(&leader, &format!("{NAMESPACE_APPLY_SECONDS}_sum"), "");
    let file = File::create(cluster.mount(1).join("image")).expect("create");
    write_extents(&file, 0..extents);
    let first = apply_seconds() * REWRITTEN as f64 / extents as f64;
    fallocate(&file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, 0, 1024 * extents as u64).expect("punch");
    let before = apply_seconds();
    write_extents(&file, extents - REWRITTEN..extents);
    let again = apply_seconds() - before;
    let slowest = cluster.counter(&leader, NAMESPACE_SLOWEST_COMMAND_SECONDS, "");
    assert!(slowest > 0.0 && slowest <= apply_seconds(), "the slowest commands took {slowest} s");
    assert_eq!(file.metadata().expect("stat").blocks(), REWRITTEN as u64);
    [first, again]
}

#[test]
fn a_directory_is_listed_correctly_after_many_files_have_passed_through_it() {
    list_a_used_and_a_new_directory(2_000);
}

/// The tests in `metadata-server/namespace/src/storage` count the steps instead of measuring the time.
#[test]
fn a_directory_that_many_files_have_passed_through_is_listed_in_time() {
    let [used, new] = list_a_used_and_a_new_directory(size(40_000, 40_000, 400_000));
    assert!(used < 2 * new + Duration::from_millis(1), "{used:?} after many files, {new:?} in a new directory");
}

/// Returns the time of the fastest listing of a directory that has had so many entries, and that of a new directory.
fn list_a_used_and_a_new_directory(entries: usize) -> [Duration; 2] {
    let cluster = DevCluster::shared();
    let (one, two) = (cluster.mount(1), cluster.add_mount());
    for directory in ["used", "new"] {
        fs::create_dir(one.join(directory)).expect("mkdir");
    }
    // The client makes and removes symbolic links in its own directory without a request for each.
    for number in 0..entries {
        let path = one.join(format!("used/{number}"));
        std::os::unix::fs::symlink("target", &path).expect("symlink");
        fs::remove_file(path).expect("unlink");
    }
    let listing = |directory: &str| {
        fs::write(one.join(directory).join("job"), b"").expect("write");
        let begun = Instant::now();
        assert_eq!(fs::read_dir(two.join(directory)).expect("readdir").count(), 1);
        let took = begun.elapsed();
        fs::remove_file(one.join(directory).join("job")).expect("unlink");
        took
    };
    let (used, new): (Vec<_>, Vec<_>) = (0..30).map(|_| (listing("used"), listing("new"))).unzip();
    [used, new].map(|times| times.into_iter().min().expect("there were listings"))
}

#[test]
fn the_block_count_falls_on_all_clients_after_a_large_truncation() {
    let cluster = DevCluster::shared();
    let (one, two) = (cluster.mount(1), cluster.add_mount());
    let truncated = |name: &str| {
        let file = File::create(one.join(name)).expect("create");
        write_extents(&file, 0..Tunables::PRODUCTION.removals_per_command + 10);
        file.set_len(1024).expect("truncate");
        file
    };
    let held = truncated("held");
    wait_for("one block under the exclusive lease", BOUND, || (held.metadata().ok()?.blocks() == 1).then_some(()));
    drop(truncated("shared"));
    let blocks = |mount: &Path| fs::metadata(mount.join("shared")).expect("stat").blocks();
    wait_until("one block under shared leases", BOUND, || [blocks(&two), blocks(&one)] == [1, 1]);
}

#[test]
fn a_file_that_was_moved_out_of_a_grant_fails_no_request_for_other_files() {
    let cluster = DevCluster::with_shape(Shape { meta: 3, ..Shape::by_scale() });
    let all = cluster.mount(1);
    fs::create_dir(all.join("team")).expect("mkdir");
    for name in ["moved", "stays"] {
        let file = File::create(all.join("team").join(name)).expect("create");
        file.write_all_at(b"bytes", 0).expect("write");
        file.set_times(FileTimes::new().set_accessed(SystemTime::UNIX_EPOCH)).expect("utimes");
    }
    let guest = OwnMount::with_grant(&cluster, "guest", &["--folder", "/team"]);
    let moved = File::open(guest.point().join("moved")).expect("open");
    moved.read_exact_at(&mut [0; 5], 0).expect("read");
    fs::rename(all.join("team/moved"), all.join("moved")).expect("rename");

    cluster.kill9(&cluster.leader());
    // The first line is that of the mount's start.
    let check_ins = || guest.log().matches("checks in with another leader").count();
    wait_until("the check-in with the new leader", BOUND, || check_ins() >= 2);

    // Both access times are sent in one request, at the latest when the mount ends.
    fs::read(guest.point().join("stays")).expect("read");
    drop((moved, guest));
    assert!(fs::metadata(all.join("team/stays")).expect("stat").atime() > 0, "the access time is lost");
}

/// Makes the client reserve inode numbers, after which it changes names in its own directories without waiting.
fn begin_to_delay_changes(directory: &Path) {
    fs::create_dir_all(directory).expect("mkdir");
    // There is no condition to wait for: a client may be refused the numbers, and no call shows that.
    for _ in 0..20 {
        fs::write(directory.join("probe"), b"").expect("write");
        fs::remove_file(directory.join("probe")).expect("unlink");
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn acknowledged_changes_survive_when_their_directory_is_moved_out_of_a_grant() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let all = cluster.mount(1);
    fs::create_dir_all(all.join("team/outer")).expect("mkdir");
    let guest = OwnMount::with_grant(&cluster, "guest", &["--folder", "/team"]);
    let inner = guest.point().join("outer/inner");
    begin_to_delay_changes(&inner);
    // The other client looks at the outer directory now, so that the move recalls no exclusive lease on it.
    fs::read_dir(all.join("team/outer")).expect("readdir").count();
    let deep = inner.join("deep");
    fs::create_dir(&deep).expect("mkdir");
    (0..10).for_each(|number| fs::create_dir(deep.join(number.to_string())).expect("mkdir"));
    fs::rename(all.join("team/outer"), all.join("outer")).expect("rename");
    assert_eq!(fs::read_dir(all.join("outer/inner/deep")).expect("readdir").count(), 10);
}

#[test]
fn a_change_that_a_grant_forbids_is_refused_at_once_and_loses_no_others() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let all = cluster.mount(1);
    fs::set_permissions(&all, Permissions::from_mode(0o777)).expect("chmod");
    let guest = OwnMount::with_grant(&cluster, "guest", &["--users", "1000-1999"]);
    let directory = guest.point().join("directory");
    begin_to_delay_changes(&directory);
    fs::create_dir(directory.join("kept")).expect("mkdir");
    let refused = chown(directory.join("kept"), Some(5), None);
    assert!(all.join("directory/kept").exists(), "an acknowledged directory is lost");
    assert!(refused.is_err(), "the certificate does not speak for user 5");
}
