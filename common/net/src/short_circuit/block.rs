//! A block in a chunk server's segment file. Every read verifies the data against the block hash. The check is needed
//! because the data may be corrupt. The server may also have deleted the block, and punched a hole in the file, after
//! the client located the block.

use std::io::IoSliceMut;
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use blake3::hazmat::ChainingValue;
use rustix::fs::Advice;
use rustix::io::{Errno, ReadWriteFlags, preadv2};

use super::message::{Record, Replica};
use cairn_proto::block::BlockId;
use cairn_proto::block_tree::{CHAINING_VALUE_BYTES, covering_groups, group_is_whole, root_of, stored_group_count};
use cairn_proto::compression::{decompress, locate, table_bytes};
use cairn_proto::limits::VERIFY_GROUP_BYTES;

/// A block that the client can read without contacting the chunk server.
#[derive(Debug)]
pub struct LocalBlock {
    block: BlockId,
    bytes: u32,
    replica: Replica,
    file: Arc<OwnedFd>,
    bytes_at: u64,
    /// The hashes of the block's verification groups. The list is empty if the block has only one group. The value is
    /// `None` if the stored hashes are damaged.
    groups: Option<Vec<ChainingValue>>,
    /// The table of the frames, if the block is compressed.
    table: Option<Vec<u8>>,
    is_expected: AtomicBool,
}

impl LocalBlock {
    /// Opens a block of length `bytes` that is stored in `file`. `record` specifies the block's position in the file.
    /// Blocks on I/O.
    pub(super) fn open(block: BlockId, bytes: u32, replica: Replica, record: &Record, file: Arc<OwnedFd>) -> Self {
        let mut groups = vec![[0; CHAINING_VALUE_BYTES]; stored_group_count(bytes) as usize];
        let is_read = read_all(&file, record.groups_at, groups.as_flattened_mut(), ReadWriteFlags::empty());
        let mut table = record.is_compressed.then(|| vec![0; table_bytes(bytes as usize)]);
        let is_read = is_read
            && table.as_mut().is_none_or(|table| read_all(&file, record.bytes_at, table, ReadWriteFlags::empty()));
        let is_whole = is_read && record.bytes == bytes && (groups.is_empty() || root_of(&groups, bytes) == block.hash);
        let (groups, is_expected) = (is_whole.then_some(groups), AtomicBool::new(false));
        Self { block, bytes, replica, file, bytes_at: record.bytes_at, groups, table, is_expected }
    }

    /// Returns the replica that is being read.
    pub fn replica(&self) -> Replica {
        self.replica
    }

    /// Fills `target` with the block's data, starting at `offset`. Returns false if the data is unavailable or fails
    /// verification. Waits for the disk only if `may_wait` is true.
    pub fn read(&self, offset: u32, target: &mut [u8], may_wait: bool) -> bool {
        let flags = if may_wait { ReadWriteFlags::empty() } else { ReadWriteFlags::NOWAIT };
        let Some(range) = covering_groups(self.bytes, offset, target.len() as u32) else { return target.is_empty() };
        if self.table.is_none() && range.start == offset && range.len() == target.len() {
            return read_all(&self.file, self.bytes_at + u64::from(offset), target, flags)
                && self.is_whole(offset, target);
        }
        let bytes = self.read_groups(&range, flags).filter(|bytes| self.is_whole(range.start, bytes));
        let start = (offset - range.start) as usize;
        let wanted = bytes.as_ref().and_then(|bytes| bytes.get(start..start + target.len()));
        wanted.map(|wanted| target.copy_from_slice(wanted)).is_some()
    }

    /// Returns the plain bytes of whole groups, without verifying them.
    fn read_groups(&self, range: &Range<u32>, flags: ReadWriteFlags) -> Option<Vec<u8>> {
        let (table, stored) = self.locate(range)?;
        let mut bytes = table.to_vec();
        bytes.resize(table.len() + stored.len(), 0);
        read_all(&self.file, self.bytes_at + stored.start as u64, &mut bytes[table.len()..], flags).then_some(())?;
        if self.table.is_some() { decompress(&bytes, range.len()) } else { Some(bytes) }
    }

    /// Returns the part of the table for whole groups, and their position in the stored data.
    fn locate(&self, range: &Range<u32>) -> Option<(&[u8], Range<usize>)> {
        match &self.table {
            Some(table) => locate(table, range),
            None => Some((&[], range.start as usize..range.end as usize)),
        }
    }

    /// Returns whether [`Self::expect`] has been called.
    pub fn is_expected(&self) -> bool {
        self.is_expected.load(Ordering::Relaxed)
    }

    /// Advises the kernel that the whole block will be read soon. Only the first call has an effect, and it blocks for
    /// the duration of the system call.
    pub fn expect(&self) {
        if !self.is_expected.swap(true, Ordering::Relaxed) {
            // If the advice fails, reads are slower but still correct.
            let length = NonZeroU64::new(self.locate(&(0..self.bytes)).map_or(1, |(_, stored)| stored.end as u64));
            let _ = rustix::fs::fadvise(&*self.file, self.bytes_at, length, Advice::WillNeed);
        }
    }

    /// Returns whether `bytes`, which consists of complete groups starting at `offset`, matches the block's hashes.
    fn is_whole(&self, offset: u32, bytes: &[u8]) -> bool {
        let Some(hashes) = &self.groups else { return false };
        let mut groups = (offset..).step_by(VERIFY_GROUP_BYTES).zip(bytes.chunks(VERIFY_GROUP_BYTES));
        groups.all(|(offset, group)| group_is_whole(&self.block.hash, hashes, offset, group))
    }
}

/// Fills `target` from the file. Returns false if that fails.
fn read_all(file: &OwnedFd, at: u64, target: &mut [u8], flags: ReadWriteFlags) -> bool {
    let mut done = 0;
    while done < target.len() {
        match preadv2(file, &mut [IoSliceMut::new(&mut target[done..])], at + done as u64, flags) {
            Ok(0) => return false,
            Ok(read) => done += read,
            Err(Errno::INTR) => {}
            Err(_) => return false,
        }
    }
    true
}
