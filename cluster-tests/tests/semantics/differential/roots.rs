//! The directory of a case in its three places: on ext4, and on each of the two mounts.

use std::path::PathBuf;

use cairn_cluster_tests::harness::Seed;
use cairn_proto::tunables::Tunables;
use rand::rngs::StdRng;

/// The limits that the programs run with, from which the cases take their sizes.
pub(crate) const LIMITS: Tunables = Tunables::PRODUCTION;
/// Both mounts, as indexes.
pub(crate) const MOUNTS: [usize; 2] = [0, 1];

/// Where a case works, and the seed of its choices.
#[derive(Clone)]
pub(crate) struct Roots {
    pub(crate) seed: Seed,
    /// The number of the case, which makes its choices differ from those of the other cases.
    pub(crate) case: u64,
    pub(crate) reference: PathBuf,
    pub(crate) mounts: [PathBuf; 2],
}

impl Roots {
    /// A generator that depends only on the seed, the case and `usage`.
    pub(crate) fn rng(&self, usage: u64) -> StdRng {
        self.seed.rng((self.case << 32) | usage)
    }
}

/// The index of the other mount.
pub(crate) fn other(mount: usize) -> usize {
    1 - mount
}
