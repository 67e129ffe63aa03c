//! `cairnctl snapshot diff`, `clone`, `rollback`, `send` and `receive`. These commands read and write files, so they
//! connect as a client.

mod admin;
pub(crate) mod configs;
pub(crate) mod display;
pub(crate) mod interruption;
mod local;
mod location;
mod send_input;
pub(crate) mod site;
mod transfer;
pub(crate) mod watch;

use cairn_runtime::help_text::examples;
use clap::Subcommand;

use crate::error::ControlError;

/// The `snapshot` commands that compare and copy.
#[derive(Subcommand)]
pub(crate) enum CopyCommand {
    /// List the files that differ between two snapshots of a directory.
    ///
    /// Each line begins with + (added), - (removed), R (renamed) or M (modified).
    #[command(after_help = examples(&[
        ("Show what has changed since an upgrade", "cairnctl snapshot diff /home before-upgrade 2027-01-04_120000"),
    ]))]
    Diff(local::DiffArguments),
    /// Make a writable copy of a snapshot, without copying file data.
    ///
    /// The destination must be a new or empty directory.
    #[command(after_help = examples(&[
        ("Copy a snapshot to a new directory", "cairnctl snapshot clone /home before-upgrade /test"),
        ("Copy one subdirectory of a snapshot", "cairnctl snapshot clone /site v1 /site/next --path current"),
        ("Recover a directory that has been removed", "cairnctl snapshot clone --id 4711 --to /recovered"),
    ]))]
    Clone(local::CloneArguments),
    /// Return a directory to its state in a snapshot.
    ///
    /// The command first takes a snapshot of the present state and deletes no snapshot, so it can be undone. It is not
    /// atomic, so stop the programs that use the directory.
    #[command(after_help = examples(&[
        ("Undo all changes since a snapshot", "cairnctl snapshot rollback /home before-upgrade"),
    ]))]
    Rollback(local::RollbackArguments),
    /// Copy a snapshot to another cluster or to a file.
    ///
    /// Only the changes since the newest snapshot that both directories have are sent to a cluster. Run the command
    /// again to resume an interrupted transfer. If others have changed the destination, the command asks before it
    /// preserves their changes in a snapshot and rolls them back. The snapshot stays held on both sides, as the base of
    /// the next transfer.
    ///
    /// A directory of another cluster is written as CLUSTER:/DIR. CLUSTER is the configuration file of a client, the
    /// directory that contains this file, or the directory of a local cluster. A name without a slash stands for
    /// /etc/cairn/NAME.
    #[command(after_help = examples(&[
        ("Send a snapshot to another cluster", "cairnctl snapshot send /home monday --to offsite:/home"),
        ("Pull the newest snapshot from another cluster", "cairnctl snapshot send main:/home --to /home"),
        ("Write one day's changes to a file", "cairnctl snapshot send /home tuesday --base monday --file tue.send"),
    ]))]
    Send(transfer::SendArguments),
    /// Create a snapshot from a file that `cairnctl snapshot send` has written.
    ///
    /// The directory gets the contents of the snapshot. It must have the snapshot on which the file is based. If the
    /// file has no base, the directory must be new or empty. If others have changed it, the command asks.
    #[command(after_help = examples(&[
        ("Receive a snapshot into a directory", "cairnctl snapshot receive tue.send /home"),
    ]))]
    Receive(transfer::ReceiveArguments),
}

pub(super) async fn run(command: &CopyCommand) -> Result<(), ControlError> {
    match command {
        CopyCommand::Diff(arguments) => local::diff(arguments).await,
        CopyCommand::Clone(arguments) => local::clone(arguments).await,
        CopyCommand::Rollback(arguments) => local::roll_back(arguments).await,
        CopyCommand::Send(arguments) => transfer::send(arguments).await,
        CopyCommand::Receive(arguments) => transfer::receive(arguments).await,
    }
}
