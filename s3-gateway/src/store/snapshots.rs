//! Presents the snapshots of a directory below its entry `.snapshots`, as a mount does. The inodes there have a tag in
//! the upper bits of their numbers. The cluster knows no such number, so no call on it can reach a live file.

use bytes::Bytes;
use cairn_client::api::Client;
use cairn_client::cluster::ClientError;
use cairn_proto::ids::{InodeId, SnapshotId};
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Attributes, Query, XattrPresence};
use cairn_proto::protocol::publication::{ScannedEntry, ScannedName};
use cairn_proto::typed;
use parking_lot::Mutex;

type Result<T> = std::result::Result<T, ClientError>;

/// The number of bits in the inode numbers of the cluster.
const TAG_SHIFT: u32 = 48;
/// The tag of a `.snapshots` directory. The lower bits are the number of its parent.
const INDEX_TAG: u64 = u64::MAX >> TAG_SHIFT;

/// Returns the number that the cluster uses for an inode.
pub(super) fn untagged(inode: InodeId) -> InodeId {
    InodeId(inode.0 & ((1 << TAG_SHIFT) - 1))
}

fn tagged(tag: u64, attributes: Attributes) -> Attributes {
    Attributes { inode: InodeId(tag << TAG_SHIFT | attributes.inode.0), ..attributes }
}

/// What a tagged number stands for.
#[derive(Clone, Copy)]
pub(super) enum Place {
    /// The `.snapshots` directory of this live directory.
    Index(InodeId),
    /// An inode of a snapshot.
    Within(SnapshotId, InodeId),
}

/// The snapshots as one request sees them.
pub(super) struct Snapshots {
    client: Client,
    /// The snapshots with the tags 1, 2 and so on.
    entered: Mutex<Vec<SnapshotId>>,
}

impl Snapshots {
    pub(super) fn new(client: Client) -> Self {
        Self { client, entered: Mutex::default() }
    }

    /// Returns `None` for a live inode.
    pub(super) fn place(&self, inode: InodeId) -> Option<Place> {
        match inode.0 >> TAG_SHIFT {
            0 => None,
            INDEX_TAG => Some(Place::Index(untagged(inode))),
            tag => self.entered.lock().get(tag as usize - 1).map(|snapshot| Place::Within(*snapshot, untagged(inode))),
        }
    }

    fn enter(&self, snapshot: SnapshotId, attributes: Attributes) -> Result<Attributes> {
        let mut entered = self.entered.lock();
        let index = entered.iter().position(|known| *known == snapshot).unwrap_or(entered.len());
        if index as u64 + 1 == INDEX_TAG {
            return Err(FsError::Range.into());
        }
        if index == entered.len() {
            entered.push(snapshot);
        }
        Ok(tagged(index as u64 + 1, attributes))
    }

    /// A `.snapshots` directory exists only while it has entries.
    pub(super) async fn attributes(&self, place: Place) -> Result<Attributes> {
        match place {
            Place::Index(directory) => {
                let newest = self.client.snapshots(directory).await?.pop().ok_or(FsError::NotFound)?;
                let (inode, mode, xattrs) = (directory, 0o555, XattrPresence::default());
                Ok(tagged(INDEX_TAG, Attributes { inode, mode, xattrs, btime: newest.created, ..newest.root }))
            }
            Place::Within(snapshot, inode) => {
                let query = typed!(Query::Attributes { inode });
                self.enter(snapshot, self.client.query(Some(snapshot), query).await?)
            }
        }
    }

    pub(super) async fn lookup(&self, parent: Place, name: Name) -> Result<Attributes> {
        match parent {
            Place::Index(directory) => {
                let all = self.client.snapshots(directory).await?;
                let found = all.into_iter().find(|snapshot| snapshot.name == name).ok_or(FsError::NotFound)?;
                self.enter(found.id, found.root)
            }
            Place::Within(snapshot, parent) => {
                let query = typed!(Query::Lookup { parent, name });
                self.enter(snapshot, self.client.query(Some(snapshot), query).await?)
            }
        }
    }

    pub(super) async fn xattr(&self, place: Place, name: &[u8]) -> Result<Bytes> {
        let Place::Within(snapshot, inode) = place else { return Err(FsError::NoAttribute.into()) };
        let query = typed!(Query::Xattr { inode, name: Bytes::copy_from_slice(name) });
        self.client.query(Some(snapshot), query).await
    }

    /// Works like [`Client::scan`].
    pub(super) async fn scan(&self, place: Place, from: Bytes, limit: usize) -> Result<(Vec<ScannedEntry>, bool)> {
        let mut entries = Vec::new();
        match place {
            Place::Index(directory) => {
                let mut rest = self.client.snapshots(directory).await?;
                rest.retain(|snapshot| *snapshot.name.as_bytes() >= *from);
                rest.sort_by(|one, other| one.name.as_bytes().cmp(other.name.as_bytes()));
                let is_last = rest.len() <= limit;
                for snapshot in rest.into_iter().take(limit) {
                    let attributes = self.enter(snapshot.id, snapshot.root)?;
                    entries.push(ScannedEntry { name: snapshot.name, attributes, label: Bytes::new() });
                }
                Ok((entries, is_last))
            }
            Place::Within(snapshot, directory) => {
                let query = typed!(Query::Scan { directory, from, limit: limit as u32 });
                let (names, is_last) = self.client.query(Some(snapshot), query).await?;
                for ScannedName { name, state } in names {
                    let incomplete = || ClientError::Protocol { reason: "a snapshot's entry has no state".to_owned() };
                    let (attributes, label) = state.ok_or_else(incomplete)?;
                    entries.push(ScannedEntry { name, attributes: self.enter(snapshot, attributes)?, label });
                }
                Ok((entries, is_last))
            }
        }
    }
}
