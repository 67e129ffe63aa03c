//! Handles requests that create an inode: MKNOD, MKDIR and SYMLINK, and also CREATE and TMPFILE, which open the new
//! file.

use std::ffi::OsStr;
use std::time::Duration;

use cairn_client::cluster::ClientError;
use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::{Attributes, NewNode};
use fuser::{FileHandle, Generation, INodeNo, ReplyCreate, ReplyEntry};

use super::FuseAdapter;
use super::convert::{file_attr, inode, name};
use super::replies::{checked, reply_made};
use cairn_client::filesystem::Caller;

impl FuseAdapter {
    #[expect(clippy::too_many_arguments, reason = "the kernel's request, taken apart")]
    pub(super) fn make(
        &self,
        operation: &'static str,
        caller: Caller,
        parent: INodeNo,
        child: &OsStr,
        node: NewNode,
        mode: u32,
        reply: ReplyEntry,
    ) {
        let serving = self.serving.clone();
        let (parent, child) = (inode(parent), checked!(name(child), reply));
        let (made, ttls) = (child.clone(), self.cache_ttls());
        let work = async move { serving.ready().await?.make_node(caller, parent, made, node, mode).await };
        self.run(operation, caller.request, work, move |result| {
            reply_made(reply, &ttls, parent, &child, result);
        });
    }

    /// Handles CREATE and TMPFILE. `work` returns the attributes of the file and the number of its handle.
    pub(super) fn make_and_open(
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
                    kernel.name_replaced((*parent, name));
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
