//! Finds what else the trash holds beside a purged file, because editors remove copies under other names.

use std::collections::BTreeSet;
use std::path::PathBuf;

use cairn_client::api::Client;
use cairn_proto::protocol::metadata::NodeKind;
use cairn_proto::protocol::trash::TrashRequest;
use cairn_proto::typed;

use super::contents::{Found, explain, join};
use crate::error::Result;

/// The entries that stay in the directory of a purged file.
#[derive(Clone, Debug, Default)]
pub struct Neighbors {
    /// Their number.
    pub entries: u64,
    /// The paths of those whose names contain the file's name, as `key~` and `.key.swp` contain `key`.
    pub similar: BTreeSet<PathBuf>,
}

impl Neighbors {
    /// `selected` is what a purge destroys, newest first. A directory has no such copies.
    pub(super) async fn of(client: &Client, selected: &[&Found]) -> Result<Self> {
        let mut neighbors = Self::default();
        let is_one_name = |top: &&&Found| selected.iter().all(|found| found.path == top.path);
        let Some(top) = selected.first().filter(|top| top.entry.kind != NodeKind::Directory).filter(is_one_name) else {
            return Ok(neighbors);
        };
        let (name, above) = (top.entry.key.name.as_bytes(), top.path.parent().unwrap_or(&top.path));
        let ids = BTreeSet::from_iter(selected.iter().map(|found| found.entry.key.id));
        for directory in BTreeSet::from_iter(selected.iter().map(|found| found.entry.key.parent)) {
            let mut after = None;
            loop {
                let request = typed!(TrashRequest::Entries { directory, name: None, after });
                let (page, next) = client.trash(request).await.map_err(explain)?;
                for other in page.iter().filter(|other| !ids.contains(&other.key.id) && !other.has_expired()) {
                    neighbors.entries += 1;
                    if other.key.name.as_bytes().windows(name.len()).any(|part| part == name) {
                        neighbors.similar.insert(join(above, &other.key.name));
                    }
                }
                after = next;
                if after.is_none() {
                    break;
                }
            }
        }
        Ok(neighbors)
    }
}
