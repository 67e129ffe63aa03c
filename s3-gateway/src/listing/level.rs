//! Returns the entries of one directory in the order of their keys. The cluster sorts by name, but the keys in a
//! directory `a` begin with `a/`, which sorts after `a-b` and `a.b`. A directory is therefore held back until the scan
//! has passed its name with the slash.

use std::collections::VecDeque;

use bytes::Bytes;
use cairn_proto::ids::InodeId;
use cairn_proto::limits::NAME_MAX_BYTES;
use cairn_proto::protocol::metadata::NodeKind;
use cairn_proto::protocol::publication::ScannedEntry;
use futures::{StreamExt, TryStreamExt, stream};

use super::tree::Tree;
use crate::failure::Result;
use crate::limits::CALLS_AT_ONCE;

/// A position in a directory.
pub(super) struct Level {
    directory: InodeId,
    /// The beginning of all keys in the directory. It is empty or ends with a slash.
    pub(super) path: String,
    /// The entries that have been scanned but not yet returned.
    scanned: VecDeque<ScannedEntry>,
    /// The name at which the next scan begins, or `None` at the end of the directory.
    from: Option<Vec<u8>>,
    /// The directories that are held back. Each name is a prefix of the next name, so the last one has the smallest
    /// key.
    held: Vec<ScannedEntry>,
}

impl Level {
    /// Starts at the first entry that can lead to a key of at least `lower`.
    pub(super) async fn enter(tree: &impl Tree, directory: InodeId, path: String, lower: &[u8]) -> Result<Self> {
        let from = first_name(&path, lower).to_vec();
        // The scan begins after these names, but as directories they would contain later keys.
        let earlier: Vec<Bytes> =
            (1..from.len()).filter(|end| from[*end] <= b'/').map(|end| Bytes::copy_from_slice(&from[..end])).collect();
        let find = |name: Bytes| async move {
            let first = tree.entries(directory, name.clone(), 1).await?.and_then(|(mut entries, _)| entries.pop());
            Result::<_>::Ok(first.filter(|entry| entry.name.as_bytes() == name && is_directory(entry)))
        };
        let found: Vec<_> = stream::iter(earlier).map(find).buffered(CALLS_AT_ONCE).try_collect().await?;
        let held = found.into_iter().flatten().collect();
        Ok(Self { directory, path, scanned: VecDeque::new(), from: Some(from), held })
    }

    /// Returns whether the directory exists and has no entries. The level must be at its beginning.
    pub(super) async fn is_empty(&mut self, tree: &impl Tree, limit: usize) -> Result<bool> {
        Ok(self.scan(tree, limit).await? && self.scanned.is_empty())
    }

    /// Returns the next entry. Entries whose keys are smaller than `lower` may be skipped.
    pub(super) async fn next(&mut self, tree: &impl Tree, lower: &[u8], limit: usize) -> Result<Option<ScannedEntry>> {
        loop {
            let next_name = self.scanned.front().map(|entry| entry.name.as_bytes()).or(self.from.as_deref());
            let is_due =
                |held: &ScannedEntry| next_name.is_none_or(|next| held.name.as_bytes().iter().chain(b"/").le(next));
            if self.held.last().is_some_and(is_due) || next_name.is_none() {
                return Ok(self.held.pop());
            }
            match self.scanned.pop_front() {
                Some(entry) if is_directory(&entry) => self.held.push(entry),
                Some(entry) => return Ok(Some(entry)),
                None => {
                    let wanted = first_name(&self.path, lower);
                    self.from = self.from.take().map(|from| if *from < *wanted { wanted.to_vec() } else { from });
                    self.scan(tree, limit).await?;
                }
            }
        }
    }

    /// Reads more entries, and returns whether the directory still exists.
    async fn scan(&mut self, tree: &impl Tree, limit: usize) -> Result<bool> {
        let from = self.from.take().unwrap_or_default();
        let Some((entries, end)) = tree.entries(self.directory, from.into(), limit).await? else { return Ok(false) };
        self.from = entries.last().filter(|_| !end).map(|last| [last.name.as_bytes(), b"\0"].concat());
        self.scanned = entries.into();
        Ok(true)
    }
}

pub(super) fn is_directory(entry: &ScannedEntry) -> bool {
    entry.attributes.kind == NodeKind::Directory
}

/// Returns the name at which a scan for keys of at least `lower` begins.
fn first_name<'a>(path: &str, lower: &'a [u8]) -> &'a [u8] {
    let rest = lower.strip_prefix(path.as_bytes()).unwrap_or_default();
    let end = rest.iter().position(|byte| *byte == b'/').map_or(rest.len(), |slash| slash + 1);
    &rest[..end.min(NAME_MAX_BYTES + 1)]
}
