//! Lets the leader select entries by time, name, owner or number, and adds their paths.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_client::api::Client;
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::trash::{TrashFinds, TrashRequest, TrashSearch};
use cairn_proto::typed;

use super::contents::{Found, explain, join, names_of, recall};
use crate::error::Result;
use crate::window::for_all;

/// A point in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// This long before the present, by the leader's clock.
    Ago(Duration),
    /// This time.
    At(Timestamp),
}

impl Moment {
    pub(super) fn time(self, now: Timestamp) -> Timestamp {
        match self {
            Self::Ago(age) => Timestamp::from_nanos(now.as_nanos() - age.as_nanos() as i128),
            Self::At(time) => time,
        }
    }
}

/// Some results of a search.
pub(super) struct Page {
    /// The entries, oldest first, and whether the name of each has a later entry.
    pub(super) entries: Vec<(Found, bool)>,
    /// The removed directories above them, by their inodes.
    removed: HashMap<InodeId, Found>,
}

impl Page {
    fn of(finds: TrashFinds) -> Self {
        let mut paths = HashMap::new();
        for existing in finds.existing {
            paths.insert(existing.directory, existing.path.iter().fold(PathBuf::from("/"), |at, name| join(&at, name)));
        }
        let mut removed = HashMap::new();
        for entry in finds.removed {
            if let Some(path) = paths.get(&entry.key.parent).map(|parent| join(parent, &entry.key.name)) {
                paths.insert(entry.inode, path.clone());
                removed.insert(entry.inode, Found { path, entry });
            }
        }
        let entries = finds.entries.into_iter().filter_map(|(entry, is_superseded)| {
            Some((Found { path: join(paths.get(&entry.key.parent)?, &entry.key.name), entry }, is_superseded))
        });
        Self { entries: entries.collect(), removed }
    }

    /// Returns the outermost removed directory at or below `path` that contained an entry, or else the entry itself.
    pub(super) fn outermost<'p>(&'p self, mut found: &'p Found, path: &Path) -> &'p Found {
        while let Some(parent) = self.removed.get(&found.entry.key.parent).filter(|it| it.path.starts_with(path)) {
            found = parent;
        }
        found
    }
}

/// A search in progress.
pub(super) struct Pages {
    client: Client,
    search: TrashSearch,
    has_next: bool,
}

impl Pages {
    pub(super) fn new(client: &Client, search: TrashSearch) -> Self {
        Self { client: client.clone(), search, has_next: true }
    }

    pub(super) async fn next(&mut self) -> Result<Option<Page>> {
        if !self.has_next {
            return Ok(None);
        }
        let ask = || self.client.trash(typed!(TrashRequest::Search(Box::new(self.search.clone()))));
        let mut finds = ask().await.map_err(explain)?;
        // A client may still buffer the rest of the latest removals.
        if finds.next.is_none() && self.search.id.is_none() && !finds.existing.is_empty() {
            let directories = Vec::from_iter(finds.existing.iter().map(|existing| existing.directory));
            for_all(directories, |directory| recall(self.client.clone(), directory)).await?;
            finds = ask().await.map_err(explain)?;
        }
        (self.search.position, self.has_next) = (finds.next, finds.next.is_some());
        Ok(Some(Page::of(finds)))
    }
}

/// Returns a path at or below which the entry with this ID must be sought, or `None` if `path` has no such entry.
pub(super) async fn narrow(client: &Client, path: &Path, id: Option<u64>) -> Result<Option<PathBuf>> {
    let search = TrashSearch { id, ..TrashSearch::at(names_of(path)?) };
    if id.is_none() {
        return Ok(Some(path.to_owned()));
    }
    let mut pages = Pages::new(client, search);
    while let Some(mut page) = pages.next().await? {
        if let Some((found, _)) = page.entries.pop() {
            return Ok(Some(found.path));
        }
    }
    Ok(None)
}
