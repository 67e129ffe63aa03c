//! Keeps the names of the operation log behind the files that were closed before them ([`super::order`]).

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::FsError;
use tokio::sync::watch;

use super::new_files::NewFiles;
use super::operation_log::OperationLog;
use super::order::{NextName, Obstacle};
use crate::cluster::ClientError;
use crate::filesystem::shared::Shared;
use crate::open_files::FileState;

/// The closes of the files that are not stored yet.
pub(crate) struct Closes<'d> {
    pub(super) shared: &'d Shared,
    pub(super) log: &'d OperationLog,
}

impl Closes<'_> {
    /// Returns a receiver that changes when operations begin to wait for closed files.
    pub(crate) fn requests(&self) -> watch::Receiver<()> {
        self.log.flush_requests.subscribe()
    }

    /// Returns those files, which the caller must flush.
    pub(crate) fn take_requested(&self) -> Vec<InodeId> {
        std::mem::take(&mut self.log.lock().requested)
    }

    /// Records that an application has closed a descriptor through which it could write. `is_last` means that the
    /// descriptor has no copy.
    pub(crate) fn closed(&self, file: &FileState, user: Option<u32>, is_last: bool) {
        let mut inner = file.lock();
        let has_name = inner.known.newest().is_none_or(|known| known.links > 0);
        if has_name && inner.buffer.note_close(is_last) {
            self.log.lock().close(file.inode, user);
        }
    }

    /// Records whether the flush that begins has all changes of a file so far. The caller holds the file's lock.
    pub(crate) fn begin_flush(&self, file: InodeId, is_whole: bool) {
        self.log.lock().order.cover(file, is_whole);
    }

    /// Records that the flush has succeeded.
    pub(crate) fn end_flush(&self, file: InodeId) {
        let mut log = self.log.lock();
        if log.end_covered(file) {
            self.log.announce(&log);
        }
    }

    /// Lets no name wait for the closes of a file any more.
    pub(crate) fn end_closes(&self, file: InodeId) {
        let mut log = self.log.lock();
        log.order.cover(file, true);
        if log.end_covered(file) {
            self.log.announce(&log);
        }
    }

    /// Ends the closes of a file that has lost its last name, and returns true, unless another name needs its data.
    pub(crate) fn skip_removed(&self, file: InodeId) -> bool {
        let may_skip = self.log.lock().order.may_skip(file);
        if may_skip {
            self.end_closes(file);
        }
        may_skip
    }

    /// Returns whether the log has a name that must not be stored without the buffered changes of a file.
    pub(crate) fn precedes_name(&self, file: InodeId) -> bool {
        self.log.lock().order.precedes_name(file)
    }

    /// Returns whether the logged operations on an inode could have to wait for a stuck file.
    pub(crate) fn follows_close(&self, inode: InodeId) -> bool {
        self.log.lock().order.follows_close(inode)
    }

    /// Records that a closed file cannot be stored now, and returns whether that is new.
    pub(crate) fn set_stuck(&self, file: InodeId, obstacle: Obstacle) -> bool {
        let mut log = self.log.lock();
        let is_new = log.order.set_stuck(file, obstacle);
        if is_new {
            self.log.announce(&log);
        }
        is_new
    }

    /// Waits until the files that were closed so far are stored or logged, before a name is sent by itself.
    ///
    /// # Errors
    /// Fails with `NoSpace` if a file of the name's user lacks space.
    pub(crate) async fn store_closed_files(&self, name: NextName) -> Result<(), ClientError> {
        let mut progress = self.log.progress.subscribe();
        let up_to = self.log.lock().order.newest();
        if self.log.lock().order.close_before(up_to, name).is_none() {
            return Ok(());
        }
        NewFiles { shared: self.shared, log: self.log }.finish();
        self.log.request_flushes(|order| order.request_flushes(up_to + 1));
        loop {
            {
                let mut log = self.log.lock();
                match log.order.close_before(up_to, name) {
                    None => return Ok(()),
                    Some(true) => return Err(FsError::NoSpace.into()),
                    Some(false) if log.is_lost() => return Err(self.shared.session_is_over()),
                    // The last of the requested flushes sends the batch, which the earlier operations then share.
                    Some(false) if !log.order.awaits_flush() && log.order.need(up_to) => self.log.work.send_replace(()),
                    Some(false) => {}
                }
            }
            drop(progress.changed().await);
        }
    }
}
