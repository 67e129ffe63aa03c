//! The private directory in which missing names are built. It lies beside them, so that the same quotas and the same
//! storage class apply. Restores of different names share it, and each removes what others have left for its names.

use std::collections::HashSet;

use bytes::Bytes;
use cairn_client::api::{Call, Client};
use cairn_client::cluster::ClientError;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Attributes, NewNode, NodeKind, RenameMode};
use cairn_proto::tunables::tunables;

use super::contents::look_up;
use crate::error::{Error, Result};
use crate::file_writer::CHANGING;
use crate::target::PRIVATE_DIRECTORY;
use crate::window::for_all;

/// The name of the directory. Removals below it bypass the trash.
pub(crate) const STAGING: &str = ".cairn-restoring";

/// One run's use of the staging directories.
#[derive(Clone)]
pub(super) struct Staging {
    pub(super) client: Client,
    /// The end of the temporary names of this run.
    suffix: String,
}

fn own_name() -> Name {
    Name::new(STAGING).expect("the constant is a valid name")
}

fn prefix(name: &Name) -> String {
    blake3::hash(name.as_bytes()).to_hex().to_string()
}

fn is_private(found: &Attributes) -> bool {
    found.kind == NodeKind::Directory && found.uid == 0 && found.mode & 0o077 == 0
}

impl Staging {
    pub(super) fn new(client: &Client) -> Self {
        Self { client: client.clone(), suffix: format!("-{:x}", RequestId::random().0) }
    }

    pub(super) fn bounded<T: Send + 'static>(&self, call: Call<T>) -> Call<T> {
        self.client.within_timeout(CHANGING, call)
    }

    /// Returns a temporary name for something that belongs to a missing name. Each `number` gives another one.
    pub(super) fn name_for(&self, missing: &Name, number: u64) -> Name {
        self.name_with(&prefix(missing), number)
    }

    fn name_with(&self, prefix: &str, number: u64) -> Name {
        Name::new(format!("{prefix}-{number}{}", self.suffix)).expect("digits and dashes form a valid name")
    }

    /// Returns the staging directory of `parent`, and creates it if necessary. `path` is for an error message.
    pub(super) async fn open(self, parent: InodeId, path: String) -> Result<Attributes> {
        match self.bounded(self.client.make_node(parent, own_name(), NewNode::Directory, PRIVATE_DIRECTORY)).await {
            Err(ClientError::Fs(FsError::Exists)) => {
                let found = look_up(self.client, parent, own_name()).await?.ok_or(Error::TrashChanged)?;
                if is_private(&found) { Ok(found) } else { Err(Error::StagingTaken { path }) }
            }
            made => made.map_err(|cause| Error::Destination { path: Some(path), cause }),
        }
    }

    /// Removes what this run has left, what any run has left for these names, and the directory if it is then empty.
    pub(super) async fn clear(self, parent: InodeId, names: Vec<Name>) -> Result<()> {
        let client = &self.client;
        let found = match self.bounded(client.lookup(parent, own_name())).await {
            Ok(found) if is_private(&found) => found.inode,
            Ok(_) | Err(ClientError::Fs(FsError::NotFound | FsError::Stale)) => return Ok(()),
            Err(error) => return Err(error.into()),
        };
        let prefixes: HashSet<String> = names.iter().map(prefix).collect();
        let mut leftovers = Vec::new();
        for (mut name, attributes) in self.entries(found).await? {
            let text = String::from_utf8_lossy(name.as_bytes()).into_owned();
            if !text.ends_with(&self.suffix) {
                let Some(prefix) = prefixes.get(text.split('-').next().unwrap_or_default()) else { continue };
                // The other run may still be working. Without its name, it cannot publish a half-removed tree.
                if attributes.kind == NodeKind::Directory {
                    let taken = self.name_with(prefix, attributes.inode.0);
                    self.bounded(client.rename((found, name), (found, taken.clone()), RenameMode::NoReplace)).await?;
                    self.bounded(client.sync()).await?;
                    name = taken;
                }
            }
            leftovers.push((name, attributes));
        }
        self.remove_trees(found, leftovers).await?;
        match self.bounded(client.remove_directory(parent, own_name())).await {
            // In an append-only parent, the empty directory has to stay.
            Err(ClientError::Fs(FsError::NotEmpty | FsError::NotFound | FsError::NotPermitted)) => Ok(()),
            removed => Ok(removed?),
        }
    }

    async fn entries(&self, directory: InodeId) -> Result<Vec<(Name, Attributes)>> {
        let mut all = Vec::<(Name, Attributes)>::new();
        loop {
            let from = Bytes::from(all.last().map(|(name, _)| [name.as_bytes(), b"\0"].concat()).unwrap_or_default());
            let limit = tunables().first_page_entries as usize;
            let (page, is_last) = self.bounded(self.client.scan(directory, from, limit)).await?;
            all.extend(page.into_iter().map(|entry| (entry.name, entry.attributes)));
            if is_last {
                return Ok(all);
            }
        }
    }

    async fn remove_trees(&self, mut parent: InodeId, mut entries: Vec<(Name, Attributes)>) -> Result<()> {
        let (mut directories, mut pending) = (Vec::new(), Vec::new());
        loop {
            let mut files = Vec::new();
            for (name, attributes) in entries {
                if attributes.kind == NodeKind::Directory {
                    directories.push((parent, name));
                    pending.push(attributes.inode);
                } else {
                    files.push(name);
                }
            }
            for_all(files, |name| {
                let removal = self.bounded(self.client.unlink(parent, name));
                async move { Ok(removal.await?) }
            })
            .await?;
            let Some(next) = pending.pop() else { break };
            (parent, entries) = (next, self.entries(next).await?);
        }
        while let Some((parent, name)) = directories.pop() {
            self.bounded(self.client.remove_directory(parent, name)).await?;
        }
        Ok(())
    }
}
