//! A view that adds any number of referenced blocks to a state without storing them, and limits what a test may read.

use std::cell::Cell;

use bytes::Bytes;
use cairn_proto::block::{BlockHash, BlockId};
use cairn_proto::ids::{InodeId, PoolId};

use super::machine::Base;
use crate::keys::{self, Table};
use crate::storage::{ReadView, StorageError, Visit};

/// A state whose back-references are computed. The hashes of the blocks are evenly spaced.
pub struct Generated<'b> {
    base: &'b Base,
    blocks: u64,
    reads_left: Cell<u64>,
}

impl<'b> Generated<'b> {
    /// Creates a view that panics after `reads` operations. Each lookup, seek and scanned record is one operation.
    pub fn new(base: &'b Base, blocks: u64, reads: u64) -> Self {
        Self { base, blocks, reads_left: Cell::new(reads) }
    }

    pub fn block(&self, number: u64) -> BlockId {
        let mut hash = [0; 32];
        hash[..8].copy_from_slice(&(u64::MAX / self.blocks * number).to_be_bytes());
        BlockId { pool: PoolId::DEFAULT, hash: BlockHash(hash) }
    }

    fn key(&self, number: u64) -> Vec<u8> {
        keys::backref(&self.block(number), InodeId(2), number)
    }

    /// Returns the number of the first block whose key is not less than `key`.
    fn seek(&self, key: &[u8]) -> u64 {
        let (mut low, mut high) = (0, self.blocks);
        while low < high {
            let middle = low.midpoint(high);
            if self.key(middle).as_slice() < key { low = middle + 1 } else { high = middle }
        }
        low
    }

    fn charge(&self) {
        self.reads_left.set(self.reads_left.get().checked_sub(1).expect("the test has read too many records"));
    }
}

impl ReadView for Generated<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.charge();
        self.base.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.charge();
        let mut visit = |key: &[u8], value: &[u8]| {
            self.charge();
            visit(key, value)
        };
        if from.first() != Some(&(Table::Backref as u8)) {
            return self.base.scan(from, to, &mut visit);
        }
        let _ = (self.seek(from)..self.seek(to)).try_for_each(|number| visit(&self.key(number), &[]));
        Ok(())
    }

    fn scan_reverse(&self, _: &[u8], _: &[u8], _: Visit<'_>) -> Result<(), StorageError> {
        unreachable!("no tested code scans backwards")
    }
}
