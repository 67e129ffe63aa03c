//! Cases in which files are reopened, unlinked and replaced while clients are remounted and leaders are killed.

use std::thread;
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, size};
use cairn_proto::limits::SHARED_LEASE;
use rand::RngExt;

use crate::differential::disruptions::{during_failover, remount};
use crate::differential::generator::{BLOCK, Generator};
use crate::differential::mirrored_file::MirroredFile;
use crate::differential::operation::Operation;
use crate::differential::roots::{LIMITS, MOUNTS, Roots, other};

/// The number of files that are in use at a time.
const FILES: u64 = 6;

/// Files of different sizes, each with the generator of its operations.
struct Workload<'a> {
    roots: &'a Roots,
    files: Vec<(MirroredFile, Generator)>,
    created: u64,
    steps_on_unlinked_files: usize,
}

impl Workload<'_> {
    fn add_file(&mut self) {
        self.created += 1;
        let rng = self.roots.rng(self.created);
        let mut generator = match self.created % 3 {
            0 => Generator::for_small_files(rng),
            1 => Generator::new(rng, &[0, 256 << 10], 256 << 10),
            _ => Generator::new(rng, &[0, BLOCK, LIMITS.extent_window_bytes, 1 << 33], BLOCK),
        };
        let file = MirroredFile::create(self.roots, generator.rng.random_range(0..2), &self.created.to_string());
        self.files.push((file, generator));
    }

    fn run(&mut self, rng: &mut impl RngExt, steps: usize) {
        for _ in 0..steps {
            self.files.retain(|(file, _)| MOUNTS.into_iter().any(|mount| file.is_reachable(mount)));
            while self.files.len() < FILES as usize {
                self.add_file();
            }
            let first = rng.random_range(0..self.files.len());
            let second = (first + rng.random_range(1..self.files.len())) % self.files.len();
            let [(file, generator), (partner, partner_generator)] =
                self.files.get_disjoint_mut([first, second]).expect("two different files");
            let mount = generator.mount(file);
            self.steps_on_unlinked_files += usize::from(!file.has_name());
            match rng.random_range(0..100) {
                0 if file.has_name() => file.unlink(mount),
                1 if file.has_name() && partner.has_name() => file.rename_over(mount, partner),
                2..5 if !file.has_name() => {
                    file.verify(mount);
                    file.close(mount);
                }
                5..10 if partner.is_reachable(mount) => {
                    file.copy_from(mount, partner, partner_generator.offset(), generator.offset(), generator.length());
                }
                _ => generator.step_on(mount, file),
            }
        }
    }

    fn for_each_file(&mut self, mut action: impl FnMut(&mut MirroredFile)) {
        self.files.iter_mut().for_each(|(file, _)| action(file));
    }
}

/// Random operations on several files, interrupted by remounts and leader kills while writes are unflushed.
pub(crate) fn random_operations(cluster: &DevCluster, roots: &Roots) {
    let mut rng = roots.rng(0);
    let mut workload = Workload { roots, files: Vec::new(), created: 0, steps_on_unlinked_files: 0 };
    for _ in 0..size(1, 2, 40) {
        let leader = cluster.leader();
        workload.run(&mut rng, 400);
        workload.for_each_file(|file| file.history.record_event("the leader is killed"));
        during_failover(cluster, &leader, || workload.run(&mut rng, 200));
        workload.for_each_file(MirroredFile::verify_everywhere);

        workload.run(&mut rng, 400);
        let mount = rng.random_range(0..2);
        workload.for_each_file(|file| {
            file.close(mount);
            file.history.record(mount, "remount");
        });
        remount(cluster, mount);
        workload.for_each_file(MirroredFile::verify_everywhere);
    }
    assert!(workload.steps_on_unlinked_files > 0, "no file was used after it was unlinked");
}

/// Files that are open on one mount are unlinked on the other one while there is no leader.
pub(crate) fn unlinked_during_failover(cluster: &DevCluster, roots: &Roots) {
    let mut generator = Generator::for_small_files(roots.rng(0));
    for round in 0..size(1, 1, 20) {
        let mut files = Vec::new();
        for index in 0..40 {
            // Changes within one directory would wait for each other in the kernel.
            let (directory, holder) = (format!("{round}-{index}"), generator.rng.random_range(0..2));
            for root in [&roots.reference, &roots.mounts[other(holder)]] {
                std::fs::create_dir(root.join(&directory)).expect("mkdir");
            }
            let mut file = MirroredFile::create(roots, other(holder), &format!("{directory}/file"));
            file.apply(other(holder), Operation::Write { offset: 0, length: generator.length(), pattern: index });
            file.close(other(holder));
            match index % 4 {
                0 => file.open(holder),
                _ => file.open_for_reading(holder),
            }
            files.push((file, holder, index % 4 == 0));
        }
        // The servers do not learn of an open under a shared lease. Let the clients return their exclusive leases.
        thread::sleep(SHARED_LEASE + Duration::from_millis(500));
        let leader = cluster.leader();
        files.iter_mut().for_each(|(file, holder, _)| file.look_up(other(*holder)));
        during_failover(cluster, &leader, || {
            thread::scope(|scope| {
                for (file, holder, _) in &mut files {
                    file.history.record_event("the leader is killed");
                    scope.spawn(|| file.unlink(other(*holder)));
                }
            });
        });
        for (file, holder, is_writable) in &mut files {
            file.verify(*holder);
            if *is_writable {
                (0..10).for_each(|_| generator.step_on(*holder, file));
                file.verify(*holder);
            }
            file.close(*holder);
        }
    }
}

/// Both mounts append in turn through descriptors that get O_APPEND only after the open, as with `fdopen(fd, "a")`. The
/// kernel that appends has an outdated size, which is too small or too large, and has cached the end of the file.
pub(crate) fn alternating_appends(_: &DevCluster, roots: &Roots) {
    let mut generator = Generator::for_small_files(roots.rng(0));
    let mut file = MirroredFile::create(roots, 0, "log");
    for round in 0..20 {
        file.apply(0, Operation::Append { length: generator.length(), pattern: generator.pattern() });
        file.read(0, 0, BLOCK);
        match round % 4 {
            3 => file.apply(1, Operation::Truncate { size: file.size() / 2 }),
            _ => file.apply(1, Operation::Append { length: generator.length(), pattern: generator.pattern() }),
        }
    }
    file.verify_everywhere();
}
