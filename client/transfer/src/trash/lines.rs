//! Lists the trash for a person. A path with few entries is read directory by directory. Otherwise the leader goes
//! through all removals of the period, and the list needs memory only for a page and for the trees that it counts.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use cairn_client::api::Client;
use cairn_proto::clock::Timestamp;
use cairn_proto::leftovers::{SHORT_LIFE, database_name, has_temporary_name, life};
use cairn_proto::protocol::metadata::NodeKind;
use cairn_proto::protocol::trash::{TrashEntry, TrashSearch};
use glob::Pattern;

use super::contents::{Contents, Found, Limit, names_of};
use super::listing::bytes_of;
use super::removals::groups;
use super::search::{Moment, Page, Pages};
use crate::error::{Error, Result};
use crate::tree::pinned_root;
use crate::window::for_all;

/// A path is read directory by directory if its entries fill no more pages than this, or one page if a period is given.
const PAGES_BY_DIRECTORY: usize = 16;

/// What a list shows.
#[derive(Clone, Debug, Default)]
pub struct Filter {
    /// The earliest time of a removal.
    pub since: Option<Moment>,
    /// The time that all removals precede.
    pub before: Option<Moment>,
    /// A pattern for the last name of a path. It implies `recursive`.
    pub name: Option<Pattern>,
    /// The owner. It implies `recursive`.
    pub uid: Option<u32>,
    /// Whether every name in a removed tree takes its own line.
    pub recursive: bool,
}

/// A removed file or tree. What had been removed from the tree earlier is a removal of its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Removal {
    /// The number that selects it for a restore or a purge.
    pub id: u64,
    /// The path of its top.
    pub path: PathBuf,
    /// The kind of its top.
    pub kind: NodeKind,
    /// When its top was removed.
    pub removed: Timestamp,
    /// Whether another file took the name of its top in the same step.
    pub replaced: bool,
    /// Whether it existed for less than a minute, and has a later version or the name of a program's working file.
    pub is_short_lived: bool,
    /// The owner of its top, or `u32::MAX` if the top cannot be read.
    pub uid: u32,
    /// The number of names, including the top.
    pub entries: u64,
    /// The allocated bytes of its files.
    pub bytes: u64,
    /// The number of files that were open for writing.
    pub possibly_incomplete: u64,
    /// The number of its entries that have expired early, and cannot return.
    pub expired: u64,
    /// Whether it is no file, but says that short-lived files of its directory have expired early.
    pub is_gap: bool,
}

impl Removal {
    fn of(members: &[&Found], is_superseded: bool) -> Self {
        let Found { path, entry } = members[0];
        let is_dispensable = is_superseded || has_temporary_name(entry) || database_name(entry).is_some();
        Self {
            id: entry.key.id,
            path: path.clone(),
            kind: entry.kind,
            removed: entry.removed,
            replaced: entry.replaced,
            is_short_lived: entry.kind != NodeKind::Directory && life(entry) < SHORT_LIFE && is_dispensable,
            uid: entry.attributes.map_or(u32::MAX, |known| known.uid),
            entries: members.len() as u64,
            bytes: bytes_of(members),
            possibly_incomplete: members.iter().filter(|found| found.entry.may_be_incomplete).count() as u64,
            expired: members.iter().filter(|found| found.entry.has_expired()).count() as u64,
            is_gap: entry.is_gap(),
        }
    }
}

/// Passes the removals at and below a path to `show`, oldest first, until it breaks.
pub async fn list(
    client: &Client,
    path: &Path,
    filter: &Filter,
    mut show: impl FnMut(Removal) -> ControlFlow<()>,
) -> Result<()> {
    let (client, names) = (pinned_root(client)?, names_of(path)?);
    let pages = match filter.since {
        _ if names.is_empty() && !client.is_in_subdirectory() => 0,
        Some(_) => 1,
        None => PAGES_BY_DIRECTORY,
    };
    let limit = Limit { inline_bytes: 0, ..Limit::pages(pages) };
    let (mut contents, is_whole) = Contents::read_within(&client, path, limit).await?;
    let [since, before] = [filter.since, filter.before].map(|moment| moment.map(|it| it.time(contents.period.now)));
    if since.zip(before).is_some_and(|(since, before)| since > before) {
        return Err(Error::ReversedPeriod);
    }
    let pattern = filter.name.as_ref().map(|pattern| pattern.as_str().to_owned());
    let search = TrashSearch { since, before, pattern, uid: filter.uid, ..TrashSearch::at(names) };
    let is_recursive = filter.recursive || filter.name.is_some() || filter.uid.is_some();
    if !is_whole {
        contents.entries = Vec::new();
        let mut pages = Pages::new(&client, search);
        let mut trees = Trees { client, path: contents.path, lines: HashMap::new() };
        while let Some(page) = pages.next().await? {
            let lines = if is_recursive { single_lines(&page) } else { trees.lines_of(&page).await? };
            if lines.into_iter().try_for_each(&mut show).is_break() {
                break;
            }
        }
        return Ok(());
    }
    let has_name = |entry: &TrashEntry| {
        filter.name.as_ref().is_none_or(|name| name.matches(&String::from_utf8_lossy(entry.key.name.as_bytes())))
    };
    let lines = lines(&contents, is_recursive, |entry| search.accepts(entry) && has_name(entry));
    let _ = lines.into_values().try_for_each(show);
    Ok(())
}

/// Returns the lines whose tops are wanted, by their IDs.
fn lines(contents: &Contents, is_recursive: bool, is_wanted: impl Fn(&TrashEntry) -> bool) -> BTreeMap<u64, Removal> {
    let mut names = HashSet::new();
    let keys = contents.entries.iter().map(|found| &found.entry.key);
    let superseded: HashSet<u64> =
        keys.filter(|key| !names.insert((key.parent, &key.name))).map(|key| key.id).collect();
    let all = match is_recursive {
        true => Vec::from_iter(contents.entries.iter().map(|found| vec![found])),
        false => Vec::from_iter(groups(contents, None).into_iter().map(|group| group.members)),
    };
    let wanted = all.into_iter().filter(|members| is_wanted(&members[0].entry));
    let lines = wanted.map(|members| Removal::of(&members, superseded.contains(&members[0].entry.key.id)));
    lines.map(|line| (line.id, line)).collect()
}

fn single_lines(page: &Page) -> Vec<Removal> {
    page.entries.iter().map(|(found, is_superseded)| Removal::of(&[found], *is_superseded)).collect()
}

/// The removed trees that a search has entered. Only a whole tree shows which of its entries were removed together.
struct Trees {
    client: Client,
    path: PathBuf,
    /// The lines that are still to come, by the ID of the top of their tree.
    lines: HashMap<u64, BTreeMap<u64, Removal>>,
}

impl Trees {
    async fn lines_of(&mut self, page: &Page) -> Result<Vec<Removal>> {
        let outermost = page.entries.iter().map(|(found, _)| page.outermost(found, &self.path));
        let tops = Vec::from_iter(outermost.map(|top| (top.entry.kind == NodeKind::Directory).then_some(top)));
        let mut new = BTreeMap::from_iter(tops.iter().flatten().map(|top| (top.entry.key.id, *top)));
        new.retain(|id, _| !self.lines.contains_key(id));
        let new = Vec::from_iter(new.into_values().cloned());
        let read = for_all(new, |top| Self::read(self.client.clone(), top)).await?;
        self.lines.extend(read);
        let mut all = Vec::new();
        for ((found, is_superseded), top) in page.entries.iter().zip(&tops) {
            all.extend(match top {
                Some(top) => self.lines.get_mut(&top.entry.key.id).and_then(|lines| lines.remove(&found.entry.key.id)),
                None => Some(Removal::of(&[found], *is_superseded)),
            });
        }
        self.lines.retain(|_, lines| !lines.is_empty());
        Ok(all)
    }

    async fn read(client: Client, top: Found) -> Result<(u64, BTreeMap<u64, Removal>)> {
        let id = top.entry.key.id;
        Ok((id, lines(&Contents::of_tree(&client, top).await?, false, |_| true)))
    }
}
