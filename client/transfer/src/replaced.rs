//! A rollback or a transfer can remove a directory and create another one at its path. This module passes the settings
//! of a removed directory on to its successor, and reports what is lost.

use std::collections::HashMap;
use std::path::PathBuf;

use cairn_client::api::{Resolved, View};
use cairn_proto::ids::InodeId;
use cairn_proto::printable::Printable;
use cairn_proto::protocol::metadata::NodeKind;
use cairn_proto::protocol::restores::{Attachments, RestoreRequest};
use cairn_proto::typed;
use cairn_runtime::boxed;

use crate::change::{Action, Change, Place, Sink, Watched};
use crate::error::{Error, Result};
use crate::returning::{attachments, lost_parts, path_of};
use crate::tree::Tree;
use crate::window::for_all;

/// The directories that some changes have removed. The numbers are those in the changes.
#[derive(Default)]
pub(crate) struct Replaced {
    places: HashMap<InodeId, Place>,
    removed: Vec<InodeId>,
}

impl Replaced {
    /// Wraps the sink that applies the changes.
    pub(crate) fn watching<'a>(&'a mut self, sink: &'a mut dyn Sink) -> impl Sink + 'a {
        let note = move |change: &Change| match &change.action {
            Action::Identify(place) => drop(self.places.insert(change.inode, place.clone())),
            Action::Remove { kind: NodeKind::Directory, is_kept: false, .. } => self.removed.push(change.inode),
            _ => {}
        };
        Watched(note, sink)
    }

    /// Completes changes that have been applied to the state `start`, and returns a warning for each directory that
    /// has lost something. `top` is the number of the top directory in the changes.
    #[boxed]
    pub(crate) async fn carry_over(self, start: &Tree, top: InodeId) -> Result<Vec<String>> {
        let Self { mut places, removed } = self;
        let mut open = Vec::new();
        for mut inode in removed.iter().copied() {
            while let Some(place) = places.remove(&inode) {
                let parent = place.parent;
                open.push((inode, place));
                inode = parent;
            }
        }
        let found = start.translate(top, open).await?;
        let removed = Vec::from_iter(removed.iter().filter_map(|inode| found.get(inode)).map(|(own, _)| *own));
        let places = HashMap::from_iter(found.into_values());
        let found = attachments(start, &removed).await?;
        let warnings = for_all(found, |one| pass_on(start.clone(), one, path_of(one.directory, &places))).await?;
        let mut warnings = Vec::from_iter(warnings.into_iter().flatten());
        warnings.sort();
        Ok(warnings)
    }
}

async fn pass_on(start: Tree, found: Attachments, path: PathBuf) -> Result<Option<String>> {
    let Attachments { directory: original, settings, snapshots, grants, bucket } = found;
    let shown = Printable(&path.to_string_lossy()).to_string();
    let mut lost = lost_parts(snapshots, grants, bucket);
    let Resolved::Directory(copy) = start.client.resolve(View::Cached, start.top, &path).await? else {
        lost.extend(settings.then_some("its quota, schedule or replication factor"));
        return Ok(Some(format!("{shown} has been removed, which affects {}", lost.join(" and "))));
    };
    if settings {
        let request = typed!(RestoreRequest::CopySettings { snapshot: start.snapshot, original, copy });
        start.client.restore("keep the settings of a directory", request).await.map_err(Error::of_read)?;
    }
    let warning = format!("{shown} has been replaced by another directory, without {}", lost.join(" and "));
    Ok((!lost.is_empty()).then_some(warning))
}
