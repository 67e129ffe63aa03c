//! Handles requests that create an inode: MKNOD, MKDIR and SYMLINK, and also CREATE and TMPFILE, which open the new
//! file.

use std::ffi::OsStr;
use std::time::Duration;

use cairn_client::cluster::ClientError;
use cairn_client::filesystem::CallerGroups;
use cairn_client::lifecycle::request::Admission;
use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::{Attributes, NewNode};
use fuser::{FileHandle, Generation, INodeNo, Mode, OpenFlags, ReplyCreate, ReplyEntry};

use crate::fuse_adapter::FuseAdapter;
use crate::fuse_adapter::caches::sizes::Opened;
use crate::fuse_adapter::callers::caller_groups::groups_of;
use crate::fuse_adapter::convert::{file_attr, inode, mode_bits, name, open_options};
use crate::fuse_adapter::dispatch::{Call, Core, opened};
use crate::fuse_adapter::replies::{checked, reply_made};

/// A directory and a name in it, as the kernel sends them.
type Place<'a> = (INodeNo, &'a OsStr);

impl FuseAdapter {
    /// Handles MKNOD, MKDIR and SYMLINK.
    pub(crate) fn make(&self, call: Call, (parent, child): Place<'_>, node: NewNode, mode: Mode, reply: ReplyEntry) {
        let (caller, parent, child) = (call.caller, inode(parent), checked!(name(child), reply));
        let (made, ttls) = (child.clone(), self.cache_ttls());
        let work = async move |core: Core| core.names.make_node(caller, parent, made, node, mode_bits(mode)).await;
        self.perform(call, work, move |result| reply_made(reply, &ttls, parent, &child, result));
    }

    /// Handles CREATE.
    pub(crate) fn make_file(
        &self,
        call: Call,
        (parent, child): Place<'_>,
        mode: Mode,
        flags: OpenFlags,
        reply: ReplyCreate,
    ) {
        let (caller, parent, child) = (call.caller, inode(parent), checked!(name(child), reply));
        let (place, options) = (Some((parent, child.clone())), open_options(flags));
        let (thread, task, maps_ids) = (call.thread, call.task(), self.maps_ids);
        let work = async move |core: Core| {
            let groups = match core.cache.repeated_calls().is_expected(thread) {
                false => None,
                // The client does not know how a mount maps the caller's groups.
                true if maps_ids => Some(CallerGroups::default()),
                true => Some(groups_of(task).await),
            };
            core.handles.create_with(caller, groups, (parent, child), mode_bits(mode), options).await
        };
        self.make_and_open(call, place, work, reply);
    }

    /// Handles TMPFILE.
    pub(crate) fn make_unnamed(&self, call: Call, parent: INodeNo, mode: Mode, flags: OpenFlags, reply: ReplyCreate) {
        let (caller, options) = (call.caller, open_options(flags));
        let work =
            async move |core: Core| core.handles.create_unnamed(caller, inode(parent), mode_bits(mode), options).await;
        self.make_and_open(call, None, work, reply);
    }

    /// `work` returns the attributes of the file and the number of its handle.
    fn make_and_open<F: Future<Output = Result<(Attributes, u64), ClientError>> + Send>(
        &self,
        call: Call,
        place: Option<(InodeId, Name)>,
        work: impl FnOnce(Core) -> F + Clone + Send + 'static,
        reply: ReplyCreate,
    ) {
        let (serving, abilities) = (self.serving.clone(), self.abilities);
        let attempt = move |core: Core| {
            let work = work.clone();
            async move {
                let (attributes, number) = work(core.clone()).await?;
                opened(&core, number).map(|handle| (attributes, number, abilities.fopen_flags(&handle)))
            }
        };
        let work = move |admission: Admission| async move { admission.repeat(attempt).await };
        let kernel = self.kernel.clone();
        let reply = move |result| match result {
            Ok((attributes, number, flags)) => {
                kernel.sizes.opened(&attributes, Opened::Created, false);
                if let Some((parent, name)) = &place {
                    kernel.take_name((*parent, name));
                }
                // The TTL is zero, because this reply has one TTL for both the entry and the attributes, and the
                // attributes must not be cached.
                reply.created(&Duration::ZERO, &file_attr(&attributes), Generation(0), FileHandle(number), flags);
            }
            Err(errno) => reply.error(errno),
        };
        self.run(call, work, reply, move |(_, number, _)| serving.release(number));
    }
}
