//! RENAME. With the answer the kernel takes the new name for what it took the old one for, with the same TTL, although
//! another mount may have changed either name while the rename held their directories' locks.

use std::sync::Arc;

use cairn_common::ids::InodeId;
use cairn_common::name::Name;
use cairn_common::protocol::metadata::RenameMode;
use cairn_common::telemetry::metric_names::MOUNT_NAME_WAITS;
use fuser::ReplyEmpty;
use tokio::time::{sleep_until, timeout_at};

use super::FuseAdapter;
use super::cache_ttls::CacheTtls;
use super::name_ttls::NameTtl;
use super::replies::reply_empty;
use crate::filesystem::{Caller, Filesystem};
use crate::on_behalf_of::on_behalf_of;

type Place = (InodeId, Name);

/// A cached name that is about to be moved to a place where no lease covers it.
struct Uncovered {
    place: Place,
    cached: NameTtl,
}

impl FuseAdapter {
    pub(super) fn move_name(&self, caller: Caller, old: Place, new: Place, mode: RenameMode, reply: ReplyEmpty) {
        let (serving, ttls, (from, to)) = (self.serving.clone(), self.cache_ttls(), (old.clone(), new.clone()));
        let work = on_behalf_of(caller.uid, async move { serving.ready().await.rename(caller, from, to, mode).await });
        self.run("rename", caller.request, work, move |result| {
            // Only with this answer the kernel moves the names.
            let uncovered = result.map(|()| renamed(&ttls, &old, &new, mode == RenameMode::Exchange));
            match uncovered {
                Ok(uncovered) if !uncovered.is_empty() => {
                    tokio::spawn(async move {
                        for name in uncovered {
                            name.until_harmless(ttls.core(), caller).await;
                        }
                        reply.ok();
                    });
                }
                other => reply_empty(reply, other.map(drop)),
            }
        });
    }
}

/// Follows the kernel's names to their new places, after an exchange both. Answers those that it is made to forget.
fn renamed(ttls: &CacheTtls, old: &Place, new: &Place, exchanged: bool) -> Vec<Uncovered> {
    let (kernel, old, new) = (ttls.kernel(), (old.0, &old.1), (new.0, &new.1));
    kernel.directories.renamed(old, new, exchanged);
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
    /// Calls that begin from here on wait until the name is forgotten. Those that are in the directory already find it as
    /// soon as the rename is answered, and no notification can come first. So it must be true now, or have ended.
    async fn until_harmless(self, core: Arc<Filesystem>, caller: Caller) {
        let Self { place: (directory, name), cached } = self;
        let until = cached.until.into();
        // A task of its own: a lookup may store the operation log, which is not to be left half done.
        let found = tokio::spawn(async move { core.lookup(caller, directory, name).await });
        if let Ok(Ok(Ok(found))) = timeout_at(until, found).await
            && cached.stands_for == Some(found.inode)
        {
            return;
        }
        tracing::debug!(%directory, "another mount has changed a name during its rename: that waits for the name's TTL");
        metrics::counter!(MOUNT_NAME_WAITS).increment(1);
        sleep_until(until).await;
    }
}
