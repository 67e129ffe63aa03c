//! `cairnctl trash set` and `exclude`, which decide what the trash keeps.

use std::path::Path;
use std::time::Duration;

use cairn_admin::cluster_report::retention;
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::InodeId;
use cairn_proto::printable::Printable;
use cairn_proto::protocol::trash::{MAX_KEEP_S, TrashAdminRequest, TrashSummary};
use cairn_proto::typed;
use cairn_runtime::{boxed, quantity};
use clap::Args;
use serde::Serialize;

use super::text::{amount, text_of};
use crate::admin::path_bytes;
use crate::confirmation::Consent;
use crate::error::ControlError;
use crate::output;
use crate::paths::{ClusterPath, Reading, Scope};
use crate::snapshots::requests::Leader;
use crate::target::Listing;

/// `cairnctl trash set`
#[derive(Args)]
pub(crate) struct SetArguments {
    /// The retention time, such as 24h or 7d, or `off`. Required unless `--browse` is given.
    #[arg(long, value_name = "TIME", value_parser = parse_retention, required_unless_present = "browse")]
    keep: Option<u64>,
    /// Whether users can copy their removed files from `.cairn-trash`, which shows only later removals [default:
    /// unchanged]
    #[arg(long, value_name = "on|off", value_parser = parse_switch)]
    browse: Option<bool>,
    /// Show what the time would destroy, and change nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    listing: Listing,
}

/// `cairnctl trash exclude`
#[derive(Args)]
pub(crate) struct ExcludeArguments {
    /// The directory, given as a path on a mount or from the cluster's root [default: list the excluded directories]
    #[arg(value_name = "DIR")]
    directory: Option<ClusterPath>,
    /// Remove the directory's exclusion.
    #[arg(long, requires = "directory")]
    remove: bool,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    listing: Listing,
}

/// An excluded directory.
#[derive(Serialize)]
struct ExclusionView {
    inode: u64,
    /// The path, or null if the directory is nested too deeply.
    path: Option<String>,
}

fn parse_retention(text: &str) -> Result<u64, String> {
    let is_off = ["0", "off", "none"].iter().any(|word| text.eq_ignore_ascii_case(word));
    let seconds = if is_off { Some(0) } else { quantity::seconds(text) };
    let expected = || format!("expected `off`, or up to {} in s, m, h, d or w, such as 30d", retention(MAX_KEEP_S));
    seconds.filter(|seconds| *seconds <= MAX_KEEP_S).ok_or_else(expected)
}

fn parse_switch(text: &str) -> Result<bool, &'static str> {
    match text.to_ascii_lowercase().as_str() {
        "on" => Ok(true),
        "off" => Ok(false),
        _ => Err("expected `on` or `off`"),
    }
}

#[boxed(?Send)]
pub(super) async fn set(arguments: &SetArguments) -> Result<(), ControlError> {
    let client = arguments.listing.target.client()?;
    let mut leader = Leader::find(&client).await?;
    let summary = leader.request("configure the trash", &typed!(TrashAdminRequest::Summary)).await?;
    let was_browsable = leader.request("configure the trash", &typed!(TrashAdminRequest::Browsable)).await?;
    let (keep_s, browse) = (arguments.keep.unwrap_or(summary.period.keep_s), arguments.browse.unwrap_or(was_browsable));
    let (loss, dry_run) = (loss(&mut leader, &summary, keep_s).await?, arguments.dry_run);
    let json = serde_json::json!({ "keep_s": keep_s, "browse": browse, "dry_run": dry_run, "destroys_entries": loss.is_some() });
    if dry_run {
        let text = format!("this would destroy {}", loss.as_deref().unwrap_or("nothing"));
        output::show_as(&json, arguments.listing.json, text);
        return Ok(());
    }
    if keep_s < summary.period.keep_s {
        let (old, loss) = (retention(summary.period.keep_s), loss.as_deref().unwrap_or("nothing yet"));
        arguments.consent.require(format!("this shortens the retention time of {old}, and destroys {loss}"))?;
    }
    if browse != was_browsable {
        leader.request("switch .cairn-trash", &typed!(TrashAdminRequest::Browse { on: browse })).await?;
    }
    if arguments.keep.is_some() {
        leader.request("configure the trash", &typed!(TrashAdminRequest::Set { keep_s })).await?;
    }
    let kept = match keep_s {
        0 if arguments.keep.is_none() => "the trash is off until you run `cairnctl trash set --keep 24h`".to_owned(),
        0 => "the trash is off: removals are final, and what it holds is being destroyed".to_owned(),
        _ => format!("the trash keeps removed files for {}", retention(keep_s)),
    };
    let shown = match (browse, was_browsable) {
        (true, true) => "users find their removed files in .cairn-trash",
        (true, false) => "users find what is removed from now on in .cairn-trash",
        (false, _) => "only root can recover files, because .cairn-trash is off (see --browse)",
    };
    let text = if keep_s == 0 && arguments.browse.is_none() { kept } else { format!("{kept}\n{shown}") };
    output::show_as(&json, arguments.listing.json, text);
    Ok(())
}

/// Describes what a new retention time destroys at once, if anything.
async fn loss(leader: &mut Leader<'_>, summary: &TrashSummary, keep_s: u64) -> Result<Option<String>, ControlError> {
    let Some(oldest) = oldest_lost(summary, keep_s) else { return Ok(None) };
    if keep_s == 0 {
        return Ok(Some(format!("the whole trash: {}", amount(summary.entries, summary.bytes))));
    }
    let lost = count_older(leader, keep_s).await?;
    Ok(Some(format!("all removals older than {}, back to {oldest}: {lost}", retention(keep_s))))
}

/// Returns the time of the oldest removal, if a new retention time destroys it at once.
fn oldest_lost(summary: &TrashSummary, keep_s: u64) -> Option<Timestamp> {
    let is_lost = |oldest: &Timestamp| keep_s == 0 || oldest.plus(Duration::from_secs(keep_s)) < summary.period.now;
    summary.oldest.filter(|oldest| keep_s < summary.period.keep_s && is_lost(oldest))
}

async fn count_older(leader: &mut Leader<'_>, keep_s: u64) -> Result<String, ControlError> {
    let (mut entries, mut bytes, mut after) = (0, 0_u64, None);
    loop {
        let page = leader.request("count the trash", &typed!(TrashAdminRequest::Older { keep_s, after })).await?;
        (entries, bytes, after) = (entries + page.0, bytes.saturating_add(page.1), page.2);
        if after.is_none() {
            return Ok(amount(entries, bytes));
        }
    }
}

/// Changes an exclusion if a directory is given, and then lists all of them.
#[boxed(?Send)]
pub(super) async fn exclude(arguments: &ExcludeArguments) -> Result<(), ControlError> {
    let client = arguments.listing.target.client()?;
    let (mut leader, mut lines) = (Leader::find(&client).await?, Vec::new());
    if let Some(directory) = &arguments.directory {
        let path = directory.resolve(Scope::Administrator(&client), Reading::Directory).await?;
        if !arguments.remove && is_protected(&mut leader, &text_of(&path)).await? {
            arguments.consent.require(format!("this makes removals below {} final", Printable(&text_of(&path))))?;
        }
        let request = typed!(TrashAdminRequest::Exclude { path: path_bytes(&path), excluded: !arguments.remove });
        leader.request("change an exclusion from the trash", &request).await?;
        if arguments.remove {
            lines.push(format!("{} has no exclusion of its own now", Printable(&text_of(path))));
        }
    }
    let all = exclusions(&mut leader).await?;
    lines.extend(all.iter().map(|ExclusionView { inode, path }| match path {
        Some(path) => format!("removals below {} are final", Printable(path)),
        None => format!("removals below the directory with the inode {inode} are final"),
    }));
    if all.is_empty() {
        lines.push("no directory is excluded from the trash".to_owned());
    }
    output::show_as(&all, arguments.listing.json, lines.join("\n"));
    Ok(())
}

/// Returns whether the trash keeps what is removed below a path.
async fn is_protected(leader: &mut Leader<'_>, path: &str) -> Result<bool, ControlError> {
    let summary = leader.request("configure the trash", &typed!(TrashAdminRequest::Summary)).await?;
    let mut excluded = exclusions(leader).await?.into_iter().filter_map(|exclusion| exclusion.path);
    Ok(summary.period.keep_s > 0 && !excluded.any(|above| Path::new(path).starts_with(above)))
}

async fn exclusions(leader: &mut Leader<'_>) -> Result<Vec<ExclusionView>, ControlError> {
    let mut all: Vec<ExclusionView> = Vec::new();
    loop {
        let request = typed!(TrashAdminRequest::Exclusions { after: all.last().map(|last| InodeId(last.inode)) });
        let page = leader.request("list the exclusions from the trash", &request).await?;
        if page.is_empty() {
            all.sort_by(|a, b| a.path.cmp(&b.path));
            return Ok(all);
        }
        for (inode, path) in page {
            all.push(ExclusionView { inode: inode.0, path: path.as_deref().map(output::directory_text) });
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::protocol::trash::TrashPeriod;

    use super::*;

    #[test]
    fn only_a_time_that_an_entry_has_outlasted_is_a_loss() {
        let at = |seconds| Timestamp { seconds, nanos: 0 };
        let period = TrashPeriod { now: at(1000), keep_s: 86_400, ..TrashPeriod::default() };
        let summary = TrashSummary { period, entries: 2, oldest: Some(at(400)), ..TrashSummary::default() };
        for (keep_s, is_loss) in [(0, true), (599, true), (600, false), (86_400, false)] {
            assert_eq!(oldest_lost(&summary, keep_s).is_some(), is_loss, "{keep_s}");
        }
        assert_eq!(oldest_lost(&TrashSummary { period, ..TrashSummary::default() }, 0), None);
    }

    #[test]
    fn a_retention_time_has_a_unit_and_a_limit() {
        for (text, seconds) in [("Off", 0), ("0", 0), ("0h", 0), ("30 days", 30 * 86_400), ("3650d", MAX_KEEP_S)] {
            assert_eq!(parse_retention(text), Ok(seconds), "{text}");
        }
        for wrong in ["", "24", "on", "-1h", "3651d"] {
            assert!(parse_retention(wrong).is_err(), "{wrong}");
        }
    }
}
