//! `cairnctl node maintenance`: begins, extends or ends planned work on servers.

use std::process::ExitCode;
use std::time::Duration;

use cairn_admin::machines::Machines;
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::protocol::maintenance::MAX_MAINTENANCE_S;
use cairn_proto::typed;
use cairn_runtime::quantity;
use clap::Args;

use super::may_stop::EXIT_UNSAFE;
use crate::admin::{AdminClient, BUSY_TIMEOUT, RETRY_DELAY, STATUS_TIMEOUT, names, repeat};
use crate::error::ControlError;
use crate::output;
use crate::target::Target;

/// How long the command waits for another server to become the leader.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(30);

/// `cairnctl node maintenance`
#[derive(Args)]
pub(crate) struct MaintenanceArguments {
    #[command(flatten)]
    target: Target,
    /// The machines or servers.
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    /// How long the maintenance lasts from now, such as 30m or 2h, and at most 7d. Required unless --end is given.
    #[arg(long = "for", value_name = "DURATION", value_parser = parse_duration, required_unless_present = "end")]
    #[arg(allow_hyphen_values = true)]
    duration: Option<(u64, String)>,
    /// End the maintenance now.
    #[arg(long, conflicts_with = "duration")]
    end: bool,
}

/// Returns the seconds, and the text as it was given.
fn parse_duration(text: &str) -> Result<(u64, String), String> {
    let seconds = quantity::seconds(text).filter(|seconds| (1..=MAX_MAINTENANCE_S).contains(seconds));
    let rule = "expected a duration from 1s to 7d with its unit, such as 30m or 2h; repeat the command to extend a \
                maintenance, or end it with --end";
    seconds.map(|seconds| (seconds, text.to_owned())).ok_or_else(|| rule.to_owned())
}

/// Runs the command, and returns its exit code.
pub(crate) async fn run(arguments: &MaintenanceArguments) -> Result<ExitCode, ControlError> {
    let client = arguments.target.client()?;
    let (_, status) = client.status(BUSY_TIMEOUT).await?;
    let servers = names::servers(&status, &arguments.names)?;
    let Some((for_s, duration)) = &arguments.duration else {
        return end(&client, servers).await.map(|()| ExitCode::SUCCESS);
    };
    let listed = servers.join(", ");
    let request = typed!(AdminRequest::BeginMaintenance { servers: servers.clone(), for_s: *for_s });
    let objections = client.request("begin the maintenance", &request).await?;
    if !objections.is_empty() {
        output::line(format!("no: {listed} must keep running, so nothing was changed\n  {}", objections.join("\n  ")));
        return Ok(ExitCode::from(EXIT_UNSAFE));
    }
    if status.metadata.iter().any(|server| servers.contains(&server.member.name)) {
        output::line(format!("{} is the leader", other_leader(&client, &servers).await?));
    }
    output::line(format!("{listed}: in maintenance for {duration}, and may be stopped now"));
    let neighbors = Machines::of(&status).neighbors(&servers);
    if !neighbors.is_empty() {
        output::line(format!("Not included, although on the same machine: {}", neighbors.join(", ")));
    }
    Ok(ExitCode::SUCCESS)
}

/// Waits until the leader is none of these servers, and returns its name.
async fn other_leader(client: &AdminClient, servers: &[String]) -> Result<String, ControlError> {
    let attempt = || async {
        let (_, status) = client.status(STATUS_TIMEOUT).await.ok()?;
        let leader = status.metadata.into_iter().find(|server| server.member.node == status.leader)?;
        Some(leader.member.name).filter(|name| !servers.contains(name))
    };
    repeat(HANDOVER_TIMEOUT, RETRY_DELAY, attempt, Option::is_none).await.ok_or_else(|| {
        let reason =
            "the maintenance has begun, but do not stop the servers before `cairnctl status` shows another leader";
        ControlError::failed("no other metadata server has taken over the leadership", reason)
    })
}

async fn end(client: &AdminClient, mut servers: Vec<String>) -> Result<(), ControlError> {
    let (what, listed) = ("end the maintenance", servers.join(", "));
    let current = client.request(what, &typed!(AdminRequest::Maintenance)).await?;
    servers.retain(|name| current.iter().any(|maintenance| maintenance.server == *name));
    if servers.is_empty() {
        output::line(format!("{listed}: not in maintenance"));
        return Ok(());
    }
    let ended = format!("{}: the maintenance has ended", servers.join(", "));
    client.request(what, &typed!(AdminRequest::EndMaintenance { servers })).await?;
    output::line(ended);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_needs_a_unit_and_lasts_at_most_a_week() {
        assert_eq!(["1s", "1h30m", "7d"].map(|text| parse_duration(text).unwrap().0), [1, 5400, MAX_MAINTENANCE_S]);
        for wrong in ["", "2", "0s", "-1h", "604801s", "soon", "99999999999999999999h"] {
            assert!(parse_duration(wrong).unwrap_err().contains("such as 30m"), "{wrong}");
        }
    }
}
