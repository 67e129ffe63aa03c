//! Buffers the truncation of `open` with O_TRUNC, so that it is stored together with the data that follows. After a crash,
//! in a snapshot and for other clients, a file that was rewritten and closed is then old or new, and never empty.

use std::sync::Arc;

use cairn_proto::protocol::metadata::Attributes;

use super::Updates;
use crate::calls::context::check_deadline;
use crate::cluster::ClientError;
use crate::filesystem::Caller;
use crate::lease::FileLease;
use crate::open_files::{FileState, at_end};

/// How often the exclusive lease is requested. Another client's request can prevent it once. A full quota prevents it for
/// good, and the truncation must then take effect at once.
const ATTEMPTS: u32 = 3;

/// Returns the attributes of the empty file, or `None` if the truncation cannot be buffered.
pub(super) async fn buffer_truncation(
    updates: &Updates,
    caller: Caller,
    file: &Arc<FileState>,
    keeps_suid_sgid: bool,
) -> Result<Option<Attributes>, ClientError> {
    let request = caller.request;
    updates.shared.wait_for_late_changes(file.inode).await?;
    file.lock().pages.truncates(true);
    let _truncation = at_end(&**file, |inner| inner.pages.truncates(false));
    for _ in 0..ATTEMPTS {
        // The earlier version is stored first, because names may follow its close.
        drop(updates.lock_and_flush(request, file).await?);
        let _beginning = file.begin_rewrite().await;
        file.wait_while(FileLease::stops_writes).await;
        if !updates.registrations.acquire_to_rewrite(request, file).await? {
            continue;
        }
        updates.remove_capability(caller, file).await?;
        if file.lock().known.certain().is_none() {
            updates.lookups.ask_attributes(request, file.inode).await?;
        }
        let ordered = updates.delegations.hurry(file.ordering()).await;
        let _changing = ordered.changing().lock().await;
        check_deadline("change")?;
        let time = updates.shared.leases.time();
        let shown = file.lock().empty(caller.user(), keeps_suid_sgid, &time);
        if shown.is_some() {
            updates.shared.files.mark_dirty(file);
            return Ok(shown);
        }
    }
    Ok(None)
}
