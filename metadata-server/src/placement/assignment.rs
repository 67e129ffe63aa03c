//! Assigns disks to every partition. Each partition is one row of the table, and a row has one slot for each replica.
//! The assignment has three steps: keep the owners of the old table where possible, choose a disk for every free slot,
//! and enforce the load bounds ([`super::balance`]).

use std::collections::BTreeMap;

use cairn_proto::ids::DiskId;

use super::rendezvous::exponential;
use super::topology::{Candidate, PlacementDisk, Topology};

/// Returns the owners of each partition, best first. `old` contains the previous owners, one row per partition, and is
/// empty for a new table. `partitions` must be a power of two.
///
/// Each partition gets `replicas` owners. If there are fewer disks than that, every disk becomes an owner. A partition
/// can end up with even fewer owners, because some disks may be barred from receiving new partitions. The function is
/// pure, and takes seconds for 65,536 partitions on 1,000 nodes.
pub fn assign(disks: &[PlacementDisk], partitions: u32, replicas: u8, old: &[Vec<DiskId>]) -> Vec<Vec<DiskId>> {
    assign_and_count(disks, partitions, replicas, old).0
}

/// Works like [`assign`], and also returns how many failure domains and rows it has examined.
pub fn assign_and_count(
    disks: &[PlacementDisk],
    partitions: u32,
    replicas: u8,
    old: &[Vec<DiskId>],
) -> (Vec<Vec<DiskId>>, usize) {
    debug_assert!(partitions.is_power_of_two());
    let mut assignment = Assignment::new(Topology::new(disks, partitions, replicas), partitions);
    assignment.keep(old);
    for row in 0..partitions {
        assignment.fill(row);
    }
    assignment.balance();
    let examined = assignment.examined;
    (assignment.into_rows(), examined)
}

/// The rows during the computation, with the load of every disk, node and domain.
pub(super) struct Assignment {
    pub(super) tree: Topology,
    /// For each partition, the indexes of the disks that own it. `None` is a position that has no disk yet.
    pub(super) rows: Vec<Vec<Option<usize>>>,
    pub(super) disk_load: Vec<u32>,
    node_load: Vec<u32>,
    domain_load: Vec<u32>,
    /// A cache of the pseudo-random number of each failure domain. The numbers are valid for the partition in
    /// `numbers_of`.
    numbers: Vec<f64>,
    numbers_of: Option<u32>,
    pub(super) examined: usize,
}

/// The load limit that a candidate must meet in order to be chosen. If no candidate meets the limit of one tier, the
/// next tier is tried.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub(super) enum Tier {
    /// The candidate's load must be below its fair share.
    Fair,
    /// The candidate's load must be below its cap, which is slightly above its fair share.
    Capped,
    /// Any load is accepted. The balancing step corrects the load afterwards.
    Any,
}

impl Assignment {
    fn new(tree: Topology, partitions: u32) -> Self {
        let rows = vec![vec![None; tree.owners]; partitions as usize];
        let (disk_load, node_load) = (vec![0; tree.disks.len()], vec![0; tree.nodes.len()]);
        let domain_load = vec![0; tree.domains.len()];
        Self { tree, rows, disk_load, node_load, domain_load, numbers: Vec::new(), numbers_of: None, examined: 0 }
    }

    /// Keeps each previous owner of a partition in the same position in the list of owners. The disk must still exist,
    /// and the placement rules must allow the disk in that position.
    fn keep(&mut self, old: &[Vec<DiskId>]) {
        let index: BTreeMap<DiskId, usize> =
            self.tree.leaves.iter().enumerate().map(|(index, leaf)| (leaf.id, index)).collect();
        for (row, owners) in old.iter().enumerate().take(self.rows.len()) {
            let mut kept: Vec<Option<usize>> = Vec::new();
            for owner in owners {
                let stays =
                    index.get(owner).copied().filter(|disk| self.tree.fits(kept.iter().flatten().copied(), *disk));
                kept.push(stays);
            }
            // If a partition needs fewer owners than before, its list of owners is shortened. Empty positions are
            // removed first, and then the owners at the end of the list.
            while kept.len() > self.tree.owners {
                let last_free = kept.iter().rposition(Option::is_none).unwrap_or(kept.len() - 1);
                kept.remove(last_free);
            }
            for (place, disk) in kept.into_iter().enumerate() {
                if let Some(disk) = disk {
                    self.set(row as u32, place, disk);
                }
            }
        }
    }

    /// Chooses a disk for every empty position in a partition's list of owners.
    fn fill(&mut self, row: u32) {
        for place in 0..self.tree.owners {
            if self.rows[row as usize][place].is_none() {
                let chosen =
                    [Tier::Fair, Tier::Capped, Tier::Any].into_iter().find_map(|tier| self.choose(row, place, tier));
                if let Some(disk) = chosen {
                    self.set(row, place, disk);
                }
            }
        }
    }

    /// Returns the best disk for position `place` in a partition's list of owners. A disk is considered only if the
    /// placement rules allow it in that position and its load is within the limit of `tier`.
    pub(super) fn choose(&mut self, row: u32, place: usize, tier: Tier) -> Option<usize> {
        if self.numbers_of != Some(row) {
            self.numbers.clear();
            self.numbers.extend(self.tree.domains.iter().map(|domain| exponential(row, domain.seed)));
            self.numbers_of = Some(row);
        }
        let mut rejected: Vec<usize> = Vec::new();
        loop {
            let domains = &self.tree.domains;
            self.examined += domains.len();
            let domain = best((0..domains.len()).filter(|d| !rejected.contains(d)).filter_map(|d| {
                weight(&domains[d], self.domain_load[d], tier).map(|weight| (d, weight / self.numbers[d]))
            }))?;
            match self.choose_in(row, place, domain, tier) {
                Some(disk) => return Some(disk),
                None => rejected.push(domain),
            }
        }
    }

    fn choose_in(&self, row: u32, place: usize, domain: usize, tier: Tier) -> Option<usize> {
        let others =
            || self.rows[row as usize].iter().enumerate().filter(|(at, _)| *at != place).filter_map(|(_, disk)| *disk);
        let score = |candidate: &Candidate, load: u32| {
            weight(candidate, load, tier).map(|weight| weight / exponential(row, candidate.seed))
        };
        let disk_of = |node: usize| {
            best((self.tree.nodes[node].first..self.tree.nodes[node].end).filter_map(|disk| {
                let free = self.tree.leaves[disk].gains
                    && Some(disk) != self.rows[row as usize][place]
                    && self.tree.fits(others(), disk);
                free.then(|| score(&self.tree.disks[disk], self.disk_load[disk])).flatten().map(|score| (disk, score))
            }))
        };
        // A node is skipped if none of its disks may own this partition, even if the node is below its load limit.
        let nodes = self.tree.domains[domain].first..self.tree.domains[domain].end;
        let mut ranked: Vec<(usize, f64)> = nodes
            .filter_map(|node| score(&self.tree.nodes[node], self.node_load[node]).map(|score| (node, score)))
            .collect();
        ranked.sort_by(|a, b| b.1.total_cmp(&a.1).then(a.0.cmp(&b.0)));
        ranked.into_iter().find_map(|(node, _)| disk_of(node))
    }

    /// Assigns a disk to position `place` in a partition's list of owners, replacing the previous owner.
    pub(super) fn set(&mut self, row: u32, place: usize, disk: usize) {
        if let Some(before) = self.rows[row as usize][place].replace(disk) {
            let leaf = &self.tree.leaves[before];
            self.disk_load[before] -= 1;
            self.node_load[leaf.node] -= 1;
            self.domain_load[leaf.domain] -= 1;
        }
        let leaf = &self.tree.leaves[disk];
        self.disk_load[disk] += 1;
        self.node_load[leaf.node] += 1;
        self.domain_load[leaf.domain] += 1;
    }

    fn into_rows(self) -> Vec<Vec<DiskId>> {
        let leaves = self.tree.leaves;
        self.rows.into_iter().map(|row| row.into_iter().flatten().map(|disk| leaves[disk].id).collect()).collect()
    }
}

/// Returns the weight of a candidate in a tier, or None if its load is too high for that tier.
#[inline]
fn weight(candidate: &Candidate, load: u32, tier: Tier) -> Option<f64> {
    let load = f64::from(load);
    let weight = match tier {
        Tier::Fair => candidate.target - load,
        Tier::Capped => candidate.target * super::CAP - load,
        Tier::Any => candidate.target / (load + 1.0),
    };
    (weight > 1e-9).then_some(weight)
}

/// Returns the index with the highest score. If several indexes have that score, returns the first.
#[inline]
fn best(scored: impl Iterator<Item = (usize, f64)>) -> Option<usize> {
    scored
        .fold(None, |best: Option<(usize, f64)>, next| match best {
            Some(best) if best.1 >= next.1 => Some(best),
            _ => Some(next),
        })
        .map(|(index, _)| index)
}
