//! `cairnctl node …`: lists and changes the servers of a cluster through its leader.

mod chunk_restart;
mod disk_list;
mod disk_removal;
pub(crate) mod drain;
mod local_disks;
mod maintenance;
mod may_stop;
mod metadata_group;
mod moved;
mod wiped;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;

use cairn_admin::cluster_report::Report;
use cairn_proto::ids::{Incarnation, MetadataNodeId};
use cairn_proto::printable::ShellPath;
use cairn_proto::protocol::admin::{AdminRequest, ClusterStatus, MetadataMember};
use cairn_proto::typed;
use cairn_runtime::help_text::examples;
use clap::{Args, Subcommand};

use self::drain::{DrainArguments, UndrainArguments, WeightArguments};
use self::maintenance::MaintenanceArguments;
use self::may_stop::MayStopArguments;
use self::metadata_group::{AddArguments, LeadArguments, print_start_commands};
use self::moved::MovedArguments;
use self::wiped::WipedArguments;
use crate::admin::membership::{self, member_of, until_done};
use crate::admin::names;
use crate::admin::{AdminClient, BUSY_TIMEOUT, STATUS_TIMEOUT};
use crate::error::ControlError;
use crate::output;
use crate::system::server_address::parse_server;
use crate::target::{Listing, Target, configured, own_administrator};

/// `cairnctl node …`
#[derive(Subcommand)]
pub(crate) enum NodeCommand {
    /// List the servers.
    #[command(after_help = examples(&[("List the servers as JSON", "cairnctl node list --json")]))]
    List(Listing),
    /// Check whether servers can be stopped safely, for example for an upgrade.
    ///
    /// The exit code is 0 if the servers can be stopped safely. Otherwise the command prints the reasons and exits with
    /// code 3.
    #[command(after_help = examples(&[
        ("Check whether the machine node2 can be rebooted", "cairnctl node may-stop node2"),
    ]))]
    MayStop(MayStopArguments),
    /// Prepare machines or servers for planned work, such as a repair of the hardware.
    ///
    /// The command checks that the servers can be stopped safely, and moves the leadership away from them. Their data is
    /// not re-replicated during the given time, unless another failure endangers it. If the check fails, the command
    /// changes nothing, prints the reasons and exits with code 3.
    #[command(after_help = examples(&[
        ("Prepare the machine node2 for two hours of work", "cairnctl node maintenance node2 --for 2h"),
        ("End the maintenance early", "cairnctl node maintenance node2 --end"),
    ]))]
    Maintenance(MaintenanceArguments),
    /// Move all data off the given chunk servers, so that these servers can be removed.
    ///
    /// The servers keep serving data while they are being drained.
    #[command(after_help = examples(&[
        ("Drain a server, and wait until it is empty", "cairnctl node drain --wait node4-chunk"),
    ]))]
    Drain(DrainArguments),
    /// Allow drained chunk servers to store data again.
    #[command(after_help = examples(&[("Cancel a drain", "cairnctl node undrain node4-chunk")]))]
    Undrain(UndrainArguments),
    /// Set the weight of a chunk server, so that the server receives less data than its full share by capacity.
    #[command(after_help = examples(&[
        ("Count only half of a server's capacity", "cairnctl node weight node2-chunk 50"),
    ]))]
    Weight(WeightArguments),
    /// Permanently remove a metadata server or a drained chunk server from the cluster.
    #[command(after_help = examples(&[
        ("Remove a chunk server that has been drained", "cairnctl node remove node4-chunk"),
    ]))]
    Remove(RemoveArguments),
    /// Add a metadata server to the group.
    ///
    /// The command prints the commands to run on the new server, and then waits for the new server to join.
    #[command(after_help = examples(&[
        ("Add a server that was set up manually", "cairnctl node add --metadata meta4=192.0.2.4:7001"),
    ]))]
    Add(AddArguments),
    /// Transfer the leadership to another metadata server.
    #[command(after_help = examples(&[("Make node2-meta the leader", "cairnctl node lead node2-meta")]))]
    Lead(LeadArguments),
    /// Confirm that chunk servers have moved to other addresses with their disks.
    ///
    /// Start the servers at their new addresses first. They keep their data, and their disks are then checked for
    /// missing blocks.
    #[command(after_help = examples(&[("Confirm all moves that `status` shows", "cairnctl node moved")]))]
    Moved(MovedArguments),
    /// Confirm that a chunk server has lost all its data.
    ///
    /// Start the server with empty directories first. It waits for this command, because a volume might just not be
    /// mounted. It then formats the directories, and joins as a new server.
    #[command(after_help = examples(&[("Let a reinstalled server join again", "cairnctl node wiped node2-chunk")]))]
    Wiped(WipedArguments),
    /// Replace a lost metadata server with a new one.
    ///
    /// First run this command without --node-id. The command then allocates a node ID, and prints the commands that
    /// start the new server and finish the replacement.
    #[command(after_help = examples(&[
        (
            "Replace a server that has lost its data directory, at the same address",
            "cairnctl node replace --lost node2-meta --new node2-meta=192.0.2.2:7001",
        ),
    ]))]
    Replace(ReplaceArguments),
}

/// `cairnctl node remove`
#[derive(Args)]
pub(crate) struct RemoveArguments {
    #[command(flatten)]
    target: Target,
    /// The server, as shown by `cairnctl status`, or a machine for its servers NAME-chunk and NAME-meta.
    #[arg(value_name = "NAME")]
    name: String,
}

/// `cairnctl node replace`
#[derive(Args)]
pub(crate) struct ReplaceArguments {
    /// The administrator's configuration file. For a local cluster, use `cairnctl dev replace` instead [default: the
    /// only NAME-admin.toml in /etc/cairn]
    #[arg(long, value_name = "FILE", help_heading = "Cluster selection")]
    config: Option<PathBuf>,
    /// The lost server or its machine.
    #[arg(long, value_name = "NAME")]
    lost: String,
    /// The name and address of the new server.
    #[arg(long, value_name = "NAME=ADDRESS:PORT", value_parser = parse_server)]
    new: (String, SocketAddr),
    /// The node ID that the first run of this command printed [default: allocate a new ID]
    #[arg(long, requires = "incarnation", value_name = "N", help_heading = "Finishing the replacement")]
    node_id: Option<u64>,
    /// The incarnation (the unique ID of the server's data directory) that the first run of this command printed
    /// [default: allocate a new one]
    #[arg(long, requires = "node_id", value_name = "UUID", help_heading = "Finishing the replacement")]
    incarnation: Option<Incarnation>,
}

/// Runs a `node` command.
pub(crate) async fn run(command: &NodeCommand) -> Result<ExitCode, ControlError> {
    match command {
        NodeCommand::List(arguments) => {
            let (status, details) = arguments.target.client()?.status_with_details(STATUS_TIMEOUT).await?;
            let report = Report::of(&status, &details);
            output::show_as(&report.nodes, arguments.json, report.node_list().trim_end());
        }
        NodeCommand::MayStop(arguments) => return may_stop::run(arguments).await,
        NodeCommand::Maintenance(arguments) => return maintenance::run(arguments).await,
        NodeCommand::Drain(arguments) => drain::drain(arguments).await?,
        NodeCommand::Undrain(arguments) => drain::undrain(arguments).await?,
        NodeCommand::Weight(arguments) => drain::set_weight(arguments).await?,
        NodeCommand::Remove(arguments) => remove(arguments).await?,
        NodeCommand::Add(arguments) => metadata_group::add(arguments).await?,
        NodeCommand::Lead(arguments) => metadata_group::lead(arguments).await?,
        NodeCommand::Moved(arguments) => moved::run(arguments).await?,
        NodeCommand::Wiped(arguments) => wiped::run(arguments).await?,
        NodeCommand::Replace(arguments) => replace(arguments).await?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn remove(arguments: &RemoveArguments) -> Result<(), ControlError> {
    let client = arguments.target.client()?;
    let (_, status) = client.status(BUSY_TIMEOUT).await?;
    for name in names::to_remove(&status, &arguments.name) {
        remove_server(&arguments.target, &client, &status, &name).await?;
    }
    Ok(())
}

async fn remove_server(
    target: &Target,
    client: &AdminClient,
    status: &ClusterStatus,
    name: &str,
) -> Result<(), ControlError> {
    let is_chunk_server = status.chunk.iter().any(|server| server.name == name);
    match status.metadata.iter().find(|server| server.member.name == name) {
        Some(_) if is_chunk_server => return Err(ControlError::Ambiguous { name: name.to_owned() }),
        Some(server) => {
            let request = typed!(AdminRequest::RemoveMetadata { node: server.member.node });
            until_done(client, "remove the metadata server", &request).await?;
        }
        None => {
            let request = typed!(AdminRequest::RemoveChunkServer { name: name.to_owned() });
            client.request("remove the chunk server", &request).await?;
        }
    }
    target.forget_server(name)?;
    output::line(format!(
        "{name} was removed from the cluster: stop the server if it is running, and do not start it again"
    ));
    Ok(())
}

async fn replace(arguments: &ReplaceArguments) -> Result<(), ControlError> {
    let config = arguments.config.clone().map_or_else(own_administrator, Ok)?;
    let client = configured(&config)?;
    let (leader, status) = client.status(BUSY_TIMEOUT).await?;
    let lost = member_of(&status, &names::metadata_server(&status, &arguments.lost))?;
    let (name, address) = arguments.new.clone();
    let member = |node, incarnation| MetadataMember { node, incarnation, name: name.clone(), address };
    if let (Some(node), Some(incarnation)) = (arguments.node_id, arguments.incarnation) {
        membership::replace(&client, lost, member(MetadataNodeId(node), incarnation)).await?;
        output::line(format!(
            "{name} (node {node}) has replaced {} (node {lost}) as a voting member; the old node ID will not be reused",
            arguments.lost
        ));
        return Ok(());
    }
    let new = member(client.allocate(leader).await?, Incarnation::random());
    print_start_commands(&new, status.cluster);
    let MetadataMember { node, incarnation, .. } = new;
    output::line("Then run on this machine:");
    output::line(format!(
        "  cairnctl node replace --config {} --lost {} --new {name}={address} --node-id {node} --incarnation {incarnation}",
        ShellPath(&config),
        arguments.lost
    ));
    Ok(())
}
