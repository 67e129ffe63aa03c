//! Storage classes, which say in which pools the files below a directory keep their blocks.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::PoolId;

/// How the files below a directory are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StorageClass {
    /// The directory pool, which stands for the replication factor or the code, and for the disk label.
    pub pool: PoolId,
    /// If this is not zero, data stays in replicas on the disks without a label for this many seconds.
    pub after_s: u32,
}

impl StorageClass {
    /// Returns the class that has only a replication factor.
    pub fn with_replicas(replicas: u8) -> Self {
        Self { pool: PoolId::with_replicas(replicas), after_s: 0 }
    }

    /// Returns whether the class names a directory pool, and has a delay only if there is something to delay.
    pub fn is_valid(self) -> bool {
        self.pool.is_directory_pool() && (self.after_s == 0 || self.pool.needs_classes())
    }

    /// Returns the pool in which large blocks end up. `default` is the replication factor of the default pool.
    pub fn last_pool(self, default: u8) -> PoolId {
        if self.pool == PoolId::with_replicas(default) { PoolId::DEFAULT } else { self.pool }
    }

    /// Returns the pool of the blocks that are too recent or too small for [`Self::last_pool`].
    pub fn first_pool(self, default: u8) -> PoolId {
        if self.after_s > 0 || self.pool.code().is_some() {
            self.pool.replicated(default)
        } else {
            self.last_pool(default)
        }
    }

    /// Returns the pool in which clients store new full blocks.
    pub fn write_pool(self, default: u8) -> PoolId {
        if self.after_s > 0 { self.first_pool(default) } else { self.last_pool(default) }
    }
}

/// Shows the code or the replication factor.
impl fmt::Display for StorageClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.pool.code() {
            Some(code) => code.fmt(f),
            None => self.pool.copies(0).fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pools::{Code, DiskLabel};

    #[test]
    fn data_waits_in_as_many_replicas_as_its_class_tolerates_failures() {
        let pools = |pool, after_s| {
            let class = StorageClass { pool, after_s };
            assert!(class.is_valid());
            [class.first_pool(3), class.write_pool(3), class.last_pool(3)]
        };
        let [narrow, usual, wide] = Code::ALL.map(PoolId::with_code);
        let (default, on_ssd) = (PoolId::DEFAULT, PoolId::with_replicas(3).with_label(Some(DiskLabel::Ssd)));
        assert_eq!(pools(PoolId::with_replicas(3), 0), [default; 3]);
        assert_eq!(pools(on_ssd, 0), [on_ssd; 3]);
        assert_eq!(pools(on_ssd, 1), [default, default, on_ssd]);
        assert_eq!(pools(narrow, 0), [PoolId::with_replicas(2), narrow, narrow]);
        assert_eq!(pools(usual, 0), [default, usual, usual]);
        assert_eq!(pools(wide, 1), [PoolId::with_replicas(4), PoolId::with_replicas(4), wide]);
        for (pool, after_s) in [(default, 0), (PoolId(usual.0 + 1), 0), (PoolId::with_replicas(2), 1)] {
            assert!(!StorageClass { pool, after_s }.is_valid());
        }
    }
}
