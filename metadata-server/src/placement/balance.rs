//! Corrects the load of disks that are above their cap (maximum load) or below their floor (minimum load), with as few
//! replica moves as possible. A new disk needs no special handling, because it is simply below its floor. The
//! partitions of a removed disk are reassigned before balancing starts, so a removal leaves little to correct.

use super::assignment::{Assignment, Tier};
use super::rendezvous::mix;

/// The maximum number of rounds. One move can make another possible, so balancing repeats. Any imbalance that remains
/// after the last round is accepted.
const ROUNDS: usize = 4;

impl Assignment {
    /// Moves replicas away from disks that exceed their maximum load, and then to disks that are below their minimum
    /// load. Repeats these steps until nothing moves.
    pub(super) fn balance(&mut self) {
        for _ in 0..ROUNDS {
            let mut moved = 0;
            for disk in 0..self.tree.disks.len() {
                if self.disk_load[disk] > self.tree.leaves[disk].cap {
                    moved += self.shed(disk);
                }
            }
            let mut hungry: Vec<usize> = (0..self.tree.disks.len())
                .filter(|disk| self.tree.leaves[*disk].gains && self.disk_load[*disk] < self.tree.leaves[*disk].floor)
                .collect();
            hungry.sort_by(|a, b| self.fullness(*a).total_cmp(&self.fullness(*b)).then(a.cmp(b)));
            for disk in hungry {
                moved += self.pull(disk);
            }
            if moved == 0 {
                return;
            }
        }
    }

    /// Returns the ratio of the disk's load to its fair share.
    fn fullness(&self, disk: usize) -> f64 {
        f64::from(self.disk_load[disk]) / self.tree.disks[disk].target.max(1e-9)
    }

    /// Returns all partitions, in an order that depends on the disk. The number of partitions is a power of two, so an
    /// odd stride visits every partition exactly once.
    fn scan_order(&self, disk: usize) -> impl Iterator<Item = u32> + use<> {
        let seed = mix(self.tree.disks[disk].seed);
        let (rows, start, stride) = (self.rows.len() as u64, seed >> 32, (seed & 0xffff_ffff) | 1);
        (0..rows).map(move |step| ((start + step * stride) & (rows - 1)) as u32)
    }

    /// Moves replicas from a disk that exceeds its maximum load to disks that can take more. Returns the number of
    /// moves.
    fn shed(&mut self, disk: usize) -> usize {
        let mut moved = 0;
        for row in self.scan_order(disk) {
            self.examined += 1;
            if self.disk_load[disk] <= self.tree.leaves[disk].cap {
                break;
            }
            let Some(place) = self.rows[row as usize].iter().position(|owner| *owner == Some(disk)) else { continue };
            let taker = self.choose(row, place, Tier::Fair).or_else(|| self.choose(row, place, Tier::Capped));
            if let Some(taker) = taker {
                self.set(row, place, taker);
                moved += 1;
            }
        }
        moved
    }

    /// Moves replicas to a disk that is below its minimum load. The replicas come from disks above their fair share
    /// and, if that is not enough, from disks above their minimum load. Returns the number of moves.
    fn pull(&mut self, disk: usize) -> usize {
        let mut moved = 0;
        for beyond_share in [true, false] {
            for row in self.scan_order(disk) {
                self.examined += 1;
                if self.disk_load[disk] >= self.tree.leaves[disk].floor {
                    return moved;
                }
                if let Some(place) = self.donor(row, disk, beyond_share) {
                    self.set(row, place, disk);
                    moved += 1;
                }
            }
        }
        moved
    }

    /// Looks at the partition's owners that can give their replica to `disk`, and picks the most loaded of them.
    /// Returns that owner's position in the list of owners.
    fn donor(&self, row: u32, disk: usize, beyond_share: bool) -> Option<usize> {
        let owners = &self.rows[row as usize];
        let spare = |owner: usize| {
            let (load, leaf) = (self.disk_load[owner], &self.tree.leaves[owner]);
            if beyond_share { f64::from(load) > self.tree.disks[owner].target } else { load > leaf.floor }
        };
        let fits = |place: usize| {
            let others = owners.iter().enumerate().filter(|(at, _)| *at != place).filter_map(|(_, owner)| *owner);
            self.tree.fits(others, disk)
        };
        (0..owners.len())
            .filter_map(|place| owners[place].map(|owner| (place, owner)))
            .filter(|(place, owner)| spare(*owner) && fits(*place))
            .max_by(|a, b| self.fullness(a.1).total_cmp(&self.fullness(b.1)).then(b.0.cmp(&a.0)))
            .map(|(place, _)| place)
    }
}
