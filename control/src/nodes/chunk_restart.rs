//! Restarts this machine's chunk server for `disk add` and `disk remove`, if the cluster can tolerate the restart.

use std::path::{Path, PathBuf};

use cairn_admin::may_stop;
use cairn_proto::protocol::chunk_control::ChunkControlRequest;
use cairn_proto::typed;
use cairn_runtime::config::NodeConfig;
use cairn_runtime::durable_file;
use clap::Args;

use crate::admin::chunk_requests;
use crate::error::ControlError;
use crate::output;
use crate::system::units;

const WHAT: &str = "check whether the server can be restarted safely";

/// The options of a command that restarts a chunk server.
#[derive(Args)]
pub(crate) struct RestartOptions {
    /// Do not restart the chunk server. The change takes effect when you restart the server yourself.
    #[arg(long)]
    pub(crate) no_start: bool,
    /// Restart the chunk server even if the safety check (see `cairnctl node may-stop`) fails or cannot be run.
    #[arg(long, conflicts_with = "no_start")]
    pub(crate) force: bool,
}

/// The systemd unit of a chunk server, and whether the command may restart it.
pub(crate) struct ChunkUnit {
    /// The name of the unit, or `None` if systemd does not run the server.
    name: Option<String>,
    restarts: bool,
    is_forced: bool,
    /// A marker file that exists from the time the configuration is changed until the server has been restarted.
    marker: PathBuf,
}

impl ChunkUnit {
    /// Finds the unit of the server with this configuration file.
    pub(crate) fn of(file: &Path, options: &RestartOptions) -> Result<Self, ControlError> {
        let instance = file.file_stem().filter(|_| file.parent().is_some_and(units::are_used_for));
        let name = instance.map(|instance| format!("cairn-chunk@{}", instance.to_string_lossy()));
        if options.force && name.is_none() {
            return Err(ControlError::unusable(
                file,
                "this server is not run by a systemd unit, so --force would have no effect",
            ));
        }
        let restarts = name.is_some() && !options.no_start;
        Ok(Self { name, restarts, is_forced: options.force, marker: file.with_extension("restart") })
    }

    /// Returns whether the command restarts the server.
    pub(crate) fn restarts(&self) -> bool {
        self.restarts
    }

    /// Returns whether an earlier command was interrupted before it had restarted the server.
    pub(crate) fn is_restart_due(&self) -> bool {
        self.marker.exists()
    }

    /// Fails if the cluster cannot currently tolerate a restart of the server. The check changes nothing.
    pub(crate) async fn check_restart(&self, config: &NodeConfig) -> Result<(), ControlError> {
        let Some(unit) = self.name.as_ref().filter(|_| self.restarts) else { return Ok(()) };
        units::check_installed(unit)?;
        if self.is_forced || !units::is_active(unit)? {
            return Ok(());
        }
        let name = &config.name;
        let response = chunk_requests::request_from_leader(config, WHAT, &typed!(ChunkControlRequest::MayStop)).await;
        let reasons = match response {
            Ok((replicas, Some(without))) => may_stop::chunk_objections(&without, replicas),
            // The cluster has no other chunk server. The restart is allowed, because waiting would not make it safer.
            Ok((_, None)) => {
                output::line(format!("{name} is the only chunk server, so reads and writes wait until it is back."));
                Vec::new()
            }
            Err(error) => vec![error.to_string()],
        };
        if reasons.is_empty() { Ok(()) } else { Err(ControlError::MayNotStop { name: name.clone(), reasons }) }
    }

    /// Allows the server to write to these disks from the next start of its unit.
    pub(crate) fn allow_disks(&self, disks: &[PathBuf]) -> Result<(), ControlError> {
        self.name.as_ref().map_or(Ok(()), |unit| units::allow_disks(unit, disks))
    }

    /// Applies a configuration change and, if the options allow it, restarts the server.
    pub(crate) fn restart_after(&self, change: impl FnOnce() -> Result<(), ControlError>) -> Result<(), ControlError> {
        if !self.restarts {
            return change();
        }
        durable_file::write(&self.marker, b"")?;
        change()?;
        units::systemctl("restart", self.name.as_slice())?;
        Ok(durable_file::remove(&self.marker)?)
    }
}
