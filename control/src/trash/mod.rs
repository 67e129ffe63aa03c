//! `cairnctl trash …`: configures the trash, and lists, restores and destroys removed files. The JSON field names are a
//! stable interface: fields may be added, but are never renamed.

mod left_out;
mod list;
mod moment;
mod purge;
mod restore;
mod settings;
mod text;

use std::process::ExitCode;

use cairn_runtime::help_text::examples;
use clap::Subcommand;

use crate::error::ControlError;

/// The exit code of a restore or a purge that has not achieved all that was asked for.
const INCOMPLETE: u8 = 4;

/// `cairnctl trash …`
#[derive(Subcommand)]
pub(crate) enum TrashCommand {
    /// Set how long the cluster keeps removed files, and whether users can recover them.
    ///
    /// The time also applies to what the trash already holds, so a shorter time destroys the older entries. The command
    /// asks before it shortens the time.
    #[command(after_help = examples(&[
        ("Keep removed files for a week", "cairnctl trash set --keep 7d"),
        ("Let users copy their files from .cairn-trash", "cairnctl trash set --browse on"),
        ("Empty the trash, and switch it off", "cairnctl trash set --keep off --yes"),
    ]))]
    Set(settings::SetArguments),
    /// Make removals below a directory final, or list such directories.
    ///
    /// The command asks before it ends the protection of a directory.
    #[command(after_help = examples(&[("Keep temporary files out of the trash", "cairnctl trash exclude /scratch")]))]
    Exclude(settings::ExcludeArguments),
    /// List removed files and trees, oldest first. A tree takes one line, unless you search inside it.
    #[command(after_help = examples(&[
        ("Show the removals of the last hour", "cairnctl trash list /home --since 1h"),
        ("Find a file in a removed tree", "cairnctl trash list /home --name 'budget*'"),
    ]))]
    List(list::ListArguments),
    /// Bring back the latest removal at or below a path, without copying file data.
    ///
    /// The command replaces nothing, and can be repeated. It leaves out locks and other working files of programs, and
    /// prints the commands that bring them back. The exit code is 4 if a name was taken, a file may be
    /// incomplete, or a part of the removal has expired or was left out.
    ///
    /// If several removals may be meant, choose with `--since` or `--id`. The command asks before it restores files
    /// into a directory that more users can enter than their former one.
    #[command(after_help = examples(&[
        ("Undo the removal of a tree", "cairnctl trash restore /home/ann/thesis"),
        ("Get the files as they were 20 minutes ago", "cairnctl trash restore /home/ann --before 20m --to /earlier"),
        ("Restore a line of the list elsewhere", "cairnctl trash restore --id 4711 --to /recovered"),
    ]))]
    Restore(restore::RestoreArguments),
    /// Destroy all removed files at and below a path. This cannot be undone.
    ///
    /// The exit code is 4 if a file remains, because it is open or has another name.
    #[command(after_help = examples(&[("Destroy all versions of a removed file", "cairnctl trash purge /home/key")]))]
    Purge(purge::PurgeArguments),
}

/// Runs a `trash` command.
pub(crate) async fn run(command: &TrashCommand) -> Result<ExitCode, ControlError> {
    let is_complete = match command {
        TrashCommand::Set(arguments) => settings::set(arguments).await.map(|()| true),
        TrashCommand::Exclude(arguments) => settings::exclude(arguments).await.map(|()| true),
        TrashCommand::List(arguments) => list::run(arguments).await.map(|()| true),
        TrashCommand::Restore(arguments) => restore::run(arguments).await,
        TrashCommand::Purge(arguments) => purge::run(arguments).await,
    }?;
    Ok(if is_complete { ExitCode::SUCCESS } else { ExitCode::from(INCOMPLETE) })
}
