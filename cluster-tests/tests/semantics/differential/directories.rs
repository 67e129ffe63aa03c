//! Cases for directories on both sides of the size up to which a client lists them from its cache.

use cairn_cluster_tests::harness::{DevCluster, size};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use crate::differential::disruptions::during_failover;
use crate::differential::mirrored_directory::{MirroredDirectory, NameOperation};
use crate::differential::roots::{LIMITS, MOUNTS, Roots, other};

/// A few names, so that operations of both mounts keep colliding.
pub(crate) fn small_directory(_: &DevCluster, roots: &Roots) {
    let mut rng = roots.rng(0);
    let mut directory = MirroredDirectory::create(roots, 0, "small");
    for _ in 0..size(10, 20, 1000) {
        // A long run of changes lets a client hold the directory and change it without asking the servers.
        let mount = rng.random_range(0..2);
        for _ in 0..1 << rng.random_range(0..7) {
            directory.apply(mount, NameOperation::random(&mut rng, 30));
        }
        directory.verify(rng.random_range(0..2));
    }
}

/// A directory grows beyond the limit, is listed with seeks while it changes, and is emptied again.
pub(crate) fn large_directory(cluster: &DevCluster, roots: &Roots) {
    let mut rng = roots.rng(0);
    let limit = LIMITS.held_directory_entries.max(LIMITS.numbered_listing_entries as u64);
    let most = limit + size(1000, 1000, 70_000) as u64;
    let writer = rng.random_range(0..2);
    let mut directory = MirroredDirectory::create(roots, writer, "large");
    for (from, to) in [(0, limit / 3), (limit / 3, most)] {
        for number in from..to {
            directory.apply(writer, NameOperation::Create(number));
        }
        assert_eq!(directory.len() > limit, to > limit);
        for mount in [writer, other(writer)] {
            directory.verify(mount);
            list_with_seeks(&mut directory, &mut rng, mount, to + to / 4);
        }
    }
    let mut is_first = true;
    directory.list_while(rng.random_range(0..2), |directory, _| {
        if std::mem::take(&mut is_first) {
            directory.history.record_event("the leader is killed");
            during_failover(cluster, &cluster.leader(), || change(directory, &mut rng, most));
        }
        None
    });

    let mut numbers: Vec<u64> = (0..most + most / 4).collect();
    numbers.shuffle(&mut rng);
    let remover = rng.random_range(0..2);
    // Some names go in random order, which the client cannot predict, and the others in the order of the listing.
    let (random, ordered) = numbers.split_at_mut(1000);
    ordered.sort_unstable();
    for part in [random, ordered] {
        assert!(!directory.remove(remover));
        for number in part.iter().copied().filter(|number| directory.contains(*number)).collect::<Vec<_>>() {
            let is_removed = directory.apply(remover, NameOperation::Unlink(number));
            assert!(is_removed || directory.apply(remover, NameOperation::Rmdir(number)));
        }
        MOUNTS.into_iter().for_each(|mount| directory.verify(mount));
    }
    assert!(directory.remove(other(remover)));
}

/// The first seek returns to the position after `.` and `..`, and the later ones return into the latest entries.
fn list_with_seeks(directory: &mut MirroredDirectory, rng: &mut StdRng, mount: usize, names: u64) {
    let mut seeks = 0;
    directory.list_while(mount, |directory, listed| {
        if seeks == 0 || rng.random_ratio(1, 3) {
            change(directory, rng, names);
        }
        seeks += 1;
        match seeks {
            1 => Some(2),
            2..20 => Some(listed - rng.random_range(0..listed.min(500) - 1)),
            _ => None,
        }
    });
    assert!(seeks > 2, "the listing fitted into one response");
}

fn change(directory: &mut MirroredDirectory, rng: &mut StdRng, names: u64) {
    let mount = rng.random_range(0..2);
    for _ in 0..10 {
        directory.apply(mount, NameOperation::random(rng, names));
    }
}
