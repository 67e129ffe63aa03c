//! Reads no more of the trash than a restore needs, and turns it back to an earlier time for `--before`.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_client::api::Client;
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::InodeId;
use cairn_proto::leftovers::{LOG_SUFFIXES, SHORT_LIFE, database_name, has_temporary_name, life};
use cairn_proto::protocol::metadata::NodeKind;
use cairn_proto::protocol::trash::{TrashEntry, TrashPeriod, TrashRequest, TrashSearch};
use cairn_proto::typed;
use cairn_runtime::boxed;

use super::contents::{Contents, Found, Limit, explain, names_of, versions};
use super::removals::{PAUSE, Selection};
use super::search::{Moment, Pages, narrow};
use crate::error::{Error, Result};
use crate::progress::Progress;
use crate::window::for_all;

/// A short-lived version that has a successor expires after this time, and leaves no trace.
const SHORT_KEEP: Duration = Duration::from_secs(3600);

/// Returns the entries that a selection depends on.
#[boxed]
pub(super) async fn read(client: &Client, path: &Path, selection: Selection, progress: &Progress) -> Result<Contents> {
    match selection {
        Selection::Latest => Contents::read(client, path).await,
        Selection::Id(id) => {
            let reason = "no entry at or below it has this ID; `cairnctl trash list` shows the IDs and paths";
            let unknown = || Error::NotInTrash { path: path.to_string_lossy().into_owned(), reason };
            Contents::read(client, &narrow(client, path, Some(id)).await?.ok_or_else(unknown)?).await
        }
        Selection::Since(start) | Selection::Before(start) => read_since(client, path, start, progress).await,
    }
}

/// Reads all entries if they are few. Otherwise it reads those of the period, with their trees, logs and predecessors.
async fn read_since(client: &Client, path: &Path, start: Moment, progress: &Progress) -> Result<Contents> {
    let (mut contents, is_whole) = Contents::read_within(client, path, Limit::pages(1)).await?;
    if is_whole {
        return Ok(contents);
    }
    let (start, search) = (start.time(contents.period.now), TrashSearch::at(names_of(path)?));
    let mut tops = BTreeMap::new();
    add_tops(client, TrashSearch { since: Some(start), ..search.clone() }, &contents.path, &mut tops).await?;
    if tops.is_empty() {
        let reason = "no removal matches; `cairnctl trash list` shows the times and IDs";
        return Err(Error::NotInTrash { path: contents.path.to_string_lossy().into_owned(), reason });
    }
    let files = tops.values().filter(|found| found.entry.kind != NodeKind::Directory);
    // Earlier versions tell how old a name is, and whether it existed at the start.
    let new = files.filter(|found| life(&found.entry) < SHORT_LIFE || !existed(&found.entry, start));
    let names = BTreeMap::from_iter(new.map(|it| ((it.entry.key.parent, it.entry.key.name.clone()), it.path.clone())));
    let keys = Vec::from_iter(names.keys().cloned());
    let earlier = for_all(keys, |(parent, name)| versions(client.clone(), parent, name)).await?;
    for (path, entries) in names.values().zip(earlier) {
        tops.extend(entries.into_iter().map(|entry| (entry.key.id, Found { path: path.clone(), entry })));
    }
    for suffix in LOG_SUFFIXES {
        let (since, before) = (Some(Moment::Ago(PAUSE).time(start)), Some(start));
        let logs = TrashSearch { since, before, pattern: Some(format!("*{suffix}")), ..search.clone() };
        add_tops(client, logs, &contents.path, &mut tops).await?;
    }
    progress.warn("the path has many entries, so those before the period are not all counted or listed".to_owned());
    contents.replace_entries(client, tops.into_values().collect()).await?;
    let (period, _) = client.trash(typed!(TrashRequest::Period(InodeId::ROOT))).await.map_err(explain)?;
    contents.period = TrashPeriod { now: contents.period.now, ..period };
    Ok(contents)
}

/// Adds the results of a search by their IDs, with a removed tree in the place of its contents.
async fn add_tops(client: &Client, search: TrashSearch, path: &Path, tops: &mut BTreeMap<u64, Found>) -> Result<()> {
    let mut pages = Pages::new(client, search);
    while let Some(page) = pages.next().await? {
        for (found, _) in &page.entries {
            let top = page.outermost(found, path);
            tops.entry(top.entry.key.id).or_insert_with(|| top.clone());
        }
    }
    Ok(())
}

/// The list prints whole seconds, so an inode that was created in the same second counts too.
fn existed(entry: &TrashEntry, time: Timestamp) -> bool {
    entry.attributes.is_none_or(|known| known.btime.seconds <= time.seconds)
}

/// For [`Selection::Before`], drops the entries that got their paths after its time. Returns the paths whose version of
/// that time is no longer in the trash.
pub(super) fn turn_back(contents: &mut Contents, selection: Selection) -> Vec<PathBuf> {
    let Selection::Before(moment) = selection else { return Vec::new() };
    let (time, mut kept, mut lost) = (moment.time(contents.period.now), Vec::new(), Vec::new());
    let (mut previous, mut decided, mut parents) =
        (HashMap::<_, (bool, Timestamp)>::new(), HashSet::new(), HashSet::new());
    for found in std::mem::take(&mut contents.entries).into_iter().rev() {
        let Found { path, entry } = &found;
        if entry.removed < time {
            previous.insert(path.clone(), (entry.replaced, entry.removed));
        } else if database_name(entry).is_some() && *path != contents.path {
            // A database returns as it was at its removal, so it needs the log of that time.
        } else if entry.kind == NodeKind::Directory {
            if !existed(entry, time) && !parents.contains(&entry.inode) {
                continue;
            }
            parents.insert(entry.key.parent);
        } else if !decided.insert(path.clone()) {
            continue;
        } else if existed(entry, time) {
            parents.insert(entry.key.parent);
        } else {
            let is_lost = previous.get(path).zip(entry.attributes).is_some_and(|((replaced, removed), next)| {
                *replaced || may_have_expired((*removed, next.btime), time, contents.period.now)
            });
            lost.extend((is_lost && !has_temporary_name(entry)).then(|| path.clone()));
            continue;
        }
        kept.push(found);
    }
    kept.reverse();
    contents.entries = kept;
    lost
}

/// Returns whether a short-lived version of `time` may have expired between a removal and the next known creation. Git
/// and `tar` remove a file before they create its successor.
fn may_have_expired((removed, created): (Timestamp, Timestamp), time: Timestamp, now: Timestamp) -> bool {
    time < removed.plus(SHORT_LIFE) && created < time.plus(SHORT_LIFE) && time.plus(SHORT_KEEP) < now
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_may_have_expired_if_it_lay_close_to_two_others_and_an_hour_has_passed() {
        let at = |seconds| Timestamp { seconds, nanos: 0 };
        for case @ (removed, created, now, expected) in
            [(41, 159, 3701, true), (40, 159, 3701, false), (41, 160, 3701, false), (41, 159, 3700, false)]
        {
            assert_eq!(may_have_expired((at(removed), at(created)), at(100), at(now)), expected, "{case:?}");
        }
    }
}
