//! Buffers the truncation of `open` with O_TRUNC, so that it is stored together with the data that follows. After a crash,
//! in a snapshot and for other clients, a file that was rewritten and closed is then old or new, and never empty.

use std::sync::Arc;

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::{AttributeChanges, Attributes, OpenMode, TimeChange};
use cairn_runtime::boxed;

use super::Updates;
use crate::calls::context::check_deadline;
use crate::calls::outcomes;
use crate::cluster::ClientError;
use crate::filesystem::Caller;
use crate::lease::FileLease;
use crate::open_files::{FileState, at_end};

/// How often the exclusive lease is requested. Another client's request can prevent it once. A full quota prevents it for
/// good, and the truncation must then take effect at once.
const ATTEMPTS: u32 = 3;

impl Updates {
    /// Works like [`Self::set_attributes`] for a change that names no descriptor, as that of `open` with O_TRUNC.
    #[boxed]
    pub async fn set_by_name(
        &self,
        caller: Caller,
        inode: InodeId,
        changes: AttributeChanges,
    ) -> Result<Attributes, ClientError> {
        let AttributeChanges { mtime, clear_suid_sgid, .. } = changes;
        let mtime = mtime.filter(|time| *time == TimeChange::Now);
        let empties = AttributeChanges { size: Some(0), mtime, clear_suid_sgid, ..AttributeChanges::default() };
        let has_writer = |file: &Arc<FileState>| file.lock().registration(OpenMode::Write).is_used();
        if changes == empties
            && !outcomes::has_applied()
            && let Some(file) = self.shared.files.get(inode).filter(has_writer)
            && self.lookups.attributes(caller.request, inode).await?.size > 0
            && let Some(shown) = self.buffer_truncation(caller, &file, !clear_suid_sgid).await?
        {
            self.end_losses(caller, inode);
            return Ok(shown);
        }
        self.set_attributes(caller, inode, changes).await
    }

    /// Returns the attributes of the empty file, or `None` if the truncation cannot be buffered.
    async fn buffer_truncation(
        &self,
        caller: Caller,
        file: &Arc<FileState>,
        keeps_suid_sgid: bool,
    ) -> Result<Option<Attributes>, ClientError> {
        let request = caller.request;
        self.shared.wait_for_late_changes(file.inode).await?;
        file.lock().pages.truncates(true);
        let _truncation = at_end(&**file, |inner| inner.pages.truncates(false));
        for _ in 0..ATTEMPTS {
            // The earlier version is stored first, because names may follow its close.
            drop(self.lock_and_flush(request, file).await?);
            let _beginning = file.begin_rewrite().await;
            file.wait_while(FileLease::stops_writes).await;
            if !self.registrations.acquire_to_rewrite(request, file).await? {
                continue;
            }
            self.remove_capability(caller, file).await?;
            self.lookups.attributes(request, file.inode).await?;
            let ordered = self.delegations.hurry(file.ordering()).await;
            let _changing = ordered.changing().lock().await;
            check_deadline("change")?;
            let time = self.shared.leases.time();
            let shown = file.lock().empty(caller.user(), keeps_suid_sgid, &time);
            if shown.is_some() {
                self.shared.files.mark_dirty(file);
                return Ok(shown);
            }
        }
        Ok(None)
    }
}
