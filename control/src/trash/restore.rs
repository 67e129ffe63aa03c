//! `cairnctl trash restore`.

use std::path::{Path, PathBuf};

use cairn_admin::cluster_report::{quantity, some_of};
use cairn_proto::clock::Timestamp;
use cairn_proto::printable::Printable;
use cairn_runtime::boxed;
use cairn_transfer::Error;
use cairn_transfer::trash::{self, Moment, Options, Restored, Selection};
use clap::Args;
use serde::Serialize;

use super::left_out::{self, LeftOutView};
use super::moment;
use super::text::{amount, text_of};
use crate::confirmation::Consent;
use crate::error::ControlError;
use crate::output;
use crate::paths::{ClusterPath, Reading, Scope};
use crate::snapshots::copies::configs::ClientOptions;
use crate::snapshots::copies::display::with_progress;
use crate::snapshots::copies::site::Site;

const FAILURE: &str = "cannot restore from the trash";

/// `cairnctl trash restore`
#[derive(Args)]
pub(crate) struct RestoreArguments {
    /// Existing or removed paths, on a mount or from the client's root. Each gets its own report. Required unless `--id`
    /// is given.
    #[arg(required_unless_present = "id")]
    path: Vec<ClusterPath>,
    /// Restore all removals since this time, such as 20m or "2026-11-05 07:08:09 UTC" [default: the latest removal]
    #[arg(long, value_name = "TIME", value_parser = moment::parse, conflicts_with = "id")]
    since: Option<Moment>,
    /// Restore the files that existed just before this time, and were removed or replaced since [default: the latest
    /// removal]
    #[arg(long, value_name = "TIME", value_parser = moment::parse, conflicts_with_all = ["id", "since"])]
    before: Option<Moment>,
    /// Restore the removal with this ID from `cairnctl trash list` [default: the latest removal]
    #[arg(long)]
    id: Option<u64>,
    /// The directory in Cairn that receives the file, or the contents of the tree [default: the original place]
    #[arg(long, value_name = "DIR")]
    to: Option<ClusterPath>,
    /// Show what would be restored, and change nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    options: ClientOptions,
}

/// The result of a restore.
#[derive(Default, Serialize)]
struct RestoredView {
    dry_run: bool,
    /// Whether the exit code is 0.
    complete: bool,
    /// The tops of what has returned.
    paths: Vec<String>,
    entries: u64,
    bytes: u64,
    /// The number of entries that were already there.
    present: u64,
    /// The names that other files have now.
    taken: Vec<String>,
    /// The files that have expired early, were destroyed, or exist only outside the grant.
    unavailable: Vec<String>,
    /// The files that were open for writing when they were removed.
    possibly_incomplete: Vec<String>,
    /// Whether a part of the removal may have expired.
    expired: bool,
    #[serde(skip)]
    expired_until: Option<Timestamp>,
    /// The directories from which entries of the selected period have expired early.
    expired_in: Vec<String>,
    /// The time of the earliest selected removal, in seconds since 1970.
    since_s: i64,
    /// The number of names that were removed at other times, and were not selected.
    unselected: u64,
    /// The files and trees that have stayed in the trash, newest first.
    left_out: Vec<LeftOutView>,
    /// The warnings, which also go to standard error.
    warnings: Vec<String>,
}

impl RestoredView {
    fn of(restored: &Restored, dry_run: bool, warnings: Vec<String>, suffix: &str) -> Self {
        let texts = |paths: &[PathBuf]| Vec::from_iter(paths.iter().map(text_of));
        Self {
            dry_run,
            complete: restored.is_complete(),
            paths: texts(&restored.paths),
            entries: restored.entries,
            bytes: restored.bytes,
            present: restored.present,
            taken: texts(&restored.taken),
            unavailable: texts(&restored.unavailable),
            possibly_incomplete: texts(&restored.possibly_incomplete),
            expired: restored.expired || !restored.expired_in.is_empty(),
            expired_until: restored.expired.then_some(restored.expired_until),
            expired_in: texts(&restored.expired_in),
            since_s: restored.since.seconds,
            unselected: restored.older,
            left_out: Vec::from_iter(restored.left_out.iter().map(|left| LeftOutView::of(left, suffix))),
            warnings,
        }
    }

    fn text(&self) -> String {
        let (mut lines, total) = (Vec::new(), amount(self.entries, self.bytes));
        let verb = if self.dry_run { "would restore" } else { "restored" };
        if self.paths.is_empty() {
            lines.push(format!("{verb} nothing"));
        } else if self.dry_run && self.paths.len() > 1 {
            lines.push(format!("{verb} {total}:"));
            lines.extend(self.paths.iter().map(|path| format!("  {}", Printable(path))));
        } else {
            lines.push(format!("{verb} {}: {total}", Printable(&some_of(&self.paths))));
        }
        if self.present > 0 {
            lines.push(format!("{} already there", quantity(self.present, "entry was", "entries were")));
        }
        let taken = left_out::unlisted(&self.taken, &self.left_out);
        for (heading, paths) in [
            ("NOT RESTORED, because other files have these names; use --to DIR:", &taken),
            ("NOT RESTORED, because they expired early, were destroyed, or lie outside the grant:", &self.unavailable),
            ("FILES MAY BE MISSING, because new files of these directories have expired early:", &self.expired_in),
            ("POSSIBLY INCOMPLETE, because they were removed during or just after a write:", &self.possibly_incomplete),
        ] {
            lines.extend((!paths.is_empty()).then(|| heading.to_owned()));
            lines.extend(paths.iter().map(|path| format!("  {}", Printable(path))));
        }
        lines.extend(left_out::lines(&self.left_out));
        if let Some(time) = self.expired_until {
            lines.push(format!(
                "FILES MAY BE MISSING, because removals up to {time} have expired; check the result, and take what it \
                 lacks from a snapshot or a backup"
            ));
        }
        lines.join("\n")
    }
}

/// Returns whether the result is known to be complete.
#[boxed(?Send)]
pub(super) async fn run(arguments: &RestoreArguments) -> Result<bool, ControlError> {
    let period = arguments.since.map(Selection::Since).or(arguments.before.map(Selection::Before));
    let (selection, dry_run) = (arguments.id.map(Selection::Id).or(period).unwrap_or_default(), arguments.dry_run);
    Site::with(arguments.options.load()?, None, async |site| {
        let (scope, mut paths) = (Scope::Client(&site.client), Vec::new());
        for path in &arguments.path {
            paths.push(path.resolve(scope, Reading::Removed).await?);
        }
        if paths.is_empty() {
            paths.push(PathBuf::from("/"));
        }
        let mut options = Options { selection, to: None, dry_run, counts_all: arguments.options.json, widens: false };
        if let Some(to) = &arguments.to {
            to.check_not_local().await?;
            options.to = Some(to.resolve(scope, Reading::Destination).await?);
        }
        let (mut is_complete, mut failure) = (true, None);
        for path in &paths {
            let restore = async |widens| {
                let options = Options { widens, ..options.clone() };
                with_progress(async |progress| {
                    let restored = trash::restore(&site.client, path, &options, progress).await;
                    restored.map(|restored| (restored, progress.warnings()))
                })
                .await
            };
            let outcome = arguments.consent.attempt(restore).await;
            match outcome.and_then(|outcome| outcome.map_err(|error| explain(error, &options))) {
                Ok((restored, warnings)) => {
                    let view = RestoredView::of(&restored, dry_run, warnings, &arguments.options.suffix());
                    output::show_as(&view, arguments.options.json, view.text());
                    is_complete &= view.complete;
                }
                Err(error) => {
                    if let Some(earlier) = failure.replace(error) {
                        output::remark(format!("cairnctl: {FAILURE}: {earlier}"));
                    }
                }
            }
        }
        if failure.is_some() || !is_complete {
            super::text::remark_on_grant(&site.client);
        }
        failure.map_or(Ok(is_complete), Err)
    })
    .await
    .map_err(|error| ControlError::failed(FAILURE, error))
}

/// Relates an error to the argument that has caused it.
fn explain(error: Error, options: &Options) -> ControlError {
    match (&error, options.selection) {
        (Error::NoDirectory { path }, _) if options.to.as_deref() == Some(Path::new(path)) => {
            ControlError::unusable(path, "--to needs a directory in Cairn, which may be new if its parent exists")
        }
        (Error::NotInTrash { .. }, Selection::Id(id)) => ControlError::failed(format!("--id {id}"), &error),
        (Error::NotInTrash { path, .. }, _) if path.contains('\\') => {
            ControlError::failed("select a name that the list shows with escapes by its --id", &error)
        }
        _ => error.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_list_of_complete_files_is_shortened() {
        let paths = || Vec::from_iter((1..=6).map(|number| format!("/{number}")));
        let restored = || RestoredView { paths: paths(), entries: 6, ..RestoredView::default() };
        assert_eq!(restored().text(), "restored /1, /2, /3, /4, /5 and 1 more: 6 entries, 0 B");
        for view in [
            RestoredView { dry_run: true, ..restored() },
            RestoredView { unavailable: paths(), ..restored() },
            RestoredView { taken: paths(), ..restored() },
            RestoredView { expired_in: paths(), ..restored() },
            RestoredView { possibly_incomplete: paths(), ..restored() },
        ] {
            assert!(view.text().ends_with("\n  /6"), "{}", view.text());
        }
        let expired = RestoredView { expired_until: Some(Timestamp::default()), ..restored() };
        assert!(expired.text().contains("MAY BE MISSING"));
    }
}
