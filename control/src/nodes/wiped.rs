//! `cairnctl node wiped`: confirms that a chunk server has lost its data, so that it formats its empty directories.

use std::time::Duration;

use cairn_proto::ids::ChunkNodeId;
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::typed;
use clap::Args;

use crate::admin::{AdminClient, BUSY_TIMEOUT, POLL_INTERVAL, repeat};
use crate::error::ControlError;
use crate::output;
use crate::target::Target;

/// The time within which a running chunk server contacts the leader.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(10);
/// The time that the server has to format its directories and to register.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// `cairnctl node wiped`
#[derive(Args)]
pub(crate) struct WipedArguments {
    #[command(flatten)]
    target: Target,
    /// The chunk server, as shown by `cairnctl status`.
    #[arg(value_name = "NAME")]
    name: String,
}

/// Confirms the loss, and waits until a new server has registered under the name.
pub(crate) async fn run(arguments: &WipedArguments) -> Result<(), ControlError> {
    let (client, name) = (arguments.target.client()?, &arguments.name);
    let failed = |reason: &str| ControlError::failed(format!("confirming the wipe of {name:?}"), reason);
    let Some(former) = node_of(&client, name).await? else {
        return Err(failed("no chunk server has this name; for a metadata server, use `cairnctl node replace`"));
    };
    let request = typed!(AdminRequest::ConfirmWipe { name: name.clone() });
    let confirm = || client.request("confirm the wipe", &request);
    repeat(CONTACT_TIMEOUT, POLL_INTERVAL, confirm, |done| matches!(done, Err(ControlError::Refused { .. }))).await?;
    let is_new = |node: Option<ChunkNodeId>| node.is_some_and(|node| node != former);
    let current = || node_of(&client, name);
    let node = repeat(START_TIMEOUT, POLL_INTERVAL, current, |node| matches!(node, Ok(node) if !is_new(*node))).await?;
    if !is_new(node) {
        return Err(failed(
            "the server has not registered; read its log, and run this command again if it asks for it",
        ));
    }
    output::line(format!("{name} has joined as a new, empty server. `cairnctl status` shows the repair of its data."));
    Ok(())
}

async fn node_of(client: &AdminClient, name: &str) -> Result<Option<ChunkNodeId>, ControlError> {
    let (_, status) = client.status(BUSY_TIMEOUT).await?;
    Ok(status.chunk.iter().find(|server| server.name == name).map(|server| server.node))
}
