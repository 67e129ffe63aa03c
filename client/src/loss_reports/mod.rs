//! Reports acknowledged changes that the client cannot store, and saves them on the local disk. [`inventory`] lists the
//! losses by file, [`recovery`] writes them to the recovery directory, and [`paths`] informs the leader, which knows
//! the paths. The disk comes first, because a loss often happens when the cluster is unreachable.

mod inventory;
mod manifest;
mod paths;
mod recovery;
mod unsaved;

use std::sync::Arc;
use std::time::Duration;

use cairn_proto::clock::{Clock, SystemClock};
use cairn_proto::ids::{InodeId, RequestId, SessionId};
use cairn_proto::printable::Printable;
use cairn_proto::protocol::losses::{LossKind, Place};
use cairn_proto::protocol::metadata::{MetadataReply, MetadataRequest};
use cairn_proto::typed;
use cairn_runtime::telemetry::metric_names::MOUNT_LOSSES;
use cairn_runtime::{blocking, boxed};
use futures::FutureExt;
use futures::future::BoxFuture;
use inventory::Item;
pub(crate) use inventory::Loss;
use manifest::{KnownPaths, Manifest};
use recovery::{Outcome, Recovery};

pub(crate) use self::unsaved::{Refused, Unsaved, refused_losses};
use crate::backend::Backend;
use crate::cluster::ClientError;
use crate::settings::MountSettings;

/// The longest wait for the local disk to save the data. After this time, saving continues in the background.
pub(crate) const SAVE_TIMEOUT: Duration = Duration::from_secs(5);
/// The same wait in a process that is about to end, and cannot continue in the background.
pub(crate) const LAST_SAVE_TIMEOUT: Duration = Duration::from_secs(300);
/// The longest wait for the paths from the leader, and then for the local disk to add them to the manifests.
const PATHS_TIMEOUT: Duration = Duration::from_secs(3);
/// The delay before data that could not be saved is tried again.
const SAVE_RETRY_DELAY: Duration = Duration::from_secs(30);
/// The maximum number of losses that one report logs individually.
const MAX_LOGGED: usize = 100;

/// Saves the losses in the recovery directory, reports them to the leader, logs them and counts them. The call waits for
/// the disk for at most `timeout`, and for the cluster for seconds. If the data is not durable by then, the call returns
/// the work that continues until it is.
#[boxed]
pub(crate) async fn report(
    backend: &dyn Backend,
    settings: &MountSettings,
    reason: &str,
    losses: Vec<Loss>,
    timeout: Duration,
) -> Option<BoxFuture<'static, ()>> {
    let ask = |message| backend.metadata().ask(RequestId::random(), "report losses", message);
    report_through(ask, backend.session(), settings, reason, losses, timeout).await
}

/// Works like [`report`] for a session that has no client any more. The leader is not informed.
pub(crate) async fn report_without_session(
    session: SessionId,
    settings: &MountSettings,
    reason: &str,
    losses: Vec<Loss>,
) {
    let ask = |_| std::future::ready(Err(ClientError::SessionEnded { session }));
    report_through(ask, session, settings, reason, losses, LAST_SAVE_TIMEOUT).await;
}

/// Tells the log and the leader that this client writes a file through a mapping, in turn with another client.
pub(crate) async fn warn_of_shared_mapping(backend: &dyn Backend, inode: InodeId) {
    let report = typed!(MetadataRequest::ReportSharedMapping { session: backend.session(), inode, top: InodeId::ROOT });
    // Without a response, the log has only the inode number.
    let receipt = backend.metadata().request(RequestId::random(), "report a shared mapping", report).await;
    let known = KnownPaths::from_iter(receipt.ok().and_then(|mut receipt| Some((inode, receipt.paths.pop()??))));
    tracing::warn!(
        path = %manifest::path(&Place { inode, below: Vec::new() }, &known),
        %inode,
        "this client writes a file through a shared mapping while another client changes it too. A mapping is not shared \
         memory between clients. Programs that store into different bytes, such as rows of an array, are safe. Those that \
         keep locks or indexes in the mapping lose data and must run on one mount"
    );
}

async fn report_through<F: Future<Output = Result<MetadataReply, ClientError>>>(
    ask: impl Fn(MetadataRequest) -> F,
    session: SessionId,
    settings: &MountSettings,
    reason: &str,
    losses: Vec<Loss>,
    timeout: Duration,
) -> Option<BoxFuture<'static, ()>> {
    let items = Arc::new(inventory::list(losses));
    if items.is_empty() {
        return None;
    }
    metrics::counter!(MOUNT_LOSSES).increment(items.len() as u64);
    let manifest = Manifest { time: SystemClock.wall(), session, reason: reason.to_owned() };
    let root = settings.recovery_directory.clone();
    let recovery = root.map(|root| Arc::new(Recovery::new(root, manifest, items.clone())));
    let mut saving = recovery.clone().map(save);
    let outcome = match &mut saving {
        Some(saving) => tokio::time::timeout(timeout, saving).await.unwrap_or(Outcome::PENDING),
        None => Outcome::default(),
    };
    let location = recovery.as_ref().and_then(|recovery| recovery.location(&outcome));
    let mut known = KnownPaths::new();
    let asking = paths::tell_leader(ask, session, (reason, location.clone()), &items, &mut known);
    let failure = match tokio::time::timeout(PATHS_TIMEOUT, asking).await {
        Ok(asked) => asked.err().map(|error| error.to_string()),
        Err(_) => Some(format!("no response within {PATHS_TIMEOUT:?}")),
    };
    if let Some(error) = failure {
        tracing::warn!(
            %error,
            "cannot report lost changes to the leader, so `cairnctl status` may not show them and some paths are \
             unknown; `find MOUNT_POINT -inum INODE` finds a file"
        );
    }
    for (index, item) in items.iter().enumerate().take(MAX_LOGGED) {
        let saved = recovery.as_ref().and_then(|recovery| recovery.saved_at(index, &outcome));
        log(item, &known, reason, saved.as_deref().unwrap_or("none"));
    }
    if let Some(rest) = items.get(MAX_LOGGED..).filter(|rest| !rest.is_empty()) {
        tracing::error!(
            count = rest.len(),
            lost_bytes = rest.iter().map(Item::bytes).sum::<u64>(),
            reason = %Printable(reason),
            recovery = %location.as_deref().unwrap_or("none"),
            "further changes are lost; the manifests in the recovery directory list all of them"
        );
    }
    let (recovery, is_saved) = (recovery?, outcome.is_complete());
    let rest = saving.filter(|_| outcome.is_pending);
    if !known.is_empty() && location.is_some() && !outcome.is_pending {
        let (recovery, known) = (recovery.clone(), known.clone());
        // The work continues after a timeout, and logs its own errors.
        let _ = tokio::time::timeout(PATHS_TIMEOUT, blocking::run(move || recovery.add_paths(&known, &outcome))).await;
    }
    (!is_saved).then(|| finish_saving(recovery, rest, known).boxed())
}

fn save(recovery: Arc<Recovery>) -> BoxFuture<'static, Outcome> {
    let saving = recovery.clone();
    let outcome = blocking::run(move || saving.save());
    outcome.map(move |outcome| outcome.unwrap_or_else(|panic| recovery.failed(&panic.to_string()))).boxed()
}

/// Waits for an attempt that is still running, and makes further attempts until everything is saved.
async fn finish_saving(recovery: Arc<Recovery>, mut running: Option<BoxFuture<'static, Outcome>>, known: KnownPaths) {
    loop {
        if let Some(running) = running
            && let outcome = running.await
            && outcome.is_complete()
        {
            tracing::info!(recovery = recovery.location(&outcome), "lost changes are saved now");
            return drop(blocking::run(move || recovery.add_paths(&known, &outcome)).await);
        }
        tokio::time::sleep(SAVE_RETRY_DELAY).await;
        running = Some(save(recovery.clone()));
    }
}

fn log(item: &Item, known: &KnownPaths, reason: &str, recovery: &str) {
    const REMEDY: &str = "its user may be unable to change names and attributes on this mount until `sync DIRECTORY` or \
                          `sync FILE` has failed once. After `sync FILE`, the file can be renamed, and written through \
                          new descriptors. A program that has it open must open it again or call fsync";
    let (path, reason) = (manifest::path(&item.place, known), Printable(reason));
    let inode = item.inode.map(|inode| inode.0);
    match item.kind {
        LossKind::Data => tracing::error!(
            %path, inode, lost_bytes = item.bytes(), %reason, %recovery,
            "written data could not be committed and is lost; {REMEDY}. Writing saved data back overwrites what others \
             have written there since, so try it on a copy. Saved pages of a mapping also contain bytes that the \
             application did not change, and appended data must be appended again"
        ),
        LossKind::Attributes => tracing::error!(
            %path, inode, %reason, %recovery,
            "a mode, owner or timestamp that an application had set could not be stored; {REMEDY}"
        ),
        LossKind::Operation => tracing::error!(
            %path, inode, operation = %manifest::operation(item, known), %reason, %recovery,
            "a namespace operation could not be stored and is lost; its user can make changes again after \
             `sync DIRECTORY` on its directory or the mount point, and all users can after \
             `cairn-mount --clear-losses MOUNT_POINT`"
        ),
        LossKind::Locks => tracing::error!(
            %path, inode, %reason, %recovery,
            "a lock is lost and does not return; its descriptors are stale, so its program must close the file, and open \
             and lock it again"
        ),
    }
}

#[cfg(test)]
mod tests;
