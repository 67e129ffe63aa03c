//! Remembers which kinds of extended attributes the recently seen inodes of snapshots have. The kernel asks for the ACL
//! of almost every inode, and most inodes have none. This module performs no I/O.

use std::collections::{HashMap, VecDeque};

use cairn_proto::ids::{InodeId, SnapshotId};
use cairn_proto::protocol::metadata::{Attributes, XattrPresence};
use cairn_proto::tunables::tunables;

/// A bounded cache that evicts its oldest entry first. Its entries never become wrong.
#[derive(Debug, Default)]
pub(super) struct XattrKinds {
    kinds: HashMap<(SnapshotId, InodeId), XattrPresence>,
    in_order: VecDeque<(SnapshotId, InodeId)>,
}

impl XattrKinds {
    pub(super) fn insert(&mut self, snapshot: SnapshotId, attributes: &Attributes) {
        let key = (snapshot, attributes.inode);
        if self.kinds.insert(key, attributes.xattrs).is_none() {
            self.in_order.push_back(key);
        }
        if self.in_order.len() > tunables().snapshot_inodes
            && let Some(oldest) = self.in_order.pop_front()
        {
            self.kinds.remove(&oldest);
        }
    }

    pub(super) fn get(&self, snapshot: SnapshotId, inode: InodeId) -> Option<XattrPresence> {
        self.kinds.get(&(snapshot, inode)).copied()
    }
}
