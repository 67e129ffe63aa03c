//! Walks through the directories of a bucket to fill one page of a listing. A listing is complete, or it fails, because
//! clients that synchronize delete their copies of the keys that it lacks.

use bytes::Bytes;
use cairn_proto::protocol::metadata::{Attributes, NodeKind};
use cairn_proto::protocol::publication::ScannedEntry;
use s3s::s3_error;
use tokio::time::Instant;

use super::level::{Level, is_directory};
use super::tree::{Tree, unlistable};
use crate::failure::{Failure, Result, refuse};
use crate::limits::{KEY_BYTES, PAGE_ENTRIES};
use crate::store::key::UPLOADS_DIRECTORY;
use crate::store::object::Object;

/// After this many entries, a page ends even if it is not full. Only entries that are no objects can cause that. An
/// empty page continues until it is overdue, and then fails, because some clients take an empty page for the last one.
pub(super) const EXAMINED_ENTRIES: usize = if cfg!(test) { 50 } else { 20_000 };
/// The size of a scan that may find few useful entries, and of the scans in deep directories, which all stay in memory.
const SHORT_SCAN: usize = 64;
/// The depth from which scans are short.
const DEEP: usize = 8;

/// Which keys a listing contains.
pub(crate) struct Selection<'a> {
    pub(crate) prefix: &'a str,
    /// Keys with this text after the prefix are combined into common prefixes, unless it is empty.
    pub(crate) delimiter: &'a str,
    /// Only greater keys and common prefixes are listed.
    pub(crate) after: &'a str,
    pub(crate) limit: usize,
}

impl Selection<'_> {
    /// Returns the common prefix that stands for a key, if there is one.
    pub(crate) fn common_prefix<'k>(&self, key: &'k str) -> Option<&'k str> {
        let rest = key.strip_prefix(self.prefix).filter(|_| !self.delimiter.is_empty())?;
        rest.find(self.delimiter).map(|at| &key[..self.prefix.len() + at + self.delimiter.len()])
    }
}

pub(crate) struct Listed {
    pub(crate) key: String,
    pub(crate) object: Object,
}

#[derive(Default)]
pub(crate) struct Page {
    pub(crate) objects: Vec<Listed>,
    pub(crate) prefixes: Vec<String>,
    /// The value of `after` for the next page, unless this page is the last one.
    pub(crate) next: Option<String>,
}

struct Walk<'a, T> {
    tree: &'a T,
    selection: &'a Selection<'a>,
    levels: Vec<Level>,
    /// The smallest key that may still be listed.
    lower: Vec<u8>,
    /// Everything up to this key has been listed.
    position: String,
    page: Page,
    /// Whether the walk fails instead of leaving out a file.
    must_be_complete: bool,
}

/// Returns one page of a listing.
pub(crate) async fn list(tree: &impl Tree, selection: &Selection<'_>) -> Result<Page> {
    walk(tree, selection, true).await
}

/// Works like [`list`], but leaves out what it cannot list. Any page may be empty.
pub(crate) async fn list_reachable(tree: &impl Tree, selection: &Selection<'_>) -> Result<Page> {
    walk(tree, selection, false).await
}

async fn walk(tree: &impl Tree, selection: &Selection<'_>, must_be_complete: bool) -> Result<Page> {
    let path = &selection.prefix[..selection.prefix.rfind('/').map_or(0, |slash| slash + 1)];
    let Some((directory, label)) = tree.directory(path).await?.filter(|_| selection.limit > 0) else {
        return Ok(Page::default());
    };
    let lower = match selection.common_prefix(selection.after) {
        Some(prefix) => successor(prefix),
        None if selection.after.is_empty() => Vec::new(),
        None => [selection.after.as_bytes(), b"\0"].concat(),
    };
    let (lower, position) = (lower.max(selection.prefix.into()), selection.after.to_owned());
    let mut walk =
        Walk { tree, selection, levels: Vec::new(), lower, position, page: Page::default(), must_be_complete };
    walk.descend(path.to_owned(), directory, &label).await?;
    walk.run().await?;
    Ok(walk.page)
}

/// Returns the smallest bytes that are greater than all keys with this prefix. UTF-8 never contains the byte 255.
fn successor(prefix: &str) -> Vec<u8> {
    let mut bytes = prefix.as_bytes().to_vec();
    if let Some(last) = bytes.last_mut() {
        *last += 1;
    }
    bytes
}

impl<T: Tree> Walk<'_, T> {
    async fn run(&mut self) -> Result<()> {
        let (started, mut examined) = (Instant::now(), 0);
        while self.page.next.is_none() && self.lower.starts_with(self.selection.prefix.as_bytes()) {
            let limit = self.scan_limit(examined);
            let Some(level) = self.levels.last_mut() else { break };
            let is_passed = !self.lower.starts_with(level.path.as_bytes()) && *self.lower > *level.path.as_bytes();
            let next = if is_passed { None } else { level.next(self.tree, &self.lower, limit).await? };
            let Some(entry) = next else {
                self.levels.pop();
                continue;
            };
            examined += 1;
            let slash: &[u8] = if is_directory(&entry) { b"/" } else { b"" };
            let key = [level.path.as_bytes(), entry.name.as_bytes(), slash].concat();
            if key < self.lower && !(is_directory(&entry) && self.lower.starts_with(&key)) {
                continue;
            }
            if !key.starts_with(self.selection.prefix.as_bytes()) {
                if *key > *self.selection.prefix.as_bytes() {
                    break;
                }
                continue;
            }
            self.visit(&key, &entry).await?;
            if examined < EXAMINED_ENTRIES || (self.count() == 0 && !self.tree.is_overdue(started)) {
                continue;
            }
            if self.count() == 0 && self.must_be_complete {
                refuse!(
                    ServiceUnavailable,
                    "No object was found among {examined} entries up to {:?}. Try again, or use a longer prefix.",
                    self.position
                );
            }
            if self.position != self.selection.after {
                self.page.next = Some(self.position.clone());
            }
        }
        Ok(())
    }

    /// Handles a selected entry. Symbolic links, special files and multipart uploads are no objects.
    async fn visit(&mut self, path: &[u8], entry: &ScannedEntry) -> Result<()> {
        let text = path.utf8_chunks().next().map_or("", |chunk| chunk.valid());
        // This is the whole path if that is a valid key.
        let key = &text[..text.floor_char_boundary(KEY_BYTES)];
        let ScannedEntry { name, attributes, label } = entry;
        if !matches!(attributes.kind, NodeKind::File | NodeKind::Directory)
            || name.as_bytes() == UPLOADS_DIRECTORY.as_bytes()
        {
            self.pass(key);
        } else if self.selection.common_prefix(key).is_some() {
            self.add(key.to_owned(), *attributes, label);
        } else if key.len() < path.len() {
            let fault = if text.len() < path.len() { "is not UTF-8" } else { "is too long for a key" };
            let reason = format!("The path {fault}. Rename it on a mount.");
            self.omit(key, unlistable(&String::from_utf8_lossy(path), &reason))?;
        } else if !is_directory(entry) {
            self.add(key.to_owned(), *attributes, label);
        } else if self.tree.may_list(attributes).await? {
            self.descend(key.to_owned(), *attributes, label).await?;
        } else {
            let denial = s3_error!(
                AccessDenied,
                "The user may not list the directory {key:?}. Change its mode or its ACL, or use another prefix."
            );
            self.omit(key, denial.into())?;
        }
        Ok(())
    }

    /// Handles a path that cannot be listed. If the page is already full, the next page fails instead.
    fn omit(&mut self, key: &str, failure: Failure) -> Result<()> {
        if !self.must_be_complete {
            self.pass(key);
        } else if self.count() == self.selection.limit {
            self.page.next = Some(self.position.clone());
        } else {
            return Err(failure);
        }
        Ok(())
    }

    fn scan_limit(&self, examined: usize) -> usize {
        // One more entry than the page needs shows whether another page follows.
        let wanted = self.selection.limit + 1 - self.count();
        let filters_names = self.levels.len() == 1 && self.levels[0].path.len() < self.selection.prefix.len();
        if self.levels.len() >= DEEP || (filters_names && examined < SHORT_SCAN) {
            wanted.min(SHORT_SCAN)
        } else if examined > self.count() + PAGE_ENTRIES {
            PAGE_ENTRIES
        } else if examined > self.count() + SHORT_SCAN {
            wanted.max(SHORT_SCAN)
        } else {
            wanted + 1
        }
    }

    fn count(&self) -> usize {
        self.page.objects.len() + self.page.prefixes.len()
    }

    /// Enters a directory, and lists the directory itself if it is an object.
    async fn descend(&mut self, path: String, directory: Attributes, label: &Bytes) -> Result<()> {
        let is_selected = !path.is_empty() && *path.as_bytes() >= *self.lower;
        let limit = (self.selection.limit + 2 - self.count()).min(if self.levels.len() < DEEP {
            usize::MAX
        } else {
            SHORT_SCAN
        });
        let mut level = Level::enter(self.tree, directory.inode, path.clone(), &self.lower).await?;
        if is_selected && (self.tree.is_always_object(label) || level.is_empty(self.tree, limit).await?) {
            self.add(path, directory, label);
        } else {
            self.pass(&path);
        }
        self.levels.push(level);
        Ok(())
    }

    /// Lists a key or its common prefix. If the page is already full, ends the page instead.
    fn add(&mut self, key: String, attributes: Attributes, label: &[u8]) {
        if self.count() == self.selection.limit {
            self.page.next = Some(self.position.clone());
        } else if let Some(prefix) = self.selection.common_prefix(&key) {
            self.lower = successor(prefix);
            prefix.clone_into(&mut self.position);
            self.page.prefixes.push(prefix.to_owned());
        } else {
            self.position.clone_from(&key);
            self.page.objects.push(Listed { key, object: Object::new(attributes, label) });
        }
    }

    /// Records progress past a key that is not listed. A full page must end with its last key, because some clients
    /// continue from that key. A position within a common prefix would skip the prefix on the next page.
    fn pass(&mut self, key: &str) {
        if self.count() < self.selection.limit && *key > *self.position && self.selection.common_prefix(key).is_none() {
            key.clone_into(&mut self.position);
        }
    }
}
