//! `cairnctl node moved`: confirms that chunk servers have moved to other addresses with their disks.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_admin::cluster_report::some_of;
use cairn_proto::protocol::admin::{AdminRequest, ChunkStatus, NodeState};
use cairn_proto::protocol::refused_servers::RefusedServer;
use cairn_proto::typed;
use clap::Args;

use crate::admin::membership::until_done;
use crate::admin::{AdminClient, BUSY_TIMEOUT, POLL_INTERVAL, repeat};
use crate::error::ControlError;
use crate::health::fsck;
use crate::output;
use crate::target::Target;

/// The time within which a running chunk server contacts the leader.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(10);

/// `cairnctl node moved`
#[derive(Args)]
pub(crate) struct MovedArguments {
    #[command(flatten)]
    target: Target,
    /// The chunk servers that have moved [default: all that `cairnctl status` shows at a new address]
    #[arg(value_name = "NAME")]
    names: Vec<String>,
}

/// The chosen chunk servers, and the refusals of those that are not up.
struct Servers {
    known: Vec<ChunkStatus>,
    refused: Vec<RefusedServer>,
}

impl Servers {
    /// Asks the leader until no chosen server is awaited, or until the rest would have made contact.
    async fn once_settled(
        client: &AdminClient,
        names: &[String],
        is_awaited: impl Fn(&Self, &ChunkStatus) -> bool,
    ) -> Result<Self, ControlError> {
        let ask = || async {
            let (leader, status) = client.status(BUSY_TIMEOUT).await?;
            let (what, request) = ("confirm a move", typed!(AdminRequest::RefusedServers));
            let (mut known, mut refused) = (status.chunk, client.request_at(leader, what, &request).await?);
            known.retain(|server| names.is_empty() || names.contains(&server.name));
            refused.retain(|one| names.is_empty() || names.contains(&one.name));
            Ok::<_, ControlError>(Self { known, refused })
        };
        let waits = |all: &Self| all.known.iter().any(|server| is_awaited(all, server));
        repeat(CONTACT_TIMEOUT, POLL_INTERVAL, ask, |all| all.as_ref().is_ok_and(waits)).await
    }

    fn down(&self) -> impl Iterator<Item = &ChunkStatus> {
        self.known.iter().filter(|server| server.state == NodeState::Down)
    }

    fn refusal(&self, name: &str) -> Option<&RefusedServer> {
        self.refused.iter().find(|server| server.name == name)
    }

    /// Returns whether the server may be about to wait for a confirmation. For some seconds after its last heartbeat at
    /// the old address, it is taken for a copy.
    fn is_undecided(&self, server: &ChunkStatus) -> bool {
        self.refusal(&server.name).map_or(server.state == NodeState::Down, |refused| refused.moved_from.is_none())
    }

    /// Fails unless the named server waits for a confirmation, or needs none.
    fn check(&self, name: &str) -> Result<(), ControlError> {
        let reason = match (self.known.iter().find(|server| server.name == name), self.refusal(name)) {
            (None, None) => "no chunk server has this name; metadata servers record their new addresses themselves",
            (_, Some(refused)) if refused.moved_from.is_none() => &refused.reason,
            (Some(server), None) if server.state == NodeState::Down => {
                "it has not contacted the leader; start it, and check `listen` and `metadata` in its configuration"
            }
            _ => return Ok(()),
        };
        Err(ControlError::failed(format!("confirming the move of {name:?}"), reason))
    }
}

/// Confirms the moves. A server might be an outdated copy after all, so its disks are then checked for missing blocks.
pub(crate) async fn run(arguments: &MovedArguments) -> Result<(), ControlError> {
    let (client, names) = (arguments.target.client()?, &arguments.names);
    let servers = Servers::once_settled(&client, names, Servers::is_undecided).await?;
    names.iter().try_for_each(|name| servers.check(name))?;
    let mut moved = BTreeSet::new();
    for RefusedServer { name, address, moved_from, .. } in &servers.refused {
        let Some(former) = moved_from else { continue };
        let request = typed!(AdminRequest::ConfirmMove { name: name.clone(), address: *address });
        until_done(&client, "confirm a move", &request).await?;
        output::line(format!("{name} has moved from {former} to {address}"));
        moved.insert(name.clone());
    }
    let absent = Vec::from_iter(servers.down().map(|server| server.name.clone()).filter(|name| !moved.contains(name)));
    if !absent.is_empty() {
        output::line(format!("Still missing: {}. Follow the advice of `cairnctl status`.", some_of(&absent)));
    }
    if moved.is_empty() {
        output::line("No chunk server is waiting for the confirmation of a move.");
        return Ok(());
    }
    output::line("Checking the disks for missing blocks. If this is interrupted, run `cairnctl fsck --repair`.");
    let moved = Vec::from_iter(moved);
    Servers::once_settled(&client, &moved, |_, server| server.state == NodeState::Down || server.disks.is_empty())
        .await?;
    match fsck::repair_servers(&client, &moved).await? {
        true => Ok(()),
        false => {
            Err(ControlError::failed("checking the disks", "the moves are recorded; run `cairnctl fsck --repair`"))
        }
    }
}
