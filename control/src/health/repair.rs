//! `cairnctl repair`: starts re-creating the replicas of chunk servers that are down, without waiting for the servers
//! to return.

use cairn_admin::cluster_report::{StoredDataView, counted, some_of};
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::typed;
use clap::Args;

use crate::admin::names;
use crate::admin::{AdminClient, BUSY_TIMEOUT, STATUS_TIMEOUT};
use crate::error::ControlError;
use crate::output;
use crate::target::Target;

/// `cairnctl repair`
#[derive(Args)]
pub(crate) struct RepairArguments {
    #[command(flatten)]
    target: Target,
    /// The chunk servers to stop waiting for, as shown by `cairnctl status`, or their machines [default: all chunk servers that are down]
    #[arg(value_name = "NAME")]
    names: Vec<String>,
}

/// Starts the repair, and prints what will happen next.
pub(crate) async fn run(arguments: &RepairArguments) -> Result<(), ControlError> {
    output::line(start(&arguments.target.client()?, arguments.names.clone()).await?);
    Ok(())
}

async fn start(client: &AdminClient, servers: Vec<String>) -> Result<String, ControlError> {
    let what = "start repair early";
    let (leader, status) = client.status(BUSY_TIMEOUT).await?;
    let servers = names::chunk_servers(&status, &servers);
    let servers = client.request_at(leader, what, &typed!(AdminRequest::StartRepair { servers })).await?;
    if servers.is_empty() {
        return Ok("There is nothing to start. `cairnctl status` shows whether any replicas are missing.".to_owned());
    }
    let servers = some_of(&servers);
    let mut started = format!(
        "Repair has started: the data of {servers} is being re-replicated to other servers. `cairnctl status` shows \
         the progress.\nA server that comes back online receives its share of the data again."
    );
    let details = client.status_with_details(STATUS_TIMEOUT).await.map(|(_, details)| details).unwrap_or_default();
    if let Some(missing @ 1..) =
        details.stored_data.map(|data| StoredDataView::of(&data, status.replicas).missing_servers())
    {
        started +=
            &format!("\nSome shards cannot be rebuilt without {}.", counted(missing.into(), "more chunk server"));
    }
    let lost = details
        .redundancy
        .and_then(|copies| copies.blocks_by_copies.first().copied().filter(|lost| *lost > 0 || copies.is_complete));
    Ok(match lost {
        Some(0) => started,
        None => format!(
            "{started}\nIt is not known yet whether the other servers have every block, so do not erase the disks of \
             {servers} before the repair has ended."
        ),
        Some(lost) => format!(
            "{started}\nNo running server has a replica of {}. Keep the disks of {servers}: those blocks will be \
             repaired when the disks are back online.",
            counted(lost, "block")
        ),
    })
}
