//! The extended attributes in the `user.` namespace that the adapter serves itself. They are not listed, and they
//! cannot be changed.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use bytes::Bytes;
use cairn_client::xattrs::cache_attributes;
use cairn_proto::ids::InodeId;
use fuser::{Errno, INodeNo, ReplyEmpty, ReplyXattr};

use super::{locations, no_replace};
use crate::fuse_adapter::FuseAdapter;
use crate::fuse_adapter::dispatch::{Call, Core};
use crate::fuse_adapter::replies::{reply_empty, reply_xattr};

/// The attribute whose removal clears the losses of the mount. The kernel allows that only with CAP_SYS_ADMIN.
pub const LOSSES: &str = "trusted.cairn.losses";
/// The attribute that lists what stops its reader on the mount. Every file and directory has it.
pub const STOPS: &str = "user.cairn.stops";

/// Returns whether the name belongs to a virtual attribute.
pub(crate) fn is_virtual(name: &OsStr) -> bool {
    let name = name.as_bytes();
    name == no_replace::NAME
        || name == STOPS.as_bytes()
        || name.starts_with(locations::PREFIX)
        || name.starts_with(cache_attributes::PREFIX.as_bytes())
}

impl FuseAdapter {
    /// Handles the removal of [`LOSSES`].
    pub(crate) fn clear_losses(&self, call: Call, reply: ReplyEmpty) {
        let work = async |core: Core| {
            core.gate.clear_losses();
            Ok(())
        };
        self.perform(call, work, |result| reply_empty(reply, result));
    }

    /// Handles GETXATTR for a name for which [`is_virtual`] holds.
    pub(crate) fn virtual_xattr(&self, mut call: Call, ino: INodeNo, name: &OsStr, size: u32, reply: ReplyXattr) {
        if name == STOPS {
            let viewer = self.identify(&mut call).user();
            let work = async move |core: Core| Ok(Bytes::from(core.stops.listing(viewer).await));
            return self.perform(call.on_runtime(), work, move |result| reply_xattr(reply, size, result));
        }
        if let Some(rest) = name.as_bytes().strip_prefix(cache_attributes::PREFIX.as_bytes()) {
            return self.cache_attribute(call, InodeId(ino.0), rest, size, reply);
        }
        match name.as_bytes().strip_prefix(locations::PREFIX) {
            Some(offset) => self.show_locations(call, InodeId(ino.0), offset, size, reply),
            None if self.no_replace.add(call.thread) => reply_xattr(reply, size, Ok(Bytes::from_static(b"1"))),
            None => reply.error(Errno::EOPNOTSUPP),
        }
    }
}
