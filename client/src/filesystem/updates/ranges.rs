//! Implements fallocate(2) and copy_file_range(2). The metadata group applies these changes after all earlier writes,
//! and no file data is transferred.

use cairn_proto::ids::{InodeId, SnapshotId};
use cairn_proto::limits::FILE_MAX_BYTES;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{AllocateMode, Mutation};
use cairn_proto::protocol::trash::TrashKey;
use cairn_proto::typed;
use cairn_runtime::boxed;

use super::Updates;
use crate::backend::unexpected;
use crate::calls::outcomes;
use crate::cluster::ClientError;
use crate::filesystem::Caller;
use crate::filesystem::cache::pages::begin_hole;
use crate::open_files::FileHandle;

/// The size up to which a file is copied by reading and writing its data.
const SMALL_BYTES: u64 = 256 << 10;

impl Updates {
    /// Returns whether the file is known to use the pool of the cluster's `/`, whose space `statfs` reports. Another
    /// pool may have far more.
    async fn is_in_pool_of_root(&self, caller: Caller, handle: &FileHandle) -> bool {
        let (backend, settings) = (&self.shared.backend, &self.shared.settings);
        if !backend.has_folder_pools() {
            return true;
        }
        if settings.grant.is_subdirectory || settings.origin.as_ref().is_some_and(|origin| origin.root != InodeId::ROOT)
        {
            return false;
        }
        let pool = self.writeback.pool_of(caller.request, handle.file()).await;
        pool == backend.pool_of(caller.request, vec![InodeId::ROOT]).await
    }

    /// Allocates, zeroes or deallocates a range of a file. With `keep_size`, the file does not grow, and nothing is
    /// allocated beyond its end.
    ///
    /// # Errors
    /// Returns `FileTooBig` if the range exceeds the maximum file size, and `NoSpace` if the range exceeds the
    /// cluster's free space. No space is reserved, so a later write can still fail with `NoSpace`.
    #[boxed]
    pub async fn allocate(
        &self,
        caller: Caller,
        handle: &FileHandle,
        range: (u64, u64),
        mode: AllocateMode,
        keep_size: bool,
    ) -> Result<(), ClientError> {
        let allocation = self.allocate_ranges(caller, handle, vec![range], mode, keep_size);
        if mode == AllocateMode::Fill {
            return allocation.await;
        }
        // Linux zeroes parts of pages in place, and at an unknown time. The client could not tell that from a store.
        let (file, zeroed) = (handle.file(), range.0..range.0.saturating_add(range.1));
        let _overwrite = begin_hole(file, zeroed.clone());
        allocation.await?;
        self.cache.pages().written_past_pages(file, zeroed, false).await;
        Ok(())
    }

    /// Works like [`Self::allocate`] for several ranges, each given by its offset and length. Their requests are in
    /// flight together, so after an error any of the ranges may have changed.
    #[boxed]
    pub async fn allocate_ranges(
        &self,
        caller: Caller,
        handle: &FileHandle,
        mut ranges: Vec<(u64, u64)>,
        mode: AllocateMode,
        keep_size: bool,
    ) -> Result<(), ClientError> {
        handle.check_intact()?;
        if ranges.iter().any(|(_, length)| *length == 0) {
            return Err(FsError::Invalid.into());
        }
        if ranges.iter().any(|(offset, length)| offset.saturating_add(*length) > FILE_MAX_BYTES) {
            return Err(FsError::FileTooBig.into());
        }
        if mode != AllocateMode::Punch {
            let length = ranges.iter().fold(0, |sum: u64, (_, length)| sum.saturating_add(*length));
            let free = self.lookups.statfs(caller).await?.free_bytes;
            if length > free
                && self.is_in_pool_of_root(caller, handle).await
                && !self.lookups.is_limited_to(caller, handle.file().inode, free).await?
            {
                let reason = format!("cannot allocate {length} bytes because only {free} bytes are free");
                return Err(ClientError::NoSpace { reason });
            }
        }
        let (inode, clear_suid_sgid) = (handle.file().inode, !caller.keeps_suid_sgid);
        while !ranges.is_empty() {
            let file = &self.lock_and_flush(caller.request, handle.file()).await?;
            let allocate = |(offset, length): (u64, u64)| async move {
                let mutation = typed!(Mutation::Allocate { inode, offset, length, mode, keep_size, clear_suid_sgid });
                let done: u64 = self.change_in_order(caller.request, file, mutation).await?;
                if done == 0 || done > length {
                    return Err(unexpected("an allocation"));
                }
                Ok((offset + done, length - done))
            };
            // Every mutation must be polled to completion, even if another one has failed.
            let rests = futures::future::join_all(ranges.into_iter().map(allocate)).await;
            ranges = rests.into_iter().collect::<Result<_, ClientError>>()?;
            ranges.retain(|(_, length)| *length > 0);
        }
        Ok(())
    }

    /// Copies a range to another file, or within one file, without transferring data. Returns the number of bytes
    /// copied. Fewer bytes than requested are copied if the source ends first, or if the range has very many extents.
    ///
    /// # Errors
    /// Returns `Invalid` for overlapping ranges of one file, and `FileTooBig` if the result would exceed the maximum
    /// file size.
    #[boxed]
    pub async fn copy_range(
        &self,
        caller: Caller,
        (source, source_offset): (&FileHandle, u64),
        (to, offset): (&FileHandle, u64),
        length: u64,
    ) -> Result<u64, ClientError> {
        to.check_intact()?;
        self.is_read_by_copy(source).await;
        let (source, file) = (source.file(), to.file());
        self.shared.wait_for_late_pages(source.inode).await?;
        self.writeback.flush_file(caller.request, source).await?;
        let (source, inode, clear_suid_sgid) = (source.inode, file.inode, !caller.keeps_suid_sgid);
        let mutation = typed!(Mutation::CopyRange { source, source_offset, inode, offset, length, clear_suid_sgid });
        self.change_after_writes(caller.request, file, mutation).await
    }

    /// Copies several files in which this client has buffered nothing. Each is given by the offset of its copy, its
    /// inode and its length. The requests are in flight together, so after an error any of the copies may exist.
    ///
    /// # Errors
    /// Returns `Stale` if a file has been deleted, or is shorter than its length.
    #[boxed]
    pub async fn copy_files(
        &self,
        caller: Caller,
        sources: Vec<(u64, InodeId, u64)>,
        to: &FileHandle,
    ) -> Result<(), ClientError> {
        to.check_intact()?;
        let (file, clear_suid_sgid) = (&self.lock_and_flush(caller.request, to.file()).await?, !caller.keeps_suid_sgid);
        let copy = |(start, source, size): (u64, InodeId, u64)| async move {
            let mut source_offset = 0;
            while source_offset < size {
                let (inode, offset, length) = (file.inode, start.saturating_add(source_offset), size - source_offset);
                let mutation =
                    typed!(Mutation::CopyRange { source, source_offset, inode, offset, length, clear_suid_sgid });
                let done: u64 = self.change_in_order(caller.request, file, mutation).await?;
                if done == 0 {
                    return Err(ClientError::Fs(FsError::Stale));
                }
                source_offset += done;
            }
            Ok(())
        };
        // Every mutation must be polled to completion, even if another one has failed.
        futures::future::join_all(sources.into_iter().map(copy)).await.into_iter().collect()
    }

    /// Works like [`Self::copy_range`], but the source is a file in a snapshot. Its inode number has no tag.
    ///
    /// # Errors
    /// Returns `Stale` if the snapshot has been deleted, or if it does not contain the source.
    #[boxed]
    pub async fn copy_from_snapshot(
        &self,
        caller: Caller,
        (snapshot, source, source_offset): (SnapshotId, InodeId, u64),
        (to, offset): (&FileHandle, u64),
        length: u64,
    ) -> Result<u64, ClientError> {
        to.check_intact()?;
        let (inode, clear_suid_sgid) = (to.file().inode, !caller.keeps_suid_sgid);
        let mutation = typed!(Mutation::CopyFromSnapshot {
            snapshot,
            source,
            source_offset,
            inode,
            offset,
            length,
            clear_suid_sgid
        });
        self.change_after_writes(caller.request, to.file(), mutation).await
    }

    /// Works like [`Self::copy_range`], but the source is the same range of a file in the trash.
    ///
    /// # Errors
    /// Returns `Stale` if the source has expired.
    #[boxed]
    pub async fn copy_from_trash(
        &self,
        caller: Caller,
        source: TrashKey,
        (to, offset): (&FileHandle, u64),
        length: u64,
    ) -> Result<u64, ClientError> {
        to.check_intact()?;
        let mutation = typed!(Mutation::CopyFromTrash { source, inode: to.file().inode, offset, length });
        self.change_after_writes(caller.request, to.file(), mutation).await
    }

    /// Returns whether the kernel should copy the data by reading and writing it, which is faster for small files.
    /// Recently used pages are in the kernel's cache, and the writes can be buffered. Identical blocks are still stored
    /// only once.
    ///
    /// The kernel copies through its pages even if the handle bypasses them. Beside another client's truncation, it
    /// could use the old size and put zeros into the copy, so the cluster copies a file that another client is using.
    #[boxed]
    pub async fn leaves_copy_to_kernel(&self, source: &FileHandle, to: &FileHandle) -> bool {
        let (from, file) = (source.file(), to.file());
        // Only buffered data is stored together with the truncation of a rewrite.
        let most = if file.lock().buffer.replaces() { self.shared.settings.commit_batch_bytes } else { SMALL_BYTES };
        let is_small = self.cache.try_attributes_of(from).is_some_and(|shown| shown.size <= most);
        let is_alone = !self.cache.recent_recalls().contains(from.inode, self.shared.leases.time().now);
        let leaves = is_small && is_alone && from.inode != file.inode && !to.synchronous && !outcomes::has_applied();
        if leaves {
            self.is_read_by_copy(source).await;
        }
        leaves
    }

    /// Records a copy as a read of the source file. The kernel sends no READ when the cluster performs a copy, or when
    /// the pages are cached. In these cases, the kernel does not expect the access time to change, so this function
    /// also invalidates the kernel's cached attributes.
    async fn is_read_by_copy(&self, source: &FileHandle) {
        self.access_times.handle_accessed(source);
        self.shared.kernel().invalidate_attributes(source.file().inode).await;
    }
}
