//! Handles RENAME. When the kernel receives the response, it moves the cached entry from the old name to the new name
//! and keeps the entry's TTL. The kernel does so even though another client may have changed either name while the
//! rename held the directory locks.

use std::ffi::OsStr;

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::RenameMode;
use fuser::{Errno, INodeNo, Owner, RenameFlags, ReplyEmpty};
use tokio::time::{sleep_until, timeout_at};

use crate::fuse_adapter::FuseAdapter;
use crate::fuse_adapter::caches::cache_ttls::CacheTtls;
use crate::fuse_adapter::caches::name_ttls::{Move, NameTtl, Place};
use crate::fuse_adapter::convert::{inode, name};
use crate::fuse_adapter::dispatch::{Call, Core};
use crate::fuse_adapter::replies::{checked, reply_empty};
use crate::fuse_adapter::snapshots::snapshot_names::check_is_live;
use cairn_client::filesystem::Caller;

/// The moves of cached entries that began before a rename took effect, and the inodes that the rename has changed.
type Moves = ([Option<Move>; 2], Vec<InodeId>);

/// A cached entry that is about to be moved to a name under which it may never have been correct.
struct Uncovered {
    from: InodeId,
    place: Place,
    cached: NameTtl,
}

impl FuseAdapter {
    pub(crate) fn rename(
        &self,
        mut call: Call,
        [old, new]: [(INodeNo, &OsStr); 2],
        flags: RenameFlags,
        owner: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let (old, new) = ((inode(old.0), checked!(name(old.1), reply)), (inode(new.0), checked!(name(new.1), reply)));
        let mode = if flags.is_empty() {
            if self.no_replace.contains(call.thread) { RenameMode::NoReplace } else { RenameMode::Replace }
        } else if flags == RenameFlags::RENAME_NOREPLACE {
            RenameMode::NoReplace
        } else if flags == RenameFlags::RENAME_EXCHANGE {
            RenameMode::Exchange
        } else if let Some(Owner { uid, gid, .. }) = owner
            && flags - RenameFlags::RENAME_NOREPLACE == RenameFlags::RENAME_WHITEOUT
        {
            RenameMode::Whiteout { replaces: flags == RenameFlags::RENAME_WHITEOUT, uid, gid }
        } else {
            return reply.error(Errno::EINVAL);
        };
        // The arrival has recorded only the source's directory.
        self.kernel.found.request(call.thread, call.operation, new.0, call.begun);
        let (caller, ttls, (from, to)) = (self.identify(&mut call), self.cache_ttls(), (old.clone(), new.clone()));
        let (kernel, is_exchange) = (self.kernel.clone(), mode == RenameMode::Exchange);
        let work = async move |filesystem: Core| {
            check_is_live(&filesystem, caller, from.0, &from.1).await?;
            check_is_live(&filesystem, caller, to.0, &to.1).await?;
            let (old, new) = (from.clone(), to.clone());
            let begin = move || {
                let back = is_exchange.then(|| kernel.begin_move((new.0, &new.1), old.0));
                [kernel.begin_move((old.0, &old.1), new.0), back.flatten()]
            };
            Box::pin(filesystem.names.rename_after(caller, from, to, mode, begin)).await
        };
        let (in_flight, calls) = (self.in_flight.clone(), self.kernel.moved.calls.clone());
        // The kernel moves the entries only after a successful response.
        let respond = move |result: Result<Moves, Errno>| match result
            .map(|moves| renamed(&ttls, &old, &new, is_exchange, moves))
        {
            Ok(uncovered) if !uncovered.is_empty() => {
                cairn_runtime::task::spawn(in_flight.during(async move {
                    for name in uncovered {
                        name.wait_until_safe(&ttls, caller).await;
                    }
                    reply.ok();
                }));
            }
            other => reply_empty(reply, other.map(drop)),
        };
        self.perform(call, move |core| calls.during(work(core)), respond);
    }
}

/// Updates the records of the cached entries that a rename moves. An exchange moves two entries. Returns the entries
/// that are being invalidated, and that a call in progress must not find.
fn renamed(ttls: &CacheTtls, old: &Place, new: &Place, exchanged: bool, (moves, changed): Moves) -> Vec<Uncovered> {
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
    for (cached, from, to, begun) in [(moved, old.0, new, &moves[0]), (replaced, new.0, old, &moves[1])] {
        let Some(cached) = cached else { continue };
        let moment = kernel.moment();
        let is_covered = !ttls.core().cache.name_ttl(to.0, to.1, cached.stands_for).is_zero();
        if !(is_covered && kernel.keeps_moved_name(moment, to, cached)) {
            kernel.forget_moved_name(cached, from, to);
            // An inode that the rename has changed had the new name just before or just after it. That is a correct
            // result for every call that has begun earlier, and the later ones wait for the invalidation.
            let was_correct = cached.stands_for.is_some_and(|inode| changed.contains(&inode));
            if !(was_correct && begun.as_ref().is_some_and(|begun| begun.cached == cached)) {
                uncovered.push(Uncovered { from, place: (to.0, to.1.clone()), cached });
            }
        }
    }
    uncovered
}

impl Uncovered {
    /// Delays the reply to a rename until the moved entry is known to be correct, or has expired. Invalidating the
    /// entry is not enough, because that protects only the calls that start after the rename. A call that is already
    /// resolving a path in the directory finds the entry as soon as the rename returns, before any notification can
    /// take effect.
    async fn wait_until_safe(self, ttls: &CacheTtls, caller: Caller) {
        let Self { from, place: (directory, name), cached } = self;
        let (core, until) = (ttls.core(), cached.until.into());
        // The lookup runs in its own task, because the lookup may send the operation log, and sending must not be
        // canceled halfway.
        let found = cairn_runtime::task::spawn(async move { core.lookups.lookup(caller, directory, name).await });
        match timeout_at(until, found).await {
            Ok(Ok(Ok(found))) if cached.stands_for == Some(found.inode) => {}
            Ok(_) => {
                ttls.kernel.waited_for_ttl(from, false);
                sleep_until(until).await;
            }
            Err(_) => ttls.kernel.waited_for_call(from),
        }
    }
}
