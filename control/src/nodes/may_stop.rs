//! `cairnctl node may-stop`: checks whether servers can be stopped safely.

use std::process::ExitCode;

use cairn_admin::may_stop::{Verdict, chunk_servers, server_names};
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::typed;
use clap::Args;

use crate::admin::{BUSY_TIMEOUT, CHANGE_TIMEOUT};
use crate::error::ControlError;
use crate::target::Target;
use crate::{compat, output};

/// The exit code if the servers may not be stopped. Any other nonzero code means that the command itself failed.
const EXIT_UNSAFE: u8 = 3;

/// `cairnctl node may-stop`
#[derive(Args)]
pub(crate) struct MayStopArguments {
    #[command(flatten)]
    target: Target,
    /// The names of the servers, as shown by `cairnctl status`. Name every server that would be down at the same time,
    /// for example during a reboot of their machine.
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
    let known = server_names(&status);
    if let Some(name) = arguments.names.iter().find(|name| !known.contains(&name.as_str())) {
        return Err(ControlError::NoServer { name: name.clone(), known: known.join(", ") });
    }
    let chunk = chunk_servers(&status, &arguments.names);
    let mut without = None;
    if !chunk.is_empty() {
        let request = typed!(AdminRequest::Availability { without: chunk });
        let response = client.query_at(leader, "report which data depends on a server", &request, CHANGE_TIMEOUT).await;
        without = Some(response.map_err(|error| compat::not_understood(leader, error))?);
    }
    let verdict = Verdict::of(&status, &arguments.names, without.as_ref(), &client.group_progress(leader).await?);
    output::show(&verdict, arguments.json);
    Ok(if verdict.may_stop { ExitCode::SUCCESS } else { ExitCode::from(EXIT_UNSAFE) })
}
