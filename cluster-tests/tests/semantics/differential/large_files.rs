//! Cases for single files beyond the limits: sparse, fragmented, or written in thousands of tiny pieces.

use cairn_cluster_tests::harness::{DevCluster, size};
use cairn_proto::limits::{INLINE_MAX_BYTES, MAX_EXTENTS_PER_MESSAGE};
use rand::RngExt;

use crate::differential::disruptions::remount;
use crate::differential::generator::{BLOCK, Generator};
use crate::differential::mirrored_file::MirroredFile;
use crate::differential::operation::{Operation, PUNCH};
use crate::differential::roots::{LIMITS, MOUNTS, Roots, other};

const MESSAGE: u64 = MAX_EXTENTS_PER_MESSAGE as u64;

/// Files of many GiB, with data on both sides of window boundaries. The number of extents in the first window is below
/// or above what a client caches under a lease, and what one response holds.
pub(crate) fn sparse_files(cluster: &DevCluster, roots: &Roots) {
    let (window, cached) = (LIMITS.extent_window_bytes, LIMITS.cached_extents as u64);
    let mut rng = roots.rng(0);
    let mut files = Vec::new();
    for (index, count) in (1..).zip([0, 1, cached - 1, cached, cached + 1, MESSAGE + 1]) {
        let far = rng.random_range(32..256) * window;
        let boundaries = [BLOCK, window, 2 * window, 1 << 31, 1 << 32, far];
        let mut generator = Generator::new(roots.rng(index), &boundaries, 2 * BLOCK);
        let writer = rng.random_range(0..2);
        let mut file = MirroredFile::create(roots, writer, &format!("sparse-{count}"));
        file.apply(writer, Operation::Scatter { offset: 0, count, length: 50, stride: 100, pattern: index });
        for boundary in &boundaries[2..] {
            let (offset, length) = (boundary - rng.random_range(1..5000), 10_000);
            file.apply(writer, Operation::Write { offset, length, pattern: generator.pattern() });
        }
        assert_eq!(file.pieces(0..window), count);
        assert!(file.size() > 8 << 30 && file.pieces(window..u64::MAX) == 4);
        file.apply(writer, Operation::Fsync);
        file.close(writer);
        file.verify_as_reader(other(writer));
        for _ in 0..size(20, 100, 3000) {
            generator.step(&mut file);
        }
        file.verify_everywhere();
        MOUNTS.into_iter().for_each(|mount| file.close(mount));
        files.push(file);
    }
    let mount = rng.random_range(0..2);
    remount(cluster, mount);
    for file in &mut files {
        file.history.record(mount, "remount");
        file.verify_as_reader(mount);
    }
}

/// A file with more extents than a client keeps in memory. Each range operation affects more extents than one request
/// or one command handles.
pub(crate) fn fragmented_file(_: &DevCluster, roots: &Roots) {
    let mut rng = roots.rng(0);
    for round in 0..size(1, 1, 5) {
        let count = LIMITS.open_file_extents as u64 + rng.random_range(1..MESSAGE);
        let (length, pattern) = (rng.random_range(1..32), rng.random());
        let stride = length + rng.random_range(1..32);
        let (span, start) = (count * stride, LIMITS.extent_window_bytes - rng.random_range(1..count) * stride);
        let mut mount = || rng.random_range(0..2);
        let (writer, copier, puncher, truncater) = (mount(), mount(), mount(), mount());

        let mut file = MirroredFile::create(roots, writer, &format!("fragmented-{round}"));
        file.apply(writer, Operation::Scatter { offset: start, count, length, stride, pattern });
        assert!(file.pieces(0..u64::MAX) > LIMITS.open_file_extents as u64);
        file.verify_everywhere();

        let mut copy = MirroredFile::create(roots, copier, &format!("copy-{round}"));
        copy.copy_from(copier, &mut file, start + rng.random_range(0..span / 2), rng.random_range(0..BLOCK), span / 4);
        assert!(copy.pieces(0..u64::MAX) > 2 * MESSAGE);
        copy.verify(other(copier));
        // A single write replaces all of these extents.
        assert!(copy.pieces(0..u64::MAX) > LIMITS.removals_per_command as u64);
        copy.apply(copier, Operation::Write { offset: 0, length: copy.size(), pattern });
        copy.verify(other(copier));

        // What a virtual machine does when it discards a range and uses it again.
        let (offset, punched) = (start + rng.random_range(0..span / 8), span / 4);
        assert!(file.pieces(offset..offset + punched) > LIMITS.removals_per_command as u64);
        file.apply(puncher, Operation::Allocate { mode: PUNCH, offset, length: punched });
        file.seek(other(puncher), offset);
        file.apply(puncher, Operation::Scatter { offset, count: MESSAGE + 1, length, stride, pattern });
        file.apply(puncher, Operation::Fsync);

        let boundaries = [start, offset, offset + punched, LIMITS.extent_window_bytes, start + span];
        let mut generator = Generator::new(roots.rng(1 + round as u64), &boundaries, span / 8);
        file.verify(other(puncher));

        // Extents that a truncation has yet to remove must not reappear when the file grows again.
        let size = start + span / 2 + rng.random_range(0..span / 4);
        assert!(file.pieces(size..u64::MAX) > LIMITS.removals_per_command as u64);
        file.apply(truncater, Operation::Truncate { size });
        file.apply(generator.mount(&file), Operation::Write { offset: start + span - span / 8, length, pattern });
        file.apply(generator.mount(&file), Operation::Truncate { size: start + span });
        file.verify(other(truncater));

        (0..40).for_each(|_| generator.step(&mut file));
        file.verify_everywhere();
    }
}

/// More tiny writes than one request holds, followed by each of the calls that must store them.
pub(crate) fn tiny_writes(_: &DevCluster, roots: &Roots) {
    let mut rng = roots.rng(0);
    let mut current = MirroredFile::create(roots, 0, "tiny");
    for round in 0..size(5, 10, 200) {
        let writer = rng.random_range(0..2);
        let mut file = MirroredFile::create(roots, writer, &format!("tiny-{round}"));
        // The last kind fits into the inode, the others need more than one request.
        let count = match round / 5 % 3 {
            0 => MESSAGE + 1,
            1 => rng.random_range(MESSAGE + 2..3 * MESSAGE),
            _ => INLINE_MAX_BYTES as u64 / 2,
        };
        file.apply(writer, Operation::Scatter { offset: 0, count, length: 1, stride: 2, pattern: rng.random() });
        assert_eq!(file.pieces(0..u64::MAX), count);
        match round % 5 {
            0 => file.apply(writer, Operation::Fsync),
            1 => file.apply(writer, Operation::Fdatasync),
            2 => file.apply(writer, Operation::Truncate { size: file.size() - 1 }),
            3 => file.read(other(writer), 0, 2 * count),
            _ => {}
        }
        file.close(writer);
        file.rename_over(writer, &mut current);
        current.verify_everywhere();
        file.verify(other(writer));
        file.verify(writer);
        current = file;
    }
}
