//! Handles requests that create an inode: MKNOD, MKDIR and SYMLINK, and also CREATE and TMPFILE, which open the new
//! file.

use std::ffi::OsStr;
use std::time::Duration;

use cairn_client::cluster::ClientError;
use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::{Attributes, NewNode};
use fuser::{FileHandle, Generation, INodeNo, ReplyCreate, ReplyEntry};

use crate::fuse_adapter::FuseAdapter;
use crate::fuse_adapter::convert::{file_attr, inode, name, open_options};
use crate::fuse_adapter::replies::{checked, reply_made};
use cairn_client::filesystem::Caller;

/// A directory and a name in it, as the kernel sends them.
type Place<'a> = (INodeNo, &'a OsStr);

impl FuseAdapter {
    /// Handles MKNOD, MKDIR and SYMLINK.
    pub(crate) fn make(
        &self,
        operation: &'static str,
        caller: Caller,
        (parent, child): Place<'_>,
        node: NewNode,
        mode: u32,
        reply: ReplyEntry,
    ) {
        let serving = self.serving.clone();
        let (parent, child) = (inode(parent), checked!(name(child), reply));
        let (made, ttls) = (child.clone(), self.cache_ttls());
        let work = async move { serving.ready().await?.make_node(caller, parent, made, node, mode).await };
        self.run(operation, caller.request, work, move |result| reply_made(reply, &ttls, parent, &child, result));
    }

    /// Handles CREATE.
    pub(crate) fn make_file(&self, caller: Caller, place: Place<'_>, mode: u32, flags: i32, reply: ReplyCreate) {
        let (serving, options) = (self.serving.clone(), open_options(flags));
        let (parent, child) = (inode(place.0), checked!(name(place.1), reply));
        let place = Some((parent, child.clone()));
        let work = async move { serving.ready().await?.create(caller, parent, child, mode, options).await };
        self.make_and_open("create", caller, place, work, reply);
    }

    /// Handles TMPFILE.
    pub(crate) fn make_unnamed(&self, caller: Caller, parent: INodeNo, mode: u32, flags: i32, reply: ReplyCreate) {
        let (serving, options) = (self.serving.clone(), open_options(flags));
        let work = async move { serving.ready().await?.create_unnamed(caller, inode(parent), mode, options).await };
        self.make_and_open("tmpfile", caller, None, work, reply);
    }

    /// `work` returns the attributes of the file and the number of its handle.
    fn make_and_open(
        &self,
        operation: &'static str,
        caller: Caller,
        place: Option<(InodeId, Name)>,
        work: impl Future<Output = Result<(Attributes, u64), ClientError>> + Send + 'static,
        reply: ReplyCreate,
    ) {
        let (serving, closing, abilities) = (self.serving.clone(), self.serving.clone(), self.abilities);
        let work = async move {
            let filesystem = serving.ready().await?;
            let (attributes, number) = work.await?;
            let handle = filesystem.handle(number)?;
            Ok((attributes, number, abilities.fopen_flags(&handle)))
        };
        let kernel = self.kernel.clone();
        let reply = move |result| match result {
            Ok((attributes, number, flags)) => {
                if let Some((parent, name)) = &place {
                    kernel.take_name((*parent, name));
                }
                // The TTL is zero, because this reply has one TTL for both the entry and the attributes, and the
                // attributes must not be cached.
                reply.created(&Duration::ZERO, &file_attr(&attributes), Generation(0), FileHandle(number), flags);
            }
            Err(errno) => reply.error(errno),
        };
        let close = move |(_, number, _)| async move { closing.release(number) };
        self.run_or_undo(operation, caller.request, work, reply, close);
    }
}
