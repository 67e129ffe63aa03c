//! Arranges the disks in a tree of failure domains, nodes and disks. For each element, the tree records its fair share
//! of the replicas. The tree also records how many replicas of one partition may be in the same domain or node.

use cairn_proto::ids::{ChunkNodeId, DiskId};
use cairn_proto::pools::DiskLabel;

use super::rendezvous::{name_seed, number_seed};
use super::{CAP, FLOOR};

/// A disk that may own partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlacementDisk {
    /// The disk.
    pub disk: DiskId,
    /// The chunk server that the disk belongs to.
    pub node: ChunkNodeId,
    /// The server's failure domain.
    pub failure_domain: String,
    /// The disk's capacity in bytes, or the part of the capacity that counts for placement. Zero means that the disk's
    /// partitions should move to other disks. If no other disk can take the partitions, the disk is treated as if its
    /// weight were 1.
    pub weight: u64,
    /// Whether the disk may receive new partitions. A disk whose server is unresponsive keeps its current partitions
    /// but receives no new partitions.
    pub gains: bool,
    /// The label of the disk.
    pub label: Option<DiskLabel>,
}

/// A domain, node or disk, with the data that is needed to choose among candidates.
pub(super) struct Candidate {
    /// The seed for the candidate's scores.
    pub(super) seed: u64,
    /// The candidate's fair share of replicas.
    pub(super) target: f64,
    /// Index of the first child (node of a domain, disk of a node).
    pub(super) first: usize,
    /// The index after the last child.
    pub(super) end: usize,
}

/// A disk's position in the tree, and the bounds of its load.
pub(super) struct Leaf {
    pub(super) id: DiskId,
    pub(super) node: usize,
    pub(super) domain: usize,
    /// Whether the disk may receive new partitions.
    pub(super) gains: bool,
    /// The maximum number of replicas that the disk may own.
    pub(super) cap: u32,
    /// The minimum number of replicas that the disk should own.
    pub(super) floor: u32,
}

/// The tree of failure domains, nodes and disks. Disks are sorted by domain, node and ID, so the children of each
/// element form a range of indexes.
pub(super) struct Topology {
    pub(super) domains: Vec<Candidate>,
    pub(super) nodes: Vec<Candidate>,
    pub(super) disks: Vec<Candidate>,
    pub(super) leaves: Vec<Leaf>,
    /// The number of owners per partition: the replication factor, or the number of disks if that is smaller.
    pub(super) owners: usize,
    /// The maximum number of replicas of a partition in one failure domain. It is 1 if there are enough domains.
    pub(super) domain_limit: usize,
    /// The maximum number of replicas of a partition on one node. It is 1 if there are enough nodes.
    pub(super) node_limit: usize,
}

impl Topology {
    pub(super) fn new(input: &[PlacementDisk], partitions: u32, replicas: u8) -> Self {
        let mut sorted: Vec<&PlacementDisk> = input.iter().collect();
        sorted.sort_by(|a, b| (&a.failure_domain, a.node, a.disk).cmp(&(&b.failure_domain, b.node, b.disk)));
        sorted.dedup_by_key(|disk| disk.disk);
        let mut tree = Self {
            domains: Vec::new(),
            nodes: Vec::new(),
            disks: Vec::new(),
            leaves: Vec::new(),
            owners: usize::from(replicas).min(sorted.len()),
            domain_limit: 1,
            node_limit: 1,
        };
        for (index, disk) in sorted.iter().enumerate() {
            let new_domain = index == 0 || sorted[index - 1].failure_domain != disk.failure_domain;
            if new_domain || sorted[index - 1].node != disk.node {
                if new_domain {
                    let (seed, at) = (name_seed(&disk.failure_domain), tree.nodes.len());
                    tree.domains.push(Candidate { seed, target: 0.0, first: at, end: at });
                }
                let seed = number_seed(1, disk.node.0);
                tree.nodes.push(Candidate { seed, target: 0.0, first: index, end: index });
            }
            let (domain, node) = (tree.domains.len() - 1, tree.nodes.len() - 1);
            tree.domains[domain].end = node + 1;
            tree.nodes[node].end = index + 1;
            tree.disks.push(Candidate { seed: number_seed(2, disk.disk.0), target: 0.0, first: 0, end: 0 });
            tree.leaves.push(Leaf { id: disk.disk, node, domain, gains: disk.gains, cap: 0, floor: 0 });
        }
        tree.set_limits();
        let weights: Vec<f64> = sorted.iter().map(|disk| disk.weight.max(1) as f64).collect();
        tree.set_targets(&weights, f64::from(partitions));
        tree
    }

    /// Returns how many disks of a node one partition may use.
    fn node_slots(&self, node: usize) -> usize {
        (self.nodes[node].end - self.nodes[node].first).min(self.node_limit)
    }

    /// Returns how many disks of a domain one partition may use, ignoring `domain_limit`.
    fn domain_slots(&self, domain: usize) -> usize {
        (self.domains[domain].first..self.domains[domain].end).map(|node| self.node_slots(node)).sum()
    }

    /// Sets the smallest node and domain limits that allow every partition to have all its owners.
    fn set_limits(&mut self) {
        while (0..self.nodes.len()).map(|node| self.node_slots(node)).sum::<usize>() < self.owners {
            self.node_limit += 1;
        }
        let slots: Vec<usize> = (0..self.domains.len()).map(|domain| self.domain_slots(domain)).collect();
        while slots.iter().map(|count| (*count).min(self.domain_limit)).sum::<usize>() < self.owners {
            self.domain_limit += 1;
        }
    }

    /// Computes the fair shares from the top of the tree down. Each child's share is proportional to its weight, but is
    /// no larger than the limits allow.
    fn set_targets(&mut self, weights: &[f64], partitions: f64) {
        let node_weights: Vec<f64> = self.nodes.iter().map(|node| weights[node.first..node.end].iter().sum()).collect();
        let domain_weights: Vec<f64> =
            self.domains.iter().map(|domain| node_weights[domain.first..domain.end].iter().sum()).collect();
        let most = |slots: Vec<usize>| -> Vec<f64> { slots.into_iter().map(|n| n as f64 * partitions).collect() };
        let slots = (0..self.domains.len()).map(|d| self.domain_slots(d).min(self.domain_limit)).collect();
        let shares = fair_shares(self.owners as f64 * partitions, &domain_weights, &most(slots));
        for (domain, share) in shares.into_iter().enumerate() {
            self.domains[domain].target = share;
            let (first, end) = (self.domains[domain].first, self.domains[domain].end);
            let slots = (first..end).map(|node| self.node_slots(node)).collect();
            for (node, share) in (first..end).zip(fair_shares(share, &node_weights[first..end], &most(slots))) {
                self.nodes[node].target = share;
                let (first, end) = (self.nodes[node].first, self.nodes[node].end);
                let shares = fair_shares(share, &weights[first..end], &most(vec![1; end - first]));
                for (disk, share) in (first..end).zip(shares) {
                    self.disks[disk].target = share;
                    // Without the small offsets, a floating-point error could make the rounding change a whole-number
                    // bound by one.
                    self.leaves[disk].cap = ((share * CAP - 1e-6).ceil()).min(partitions).max(0.0) as u32;
                    self.leaves[disk].floor = (share * FLOOR + 1e-6).floor() as u32;
                }
            }
        }
    }

    /// Returns whether `disk` may become an owner of a partition whose other owners are the disks in `row`.
    pub(super) fn fits(&self, row: impl Iterator<Item = usize>, disk: usize) -> bool {
        let leaf = &self.leaves[disk];
        let (mut in_domain, mut on_node) = (0, 0);
        for other in row {
            if other == disk {
                return false;
            }
            in_domain += usize::from(self.leaves[other].domain == leaf.domain);
            on_node += usize::from(self.leaves[other].node == leaf.node);
        }
        in_domain < self.domain_limit && on_node < self.node_limit
    }
}

/// Divides `total` in proportion to the weights, but limits each share to its entry in `most`. The excess is divided
/// among the other shares (water filling).
fn fair_shares(total: f64, weights: &[f64], most: &[f64]) -> Vec<f64> {
    let mut shares = vec![0.0; weights.len()];
    let mut full = vec![false; weights.len()];
    loop {
        let open = |i: &usize| !full[*i];
        let weight: f64 = (0..weights.len()).filter(open).map(|i| weights[i]).sum();
        let left = total - (0..weights.len()).filter(|i| full[*i]).map(|i| most[i]).sum::<f64>();
        let newly: Vec<usize> =
            (0..weights.len()).filter(open).filter(|i| left * weights[*i] / weight >= most[*i]).collect();
        if newly.is_empty() {
            for i in 0..weights.len() {
                shares[i] = if full[i] { most[i] } else { left * weights[i] / weight };
            }
            return shares;
        }
        newly.into_iter().for_each(|i| full[i] = true);
    }
}
