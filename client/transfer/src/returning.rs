//! A rollback creates a removed directory again under a new inode number. This module gives such a directory its
//! settings back, and reports what cannot return.

use std::collections::{BTreeMap, HashMap};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use cairn_client::api::{Resolved, View};
use cairn_proto::ids::InodeId;
use cairn_proto::printable::Printable;
use cairn_proto::protocol::metadata::NewNode;
use cairn_proto::protocol::restores::{Attachments, RestoreRequest};
use cairn_proto::tunables::tunables;
use cairn_proto::typed;
use cairn_runtime::boxed;

use crate::change::{Action, Change, Place, Sink, Watched};
use crate::directory::Directory;
use crate::error::{Error, Result};
use crate::tree::{Tree, no_directory};
use crate::window::for_all;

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

impl Returning {
    /// Wraps the sink of a rollback.
    pub(crate) fn watching<'a>(&'a mut self, sink: &'a mut dyn Sink) -> impl Sink + 'a {
        let note = move |change: &Change| {
            if matches!(change.action, Action::Create { node: NewNode::Directory, .. }) {
                self.0.push(change.inode);
            }
        };
        Watched(note, sink)
    }

    /// Completes a rollback to `wanted` whose changes have been applied, and returns a warning for each directory that
    /// has lost something, in the order of their paths.
    #[boxed]
    pub(crate) async fn restore(self, directory: &Directory, wanted: &Tree) -> Result<Vec<String>> {
        let found = attachments(wanted, &self.0).await?;
        let mut places = HashMap::new();
        wanted.find_ancestors(found.iter().map(|one| one.directory).collect(), &mut places).await?;
        let restored = for_all(found, |one| {
            let path = path_of(one.directory, &places);
            restore_one(directory.clone(), wanted.clone(), one, path)
        });
        let warnings = BTreeMap::from_iter(restored.await?.into_iter().flatten());
        Ok(warnings.into_values().collect())
    }
}

pub(crate) async fn attachments(tree: &Tree, directories: &[InodeId]) -> Result<Vec<Attachments>> {
    let pages = directories.chunks(tunables().leases_per_message).map(<[InodeId]>::to_vec).collect();
    Ok(for_all(pages, |page| page_of_attachments(tree.clone(), page)).await?.concat())
}

async fn page_of_attachments(tree: Tree, directories: Vec<InodeId>) -> Result<Vec<Attachments>> {
    let request = typed!(RestoreRequest::Attachments { snapshot: tree.snapshot, directories });
    tree.client.restore("read the settings of directories", request).await.map_err(Error::of_read)
}

pub(crate) fn path_of(mut inode: InodeId, places: &HashMap<InodeId, Place>) -> PathBuf {
    let mut names = Vec::new();
    while let Some(place) = places.get(&inode) {
        names.push(OsStr::from_bytes(place.name.as_bytes()));
        inode = place.parent;
    }
    names.into_iter().rev().collect()
}

/// Returns the path with a warning if something stays with the original.
async fn restore_one(
    top: Directory,
    wanted: Tree,
    found: Attachments,
    path: PathBuf,
) -> Result<Option<(PathBuf, String)>> {
    let Attachments { directory: original, settings, snapshots, grants, bucket } = found;
    if settings {
        let Resolved::Directory(copy) = top.client.resolve(View::Cached, top.inode, &path).await? else {
            return Err(no_directory(&path));
        };
        let request = typed!(RestoreRequest::CopySettings { snapshot: wanted.snapshot, original, copy });
        top.client.restore("restore the settings of a directory", request).await.map_err(Error::of_read)?;
    }
    let lost = lost_parts(snapshots, grants, bucket).join(" and ");
    let warning = format!("{} has returned as a new directory, without {lost}", Printable(&path.to_string_lossy()));
    Ok((!lost.is_empty()).then_some((path, warning)))
}
