//! `cairnctl snapshot expect`, and the lines of `cairnctl snapshot list` that show whether backups still work.

use cairn_admin::cluster_report::DirectoryHealthView;
use cairn_proto::ids::InodeId;
use cairn_proto::printable::Printable;
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::typed;
use clap::Args;
use serde::Serialize;

use super::interval;
use super::requests::Leader;
use crate::admin::path_bytes;
use crate::error::ControlError;
use crate::output;
use crate::paths::{ClusterPath, Reading, Scope};
use crate::target::Target;

/// `cairnctl snapshot expect`
#[derive(Args)]
pub(crate) struct ExpectArguments {
    #[command(flatten)]
    target: Target,
    /// The directory that receives snapshots, given as a path on a mount or from the cluster's root.
    #[arg(value_name = "DIR")]
    directory: ClusterPath,
    /// The longest time between two successful transfers, such as 26h or "8 days". Required unless `--off` is given.
    #[arg(long, value_name = "INTERVAL", value_parser = interval::parse, required_unless_present = "off")]
    within: Option<u64>,
    /// Expect no further transfers.
    #[arg(long, conflicts_with = "within")]
    off: bool,
    /// Print the output as JSON.
    #[arg(long)]
    json: bool,
}

/// Sets or ends the expectation of transfers.
pub(super) async fn expect(arguments: &ExpectArguments) -> Result<(), ControlError> {
    let (client, within_s) = (arguments.target.client()?, arguments.within);
    let directory = arguments.directory.resolve(Scope::Administrator(&client), Reading::Directory).await?;
    let request = typed!(AdminRequest::ExpectTransfers { path: path_bytes(&directory), within_s });
    let health = Leader::find(&client).await?.request("change the expectation of transfers", &request).await?;
    let path = Printable(&directory.to_string_lossy()).to_string();
    let text = match within_s.map(interval::text) {
        Some(within) => format!("`cairnctl status` reports a problem if no transfer into {path} succeeds for {within}"),
        None => format!("{path} expects no further transfers"),
    };
    output::show_as(&DirectoryHealthView::of(&health), arguments.json, text);
    Ok(())
}

/// A directory of `cairnctl snapshot list`, with the state of its schedule and its transfers.
#[derive(Serialize)]
pub(super) struct WithHealth<V> {
    #[serde(flatten)]
    pub(super) view: V,
    #[serde(flatten)]
    pub(super) health: DirectoryHealthView,
}

impl<V> WithHealth<V> {
    /// Adds the state below the first line of the directory's own text.
    pub(super) fn text(&self, text_of: impl Fn(&V) -> String) -> String {
        let mut lines = Vec::from_iter(text_of(&self.view).lines().map(str::to_owned));
        let overdue = self.health.schedule_overdue.iter().map(|schedule| format!("  schedule {schedule}"));
        let received = self.health.received.iter().map(|received| format!("  received: {received}"));
        let rest = lines.split_off(lines.len().min(1));
        Vec::from_iter(lines.into_iter().chain(overdue).chain(received).chain(rest)).join("\n")
    }
}

/// Returns the state of a directory's schedule and transfers.
pub(super) async fn of(leader: &mut Leader<'_>, directory: InodeId) -> Result<DirectoryHealthView, ControlError> {
    let request = typed!(AdminRequest::DirectoryHealth { directory });
    Ok(DirectoryHealthView::of(&leader.request("list snapshots", &request).await?))
}
