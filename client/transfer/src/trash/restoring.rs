//! The course of a restore: select, plan, check, build, and report what may be missing.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_client::api::Client;
use cairn_client::cluster::ClientError;
use cairn_proto::charge;
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::NodeKind;
use cairn_proto::protocol::quotas::Usage;
use cairn_runtime::boxed;

use super::builder::fill;
use super::contents::{Contents, Found};
use super::exposure::is_more_open;
use super::left_out::{Choice, Reason};
use super::period;
use super::plan::{Item, Plan, Restored};
use super::removals::{PAUSE, SHORT_PAUSE, Selection, count_others, latest, select};
use super::staging::{STAGING, Staging};
use crate::directory::Directory;
use crate::error::{Error, Result};
use crate::progress::Progress;
use crate::rights::{require_ids, require_writable};
use crate::room::check_addition;
use crate::tree::pinned_root;
use crate::window::for_all;

/// The choices of a restore.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// What is restored.
    pub selection: Selection,
    /// A directory that takes the place of the restored one, or that receives the restored file. Its parent must exist.
    pub to: Option<PathBuf>,
    /// Whether to change nothing, and only to report.
    pub dry_run: bool,
    /// Whether to read the entries before the selected period even if they are many, so that the report counts all.
    pub counts_all: bool,
    /// Whether the files may return into a directory that more users can enter than their former one.
    pub widens: bool,
}

/// Restores what is missing at and below a path. It replaces nothing, leaves the trash as it is, and can be repeated.
#[boxed]
pub async fn restore(client: &Client, path: &Path, options: &Options, progress: &Progress) -> Result<Restored> {
    let client = pinned_root(client)?;
    let mut contents = match options.selection {
        Selection::Since(_) if options.counts_all => Contents::read(&client, path).await?,
        selection => period::read(&client, path, selection, progress).await?,
    };
    contents.add_logs(&client).await?;
    let gaps = contents.take_gaps(&client).await?;
    let lost = period::turn_back(&mut contents, options.selection);
    let selected = select(&contents, options.selection);
    let Some(since) = selected.iter().map(|found| found.entry.removed).min() else {
        return match without_selection(&contents, &gaps, options) {
            Err(_) if !lost.is_empty() => Ok(Restored { unavailable: lost, ..Restored::default() }),
            report => report.map(|it| Restored { unavailable: [it.unavailable, lost].concat(), ..it }),
        };
    };
    let top = if matches!(options.selection, Selection::Id(_)) { &selected[0].path } else { &contents.path };
    let (wanted, to) = (contents.with_ancestors(&selected), options.to.as_deref());
    let mut plan = Plan::make(&client, &wanted, top, to).await.map_err(explain_change)?;
    if options.selection == Selection::Latest {
        require_one_removal(&contents, &plan, since)?;
    }
    let period = period_of(&contents, options.selection, since);
    plan.report.left_out = Choice { top, to, selected: &wanted, refused: &plan.refused, period }.left_out(&contents);
    if matches!(options.selection, Selection::Before(_)) {
        plan.report.left_out.iter_mut().for_each(|left| left.is_missing |= left.reason == Reason::Young);
    }
    note_expired(&contents, &gaps, period, &mut plan.report);
    plan.report.unavailable.extend(lost);
    if let Some(to) = to.map(|to| Path::new("/").join(to))
        && check_destination(&client, &wanted, (top, &to), &plan, progress).await?
    {
        plan.wider.push(to);
    }
    let gains_files = |directory: &&PathBuf| plan.items.iter().any(|item| item.path.starts_with(directory));
    if let Some(path) = plan.wider.iter().find(gains_files).filter(|_| !options.widens) {
        return Err(Error::MoreOpen { path: path.clone() });
    }
    if contents.is_excluded {
        let last = selected[0].entry.removed;
        plan.report.is_doubtful = true;
        progress.warn(format!("the path is now excluded from the trash, so this is the earlier removal of {last}"));
    }
    plan.report.unavailable.extend(selected.iter().filter(|it| it.entry.was_excluded).map(|it| it.path.clone()));
    let expired = check_period(&contents, &selected, (top, since), options.selection, &mut plan.report, progress);
    let taken = if options.dry_run {
        check(&client, &plan).await.map(|_| HashSet::new())?
    } else {
        carry_out(&client, &mut plan, progress).await.map_err(explain_change)?
    };
    let expired_until = contents.period.expired.max(contents.period.short_lived_expired).unwrap_or_default();
    let older = count_others(&contents, top, &selected);
    Ok(Restored { expired, expired_until, since, older, ..plan.into_report(&taken) })
}

/// Fails if the plan brings back something that may have been removed on purpose, shortly before the last removal.
fn require_one_removal(contents: &Contents, plan: &Plan, first: Timestamp) -> Result<()> {
    let parts = latest(contents);
    let Some((last, others)) = parts.split_first() else { return Ok(()) };
    let planned: HashSet<u64> = plan.items.iter().filter_map(|item| Some(item.entry.as_ref()?.key.id)).collect();
    let Some(earlier) = others.iter().flatten().find(|found| planned.contains(&found.entry.key.id)) else {
        return Ok(());
    };
    let (earlier, later) = (earlier.path.clone(), last[0].path.clone());
    let last = last.iter().map(|found| found.entry.removed).min().unwrap_or(first);
    Err(Error::SeveralRemovals { earlier, later, first, last })
}

/// Reports a restore that has only found entries which do not return unless they are named.
fn without_selection(contents: &Contents, gaps: &[Found], options: &Options) -> Result<Restored> {
    let gap = gaps.iter().find(|gap| gap.path.starts_with(&contents.path));
    let last = contents.entries.first().or(gap).filter(|_| !matches!(options.selection, Selection::Id(_)));
    let since = last.ok_or_else(|| nothing_found(contents))?.entry.removed;
    let (top, period) = (&contents.path, period_of(contents, options.selection, since));
    if since.plus(period.0) < period.1 {
        return Err(nothing_found(contents));
    }
    let (to, refused) = (options.to.as_deref(), HashMap::new());
    let left_out = Choice { top, to, selected: &[], refused: &refused, period }.left_out(contents);
    let mut report = Restored { since, older: count_others(contents, top, &[]), left_out, ..Restored::default() };
    note_expired(contents, gaps, period, &mut report);
    if report.is_complete() { Err(nothing_found(contents)) } else { Ok(report) }
}

/// Reports what is known to have expired early. No command brings it back, so it does not count as left out.
fn note_expired(contents: &Contents, gaps: &[Found], (length, end): (Duration, Timestamp), report: &mut Restored) {
    let expired = contents.entries.iter().filter(|found| found.entry.has_expired());
    let expired: HashSet<u64> = expired.map(|found| found.entry.key.id).collect();
    let lost = report.left_out.extract_if(.., |left| expired.contains(&left.id));
    report.unavailable.extend(lost.filter(|left| left.is_missing).map(|left| left.path));
    let recent = gaps.iter().filter(|gap| gap.entry.removed.plus(length) >= end);
    let directories = recent.filter_map(|gap| gap.path.parent());
    report.expired_in = BTreeSet::from_iter(directories).into_iter().map(Path::to_owned).collect();
}

/// Warns if a file will not be where a user may expect. Returns whether more users can reach the files in `to`.
async fn check_destination(
    client: &Client,
    wanted: &[&Found],
    (top, to): (&PathBuf, &Path),
    plan: &Plan,
    progress: &Progress,
) -> Result<bool> {
    let named = wanted.iter().find(|found| found.path.starts_with(top)).filter(|found| found.path == *top);
    let is_file = named.is_some_and(|found| found.entry.kind != NodeKind::Directory);
    if let [directory, file, ..] = plan.items.as_slice()
        && is_file
        && directory.path == to
        // The printed commands choose such a directory on purpose.
        && named.is_some_and(|found| !to.ends_with(format!("restored-{}", found.entry.key.id)))
    {
        progress.warn(format!("--to names a directory, so the file's path is {:?}", file.path));
    }
    let base = if is_file { top.parent().unwrap_or(top) } else { top.as_path() };
    is_more_open(client, wanted, base, to).await
}

/// Returns a duration and a time. A removal that preceded the time by more than that is no part of the selection.
fn period_of(contents: &Contents, selection: Selection, since: Timestamp) -> (Duration, Timestamp) {
    match selection {
        Selection::Since(start) | Selection::Before(start) => (Duration::ZERO, start.time(contents.period.now)),
        Selection::Latest | Selection::Id(_) => (PAUSE, since),
    }
}

async fn carry_out(client: &Client, plan: &mut Plan, progress: &Progress) -> Result<HashSet<usize>> {
    require_writable(&Directory::of(client, InodeId::ROOT))?;
    let (staging, parents) = (Staging::new(client), Vec::from_iter(plan.names.keys().copied()));
    let names = Vec::from_iter(std::mem::take(&mut plan.names));
    for_all(names, |(parent, names)| staging.clone().clear(parent, names)).await?;
    staging.bounded(client.sync()).await?;
    let needs = check(client, plan).await?;
    let outcome = fill(&staging, plan, &needs, progress).await;
    if let Err(error) = for_all(parents, |parent| staging.clone().clear(parent, Vec::new())).await {
        progress.warn(format!("a directory named {STAGING} may remain until the command is repeated: {error}"));
    }
    let synced = staging.bounded(client.sync()).await;
    let taken = outcome?;
    synced?;
    Ok(taken)
}

/// Refuses a plan that the grant or a quota does not allow. The gaps of different directories are checked separately,
/// and without extended attributes, so the cluster can still refuse a step. Returns what each directory gains.
async fn check(client: &Client, plan: &Plan) -> Result<Vec<(InodeId, Usage)>> {
    let (grant, mut seen, mut needs) = (client.grant(), HashSet::new(), BTreeMap::new());
    let mut has_orphans = false;
    for Item { top, original, entry, .. } in &plan.items {
        let need: &mut Usage = needs.entry(plan.items[*top].place.parent).or_default();
        let survives = entry.as_ref().is_some_and(|entry| entry.survives);
        // A file that is only kept open cannot be linked.
        has_orphans |= survives && original.links == 0;
        let exists = (survives && original.links > 0) || plan.copies.contains_key(&original.inode);
        if !exists && seen.insert(original.inode) {
            require_ids(&grant, [original.uid, original.gid])?;
            let bytes = charge::of_data(original.allocated) + charge::of_target(original.kind, original.size);
            *need = Usage { bytes: need.bytes.saturating_add(bytes), inodes: need.inodes + 1 };
        }
    }
    // A staging directory needs an inode. A session can exempt one of them from quotas, once that exists.
    let (is_exempt, needs) = (needs.len() == 1, Vec::from_iter(needs));
    let checks = for_all(needs.clone(), |(parent, need): (InodeId, Usage)| {
        let inodes = if is_exempt { need.inodes.max(1) } else { need.inodes + 1 };
        check_addition(Directory::of(client, parent), Usage { inodes, ..need })
    });
    match checks.await {
        Err(Error::NoRoom { reason }) if has_orphans => Err(Error::NoRoom {
            reason: format!("{reason}; or wait, because removed files count while a client may have them open"),
        }),
        checked => checked.map(|_| needs),
    }
}

/// Returns whether a part of the selection may have expired, and warns of what the trash does not promise to keep.
fn check_period(
    contents: &Contents,
    selected: &[&Found],
    (top, since): (&PathBuf, Timestamp),
    selection: Selection,
    report: &mut Restored,
    progress: &Progress,
) -> bool {
    let period = contents.period;
    if selected[0].path == *top && selected[0].entry.kind != NodeKind::Directory {
        // Release 0.5.0 let a short-lived file expire before its predecessors, which may still be in the trash.
        if !matches!(selection, Selection::Id(_)) && period.short_lived_expired >= Some(selected[0].entry.removed) {
            report.is_doubtful = true;
            progress.warn("if a later version existed for less than a minute, it may have expired already".to_owned());
        }
        return false;
    }
    let (length, end) = period_of(contents, selection, since);
    let is_within = |time: &Timestamp| time.plus(length) >= end;
    // A removal may have been running when the trash was switched on, if it took older files right afterwards.
    let has_older =
        |time: Timestamp| selected.iter().filter_map(|found| found.entry.attributes).any(|it| it.btime < time);
    let is_late = |enabled: &Timestamp| match selection {
        Selection::Since(_) | Selection::Before(_) => is_within(enabled),
        Selection::Latest | Selection::Id(_) => enabled.plus(SHORT_PAUSE) >= since && has_older(*enabled),
    };
    if let Some(enabled) = period.enabled.filter(is_late) {
        report.is_doubtful |= matches!(selection, Selection::Latest | Selection::Id(_));
        progress.warn(format!("the trash has only been on since {enabled}, and lacks what was removed before"));
    }
    for Found { path, .. } in selected.iter().filter(|found| found.entry.was_excluded) {
        progress.warn(format!("{path:?} was excluded from the trash, so its contents and its exclusion do not return"));
    }
    // A period can also cover an earlier tree with the same path, which may have expired completely.
    let is_one_tree = selected[0].path == *top && matches!(selection, Selection::Latest | Selection::Id(_));
    let expired = period.expired.max(period.short_lived_expired);
    expired.is_some_and(|time| is_within(&time) && !(is_one_tree && is_created_after(selected, time)))
}

/// Returns whether all directories of a tree are newer than `time`, so that nothing had been removed from them by then.
/// The margin covers the difference between the clocks of two leaders.
fn is_created_after(tree: &[&Found], time: Timestamp) -> bool {
    let mut directories = tree.iter().filter(|found| found.entry.kind == NodeKind::Directory);
    directories.all(|found| found.entry.attributes.is_some_and(|known| known.btime > time.plus(SHORT_PAUSE)))
}

fn nothing_found(contents: &Contents) -> Error {
    let reason = if contents.is_file && contents.entries.is_empty() {
        "the file exists, and the trash keeps nothing that was truncated or overwritten in place; look in \
         .snapshots, or see `cairnctl snapshot list`"
    } else if !contents.entries.is_empty() {
        "no removal matches; `cairnctl trash list` shows the times and IDs"
    } else if contents.period.keep_s == 0 {
        "the trash is off; `cairnctl trash set --keep 24h` protects later removals"
    } else if contents.is_excluded || contents.above.iter().any(|found| found.entry.was_excluded) {
        "it is excluded from the trash; look for it in a snapshot"
    } else {
        "it has expired, was purged, or had another path; `cairnctl trash list /` shows all removals"
    };
    Error::NotInTrash { path: contents.path.to_string_lossy().into_owned(), reason }
}

fn explain_change(error: Error) -> Error {
    match error {
        Error::Cluster(ClientError::Fs(FsError::Stale | FsError::NotFound))
        | Error::Destination { cause: ClientError::Fs(FsError::Stale | FsError::NotFound), .. }
        | Error::SnapshotGone => Error::TrashChanged,
        error => error,
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::name::Name;
    use cairn_proto::protocol::trash::{TrashEntry, TrashKey, TrashPeriod};

    use super::*;

    #[test]
    fn a_file_returns_with_a_warning_if_a_later_version_may_have_expired() {
        let (at, path) = (|seconds| Timestamp { seconds, nanos: 0 }, PathBuf::from("/a"));
        let entry = TrashEntry {
            key: TrashKey { parent: InodeId::ROOT, name: Name::new("a").unwrap(), id: 1 },
            inode: InodeId(2),
            kind: NodeKind::File,
            removed: at(100),
            additions: 2,
            replaced: true,
            attributes: None,
            survives: false,
            may_be_incomplete: false,
            has_settings: false,
            was_excluded: false,
            contents: None,
        };
        let found = Found { path: path.clone(), entry };
        for (seconds, selection, warnings) in
            [(99, Selection::Latest, 0), (100, Selection::Latest, 1), (100, Selection::Id(1), 0)]
        {
            let (short_lived_expired, progress) = (Some(at(seconds)), Progress::default());
            let period =
                TrashPeriod { now: at(4000), keep_s: 86_400, enabled: None, expired: None, short_lived_expired };
            let contents = Contents { path: path.clone(), period, ..Contents::default() };
            let mut report = Restored::default();
            assert!(!check_period(&contents, &[&found], (&path, at(100)), selection, &mut report, &progress));
            assert_eq!(report.is_complete(), warnings == 0);
            assert_eq!(progress.warnings().len(), warnings, "{seconds} s, {selection:?}");
        }
    }
}
