//! `cairnctl quota …` and `cairnctl du`: set and list the quotas of directories, and show their usage. The JSON field
//! names are a stable interface: fields may be added, but are never renamed.

pub(crate) mod du;
mod limit;
mod mount;
mod owners;
mod requests;

use std::fmt;

use cairn_admin::cluster_report::UsageView;
use cairn_proto::printable::Printable;
use cairn_proto::protocol::quotas::{DirectoryUsage, Quota, QuotaRequest};
use cairn_proto::typed;
use cairn_runtime::help_text::examples;
use clap::{Args, Subcommand};
use serde::Serialize;

use self::limit::Limit;
use crate::admin::path_bytes;
use crate::error::ControlError;
use crate::output;
use crate::paths::{ClusterPath, Reading, Scope};
use crate::target::{Listing, Target};

/// `cairnctl quota …`
#[derive(Subcommand)]
pub(crate) enum QuotaCommand {
    /// Limit the bytes or the inodes below a directory.
    ///
    /// A limit that is not given keeps its value. A limit may be lower than the current usage. The existing files then
    /// remain, but applications cannot add more.
    #[command(after_help = examples(&[
        ("Limit a directory to 100 GiB and a million inodes", "cairnctl quota set /home/ann --bytes 100G --inodes 1M"),
        ("Remove the limit on inodes, and keep the limit on bytes", "cairnctl quota set /home/ann --inodes none"),
    ]))]
    Set(SetArguments),
    /// List the directories that have a quota, with their usage.
    #[command(after_help = examples(&[("Show how full each quota is", "cairnctl quota list")]))]
    List(Listing),
    /// Remove both limits of a directory.
    ///
    /// The quotas of the directories above and below it remain.
    #[command(after_help = examples(&[("Remove a quota", "cairnctl quota remove /home/ann")]))]
    Remove(DirectoryArguments),
}

/// The arguments of all commands that concern one directory.
#[derive(Args)]
pub(crate) struct DirectoryArguments {
    #[command(flatten)]
    target: Target,
    /// The directory, given as a path on a mount or from the cluster's root.
    #[arg(value_name = "DIR")]
    directory: ClusterPath,
    /// Print the output as JSON.
    #[arg(long)]
    json: bool,
}

/// `cairnctl quota set`
#[derive(Args)]
pub(crate) struct SetArguments {
    #[command(flatten)]
    common: DirectoryArguments,
    /// The limit on bytes, or `none`. Units such as G and GiB are powers of 1024, and GB is a power of 1000. Required
    /// unless `--inodes` is given.
    #[arg(long, value_name = "SIZE", value_parser = limit::bytes, required_unless_present = "inodes")]
    bytes: Option<Limit>,
    /// The limit on files, directories and other inodes, or `none`. The units K, M and G are powers of 1000. Required
    /// unless `--bytes` is given.
    #[arg(long, value_name = "COUNT", value_parser = limit::inodes, required_unless_present = "bytes")]
    inodes: Option<Limit>,
}

/// The output of a command that concerns one directory.
#[derive(Serialize)]
struct DirectoryView {
    #[serde(flatten)]
    usage: UsageView,
    /// Always false. Scripts wait for that before they trust the usage.
    counting: bool,
    /// The subdirectories, or null if they were not requested.
    subdirectories: Option<Vec<UsageView>>,
    /// The subdirectories whose usage a mount has not shown. They count in the total.
    unreadable: Vec<Unreadable>,
}

#[derive(Serialize)]
struct Unreadable {
    path: String,
    reason: String,
}

impl DirectoryView {
    fn of(found: &DirectoryUsage) -> Self {
        Self { usage: UsageView::of(found), counting: false, subdirectories: None, unreadable: Vec::new() }
    }
}

impl fmt::Display for DirectoryView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.subdirectories.iter().flatten().try_for_each(|usage| writeln!(f, "{usage}"))?;
        for Unreadable { path, reason } in &self.unreadable {
            writeln!(f, "{}: unknown; {reason}", Printable(path))?;
        }
        writeln!(f, "{}", self.usage)
    }
}

/// Runs a `quota` command.
pub(crate) async fn run(command: &QuotaCommand) -> Result<(), ControlError> {
    match command {
        QuotaCommand::Set(SetArguments { common, bytes, inodes }) => {
            change("set the quota", common, *bytes, *inodes).await
        }
        QuotaCommand::Remove(common) => change("remove the quota", common, Some(Limit(None)), Some(Limit(None))).await,
        QuotaCommand::List(Listing { target, json }) => {
            let all =
                requests::all_pages(&target.client()?, "list quotas", |after| typed!(QuotaRequest::List { after }))
                    .await?;
            if all.is_empty() && !json {
                output::line("there are no quotas");
            }
            output::write_list(&Vec::from_iter(all.iter().map(UsageView::of)), *json, UsageView::to_string);
            Ok(())
        }
    }
}

/// Changes the given limits, and prints the resulting quota.
async fn change(
    what: &'static str,
    DirectoryArguments { target, directory, json }: &DirectoryArguments,
    bytes: Option<Limit>,
    inodes: Option<Limit>,
) -> Result<(), ControlError> {
    let client = target.client()?;
    let directory = &directory.resolve(Scope::Administrator(&client), Reading::Directory).await?;
    let before = requests::usage(&client, what, directory).await?;
    let changed = |given: Option<Limit>, old| given.map_or(old, |Limit(new)| new);
    let quota = Quota { bytes: changed(bytes, before.quota.bytes), inodes: changed(inodes, before.quota.inodes) };
    client.request(what, &typed!(QuotaRequest::Set { path: path_bytes(directory), quota })).await?;
    output::show(&DirectoryView::of(&DirectoryUsage { quota, ..before }), *json);
    if !quota.is_set() && !json {
        output::line("the directory has no quota now");
    }
    Ok(())
}
