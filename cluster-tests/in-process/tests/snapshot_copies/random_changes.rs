//! Makes random changes of every kind in some directories. Few names are used, so that they are often reused.

use crate::memory_cluster::{caller, read_write};
use bytes::Bytes;
use cairn_client::cluster::ClientError;
use cairn_client::filesystem::{Caller, Filesystem};
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::posix_acl::AclKind;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{
    AllocateMode, AttributeChanges, NewNode, NodeKind, RenameMode, TimeChange, XattrMode,
};
use rand::RngExt;
use rand::rngs::StdRng;

use super::site::{acl, data};

const NAMES: [&[u8]; 6] = [b"a", b"ab", b"c", b"\xff\n\\", b".snapshots", &[b'x'; 255]];

pub(super) struct RandomChanges {
    pub(super) rng: StdRng,
    /// The directories in which changes are made.
    pub(super) directories: Vec<InodeId>,
}

impl RandomChanges {
    pub(super) async fn make(&mut self, core: &Filesystem, count: usize) {
        let mut made = 0;
        while made < count {
            match self.make_one(core).await {
                Ok(()) => made += 1,
                Err(ClientError::Fs(_)) => {}
                Err(error) => panic!("{error}"),
            }
        }
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.rng.random_range(0..choices.len())].clone()
    }

    fn place(&mut self) -> (InodeId, Name) {
        (self.pick(&self.directories.clone()), Name::new(self.pick(&NAMES)).expect("a name"))
    }

    async fn make_one(&mut self, core: &Filesystem) -> Result<(), ClientError> {
        let ((parent, name), other) = (self.place(), self.place());
        let Ok(found) = core.lookups.lookup(caller(), parent, name.clone()).await else {
            // Most places are free, and there must be more changes than new files.
            return if self.rng.random_bool(0.3) { self.create(core, parent, name).await } else { Err(NOTHING) };
        };
        let (inode, mut changes) = (found.inode, AttributeChanges::default());
        match self.rng.random_range(0..20) {
            0..4 => {
                let mode = self.pick(&[RenameMode::Replace, RenameMode::Exchange]);
                return core.names.rename(caller(), (parent, name), other, mode).await;
            }
            4..6 => return core.names.link(caller(), inode, other.0, other.1).await.map(drop),
            6..8 if found.kind == NodeKind::Directory => {
                return core.names.remove_directory(caller(), parent, name).await;
            }
            6..8 => return core.names.unlink(caller(), parent, name).await,
            8 | 9 => {
                let name = Bytes::from(self.pick(&["user.a", "trusted.b", "security.capability"]));
                return match self.rng.random_bool(0.6) {
                    true => {
                        core.updates.set_xattr(caller(), inode, name, data(self.rng.random(), 20), XattrMode::Any).await
                    }
                    false => core.updates.remove_xattr(caller(), inode, name).await,
                };
            }
            10 | 11 => {
                let (kind, list) = (self.pick(&AclKind::ALL), self.pick(&[None, Some(acl(1)), Some(acl(2))]));
                return core.updates.set_acl(caller(), inode, kind, list, false).await;
            }
            12 if found.kind != NodeKind::Symlink => changes.mode = Some(self.rng.random_range(0..0o10000)),
            13 => (changes.uid, changes.gid) = (Some(self.rng.random_range(0..3)), Some(self.rng.random_range(0..3))),
            14 => changes.mtime = Some(TimeChange::At(Timestamp { seconds: self.pick(&[-5, 7, 1 << 33]), nanos: 9 })),
            _ if found.kind == NodeKind::File => {
                self.change_data(core, inode).await?;
                // Only the data shows this change.
                changes.mtime = self.rng.random_bool(0.3).then_some(TimeChange::At(found.mtime));
            }
            _ => return Err(NOTHING),
        }
        core.updates.set_attributes(caller(), inode, changes).await.map(drop)
    }

    async fn create(&mut self, core: &Filesystem, parent: InodeId, name: Name) -> Result<(), ClientError> {
        let node = match self.rng.random_range(0..16) {
            0..6 => NewNode::File,
            6..11 => NewNode::Directory,
            11 => NewNode::Symlink(Bytes::from_static(b"../\xfe")),
            12 => NewNode::Fifo,
            13 => NewNode::Socket,
            14 => NewNode::CharDevice(0x103),
            _ => NewNode::BlockDevice(0x801),
        };
        let owner = Caller { uid: self.rng.random_range(0..3), gid: self.rng.random_range(0..3), ..caller() };
        let made = core.names.make_node(owner, parent, name, node, self.pick(&[0o644, 0o6755, 0o1777, 0])).await?;
        match made.kind {
            NodeKind::Directory => self.directories.push(made.inode),
            NodeKind::File => self.change_data(core, made.inode).await?,
            _ => {}
        }
        Ok(())
    }

    async fn change_data(&mut self, core: &Filesystem, inode: InodeId) -> Result<(), ClientError> {
        let handle = core.handles.open(caller(), inode, read_write()).await?;
        let (file, scale) = (core.handles.handle(handle)?, self.pick(&[10, 3000, 40_000]));
        for _ in 0..self.rng.random_range(1..4) {
            let (anywhere, length) = (self.rng.random_range(0..scale), self.rng.random_range(1..scale));
            let offset = self.pick(&[0, anywhere, anywhere]);
            match self.rng.random_range(0..8) {
                0 => {
                    let changes = AttributeChanges { size: Some(offset), ..AttributeChanges::default() };
                    core.updates.set_attributes(caller(), inode, changes).await?;
                }
                1 | 2 => {
                    let mode = self.pick(&[AllocateMode::Punch, AllocateMode::Fill, AllocateMode::Zero]);
                    core.updates.allocate(caller(), &file, (offset, length), mode, false).await?;
                }
                _ => drop(core.writer.write(caller(), &file, offset, data(self.rng.random(), length as usize)).await?),
            }
        }
        drop(file);
        core.handles.release(handle);
        Ok(())
    }
}

const NOTHING: ClientError = ClientError::Fs(FsError::Invalid);
