//! A rollback creates a removed directory again under a new inode number. This module gives such a directory its
//! settings back, and reports what cannot return.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fmt::{self, Display, Formatter};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use async_trait::async_trait;
use cairn_client::api::{Resolved, View};
use cairn_client::cluster::ClientError;
use cairn_proto::ids::InodeId;
use cairn_proto::printable::Printable;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::NewNode;
use cairn_proto::protocol::restores::{Attachments, RestoreRequest};
use cairn_proto::tunables::tunables;
use cairn_proto::typed;
use cairn_runtime::boxed;

use crate::change::{Action, Change, Place, Sink};
use crate::directory::Directory;
use crate::error::{Error, Result};
use crate::tree::{Tree, no_directory};
use crate::window::for_all;

/// A directory that a rollback has created again, without something that stays with the original.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Incomplete {
    /// The path, relative to the directory that was rolled back.
    pub path: PathBuf,
    /// Whether the original has snapshots.
    pub snapshots: bool,
    /// Whether the original is the directory of a grant.
    pub grants: bool,
    /// Whether the original was a bucket.
    pub bucket: bool,
}

impl Display for Incomplete {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let missing = lost_parts(self.snapshots, self.grants, self.bucket);
        let path = self.path.to_string_lossy();
        write!(f, "{} has returned as a new directory, without {}", Printable(&path), missing.join(" and "))
    }
}

/// Names what stays with the old inode number of a directory, each with its remedy.
pub(crate) fn lost_parts(snapshots: bool, grants: bool, bucket: bool) -> Vec<&'static str> {
    let parts = [
        (snapshots, "its snapshots (`cairnctl snapshot list` shows their IDs for `snapshot clone --id`)"),
        (grants, "its grants (repeat `cairnctl grant add`)"),
        (bucket, "its bucket (add it again with `cairnctl s3 bucket add`)"),
    ];
    Vec::from_iter(parts.into_iter().filter_map(|(is_lost, text)| is_lost.then_some(text)))
}

/// The directories that a rollback has created, by the numbers of their originals.
#[derive(Default)]
pub(crate) struct Returning(Vec<InodeId>);

struct Watching<'a> {
    created: &'a mut Vec<InodeId>,
    sink: &'a mut dyn Sink,
}

#[async_trait]
impl Sink for Watching<'_> {
    async fn push(&mut self, change: Change) -> Result<()> {
        if matches!(change.action, Action::Create { node: NewNode::Directory, .. }) {
            self.created.push(change.inode);
        }
        self.sink.push(change).await
    }
}

impl Returning {
    /// Wraps the sink of a rollback.
    pub(crate) fn watching<'a>(&'a mut self, sink: &'a mut dyn Sink) -> impl Sink + 'a {
        Watching { created: &mut self.0, sink }
    }

    /// Completes a rollback to `wanted` whose changes have been applied. Does nothing below feature level 7.
    #[boxed]
    pub(crate) async fn restore(self, directory: &Directory, wanted: &Tree) -> Result<Vec<Incomplete>> {
        let pages = self.0.chunks(tunables().leases_per_message).map(<[InodeId]>::to_vec).collect();
        let found = for_all(pages, |page| attachments(wanted.clone(), page)).await?.concat();
        let mut places = HashMap::new();
        wanted.find_ancestors(found.iter().map(|one| one.directory).collect(), &mut places).await?;
        let restored = for_all(found, |one| {
            let path = path_of(one.directory, &places);
            restore_one(directory.clone(), wanted.clone(), one, path)
        });
        let mut incomplete = restored.await?;
        incomplete.retain(|one| one.snapshots || one.grants || one.bucket);
        incomplete.sort_by(|a, b| a.path.cmp(&b.path));
        Ok(incomplete)
    }
}

pub(crate) async fn attachments(tree: Tree, directories: Vec<InodeId>) -> Result<Vec<Attachments>> {
    let request = typed!(RestoreRequest::Attachments { snapshot: tree.snapshot, directories });
    match tree.client.restore("read the settings of directories", request).await {
        Err(error) if error.is_unsupported() || error == ClientError::Fs(FsError::NotSupported) => Ok(Vec::new()),
        found => found.map_err(Error::of_read),
    }
}

pub(crate) fn path_of(mut inode: InodeId, places: &HashMap<InodeId, Place>) -> PathBuf {
    let mut names = Vec::new();
    while let Some(place) = places.get(&inode) {
        names.push(OsStr::from_bytes(place.name.as_bytes()));
        inode = place.parent;
    }
    names.into_iter().rev().collect()
}

async fn restore_one(top: Directory, wanted: Tree, found: Attachments, path: PathBuf) -> Result<Incomplete> {
    let Attachments { directory: original, settings, snapshots, grants, bucket } = found;
    if settings {
        let Resolved::Directory(copy) = top.client.resolve(View::Cached, top.inode, &path).await? else {
            return Err(no_directory(&path));
        };
        let request = typed!(RestoreRequest::CopySettings { snapshot: wanted.snapshot, original, copy });
        top.client.restore("restore the settings of a directory", request).await.map_err(Error::of_read)?;
    }
    Ok(Incomplete { path, snapshots, grants, bucket })
}
