//! The handlers for the kernel's requests about live files, which the table in [`crate::fuse_adapter::guarded`] calls.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use cairn_client::lifecycle::request::Admission;
use cairn_proto::grant_rules::{need_to_remove_xattr, need_to_set_xattr};
use cairn_proto::ids::InodeId;
use cairn_proto::posix_acl::AclKind;
use fuser::{
    Errno, FileHandle, FopenFlags, INodeNo, KernelConfig, OpenFlags, ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry,
    ReplyOpen, ReplyStatfs, ReplyXattr,
};

use super::moved_files::{Answer, reply_settled, settle};
use super::space::{reply_space, reported_inode};
use crate::fuse_adapter::FuseAdapter;
use crate::fuse_adapter::convert::{bytes, file_type, inode, name, xattr_mode};
use crate::fuse_adapter::dispatch::{Call, Core};
use crate::fuse_adapter::mounting::abilities::Abilities;
use crate::fuse_adapter::mounting::unmounting::bounded_for_unmount;
use crate::fuse_adapter::replies::{
    checked, refusal_of, reply_cached, reply_data, reply_empty, reply_made, reply_xattr,
};
use crate::fuse_adapter::snapshots::snapshot_names::check_is_live;

impl FuseAdapter {
    pub(crate) fn init(&mut self, config: &mut KernelConfig) -> io::Result<()> {
        self.abilities = Abilities::negotiate(config, self.maps_ids)?;
        if self.refuses_handles {
            crate::fuse_adapter::mounting::abilities::refuse_file_handles(config)?;
        }
        self.kernel.agreement.get_or_init(|| self.abilities.agreement);
        self.kernel.skips_locks.store(self.abilities.skips_locks, Ordering::Relaxed);
        if self.abilities.expires_names {
            self.kernel.can_forget_names();
        }
        Ok(())
    }

    pub(crate) fn forget(&self, inode: InodeId, lookups: u64) {
        self.kernel.moved.forgotten(inode, lookups);
        self.kernel.recent_replies.forget(inode);
        self.kernel.sizes.prune(inode, true, || self.core().is_open(inode));
        self.core().cache.kernel_forgot(inode);
    }

    pub(crate) fn lookup(&self, call: Call, parent: INodeNo, child: &OsStr, reply: ReplyEntry) {
        if child == "." || child == ".." {
            return self.look_up_handle(call, parent, child, reply);
        }
        let (parent, child, thread) = (inode(parent), checked!(name(child), reply), call.thread);
        let (moment, is_repeated) = (self.kernel.moment(), self.core().cache.repeated_calls().is_expected(thread));
        let lookup = self.kernel.found.begin(thread, (parent, child.clone()), call.begun);
        if !is_repeated
            && let Some(cached) = self.core().cache.cached_name(parent, &child)
            && cached.attributes.is_none_or(|found| self.kernel.rival(&lookup, &found).is_none())
        {
            call.served(cached.attributes.is_some());
            return reply_cached(reply, &self.kernel, (parent, &child), &cached, (call.begun, moment, thread));
        }
        let (caller, ttls, kernel, asked) = (call.caller, self.cache_ttls(), self.kernel.clone(), lookup.clone());
        let work = move |core: Core| {
            let (wanted, kernel, lookup) = (child.clone(), kernel.clone(), asked.clone());
            async move {
                let found = match is_repeated {
                    true => core.handles.look_up_and_keep(caller, thread, (parent, wanted)).await?,
                    false => core.lookups.lookup(caller, parent, wanted).await?,
                };
                match kernel.rival(&lookup, &found) {
                    Some(rival) => Box::pin(settle((&core, &kernel), caller, &lookup, found, rival)).await,
                    None => Ok(Answer::Found(found)),
                }
            }
        };
        let waits = (thread == 0).then(|| self.kernel.found.unseen.waits(call.begun));
        self.query(call, work, move |result| {
            reply_settled(reply, &ttls, &lookup, result);
            drop(waits);
        });
    }

    pub(crate) fn readlink(&self, call: Call, ino: INodeNo, reply: ReplyData) {
        let caller = call.caller;
        let work = move |core: Core| async move { core.lookups.read_link(caller, inode(ino)).await };
        self.query(call, work, |result| reply_data(reply, result));
    }

    pub(crate) fn unlink(&self, mut call: Call, parent: INodeNo, child: &OsStr, reply: ReplyEmpty) {
        let (caller, child) = (self.identify(&mut call), checked!(name(child), reply));
        let work = async move |core: Core| core.names.unlink(caller, inode(parent), child).await;
        self.perform(call, work, |result| reply_empty(reply, result));
    }

    pub(crate) fn rmdir(&self, mut call: Call, parent: INodeNo, child: &OsStr, reply: ReplyEmpty) {
        let (caller, parent, child) = (self.identify(&mut call), inode(parent), checked!(name(child), reply));
        let (kernel, removed) = (self.kernel.clone(), child.clone());
        let work = async move |core: Core| {
            check_is_live(&core, caller, parent, &removed).await?;
            core.names.remove_directory(caller, parent, removed).await
        };
        self.perform(call, work, move |result| {
            if result.is_ok() {
                kernel.directories.forget(parent, &child);
            }
            reply_empty(reply, result);
        });
    }

    pub(crate) fn link(&self, call: Call, ino: INodeNo, newparent: INodeNo, newname: &OsStr, reply: ReplyEntry) {
        let (caller, parent, child) = (call.caller, inode(newparent), checked!(name(newname), reply));
        self.kernel.found.unseen.was_free(parent, call.begun);
        let (made, ttls) = (child.clone(), self.cache_ttls());
        let (setting, thread) = (self.begin_setting(inode(ino), false), call.thread);
        let work = async move |core: Core| {
            Ok(setting.take_turn(core.names.link(caller, inode(ino), parent, made).await?).await)
        };
        self.perform(call, work, move |result| {
            reply_made(reply, &ttls, parent, &child, result.map(|set| set.answer(thread)));
        });
    }

    pub(crate) fn opendir(&self, call: Call, ino: INodeNo, _flags: OpenFlags, reply: ReplyOpen) {
        let (directory, serving, request) = (inode(ino), self.serving.clone(), call.caller.request);
        let respond = move |result| match result {
            Ok(()) => {
                reply.opened(FileHandle(serving.core().directories.open_directory(directory)), FopenFlags::empty())
            }
            Err(errno) => reply.error(errno),
        };
        // The successor of a session that has ended would not learn of a new handle.
        let core = self.core();
        if core.cache.may_list(directory) && !core.has_lost_its_session() {
            return respond(Ok(()));
        }
        self.query(call, move |core| async move { core.directories.check_listing(request, directory).await }, respond);
    }

    pub(crate) fn readdir(&self, call: Call, _ino: INodeNo, fh: FileHandle, offset: u64, reply: ReplyDirectory) {
        let caller = call.caller;
        self.run_listing(call, reply, move |core, mut reply| async move {
            let listed = core.directories.list(caller, fh.0, offset, false, |entry| {
                let name = OsStr::from_bytes(entry.name);
                !reply.get().add(INodeNo(entry.inode.0), entry.cookie, file_type(entry.kind), name)
            });
            (listed.await, reply)
        });
    }

    pub(crate) fn fsyncdir(&self, call: Call, _ino: INodeNo, fh: FileHandle, _datasync: bool, reply: ReplyEmpty) {
        let (serving, caller) = (self.serving.clone(), call.caller);
        let respond = move |result| {
            reply_empty(reply, result);
            if result.is_err() {
                serving.core().writeback.note_reported_losses();
            }
        };
        let work = async move |admission: Admission| admission.sync_directory(caller, fh.0).await;
        self.run(call.on_runtime(), work, respond, drop);
    }

    pub(crate) fn syncfs(&self, call: Call, _ino: INodeNo, reply: ReplyEmpty) {
        let caller = call.caller;
        let work = move |admission: Admission| admission.sync_mount(caller);
        self.run(call.on_runtime(), work, move |result| reply_empty(reply, result), drop);
    }

    pub(crate) fn statfs(&self, mut call: Call, ino: INodeNo, reply: ReplyStatfs) {
        let Call { begun, caller, thread: pid, .. } = call;
        let (of, guard) = (reported_inode(inode(ino)), self.unmount_guard.clone());
        let stores_first = guard.applies(&self.core(), pid);
        let preparation = self.prepare_layer(call.task(), inode(ino));
        let (space, known) = (self.space.clone(), self.space.fresh(of, begun).filter(|_| !stores_first));
        call.is_counted = known.is_none();
        let work = async move |admission: Admission| {
            preparation.await;
            if let Some(known) = known {
                return Ok(known);
            } else if stores_first {
                guard.store(&admission.current(), pid).await?;
            }
            let asking = admission.repeat(move |core: Core| async move { core.lookups.space(caller, of).await });
            bounded_for_unmount(pid, "space", asking).await.inspect(|answer| space.answered(of, begun, *answer))
        };
        let guard = self.unmount_guard.clone();
        let respond = move |result| match result {
            Ok(answer) => reply_space(reply, answer),
            // EBUSY tells the helper program of `umount` that the pending changes could not be stored.
            Err(_) if stores_first && guard.is_keeping_busy() => reply.error(Errno::EBUSY),
            Err(errno) => reply.error(errno),
        };
        self.run(call, work, respond, drop);
    }

    pub(crate) fn setxattr(
        &self,
        mut call: Call,
        ino: INodeNo,
        set: (&OsStr, &[u8]),
        (flags, kill_sgid): (i32, bool),
        reply: ReplyEmpty,
    ) {
        let (key, value, mode) = (bytes(set.0), Bytes::copy_from_slice(set.1), checked!(xattr_mode(flags), reply));
        if let Some(kind) = AclKind::of_xattr(&key) {
            return self.set_acl(call, inode(ino), (kind, Some(value)), kill_sgid, reply);
        }
        let caller = self.identify(&mut call);
        // The client may not have seen the caller of the STATFS with which the mount of an overlay began.
        let kernel = self.upper_layers.notice(&key, &value).then(|| self.kernel.clone());
        let refusal = refusal_of(need_to_set_xattr(&key));
        let attempt = move |core: Core| {
            let (key, value) = (key.clone(), value.clone());
            async move { core.updates.set_xattr(caller, inode(ino), key, value, mode).await }
        };
        let work = move |admission: Admission| async move {
            if let Some(kernel) = kernel {
                kernel.invalidate_all_names().await;
            }
            admission.repeat(attempt).await.map_err(refusal)
        };
        self.run(call, work, |result| reply_empty(reply, result), drop);
    }

    pub(crate) fn getxattr(&self, call: Call, ino: INodeNo, key: &OsStr, size: u32, reply: ReplyXattr) {
        let (caller, key) = (call.caller, bytes(key));
        let (acl, ttls) = (AclKind::of_xattr(&key).map(|_| key.clone()), self.cache_ttls());
        let work = move |core: Core| {
            let key = key.clone();
            async move { core.lookups.xattr(caller, inode(ino), key).await }
        };
        self.query(call, work, move |result| {
            match (acl, &result) {
                (Some(name), Ok(value)) => ttls.acl(inode(ino), &name, Some(value)),
                (Some(name), Err(errno)) if *errno == Errno::ENODATA => ttls.acl(inode(ino), &name, None),
                // After any other error, the client need not invalidate the ACL, because the kernel does not cache such
                // errors.
                (Some(_), Err(_)) | (None, _) => {}
            }
            reply_xattr(reply, size, result);
        });
    }

    pub(crate) fn listxattr(&self, mut call: Call, ino: INodeNo, size: u32, reply: ReplyXattr) {
        let caller = self.identify(&mut call);
        // As on local Linux file systems, only root sees the attributes in the `trusted` namespace.
        let work = move |core: Core| async move { core.lookups.xattr_names(caller, inode(ino), caller.uid == 0).await };
        self.query(call, work, move |result| reply_xattr(reply, size, result));
    }

    pub(crate) fn removexattr(&self, mut call: Call, ino: INodeNo, key: &OsStr, reply: ReplyEmpty) {
        if let Some(kind) = AclKind::of_xattr(key.as_bytes()) {
            return self.set_acl(call, inode(ino), (kind, None), false, reply);
        }
        let (caller, key) = (self.identify(&mut call), bytes(key));
        let refusal = refusal_of(need_to_remove_xattr(&key));
        let work = async move |core: Core| core.updates.remove_xattr(caller, inode(ino), key).await.map_err(refusal);
        self.perform(call, work, |result| reply_empty(reply, result));
    }
}
