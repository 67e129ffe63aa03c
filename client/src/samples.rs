//! Sample values for the unit tests of this crate.

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{DataVersion, InodeId};
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::{Attributes, NodeKind, XattrPresence};

pub(crate) fn name(text: impl ToString) -> Name {
    Name::new(text.to_string().into_bytes()).unwrap()
}

/// Returns the attributes of an empty inode that belongs to root, with mode 0755 and all times at `time`.
pub(crate) fn attributes_at(inode: InodeId, kind: NodeKind, time: Timestamp) -> Attributes {
    Attributes {
        inode,
        kind,
        mode: 0o755,
        links: 1,
        uid: 0,
        gid: 0,
        device: 0,
        size: 0,
        allocated: 0,
        data_version: DataVersion(0),
        xattrs: XattrPresence::default(),
        atime: time,
        mtime: time,
        ctime: time,
        btime: time,
    }
}
