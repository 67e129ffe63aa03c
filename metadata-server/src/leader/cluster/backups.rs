//! Metadata backups. An administrator reads a point-in-time view of the state, page by page, while the state continues
//! to change. The view exists only on this leader, so the backup must be restarted after a leader change. The blocks
//! that a backup references are retained until the backup's record is removed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_proto::codec;
use cairn_proto::ids::{BackupId, RequestId};
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::backups::{BackupHead, BackupPage};
use parking_lot::Mutex;

use crate::errors::{internal, invalid};
use crate::leader::context::{Context, read_state, unexpected};
use crate::namespace::backups;
use crate::namespace::command::{Action, Outcome};
use crate::storage::ReadView;

/// The approximate size of the records in one page, in bytes.
const PAGE_BYTES: usize = 1 << 20;
/// A backup counts as abandoned if no page is read for this long. Until the backup is abandoned, its view keeps old
/// versions of records on disk.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Backups that are being read.
#[derive(Default)]
pub(crate) struct Backups {
    read: Mutex<BTreeMap<BackupId, Reading>>,
}

struct Reading {
    view: Arc<dyn ReadView + Send + Sync>,
    last_read: Duration,
}

impl Backups {
    /// Drops the views of abandoned backups, and returns the backups that are still being read.
    pub(super) fn drop_abandoned(&self, now: Duration) -> BTreeSet<BackupId> {
        let mut read = self.read.lock();
        read.retain(|_, reading| now.saturating_sub(reading.last_read) < IDLE_TIMEOUT);
        read.keys().copied().collect()
    }

    /// Returns the view of the state that a backup reads.
    fn view(&self, backup: BackupId, now: Duration) -> Result<Arc<dyn ReadView + Send + Sync>, ServiceError> {
        let mut read = self.read.lock();
        let reading = read.get_mut(&backup).ok_or_else(|| {
            invalid(format!(
                "the leader does not know backup {backup}, because the leader has changed or the backup was idle for \
                 too long; start the backup again"
            ))
        })?;
        reading.last_read = now;
        Ok(reading.view.clone())
    }
}

/// Starts a backup.
pub(crate) async fn begin(
    context: &Context,
    being_read: &Backups,
    request: RequestId,
    keep: Duration,
) -> Result<BackupHead, ServiceError> {
    // The age of the backup counts from the timestamp of its command, which can be ahead of the agreed time.
    let until = context.group.agreed_time().await.max(context.group.clock().now()).plus(keep);
    let backup = match context.group.propose(request, Action::BeginBackup { until }).await? {
        Outcome::Backup(backup) => backup,
        other => return Err(unexpected(&other)),
    };
    let view = Arc::from(context.fresh_view().await?);
    let (status, made) = (context.group.status(), context.group.clock().now());
    being_read.read.lock().insert(backup, Reading { view, last_read: context.clock.monotonic() });
    Ok(BackupHead { cluster: context.options.cluster, backup, made, position: (status.term, status.applied_index) })
}

/// Reads one page of a backup.
pub(crate) async fn read(
    context: &Context,
    being_read: &Backups,
    backup: BackupId,
    from: Bytes,
) -> Result<BackupPage, ServiceError> {
    let view = being_read.view(backup, context.clock.monotonic())?;
    let (records, next) = read_state(move || backups::page(&*view, &from, PAGE_BYTES)).await?;
    let records = codec::encode(&records).map_err(internal)?;
    Ok(BackupPage { records: records.into(), next: next.map(Bytes::from) })
}

/// Records that the backup file is complete.
pub(crate) async fn end(
    context: &Context,
    being_read: &Backups,
    request: RequestId,
    backup: BackupId,
) -> Result<(), ServiceError> {
    match context.group.propose(request, Action::EndBackup { backup }).await? {
        Outcome::Done => {}
        _ => return Err(invalid(format!("backup {backup} took too long and was discarded"))),
    }
    being_read.read.lock().remove(&backup);
    Ok(())
}
