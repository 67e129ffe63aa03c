//! fallocate and copy_file_range on two mounts: what the one allocates, empties or copies the other sees
//! in its next call, space is told truly, and a copy moves no bytes.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use cairn_cluster_tests::harness::{DevCluster, open, size};
use rustix::fs::{FallocateFlags, SeekFrom, fallocate, seek};
use rustix::io::Errno;

use crate::calls::copy_fully;

const MIB: u64 = 1 << 20;

fn allocated(path: &Path) -> u64 {
    fs::metadata(path).expect("stat").blocks() * 512
}

fn bytes(seed: u64, count: u64) -> Vec<u8> {
    (0..count).map(|at| (at.wrapping_mul(31) ^ (at >> 9) ^ seed) as u8).collect()
}

#[test]
fn ranges_change_for_both_mounts() {
    let cluster = DevCluster::shared();
    let (one, two) = (cluster.mount(1), cluster.add_mount());
    allocation(&one.join("allocated"), &two.join("allocated"));
    holes(&one.join("holes"), &two.join("holes"));
    // A mount that has written may still be sending the last replica of a block, so a new one makes the copies.
    copies(&cluster, &cluster.add_mount(), &two);
}

fn allocation(here: &Path, there: &Path) {
    let file = open(here);
    file.write_all_at(b"begin", 0).expect("write");
    fallocate(&file, FallocateFlags::empty(), 0, 3 * MIB).expect("fallocate");
    assert_eq!((fs::metadata(there).unwrap().len(), allocated(there)), (3 * MIB, 3 * MIB));
    let mut expected = vec![0; 3 << 20];
    expected[..5].copy_from_slice(b"begin");
    assert!(fs::read(there).unwrap() == expected, "bytes stay, and the rest is zeros");
    fallocate(&file, FallocateFlags::KEEP_SIZE, 0, 4 * MIB).expect("fallocate");
    assert_eq!(fs::metadata(there).unwrap().len(), 3 * MIB);
    assert_eq!(fallocate(&file, FallocateFlags::empty(), 0, 1 << 50), Err(Errno::NOSPC), "nobody has a PiB");
    assert_eq!(fallocate(&file, FallocateFlags::COLLAPSE_RANGE, 0, 4096), Err(Errno::OPNOTSUPP));
    assert_eq!(fs::metadata(there).unwrap().len(), 3 * MIB, "what was refused changed nothing");
}

fn holes(here: &Path, there: &Path) {
    let (file, mut expected) = (open(here), bytes(1, 9 * MIB));
    file.write_all_at(&expected, 0).expect("write");
    assert!(fs::read(there).unwrap() == expected, "the other mount has read it before");
    // Within a page, over the ends of blocks, and up to the end.
    for (offset, length) in [(100, 50), (3 * MIB + 5, 2 * MIB), (8 * MIB + 1, 3 * MIB)] {
        fallocate(&file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, length).expect("punch");
        let end = (offset + length).min(9 * MIB);
        expected[offset as usize..end as usize].fill(0);
        assert!(fs::read(there).unwrap() == expected, "the other mount sees the hole at {offset}");
        assert!(fs::read(here).unwrap() == expected, "and so does this one");
    }
    // In units of 512 bytes.
    assert_eq!(allocated(there), (9 * MIB - 50 - 2 * MIB - (MIB - 1)).next_multiple_of(512));
    assert_eq!(seek(&file, SeekFrom::Hole(4096)), Ok(3 * MIB + 5));
    assert_eq!(seek(&file, SeekFrom::Data(3 * MIB + 5)), Ok(5 * MIB + 5));
    fallocate(&file, FallocateFlags::ZERO_RANGE, 5 * MIB, 6 * MIB).expect("zero");
    expected.resize(11 << 20, 0);
    expected[5 << 20..].fill(0);
    assert!(fs::read(there).unwrap() == expected, "zeros up to a new end");
}

fn copies(cluster: &DevCluster, one: &Path, two: &Path) {
    let length = size(64, 64, 10_240) as u64 * MIB;
    let source = open(&two.join("from"));
    let chunk = bytes(7, 8 * MIB);
    for offset in (0..length).step_by(8 << 20) {
        source.write_all_at(&chunk, offset).expect("write");
    }
    source.sync_all().expect("fsync");
    let (from, to, begun) = (open(&one.join("from")), open(&one.join("to")), Instant::now());
    copy(&from, &to, length);
    eprintln!("copied {} MiB in {:?}", length / MIB, begun.elapsed());
    let cp = Command::new("cp").args(["--reflink=auto", "from", "by-cp"]).current_dir(one).status();
    assert!(cp.expect("cp starts").success());
    let sent = ["mount2", "mount3"].map(|mount| cluster.counter(mount, "cairn_mount_put_bytes_total", ""));
    assert!(sent[0] > 0.0 && sent[1] == 0.0, "the writes and the copies have sent {sent:?} bytes");
    assert_eq!(allocated(&two.join("by-cp")), length);
    let copied = File::open(two.join("to")).expect("open");
    let mut found = vec![0; 8 << 20];
    for offset in (0..length).step_by(8 << 20) {
        copied.read_exact_at(&mut found, offset).expect("read");
        assert!(found == chunk, "the copy differs at {offset}");
    }
    // The copy is a file of its own, and takes in what the other mount had not committed yet.
    source.write_all_at(b"later", 10).expect("write");
    copied.read_exact_at(&mut found, 0).expect("read");
    assert!(found == chunk, "a change of the source does not show in the copy");
    copy(&from, &to, 4096);
    copied.read_exact_at(&mut found[..15], 0).expect("read");
    assert_eq!(&found[10..15], b"later", "unflushed bytes of another mount are copied");
}

/// Copies the first bytes of a file with `copy_file_range`.
pub(crate) fn copy(from: &File, to: &File, length: u64) {
    assert_eq!(copy_fully(from, 0, to, 0, length), Ok(length), "the number of bytes copied");
}
