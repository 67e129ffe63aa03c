//! Handles RENAME. When the kernel receives the response, it moves the cached entry from the old name to the new name
//! and keeps the entry's TTL. The kernel does so even though another client may have changed either name while the
//! rename held the directory locks.

use std::sync::Arc;

use cairn_client::cluster::ClientError;
use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::RenameMode;
use cairn_runtime::telemetry::metric_names::MOUNT_NAME_WAITS;
use fuser::ReplyEmpty;
use tokio::time::{sleep_until, timeout_at};

use crate::fuse_adapter::FuseAdapter;
use crate::fuse_adapter::caches::cache_ttls::CacheTtls;
use crate::fuse_adapter::caches::name_ttls::NameTtl;
use crate::fuse_adapter::replies::reply_empty;
use crate::fuse_adapter::snapshots::snapshot_names::check_is_live;
use cairn_client::calls::on_behalf_of::on_behalf_of;
use cairn_client::filesystem::{Caller, Filesystem};

type Place = (InodeId, Name);

/// A cached entry that is about to be moved to a name that no lease covers.
struct Uncovered {
    place: Place,
    cached: NameTtl,
}

impl FuseAdapter {
    pub(crate) fn move_name(&self, caller: Caller, old: Place, new: Place, mode: RenameMode, reply: ReplyEmpty) {
        let (serving, ttls, (from, to)) = (self.serving.clone(), self.cache_ttls(), (old.clone(), new.clone()));
        let work = on_behalf_of(caller.uid, async move {
            let filesystem = serving.ready().await?;
            check_is_live(&filesystem, caller, from.0, &from.1).await?;
            check_is_live(&filesystem, caller, to.0, &to.1).await?;
            match (filesystem.rename(caller, from, to, mode).await, mode) {
                // Only EINVAL tells the caller that a flag is not supported.
                (Err(error), RenameMode::Whiteout { .. })
                    if error.is_unsupported() || matches!(error, ClientError::Protocol { .. }) =>
                {
                    tracing::warn!(%error, "RENAME_WHITEOUT, and thus the upper layer of overlayfs, needs feature level 7");
                    Err(FsError::Invalid.into())
                }
                (result, _) => result,
            }
        });
        let in_flight = self.in_flight.clone();
        self.run("rename", caller.request, self.kernel.moved.calls.during(work), move |result| {
            // The kernel moves the entries only after a successful response.
            let uncovered = result.map(|()| renamed(&ttls, &old, &new, mode == RenameMode::Exchange));
            match uncovered {
                Ok(uncovered) if !uncovered.is_empty() => {
                    cairn_runtime::task::spawn(in_flight.during(async move {
                        for name in uncovered {
                            name.wait_until_safe(ttls.core(), caller).await;
                        }
                        reply.ok();
                    }));
                }
                other => reply_empty(reply, other.map(drop)),
            }
        });
    }
}

/// Updates the records of the cached entries that a rename moves. An exchange moves two entries. Returns the entries
/// that are being invalidated because they must not stay cached.
fn renamed(ttls: &CacheTtls, old: &Place, new: &Place, exchanged: bool) -> Vec<Uncovered> {
    let (kernel, old, new) = (&ttls.kernel, (old.0, &old.1), (new.0, &new.1));
    kernel.directories.renamed(old, new, exchanged);
    for place in [old, new] {
        if let Some(directory) = kernel.directories.get(place.0, place.1) {
            kernel.moved.renamed(directory, place);
        }
    }
    let moved = kernel.take_name(old);
    let replaced = kernel.take_name(new).filter(|_| exchanged);
    let mut uncovered = Vec::new();
    for (cached, from, to) in [(moved, old.0, new), (replaced, new.0, old)] {
        let Some(cached) = cached else { continue };
        let moment = kernel.moment();
        let is_covered = !ttls.core().name_ttl(to.0, to.1, cached.stands_for).is_zero();
        if !(is_covered && kernel.keeps_moved_name(moment, to, cached)) {
            kernel.forget_moved_name(cached, from, to);
            uncovered.push(Uncovered { place: (to.0, to.1.clone()), cached });
        }
    }
    uncovered
}

impl Uncovered {
    /// Delays the reply to a rename until the moved entry is known to be correct, or has expired. Invalidating the
    /// entry is not enough, because that protects only the calls that start after the rename. A call that is already
    /// resolving a path in the directory finds the entry as soon as the rename returns, before any notification can
    /// take effect.
    async fn wait_until_safe(self, core: Arc<Filesystem>, caller: Caller) {
        let Self { place: (directory, name), cached } = self;
        let until = cached.until.into();
        // The lookup runs in its own task, because the lookup may send the operation log, and sending must not be
        // canceled halfway.
        let found = cairn_runtime::task::spawn(async move { core.lookup(caller, directory, name).await });
        if let Ok(Ok(Ok(found))) = timeout_at(until, found).await
            && cached.stands_for == Some(found.inode)
        {
            return;
        }
        tracing::debug!(
            %directory,
            "another client changed a directory entry during its rename; the rename waits until the entry's TTL expires"
        );
        metrics::counter!(MOUNT_NAME_WAITS).increment(1);
        sleep_until(until).await;
    }
}
