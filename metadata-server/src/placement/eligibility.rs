//! Selects the disks on which partitions may be placed. A disk with weight zero is drained, which means that other
//! disks take over its partitions. Draining must not leave blocks with fewer replicas, or spread them over fewer
//! servers. If it would, the disk stays in use until other disks can replace it.

use std::collections::BTreeSet;

use cairn_proto::pools::DiskLabel;

use super::PlacementDisk;

/// If a label has too few servers, the weights of the other disks are divided by this number. They then receive only
/// what the label's disks cannot take.
const STAND_IN_DIVISOR: u64 = 1 << 16;

/// Returns the disks with the weights that they have in a pool for `label`, whose blocks are spread over `width`
/// servers. A disk with another label is drained rather than left out, so it keeps its data until that has been copied.
pub fn weighted_for(disks: &[PlacementDisk], label: Option<DiskLabel>, width: u8) -> Vec<PlacementDisk> {
    let matching: Vec<PlacementDisk> =
        disks.iter().filter(|disk| disk.weight > 0 && disk.label == label).cloned().collect();
    let suffice = spread(&matching, width) == spread(disks, width);
    let weight = |disk: &PlacementDisk| match disk.label == label {
        true => disk.weight,
        false if suffice => 0,
        false => disk.weight.div_ceil(STAND_IN_DIVISOR),
    };
    disks.iter().map(|disk| PlacementDisk { weight: weight(disk), ..disk.clone() }).collect()
}

/// Returns the disks on which partitions may be placed.
pub(super) fn eligible_disks(disks: &[PlacementDisk], replicas: u8) -> Vec<PlacementDisk> {
    let others: Vec<PlacementDisk> = disks.iter().filter(|disk| disk.weight > 0).cloned().collect();
    if spread(&others, replicas) == spread(disks, replicas) { others } else { disks.to_vec() }
}

/// Returns whether the other disks can take over the partitions of the disks with weight zero.
pub fn may_drain(disks: &[PlacementDisk], replicas: u8) -> bool {
    eligible_disks(disks, replicas).iter().all(|disk| disk.weight > 0)
}

/// Returns how many replicas a block can have on these disks, and over how many different servers the replicas can be
/// spread.
fn spread(disks: &[PlacementDisk], replicas: u8) -> (usize, usize) {
    let servers: BTreeSet<_> = disks.iter().map(|disk| disk.node).collect();
    (disks.len().min(replicas.into()), servers.len().min(replicas.into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::disk_on;

    /// Creates disks from pairs of server and weight.
    fn disks(of: &[(u32, u64)]) -> Vec<PlacementDisk> {
        (1..).zip(of).map(|(disk, &(node, weight))| PlacementDisk { weight, ..disk_on(disk, node) }).collect()
    }

    #[test]
    fn a_disk_is_drained_only_if_copies_stay_as_many_and_as_far_apart() {
        assert!(may_drain(&disks(&[(1, 9), (2, 9), (3, 9), (4, 0)]), 3));
        assert!(!may_drain(&disks(&[(1, 9), (2, 9), (3, 0)]), 3), "two servers for three copies");
        assert!(!may_drain(&disks(&[(1, 9), (1, 9), (2, 9), (3, 0)]), 3), "two copies would be on one server");
        assert!(may_drain(&disks(&[(1, 9), (1, 0), (2, 9), (3, 9)]), 3), "the server has another disk");
        assert!(may_drain(&disks(&[(1, 9), (1, 9), (1, 9), (1, 0)]), 3), "they were on one server before");
        assert!(!may_drain(&disks(&[(1, 0)]), 1));
        assert_eq!(eligible_disks(&disks(&[(1, 9), (2, 0)]), 1).len(), 1);
    }
}
