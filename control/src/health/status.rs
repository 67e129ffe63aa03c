//! `cairnctl status`: shows the state of a cluster, or checks it for scripts.

use std::process::ExitCode;
use std::time::Duration;

use cairn_admin::cluster_report::{Assessed, Health, Report, assess};
use clap::Args;

use crate::admin::{AdminClient, RETRY_DELAY, STATUS_TIMEOUT, repeat};
use crate::error::ControlError;
use crate::output;
use crate::target::Target;

/// How long a command that has already failed waits for the servers to report the cause.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);

/// `cairnctl status`
#[derive(Args)]
pub(crate) struct StatusArguments {
    #[command(flatten)]
    target: Target,
    /// Print the output as JSON.
    #[arg(long)]
    json: bool,
    /// Print only problems, and report the result in the exit code. The code is 0 if the cluster is healthy, and 3 if
    /// the cluster is degraded but fully usable. It is 4 if applications are affected or data is at risk, and 1 if the
    /// cluster could not be queried.
    #[arg(long)]
    check: bool,
}

/// Prints the state of the cluster.
pub(crate) async fn run(arguments: &StatusArguments) -> Result<ExitCode, ControlError> {
    let (client, target) = (arguments.target.observer()?, &arguments.target);
    if arguments.check {
        let health = check(&client, target).await?;
        output::show(&health, arguments.json);
        return Ok(health.exit_code());
    }
    let reported = report(&client, target).await;
    if let Err(error @ ControlError::NoResponse { .. }) = &reported {
        // The error says only that the leader is silent. The servers themselves may know why.
        let report = client.leaderless_report(STALL_TIMEOUT).await;
        let report = Report { problem: report.running_migration().is_none().then(|| error.to_string()), ..report };
        let health = assess(&report);
        if ["metadata-server-stalled", "migrating", "protocol-refused"].iter().any(|id| health.has(id)) {
            output::show(&Assessed::of(&report), arguments.json);
        }
        if let Some(progress) = report.running_migration() {
            return Err(ControlError::failed(
                "the cluster serves no requests until its metadata is migrated",
                progress,
            ));
        }
    }
    output::show(&Assessed::of(&reported?.0), arguments.json);
    Ok(ExitCode::SUCCESS)
}

/// Returns the report, and whether the report is conclusive, so that the caller need not ask again. That is the case if
/// all chunk servers have reported or are down, and the leader has already found under-replicated blocks.
async fn report(client: &AdminClient, target: &Target) -> Result<(Report, bool), ControlError> {
    let (status, details) = client.status_with_details(STATUS_TIMEOUT).await?;
    let is_settled = details.availability.as_ref().is_some_and(|availability| availability.is_complete)
        && details.redundancy.as_ref().is_some_and(|copies| copies.blocks_by_copies.iter().any(|blocks| *blocks > 0));
    Ok((Report { target: target.to_string(), ..Report::of(&status, &details) }, is_settled))
}

/// Assesses the health of the cluster. A newly elected leader is given time to receive reports from all servers.
async fn check(client: &AdminClient, target: &Target) -> Result<Health, ControlError> {
    let attempt = || async {
        let (report, is_settled) = match report(client, target).await {
            Err(error @ ControlError::NoResponse { .. }) => (leaderless(client, error).await?, false),
            other => other?,
        };
        let health = assess(&report);
        Ok::<_, ControlError>((is_settled || !health.has("copies-unknown"), health))
    };
    Ok(repeat(STATUS_TIMEOUT, RETRY_DELAY, attempt, |assessed| matches!(assessed, Ok((false, _)))).await?.1)
}

/// Returns the report for a cluster without a leader, provided that at least one metadata server responds. If no server
/// responds, the function returns `error`, because the cause may be this machine's own network connection.
async fn leaderless(client: &AdminClient, error: ControlError) -> Result<Report, ControlError> {
    let report = client.leaderless_report(STATUS_TIMEOUT).await;
    if report.nodes.iter().all(|node| node.state == "down") {
        return Err(error);
    }
    Ok(Report { problem: Some(error.to_string()), ..report })
}
