//! `cairnctl trash list`. It prints each line as soon as it is known.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_admin::cluster_report::{bytes, counted, json_text, quantity};
use cairn_client::api::{Client, Resolved, View};
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::InodeId;
use cairn_proto::printable::Printable;
use cairn_proto::protocol::metadata::NodeKind;
use cairn_proto::protocol::trash::{MAX_PATTERN_BYTES, TrashRequest};
use cairn_proto::typed;
use cairn_runtime::boxed;
use cairn_transfer::trash::{self, Filter, Moment, Removal};
use clap::Args;
use glob::Pattern;
use serde::Serialize;

use super::moment;
use super::text::{remark_on_grant, text_of};
use crate::error::ControlError;
use crate::output;
use crate::paths::{ClusterPath, Reading, Scope};
use crate::snapshots::copies::configs::ClientOptions;
use crate::snapshots::copies::interruption;
use crate::snapshots::copies::site::Site;

const HEADING: &str = "       ID  TIME                     WAS        OWNER   ENTRIES        SIZE  PATH";

/// `cairnctl trash list`
#[derive(Args)]
pub(crate) struct ListArguments {
    /// An existing or a removed path, on a mount or from the client's root [default: the client's root]
    path: Option<ClusterPath>,
    /// List only the removals since this time, such as 20m or "2026-11-05 07:08:09 UTC" [default: all]
    #[arg(long, value_name = "TIME", value_parser = moment::parse, help_heading = "Filters")]
    since: Option<Moment>,
    /// List only the removals before this time [default: all]
    #[arg(long, value_name = "TIME", value_parser = moment::parse, help_heading = "Filters")]
    before: Option<Moment>,
    /// List only the names that match this pattern, such as '*.ods', also inside trees [default: all]
    #[arg(long, value_name = "PATTERN", value_parser = pattern, help_heading = "Filters")]
    name: Option<Pattern>,
    /// List only what this user owned, also inside trees [default: all]
    #[arg(long, value_name = "USER", value_parser = user, help_heading = "Filters")]
    owner: Option<u32>,
    /// List every name inside the removed trees.
    #[arg(long, short)]
    recursive: bool,
    /// Also list short-lived files, such as locks and journals. The JSON output always has them.
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    options: ClientOptions,
}

fn pattern(text: &str) -> Result<Pattern, String> {
    if text.is_empty() || text.len() > MAX_PATTERN_BYTES || text.contains('/') {
        return Err(format!("expected a pattern for one name, of up to {MAX_PATTERN_BYTES} bytes and without a slash"));
    }
    Pattern::new(text).map_err(|error| error.to_string())
}

/// Accepts a number, or a name that this machine knows.
fn user(text: &str) -> Result<u32, String> {
    let by_name = || {
        let printed = Command::new("id").args(["-u", "--", text]).output().ok()?.stdout;
        String::from_utf8(printed).ok()?.trim().parse().ok()
    };
    text.parse().ok().or_else(by_name).ok_or_else(|| "expected a user ID, or a user of this machine".to_owned())
}

/// A removed file or tree.
#[derive(Default, Serialize)]
struct RemovalView {
    id: u64,
    path: String,
    directory: bool,
    /// The time of the removal, in seconds since 1970.
    removed_s: i64,
    /// Whether another file took its name in the same step.
    replaced: bool,
    /// Whether the text shows it only with `--all`.
    short_lived: bool,
    /// The owner, who need not be the user who has removed it. It is null if the file cannot be read.
    uid: Option<u32>,
    /// The number of names that the line stands for, including its own.
    entries: u64,
    bytes: u64,
    /// The number of files that were open for writing.
    possibly_incomplete: u64,
    /// The number of entries that have expired early, and cannot return.
    expired: u64,
    #[serde(skip)]
    is_gap: bool,
}

impl RemovalView {
    fn of(removal: &Removal) -> Self {
        Self {
            id: removal.id,
            path: text_of(&removal.path),
            directory: removal.kind == NodeKind::Directory,
            removed_s: removal.removed.seconds,
            replaced: removal.replaced,
            short_lived: removal.is_short_lived,
            uid: (removal.uid != u32::MAX).then_some(removal.uid),
            entries: removal.entries,
            bytes: removal.bytes,
            possibly_incomplete: removal.possibly_incomplete,
            expired: removal.expired,
            is_gap: removal.is_gap,
        }
    }

    fn text(&self) -> String {
        let Self { id, uid, entries, .. } = self;
        let uid = uid.map_or_else(|| "-".to_owned(), |uid| uid.to_string());
        let (time, size) = (Timestamp { seconds: self.removed_s, nanos: 0 }, bytes(self.bytes));
        let (path, slash) = (Printable(&self.path), if self.directory { "/" } else { "" });
        let fate = if self.replaced { "replaced" } else { "removed" };
        let mut text = format!("{id:>9}  {time}  {fate:<8}  {uid:>6}  {entries:>8}  {size:>10}  {path}{slash}");
        if self.possibly_incomplete > 0 {
            text += &format!("  ({} may be incomplete)", counted(self.possibly_incomplete, "file"));
        }
        match self.expired {
            0 => {}
            _ if self.is_gap => text += "  (short-lived files of this directory have expired early)",
            _ if !self.directory => text += "  (expired early)",
            count => text += &format!("  ({} expired early)", quantity(count, "entry has", "entries have")),
        }
        text
    }
}

/// Prints a table, or a JSON array that stays unfinished if the command fails.
#[derive(Default)]
struct Printer {
    json: bool,
    shown: u64,
    hidden: u64,
    /// The latest JSON object, which needs a comma if another follows.
    held: Option<String>,
}

impl Printer {
    fn add(&mut self, view: &RemovalView) -> ControlFlow<()> {
        self.shown += 1;
        let text = if self.json {
            let object = format!("  {}", json_text(view).replace('\n', "\n  "));
            self.held.replace(object).map_or_else(|| "[".to_owned(), |previous| previous + ",")
        } else if self.shown == 1 {
            format!("{HEADING}\n{}", view.text())
        } else {
            view.text()
        };
        // Both forms have escaped the names.
        if output::unescaped_line(text) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    }

    fn finish(self, if_empty: &str) {
        match (self.json, self.held) {
            (true, Some(last)) => output::line(format!("{last}\n]")),
            (true, None) => output::line("[]"),
            (false, _) if self.hidden > 0 => {
                let files = quantity(self.hidden, "short-lived file is", "short-lived files are");
                output::line(format!("{files} hidden; --all lists everything"));
            }
            (false, _) if self.shown == 0 => output::line(if_empty),
            (false, _) => {}
        }
    }
}

/// Returns the end of a sentence if the trash does not keep the removals at a path.
async fn why_empty(client: &Client, path: &Path) -> Result<&'static str, cairn_transfer::Error> {
    let directory = match client.resolve(View::Uncached, InodeId::ROOT, path).await? {
        Resolved::Directory(inode) | Resolved::LastMissing(inode, _) => inode,
        _ => InodeId::ROOT,
    };
    Ok(match client.trash(typed!(TrashRequest::Period(directory))).await? {
        (period, _) if period.keep_s == 0 => "; it is off until you run `cairnctl trash set --keep 24h`",
        (_, true) => ", which is excluded from it",
        (_, false) => "",
    })
}

/// Describes the removals that a filter accepts.
fn wanted(filter: &Filter) -> String {
    let mut text =
        if filter.name.is_some() || filter.uid.is_some() { "matching removals" } else { "removals" }.to_owned();
    text.extend(filter.since.map(|since| format!(" since {}", moment::text(since))));
    text.extend(filter.before.map(|before| format!(" before {}", moment::text(before))));
    text
}

#[boxed(?Send)]
pub(super) async fn run(arguments: &ListArguments) -> Result<(), ControlError> {
    let ListArguments { path, since, before, name, owner, recursive, all, options } = arguments;
    let filter = Filter { since: *since, before: *before, name: name.clone(), uid: *owner, recursive: *recursive };
    interruption::end_quietly();
    Site::with(options.load()?, None, async |site| {
        let path = match path {
            Some(path) => path.resolve(Scope::Client(&site.client), Reading::Removed).await?,
            None => PathBuf::from("/"),
        };
        let mut printer = Printer { json: options.json, ..Printer::default() };
        let show = |removal: Removal| {
            // A user who names a file wants to see all its versions.
            if removal.is_short_lived && !*all && !options.json && removal.path != Path::new("/").join(&path) {
                printer.hidden += 1;
                return ControlFlow::Continue(());
            }
            printer.add(&RemovalView::of(&removal))
        };
        trash::list(&site.client, &path, &filter, show).await?;
        let hint = if printer.shown == 0 { why_empty(&site.client, &path).await? } else { "" };
        let (wanted, path) = (wanted(&filter), text_of(&path));
        printer.finish(&format!("the trash holds no {wanted} at or below {}{hint}", Printable(&path)));
        remark_on_grant(&site.client);
        Ok(())
    })
    .await
    .map_err(|error| ControlError::failed("cannot list the trash", error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tree_takes_one_line_whatever_its_name_is() {
        let view = RemovalView {
            id: 123,
            path: "/a\nb".to_owned(),
            directory: true,
            uid: Some(7),
            entries: 3,
            bytes: 1536,
            possibly_incomplete: 1,
            ..RemovalView::default()
        };
        let expected = [
            "       ID  TIME                     WAS        OWNER   ENTRIES        SIZE  PATH",
            "      123  1970-01-01 00:00:00 UTC  removed        7         3     1.5 KiB  /a\\nb/  (1 file may be incomplete)",
        ];
        assert_eq!([HEADING, &view.text()], expected);
        assert!(RemovalView { expired: 2, ..view }.text().ends_with("  (2 entries have expired early)"));
    }

    #[test]
    fn a_pattern_is_for_one_name_and_a_user_must_be_known() {
        assert!(pattern(&"?".repeat(MAX_PATTERN_BYTES)).is_ok());
        for wrong in ["", "a/b", "[a", &"?".repeat(MAX_PATTERN_BYTES + 1)] {
            assert!(pattern(wrong).is_err(), "{wrong}");
        }
        assert_eq!((user("1000"), user("root"), user("no such user").ok()), (Ok(1000), Ok(0), None));
    }
}
