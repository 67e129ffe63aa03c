//! The one check that every request of the kernel passes. It refuses a stale handle, and any change that could build on
//! a loss which the caller has not acknowledged (`docs/design/acknowledged-changes.md`).

use std::sync::Arc;

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::FsError;

use super::Caller;
use super::handles::Handles;
use super::shared::Shared;
use crate::cluster::ClientError;
use crate::open_files::{FileHandle, is_loss};

/// What a request relies on.
#[derive(Clone, Debug)]
pub enum Need {
    /// The request changes nothing, and works with a stale handle or without a handle.
    Nothing,
    /// The request uses an open file without changing it.
    Handle(u64),
    /// The request acquires a lock.
    Lock {
        /// The open file.
        handle: u64,
        /// The kernel's ID of the lock's owner.
        owner: u64,
    },
    /// The request releases locks. It must reach a stale handle, because it ends the barrier of a lost lock.
    Unlock {
        /// The kernel's ID of their owner.
        owner: u64,
    },
    /// The request is a WRITE by an application. It passes the gate later, because a refused one must drop its pages.
    Write,
    /// The request changes the attributes of an inode, or creates an unnamed file in a directory.
    Change(InodeId),
    /// The request changes the data or the size of a file, possibly through a handle.
    Data(InodeId, Option<u64>),
    /// The request empties a file. Nothing then builds on its lost changes, unless they were made through this handle.
    Emptying(InodeId, Option<u64>),
    /// The request adds, replaces or removes an entry of this directory. A rename names its destination.
    Names(InodeId),
}

/// The user and the need of a request.
#[derive(Clone, Debug)]
pub struct Access {
    /// The user, if the request names one.
    pub user: Option<u32>,
    /// What the request relies on.
    pub need: Need,
}

component! {
    /// Decides whether a request may proceed.
    pub struct Gate {
        shared: Arc<Shared>,
        handles: Arc<Handles>,
    }
}

impl Gate {
    /// Fails with `Stale` for a stale handle, and otherwise with the error of the loss that is in the way. A request
    /// that uses a file first waits for its late pages, which may yet become such a loss.
    pub async fn admit(&self, access: &Access) -> Result<(), ClientError> {
        let used = match access.need {
            Need::Handle(number) => Some(self.handles.handle(number)?.file().inode),
            Need::Change(inode) | Need::Data(inode, _) | Need::Emptying(inode, _) => Some(inode),
            Need::Nothing | Need::Lock { .. } | Need::Unlock { .. } | Need::Write | Need::Names(_) => None,
        };
        if let Some(inode) = used {
            self.shared.wait_for_late_pages(inode).await?;
        }
        self.check(access)
    }

    fn check(&self, access: &Access) -> Result<(), ClientError> {
        self.decide(access).inspect_err(|error| {
            if *error != FsError::Stale.into() {
                self.shared.files.losses.barriers.note_refusal(access.user);
            }
        })
    }

    fn decide(&self, &Access { user, ref need }: &Access) -> Result<(), ClientError> {
        let losses = &self.shared.files.losses;
        let is_stopped = match *need {
            Need::Nothing | Need::Unlock { .. } | Need::Write => return Ok(()),
            Need::Handle(number) => return self.handles.handle(number).map(drop),
            Need::Lock { handle: number, .. } => {
                let handle = self.handles.handle(number)?;
                handle.note_locker(user);
                return handle.check_own_losses();
            }
            Need::Names(_) | Need::Change(_) => losses.barriers.stops_names(user),
            Need::Data(inode, None) => losses.concerns(inode, user),
            Need::Emptying(_, None) => false,
            Need::Data(_, Some(number)) | Need::Emptying(_, Some(number)) => {
                let handle = self.handles.handle(number)?;
                if matches!(need, Need::Data(..)) { self.check_intact(&handle) } else { handle.check_own_losses() }?;
                // A program may have given up its privileges since it opened its files.
                handle.user().is_some_and(|opener| losses.barriers.has_lost_lock(Some(opener)))
            }
        };
        if is_stopped || losses.barriers.has_lost_lock(user) { Err(FsError::Io.into()) } else { Ok(()) }
    }

    /// If a quota or a flag has refused mapped pages, no acknowledged change is lost, and other changes must still work.
    fn check_intact(&self, handle: &FileHandle) -> Result<(), ClientError> {
        let has_lost = |error: &ClientError| is_loss(error) || self.shared.files.losses.has(handle.file().inode);
        handle.check_intact().err().filter(has_lost).map_or(Ok(()), Err)
    }

    /// Checks a WRITE. A loss of data does not stop the writeback of a mapping, because the application has already made
    /// those changes. The kernel sends it without a user, and through any writable handle.
    pub(super) fn admit_write(
        &self,
        caller: Caller,
        (number, handle): (u64, &FileHandle),
        stores_mapping: bool,
    ) -> Result<(), ClientError> {
        if !stores_mapping {
            return self.check(&Access { user: caller.user(), need: Need::Data(handle.file().inode, Some(number)) });
        }
        if self.stops_mapping(handle) { Err(FsError::Conflict.into()) } else { Ok(()) }
    }

    /// Returns whether a lost lock or exclusive name of a handle's user, or a lost lock on its file, prevents the
    /// writeback of a mapping.
    pub(super) fn stops_mapping(&self, handle: &FileHandle) -> bool {
        let (inode, barriers) = (handle.file().inode, &self.shared.files.losses.barriers);
        barriers.has_lost_lock(handle.user()) || barriers.any_lock(|lost, _| lost.inode == inode)
    }

    /// Ends all stops. The next fsync of each handle that was open at a loss still fails, and stale handles stay stale.
    pub fn clear_losses(&self) {
        tracing::warn!(
            "root has cleared the losses of this mount; all users can make changes again, also through open descriptors, \
             whose next fsync still fails once. Lost locks do not return, and their descriptors stay stale"
        );
        let files = &self.shared.files;
        for file in files.all() {
            file.lock().failures.clear();
            files.note_changes(&file);
        }
        files.losses.clear();
    }
}
