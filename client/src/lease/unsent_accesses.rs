//! The access times that reads have updated and that have not been sent to the cluster yet. The client merges these
//! times into the attributes that it receives from the cluster. Updating an access time needs no lease and causes no
//! recall.

use std::collections::BTreeMap;

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::Attributes;

/// The unsent access time of each inode.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct UnsentAccesses {
    times: BTreeMap<InodeId, Timestamp>,
}

impl UnsentAccesses {
    /// Returns attributes from the cluster with the unsent access time applied.
    pub fn shown(&self, attributes: Attributes) -> Attributes {
        attributes.accessed(self.times.get(&attributes.inode).copied())
    }

    /// Returns whether an inode's access time is unsent or in flight.
    pub fn contains(&self, inode: InodeId) -> bool {
        self.times.contains_key(&inode)
    }

    /// Returns the number of inodes with an unsent access time.
    pub fn len(&self) -> usize {
        self.times.len()
    }

    /// Returns whether there is nothing to send.
    pub fn is_empty(&self) -> bool {
        self.times.is_empty()
    }

    /// Returns the next access times to send, for at most `limit` inodes.
    pub fn first(&self, limit: usize) -> Vec<(InodeId, Timestamp)> {
        self.times.iter().take(limit).map(|(inode, at)| (*inode, *at)).collect()
    }

    /// Removes access times that the cluster has stored. An entry stays if the inode has been read again since.
    pub fn sent(&mut self, sent: &[(InodeId, Timestamp)]) {
        for (inode, at) in sent {
            if self.times.get(inode) == Some(at) {
                self.times.remove(inode);
            }
        }
    }

    /// Records that a read has updated the access time.
    pub(super) fn note(&mut self, inode: InodeId, at: Timestamp) {
        self.times.insert(inode, at);
    }

    /// Discards the access time from earlier reads, because an application has set the access time explicitly.
    pub fn forget(&mut self, inode: InodeId) {
        self.times.remove(&inode);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_of_each_is_sent_once() {
        let at = |seconds| Timestamp { seconds, nanos: 0 };
        let mut accesses = UnsentAccesses::default();
        accesses.times.extend([(InodeId(1), at(1)), (InodeId(2), at(2)), (InodeId(3), at(3))]);
        accesses.forget(InodeId(3));
        assert_eq!(accesses.first(1), [(InodeId(1), at(1))]);
        let sending = accesses.first(9);
        accesses.times.insert(InodeId(2), at(7));
        accesses.sent(&sending);
        assert_eq!(accesses.first(9), [(InodeId(2), at(7))], "it was read again meanwhile");
        accesses.sent(&[(InodeId(2), at(7))]);
        assert!(accesses.is_empty());
    }
}
