//! `cairnctl du`, which gets the usage of a directory from the leader, or without a certificate from a mount.

use std::cmp::Reverse;

use cairn_admin::cluster_report::UsageView;
use cairn_proto::protocol::quotas::{DirectoryUsage, OwnerKind, QuotaRequest, Usage};
use cairn_proto::typed;
use cairn_runtime::boxed;
use clap::{Args, ValueEnum};

use super::{DirectoryView, mount, owners, requests};
use crate::admin::AdminClient;
use crate::error::ControlError;
use crate::output;
use crate::paths::{ClusterPath, Reading, Scope};
use crate::target::Target;

const WHAT: &str = "report the usage";

/// `cairnctl du`
#[derive(Args)]
pub(crate) struct DuArguments {
    #[command(flatten)]
    target: Target,
    /// The directory, given as a path on a mount or from the cluster's root. Required unless `--by` is given, which
    /// then counts the whole cluster.
    #[arg(value_name = "DIR", required_unless_present = "by")]
    directory: Option<ClusterPath>,
    /// Print the output as JSON.
    #[arg(long)]
    json: bool,
    /// Also show each directory that lies directly in this one.
    #[arg(long)]
    subdirectories: bool,
    /// Show the subdirectories, or with `--by` the owners, in this order [default: name, and size with `--by`]
    #[arg(long, value_name = "ORDER")]
    sort: Option<Order>,
    /// Divide the usage among its owners. This needs an administrator, and reads all inodes of the cluster
    /// [default: none]
    #[arg(long, value_name = "OWNER", conflicts_with = "subdirectories")]
    by: Option<By>,
}

#[derive(Clone, Copy, ValueEnum)]
enum Order {
    /// By path, or by the owner's ID.
    Name,
    /// The most bytes first.
    Size,
    /// The most inodes first.
    Inodes,
}

#[derive(Clone, Copy, ValueEnum)]
enum By {
    /// One line for each user ID.
    User,
    /// One line for each group ID.
    Group,
}

impl Order {
    /// Returns the key for a stable sort of a list that is ordered by name.
    fn key(self, used: Usage) -> Reverse<u64> {
        Reverse(match self {
            Self::Name => 0,
            Self::Size => used.bytes,
            Self::Inodes => used.inodes,
        })
    }
}

/// Runs `cairnctl du`.
#[boxed(?Send)]
pub(crate) async fn run(arguments: &DuArguments) -> Result<(), ControlError> {
    let DuArguments { target, directory, json, subdirectories, sort, by } = arguments;
    let directory = directory.clone().unwrap_or_else(|| std::ffi::OsString::from("//").into());
    if let Some(by) = by {
        return by_owner(&target.client()?, &directory, *by, sort.unwrap_or(Order::Size), *json).await;
    }
    let lists = *subdirectories || sort.is_some();
    let (mut view, mut below) = match target.client() {
        Ok(client) => from_leader(&client, &directory, lists).await?,
        Err(error) if target.is_named() => return Err(error),
        Err(error) => match directory.on_mount().await? {
            Some(place) => mount::read(&place, lists)?,
            None => return Err(ControlError::failed("only a path on a Cairn mount needs no certificate", error)),
        },
    };
    below.sort_by_key(|one| sort.unwrap_or(Order::Name).key(one.used));
    view.subdirectories = lists.then(|| below.iter().map(UsageView::of).collect());
    output::show(&view, *json);
    match view.unreadable.len() as u64 {
        0 => Ok(()),
        count => Err(ControlError::failed(
            format!("cannot read {}", output::quantity(count, "subdirectory", "subdirectories")),
            "the total is complete nevertheless",
        )),
    }
}

/// Returns the view of a directory, and if `lists` is set, its subdirectories in the order of their paths.
async fn from_leader(
    client: &AdminClient,
    directory: &ClusterPath,
    lists: bool,
) -> Result<(DirectoryView, Vec<DirectoryUsage>), ControlError> {
    let found = total(client, directory).await?;
    let page_after = |after| typed!(QuotaRequest::Subdirectories { directory: found.directory, after });
    let below = if lists { requests::all_pages(client, WHAT, page_after).await? } else { Vec::new() };
    Ok((DirectoryView::of(&found), below))
}

async fn total(client: &AdminClient, directory: &ClusterPath) -> Result<DirectoryUsage, ControlError> {
    let path = directory.resolve(Scope::Administrator(client), Reading::Directory).await?;
    requests::usage(client, WHAT, &path).await
}

async fn by_owner(
    client: &AdminClient,
    directory: &ClusterPath,
    by: By,
    order: Order,
    json: bool,
) -> Result<(), ControlError> {
    let kind = match by {
        By::User => OwnerKind::User,
        By::Group => OwnerKind::Group,
    };
    let found = total(client, directory).await?;
    let mut all = Vec::from_iter(owners::count(client, found.directory, kind).await?);
    all.sort_by_key(|(_, used)| order.key(*used));
    output::show(&owners::OwnersView::of(kind, &all, DirectoryView::of(&found)), json);
    Ok(())
}
