//! `cairnctl repair`: starts re-creating the replicas of chunk servers that are down, without waiting for the servers
//! to return.

use cairn_admin::cluster_report::{counted, some_of};
use cairn_proto::protocol::admin::{AdminReply, AdminRequest};
use clap::Args;

use crate::admin_client::{AdminClient, STATUS_WAIT};
use crate::error::ControlError;
use crate::output;
use crate::target::Target;

/// `cairnctl repair`
#[derive(Args)]
pub(crate) struct RepairArguments {
    #[command(flatten)]
    target: Target,
    /// The chunk servers to stop waiting for, as shown by `cairnctl status` [default: all chunk servers that are down]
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
    let (leader, _) = client.status(STATUS_WAIT).await?;
    let reply = client.ask_newer(leader, what, &AdminRequest::StartRepair { servers }).await?;
    let AdminReply::RepairStarted(servers) = reply else {
        return Err(ControlError::WrongAnswer { address: leader, what });
    };
    if servers.is_empty() {
        return Ok("There is nothing to start. `cairnctl status` shows whether any replicas are missing.".to_owned());
    }
    let servers = some_of(&servers);
    let started = format!(
        "Repair has started: the data of {servers} is being re-replicated to other servers. `cairnctl status` shows \
         the progress.\nA server that comes back online receives its share of the data again."
    );
    let redundancy = client.details(leader, STATUS_WAIT).await.redundancy;
    Ok(match redundancy.and_then(|copies| copies.blocks_by_copies.first().copied()) {
        None | Some(0) => started,
        Some(lost) => format!(
            "{started}\nNo running server has a replica of {}. Keep the disks of {servers}: those blocks will be \
             repaired when the disks are back online.",
            counted(lost, "block")
        ),
    })
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::sync::Arc;

    use async_trait::async_trait;
    use cairn_net::transport::{Answer, Call, Transport, TransportError};
    use cairn_proto::protocol::{Versioned, WireVersion};

    use super::*;
    use crate::admin_client::empty_status;

    /// A leader of release 0.2.0.
    struct OldLeader;

    #[async_trait]
    impl Transport for OldLeader {
        async fn call(&self, address: SocketAddr, call: Call) -> Result<Answer, TransportError> {
            match cairn_proto::codec::decode::<AdminRequest>(&call.header).unwrap().wire_version() {
                needs @ WireVersion::V3 => Err(TransportError::TooOld { address, speaks: WireVersion::V2, needs }),
                _ => Ok(Answer::message(&AdminReply::Status(Box::new(empty_status()))).unwrap()),
            }
        }
    }

    #[tokio::test]
    async fn an_older_leader_is_named_with_the_remedy() {
        let client = AdminClient::new(Arc::new(OldLeader), vec![SocketAddr::from(([127, 0, 0, 1], 1))].into());
        let error = start(&client, Vec::new()).await.unwrap_err().to_string();
        assert!(error.contains("cannot start repair early: update the metadata servers"), "{error}");
    }
}
