//! Cases with more threads on each mount than a session has request slots. Each thread has its own data, so the
//! expected result does not depend on the order in which the threads run.

use std::fs::{self, File};
use std::io::Write;
use std::panic::resume_unwind;
use std::sync::Barrier;
use std::thread;
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, size};
use rand::RngExt;

use crate::differential::disruptions::during_failover;
use crate::differential::generator::Generator;
use crate::differential::mirrored_file::MirroredFile;
use crate::differential::operation::{Operation, bytes};
use crate::differential::roots::{LIMITS, MOUNTS, Roots};
use crate::history::History;

/// The number of threads on each mount.
const THREADS: usize = 300;

/// Runs `work` on all items at the same moment, each in its own thread.
fn all_at_once<T: Send>(items: &mut [T], work: impl Fn(usize, &mut T) + Sync) {
    assert!(items.len() / MOUNTS.len() > 2 * usize::from(LIMITS.session_slots));
    let (start, work) = (&Barrier::new(items.len()), &work);
    thread::scope(|scope| {
        let spawn = |(index, item)| {
            scope.spawn(move || {
                start.wait();
                work(index, item);
            })
        };
        let threads: Vec<_> = items.iter_mut().enumerate().map(spawn).collect();
        threads.into_iter().for_each(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic)));
    });
}

/// In each round, every thread uses a file that has unflushed writes on the other mount. Each client must therefore
/// answer hundreds of recalls while hundreds of its own requests wait.
pub(crate) fn swapped_files(cluster: &DevCluster, roots: &Roots) {
    let create = |index: usize| {
        let mut file = MirroredFile::create(roots, index % 2, &index.to_string());
        MOUNTS.into_iter().for_each(|mount| file.open(mount));
        (file, Generator::for_small_files(roots.rng(index as u64)))
    };
    let mut files: Vec<_> = (0..2 * THREADS).map(create).collect();
    for round in 0..size(6, 6, 120) {
        let mut swap = || {
            all_at_once(&mut files, |index, (file, generator)| {
                let mount = (index + round) % 2;
                if round % 6 >= 4 {
                    generator.step_on(mount, file);
                }
                let (offset, length, pattern) = (generator.offset(), generator.length(), generator.pattern());
                file.apply(mount, Operation::Write { offset, length, pattern });
            });
        };
        if round % 6 == 5 {
            during_failover(cluster, &cluster.leader(), swap);
        } else {
            swap();
        }
        // A client that has just lost an exclusive lease does not request it again immediately.
        thread::sleep(Duration::from_millis(300));
    }
    all_at_once(&mut files, |index, (file, _)| {
        file.verify(index % 2);
        MOUNTS.into_iter().for_each(|mount| file.close(mount));
    });
}

/// All threads append lines to a few files. The order between threads is free, but every line must be there exactly
/// once, in one piece, and after the previous line of its thread.
pub(crate) fn concurrent_appends(_: &DevCluster, roots: &Roots) {
    const FILES: usize = 5;
    let lines = size(3, 3, 100);
    let mut histories: Vec<_> = (0..2 * THREADS).map(|index| History::new(roots.seed, &index.to_string())).collect();
    all_at_once(&mut histories, |index, history| {
        let (mount, name, mut rng) = (index % 2, format!("log-{}", index % FILES), roots.rng(index as u64));
        history.record(mount, format_args!("open {name} with O_CREAT and O_APPEND"));
        let mut files = [&roots.reference, &roots.mounts[mount]].map(|root| {
            File::options().create(true).append(true).open(root.join(&name)).unwrap_or_else(|error| history.fail(error))
        });
        for number in 0..lines {
            // The pattern has only odd bytes, so it contains neither a space nor a newline.
            let padding = bytes(rng.random(), 1 << rng.random_range(0..14));
            let line = [format!("{index} {number} ").as_bytes(), &padding, b"\n"].concat();
            history.record(mount, format_args!("append {} bytes", line.len()));
            let [expected, found] = files.each_mut().map(|file| file.write(&line).map_err(|error| error.to_string()));
            history.expect_equal(&expected, &found);
        }
    });
    for name in (0..FILES).map(|number| format!("log-{number}")) {
        let mut history = History::new(roots.seed, &name);
        let expected = fs::read(roots.reference.join(&name)).expect("read on ext4");
        for mount in MOUNTS {
            history.record(mount, "read everything");
            let found = fs::read(roots.mounts[mount].join(&name)).unwrap_or_else(|error| history.fail(error));
            history.expect_equal(&expected.len(), &found.len());
            if lines_by_thread(&expected) != lines_by_thread(&found) {
                history.fail("the lines differ from those on ext4");
            }
        }
    }
}

/// The lines, grouped by the thread that wrote them. The sort is stable, so the order within a thread is kept.
fn lines_by_thread(contents: &[u8]) -> Vec<&[u8]> {
    let mut lines: Vec<&[u8]> = contents.split(|byte| *byte == b'\n').collect();
    lines.sort_by_key(|line| line.split(|byte| *byte == b' ').next());
    lines
}
