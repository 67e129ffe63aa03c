//! `cairnctl node may-stop`: checks whether servers can be stopped safely.

use std::process::ExitCode;

use cairn_admin::may_stop::{Verdict, chunk_servers, with_maintenance};
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::typed;
use clap::Args;

use crate::admin::{BUSY_TIMEOUT, CHANGE_TIMEOUT, names};
use crate::error::ControlError;
use crate::output;
use crate::target::Target;

/// The exit code if the servers may not be stopped. Any other nonzero code means that the command itself failed.
pub(super) const EXIT_UNSAFE: u8 = 3;

/// `cairnctl node may-stop`
#[derive(Args)]
pub(crate) struct MayStopArguments {
    #[command(flatten)]
    target: Target,
    /// The machines, or single servers as shown by `cairnctl status`. Name all that would be down at the same time.
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    /// Print the output as JSON.
    #[arg(long)]
    json: bool,
}

/// Prints whether the servers may be stopped, and returns the corresponding exit code.
pub(crate) async fn run(arguments: &MayStopArguments) -> Result<ExitCode, ControlError> {
    let client = arguments.target.client()?;
    let (leader, status) = client.status(BUSY_TIMEOUT).await?;
    let names = names::servers(&status, &arguments.names)?;
    let planned =
        client.request_at(leader, "list the servers in maintenance", &typed!(AdminRequest::Maintenance)).await?;
    let planned = Vec::from_iter(planned.into_iter().map(|maintenance| maintenance.server));
    let stopped = with_maintenance(&status, &names, &planned);
    let chunk = chunk_servers(&status, &stopped);
    let mut without = None;
    if !chunk.is_empty() {
        let request = typed!(AdminRequest::Availability { without: chunk });
        let response = client.query_at(leader, "report which data depends on a server", &request, CHANGE_TIMEOUT).await;
        without = Some(response?);
    }
    let verdict = Verdict::of(&status, &stopped, without.as_ref(), &client.group_progress(leader).await?);
    let mut verdict = verdict.about(&status, &names, &planned);
    if verdict.has_down_server(&status) {
        let request = typed!(AdminRequest::Availability { without: Vec::new() });
        let response = client.query_at(leader, "report which data is available", &request, CHANGE_TIMEOUT).await;
        verdict = verdict.during(&status, &response?);
    }
    output::show(&verdict, arguments.json);
    Ok(if verdict.may_stop { ExitCode::SUCCESS } else { ExitCode::from(EXIT_UNSAFE) })
}
