//! `cairnctl trash list`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_admin::cluster_report::{bytes, counted};
use cairn_client::api::{Client, Resolved, View};
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::InodeId;
use cairn_proto::printable::Printable;
use cairn_proto::protocol::metadata::NodeKind;
use cairn_proto::protocol::trash::TrashRequest;
use cairn_proto::typed;
use cairn_runtime::boxed;
use cairn_transfer::trash::{self, Removal};
use clap::Args;
use serde::Serialize;

use super::text::text_of;
use crate::error::ControlError;
use crate::output;
use crate::paths::{ClusterPath, Reading, Scope};
use crate::snapshots::copies::configs::ClientOptions;
use crate::snapshots::copies::interruption;
use crate::snapshots::copies::site::Site;
use crate::snapshots::interval;

/// `cairnctl trash list`
#[derive(Args)]
pub(crate) struct ListArguments {
    /// An existing or a removed path, on a mount or from the client's root [default: the client's root]
    path: Option<ClusterPath>,
    /// List only the removals within this time, such as 20m [default: all]
    #[arg(long, value_name = "TIME", value_parser = interval::parse)]
    since: Option<u64>,
    #[command(flatten)]
    options: ClientOptions,
}

/// A removed file or tree.
#[derive(Serialize)]
struct RemovalView {
    id: u64,
    path: String,
    directory: bool,
    /// The time of the removal, in seconds since 1970.
    removed_s: i64,
    /// The owner, who need not be the user who has removed it. It is null if the file cannot be read.
    uid: Option<u32>,
    /// The number of names, including its own.
    entries: u64,
    bytes: u64,
    /// The number of files that were open for writing.
    possibly_incomplete: u64,
}

impl RemovalView {
    fn of(Removal { id, path, kind, removed, uid, entries, bytes, possibly_incomplete, .. }: Removal) -> Self {
        let (path, directory) = (text_of(path), kind == NodeKind::Directory);
        let uid = (uid != u32::MAX).then_some(uid);
        Self { id, path, directory, removed_s: removed.seconds, uid, entries, bytes, possibly_incomplete }
    }
}

fn table(views: &[RemovalView]) -> String {
    let width = views.iter().map(|view| view.id.to_string().len()).fold(2, usize::max);
    let mut text = format!("{:>width$}  REMOVED                   OWNER   ENTRIES        SIZE  PATH", "ID");
    for view in views {
        let RemovalView { id, uid, entries, .. } = view;
        let uid = uid.map_or_else(|| "-".to_owned(), |uid| uid.to_string());
        let (time, size) = (Timestamp { seconds: view.removed_s, nanos: 0 }, bytes(view.bytes));
        let (path, slash) = (Printable(&view.path), if view.directory { "/" } else { "" });
        text += &format!("\n{id:>width$}  {time}  {uid:>6}  {entries:>8}  {size:>10}  {path}{slash}");
        if view.possibly_incomplete > 0 {
            text += &format!("  ({} may be incomplete)", counted(view.possibly_incomplete, "file"));
        }
    }
    text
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

#[boxed(?Send)]
pub(super) async fn run(arguments: &ListArguments) -> Result<(), ControlError> {
    let ListArguments { path, since, options } = arguments;
    interruption::end_quietly();
    let (removals, path, hint) = Site::with(options.load()?, None, async |site| {
        let path = match path {
            Some(path) => path.for_viewing(Scope::Client(&site.client), Reading::LocalEntry).await?,
            None => PathBuf::from("/"),
        };
        let removals = trash::list(&site.client, &path, since.map(Duration::from_secs)).await?;
        let hint = if removals.is_empty() { why_empty(&site.client, &path).await? } else { "" };
        Ok((removals, text_of(&path), hint))
    })
    .await
    .map_err(|error| ControlError::failed("cannot list the trash", error))?;
    let views = Vec::from_iter(removals.into_iter().map(RemovalView::of));
    let text = if views.is_empty() {
        let period = since.map_or_else(String::new, |seconds| format!(" of the last {}", interval::text(seconds)));
        format!("the trash holds no removals{period} at or below {}{hint}", Printable(&path))
    } else {
        table(&views)
    };
    output::show_as(&views, options.json, text);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tree_takes_one_line_whatever_its_name_is() {
        let (path, directory) = ("/a\nb".to_owned(), true);
        let view = RemovalView {
            id: 123,
            path,
            directory,
            removed_s: 0,
            uid: Some(7),
            entries: 3,
            bytes: 1536,
            possibly_incomplete: 1,
        };
        let expected = [
            " ID  REMOVED                   OWNER   ENTRIES        SIZE  PATH",
            "123  1970-01-01 00:00:00 UTC       7         3     1.5 KiB  /a\\nb/  (1 file may be incomplete)",
        ];
        assert_eq!(table(&[view]), expected.join("\n"));
    }
}
