//! `cairnctl node add` and `lead`, which apply only to metadata servers.

use std::net::SocketAddr;

use cairn_proto::ids::{ClusterId, Incarnation, MetadataNodeId};
use cairn_proto::protocol::admin::{AdminRequest, MetadataMember};
use cairn_proto::typed;
use clap::Args;

use crate::admin::membership::{member_of, until_done};
use crate::admin::{BUSY_TIMEOUT, RETRY_DELAY, STATUS_TIMEOUT, names};
use crate::error::ControlError;
use crate::output;
use crate::output::progress::Progress;
use crate::system::server_address::parse_server;
use crate::target::Target;

/// `cairnctl node add`
#[derive(Args)]
pub(crate) struct AddArguments {
    #[command(flatten)]
    target: Target,
    /// The name and address of the new metadata server. Chunk servers do not need this command, because they register
    /// when they start.
    #[arg(long, value_name = "NAME=ADDRESS:PORT", value_parser = parse_server)]
    metadata: (String, SocketAddr),
    /// The node ID that an interrupted run of this command printed. Give this option to resume the interrupted run
    /// [default: allocate a new ID]
    #[arg(long, requires = "incarnation", value_name = "N", help_heading = "Resuming")]
    node_id: Option<u64>,
    /// The incarnation (the unique ID of the server's data directory) that an interrupted run of this command printed
    /// [default: allocate a new one]
    #[arg(long, requires = "node_id", value_name = "UUID", help_heading = "Resuming")]
    incarnation: Option<Incarnation>,
}

/// `cairnctl node lead`
#[derive(Args)]
pub(crate) struct LeadArguments {
    #[command(flatten)]
    target: Target,
    /// The metadata server that should become the leader, as shown by `cairnctl status`, or its machine.
    #[arg(value_name = "NAME")]
    name: String,
}

/// Adds a new metadata server to the group, and prints the commands to run on that server.
pub(crate) async fn add(arguments: &AddArguments) -> Result<(), ControlError> {
    let client = arguments.target.client()?;
    let (leader, status) = client.status(BUSY_TIMEOUT).await?;
    let (name, address) = arguments.metadata.clone();
    let member = |node, incarnation| MetadataMember { node, incarnation, name: name.clone(), address };
    let new = match (arguments.node_id, arguments.incarnation) {
        (Some(node), Some(incarnation)) => member(MetadataNodeId(node), incarnation),
        _ => {
            let taken =
                status.metadata.iter().find(|known| known.member.name == name || known.member.address == address);
            if let Some(taken) = taken {
                return Err(ControlError::Taken { name, address, by: taken.member.name.clone() });
            }
            let new = member(client.allocate(leader).await?, Incarnation::random());
            print_start_commands(&new, status.cluster);
            output::line("This command waits for the new server. If you interrupt it, resume with:");
            output::line(format!(
                "  cairnctl node add {} --metadata {name}={address} --node-id {} --incarnation {}",
                arguments.target, new.node, new.incarnation
            ));
            new
        }
    };
    let mut progress = Progress::new();
    progress.step(format!("waiting for {name} to start at {address}"));
    while client.local(address, STATUS_TIMEOUT).await.is_none_or(|local| local.member != new) {
        tokio::time::sleep(RETRY_DELAY).await;
    }
    progress.step(format!("waiting for {name} to catch up and become a voting member"));
    until_done(&client, "add the metadata server", &typed!(AdminRequest::AddMetadata { new })).await?;
    progress.finish();
    let (_, status) = client.status(BUSY_TIMEOUT).await?;
    output::line(format!("{name} is now one of {} metadata servers", status.metadata.len()));
    if status.metadata.len().is_multiple_of(2) {
        output::line(
            "An even number of metadata servers tolerates no more failures than a group with one server \
            fewer. Add another server.",
        );
    }
    Ok(())
}

/// Prints the commands to run on the machine of a new member.
pub(crate) fn print_start_commands(new: &MetadataMember, cluster: ClusterId) {
    let MetadataMember { node, incarnation, name, address: _ } = new;
    output::line(format!(
        "{name} is node {node}. On the new server, run these commands in the directory that contains \
        its certificate and configuration:"
    ));
    output::line(format!(
        "  cairn-meta format --config {name}.toml --node-id {node} --incarnation {incarnation} --cluster {cluster}"
    ));
    output::line(format!("  systemctl enable --now cairn-meta@{name}     (or: cairn-meta --config {name}.toml)"));
}

/// Transfers the leadership to another metadata server.
pub(crate) async fn lead(arguments: &LeadArguments) -> Result<(), ControlError> {
    let client = arguments.target.client()?;
    let (_, status) = client.status(BUSY_TIMEOUT).await?;
    let name = &names::metadata_server(&status, &arguments.name);
    let node = member_of(&status, name)?;
    if status.leader != node {
        until_done(&client, "transfer the leadership", &typed!(AdminRequest::LeadMetadata { node })).await?;
    }
    output::line(format!("{name} is the leader"));
    Ok(())
}
