//! A tree of files that a test copies to the first mount, to compare it with its source later.

use std::path::PathBuf;

use rand::rngs::StdRng;

use super::{DevCluster, sync};
use crate::oracle::tree;

/// A tree outside of the cluster, and its copy.
pub struct TreeCopy {
    /// On the machine's own file system.
    pub source: PathBuf,
    /// On the first mount: `copy` in its root.
    pub copy: PathBuf,
}

impl DevCluster {
    /// Makes a tree of `files` files and copies it to the first mount, which may still have some of it in memory.
    pub fn copy_new_tree(&self, files: usize, rng: &mut StdRng) -> TreeCopy {
        let (source, copy) = (self.outside().join("source"), self.mount(1).join("copy"));
        tree::generate(&source, files, rng).expect("source tree");
        assert_eq!(tree::copy(&source, &copy), (true, String::new()), "cp -a");
        TreeCopy { source, copy }
    }

    /// The same, and waits until the cluster is healthy and has all of it on stable storage.
    pub fn store_new_tree(&self, files: usize, rng: &mut StdRng) -> TreeCopy {
        let tree = self.copy_new_tree(files, rng);
        sync(&tree.copy);
        self.wait_healthy();
        tree
    }
}

impl TreeCopy {
    /// Compares the copy with its source.
    ///
    /// # Panics
    /// With the differences, if there are any.
    pub fn assert_same(&self, when: &str) {
        tree::assert_same(&self.source, &self.copy, when);
    }
}
