//! `cairnctl meta …`: backups of the metadata.

use std::io::BufWriter;
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_admin::backup_file::BackupWriter;
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::BackupId;
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::protocol::backups::BackupStatus;
use cairn_proto::typed;
use cairn_runtime::config;
use cairn_runtime::help_text::examples;
use cairn_runtime::unit::Unit;
use clap::{Args, Subcommand};
use serde::Serialize;

use crate::admin::{AdminClient, BUSY_TIMEOUT};
use crate::error::{ControlError, FileContext};
use crate::output;
use crate::output::progress::Progress;
use crate::system::backup_output::BackupOutput;
use crate::system::programs::{copy_owner, program};
use crate::system::units::{self, DATA_DIRECTORY};
use crate::system::{cairn_mounts, directories};
use crate::target::{Listing, Target};

const BACKUP: &str = "back up the metadata";
const SECONDS_PER_DAY: u64 = 24 * 3600;

/// `cairnctl meta …`
#[derive(Subcommand)]
pub(crate) enum MetaCommand {
    /// Write a consistent copy of the metadata (names, attributes and data locations) to a file while the cluster
    /// is in use.
    ///
    /// The cluster retains the data that the backup references, even if files are deleted or overwritten.
    #[command(after_help = examples(&[
        (
            "Write a backup whose data is retained for 30 days",
            "cairnctl meta backup --keep-days 30 /backup/cairn",
        ),
    ]))]
    Backup(BackupArguments),
    /// List the backups for which the cluster retains data.
    #[command(after_help = examples(&[("List the backups with their IDs", "cairnctl meta backups")]))]
    Backups(Listing),
    /// Stop retaining the file data that a backup references.
    ///
    /// The cluster can then reclaim data that was deleted or overwritten after the backup was taken. Do not restore the
    /// backup afterwards, because that data may be missing.
    #[command(after_help = examples(&[("Release the data of backup 3", "cairnctl meta forget 3")]))]
    Forget {
        #[command(flatten)]
        target: Target,
        /// The backup ID, as shown by `cairnctl meta backups`.
        backup: u64,
    },
    /// Restore a backup after all metadata servers have been lost.
    ///
    /// Run this as root on the machine of a new metadata server. When that server starts, it learns from the chunk
    /// servers which certificates, grants and S3 rights were withdrawn after the backup, and serves nobody until then.
    #[command(after_help = examples(&[
        ("Restore a backup", "cairnctl meta restore /backup/cairn --config /etc/cairn/meta1.toml"),
    ]))]
    Restore {
        /// The backup file, or `-` for standard input.
        file: PathBuf,
        /// The configuration file of the new metadata server. The server's data directory must be empty.
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
    },
}

/// `cairnctl meta backup`
#[derive(Args)]
pub(crate) struct BackupArguments {
    #[command(flatten)]
    target: Target,
    /// The file to create, or `-` for standard output.
    file: PathBuf,
    /// The number of days for which the cluster retains the data that the backup references.
    #[arg(long, value_name = "N", default_value_t = 7, value_parser = Unit::Days.parser::<u32>(1..=36_500))]
    keep_days: u32,
}

#[derive(Serialize)]
struct BackupView {
    backup: u64,
    /// When the backup was taken, in seconds since 1970.
    made_s: i64,
    /// The time until which the cluster keeps the file data that the backup references, in seconds since 1970.
    until_s: i64,
    /// Whether the backup is complete. The value is false while the backup is in progress.
    complete: bool,
}

impl BackupView {
    fn of(status: &BackupStatus) -> Self {
        let BackupStatus { backup, made, until, is_complete } = status;
        Self { backup: backup.0, made_s: made.seconds, until_s: until.seconds, complete: *is_complete }
    }

    fn text(&self) -> String {
        let [made, until] = [self.made_s, self.until_s].map(|seconds| Timestamp { seconds, nanos: 0 });
        let state = if self.complete { "" } else { "  in progress" };
        format!("{}  {made}  kept until {until}{state}", self.backup)
    }
}

/// Runs a `meta` command.
pub(crate) async fn run(command: &MetaCommand) -> Result<(), ControlError> {
    match command {
        MetaCommand::Backup(arguments) => backup(arguments).await,
        MetaCommand::Backups(Listing { target, json }) => {
            let (backups, kept) = target.client()?.request("list backups", &typed!(AdminRequest::Backups)).await?;
            let views: Vec<_> = backups.iter().map(BackupView::of).collect();
            output::write_list(&views, *json, BackupView::text);
            if !json && kept > 0 {
                let blocks =
                    output::quantity(kept, "block that no file references is", "blocks that no file references are");
                output::line(format!("{blocks} retained for backups; `cairnctl df` shows the size"));
            }
            Ok(())
        }
        MetaCommand::Forget { target, backup } => {
            let message = typed!(AdminRequest::ForgetBackup { backup: BackupId(*backup) });
            target.client()?.request("forget the backup", &message).await?;
            output::line("the cluster no longer retains data for this backup");
            Ok(())
        }
        MetaCommand::Restore { file, config } => restore(file, config),
    }
}

async fn backup(arguments: &BackupArguments) -> Result<(), ControlError> {
    let client = arguments.target.client()?;
    cairn_mounts::check_known(&arguments.file)?;
    if let Some(device) = BackupOutput::device(&arguments.file).filter(|device| cairn_mounts::is_cairn(*device))
        && cairn_mounts::has_session(device, &client.status(BUSY_TIMEOUT).await?.1.sessions)
    {
        let reason =
            "it is on a mount of this cluster, so the backup would be lost with the metadata: write it elsewhere";
        return Err(ControlError::unusable(&arguments.file, reason));
    }
    let destination = BackupOutput::open(&arguments.file)?;
    match write(&client, &destination, arguments.keep_days).await {
        Ok(made) if destination.is_standard_output() => eprintln!("wrote the metadata as of {made} to standard output"),
        Ok(made) => output::line(format!("{} contains the metadata as of {made}", arguments.file.display())),
        Err(error) => return destination.discard().and(Err(error)),
    }
    Ok(())
}

/// Writes the backup. The leader is notified that the backup is complete only after all of the backup's data has
/// reached the destination.
async fn write(client: &AdminClient, destination: &BackupOutput, keep_days: u32) -> Result<Timestamp, ControlError> {
    let path = destination.name();
    let mut progress = Progress::new();
    progress.step("reading the metadata");
    let begin = typed!(AdminRequest::BeginBackup { keep_s: u64::from(keep_days) * SECONDS_PER_DAY });
    let head = client.request(BACKUP, &begin).await?;
    let mut writer = BackupWriter::new(BufWriter::new(destination.file()), &head).doing("write", path)?;
    let (backup, mut from) = (head.backup, Some(Default::default()));
    while let Some(next) = from {
        let message = typed!(AdminRequest::ReadBackup { backup, from: next });
        let page = client.query(BACKUP, &message, BUSY_TIMEOUT).await?;
        writer.page(&page.records).doing("write", path)?;
        from = page.next;
    }
    writer.finish().doing("write", path)?;
    destination.finish().await?;
    client.request(BACKUP, &typed!(AdminRequest::EndBackup { backup })).await?;
    destination.publish()?;
    progress.finish();
    Ok(head.made)
}

/// Runs `cairn-meta restore`, and then transfers the ownership of the restored data to the user that the server runs
/// as. The restore itself does not run as that user, because that user may be unable to read the backup.
fn restore(file: &Path, config: &Path) -> Result<(), ControlError> {
    let program = program("cairn-meta")?;
    let data = config::load(config)?.data()?.to_owned();
    let owner = match directories::absolute(config)?.parent().is_some_and(units::are_used_for) {
        true => Path::new(DATA_DIRECTORY),
        false => Some(&*data).filter(|data| data.exists()).or(data.parent()).unwrap_or(&data),
    };
    let status = Command::new(&program).arg("restore").arg("--config").arg(config).arg("--").arg(file).status();
    let status = status.map_err(|source| ControlError::Spawn { name: "cairn-meta".to_owned(), program, source })?;
    // Change the owner whenever restored data exists, even if `cairn-meta restore` has just failed. An earlier restore
    // may have written the data and been interrupted before it changed the owner.
    if data.join("identity.toml").try_exists().doing("read", &data)? {
        copy_owner(&data, owner, true)?;
    }
    match status.success() {
        true => Ok(()),
        false => Err(ControlError::failed("cairn-meta restore", status)),
    }
}
