//! `cairnctl cache`: fills, examines and clears the disk cache of a client on this machine. The commands use a mount or
//! the cache's directory, so they need no certificate.

mod pass;
mod tree;
mod view;

use std::path::PathBuf;

use cairn_admin::cluster_report::{bytes, counted};
use cairn_client::disk_cache;
use cairn_proto::printable::ShellPath;
use cairn_runtime::help_text::examples;
use clap::{Args, Subcommand};

use self::pass::{Task, Totals};
use self::tree::Tree;
use self::view::{ClearedView, PathView};
use crate::error::ControlError;
use crate::output::{self, progress::Progress};

/// How often `warm` passes over the files. A pass is repeated if files have changed or lost their place meanwhile.
const MAX_ROUNDS: usize = 3;

/// The subcommands of `cairnctl cache`.
#[derive(Subcommand)]
pub(crate) enum CacheCommand {
    /// Fetch files into the disk cache of their mount.
    ///
    /// The command needs only permission to read the files. It fails unless all their data is in the cache at the end.
    /// Within a directory, it skips symbolic links, snapshots and other mounts.
    #[command(after_help = examples(&[("Fetch a data set for a job", "cairnctl cache warm /mnt/cairn/data")]))]
    Warm(Paths),
    /// Show how much of the files' data is in the disk cache, and the cache's hits and health.
    #[command(after_help = examples(&[("Check what is cached", "cairnctl cache status /mnt/cairn/data")]))]
    Status(Paths),
    /// Remove all data from a cache directory.
    ///
    /// Run the command as the directory's owner or as root. Clients may keep running, and then fill the cache again.
    #[command(after_help = examples(&[("Remove the cached data", "cairnctl cache clear /var/cache/cairn")]))]
    Clear {
        /// The cache directory on the local disk.
        directory: PathBuf,
        /// Print the output as JSON.
        #[arg(long)]
        json: bool,
    },
}

/// The arguments of the commands that work on files.
#[derive(Args)]
pub(crate) struct Paths {
    /// Files or directories on Cairn mounts. A directory includes everything below it.
    #[arg(required = true, value_name = "PATH")]
    paths: Vec<PathBuf>,
    /// Print the output as JSON.
    #[arg(long)]
    json: bool,
}

/// Runs a subcommand.
pub(crate) fn run(command: &CacheCommand) -> Result<(), ControlError> {
    match command {
        CacheCommand::Warm(arguments) => report(arguments, warm, true),
        CacheCommand::Status(arguments) => report(arguments, examine, false),
        CacheCommand::Clear { directory, json } => {
            let removed = disk_cache::clear(directory).map_err(|error| ControlError::failed("cache clear", error))?;
            let directory = directory.to_string_lossy().into_owned();
            output::show(&ClearedView { directory, files: removed.files, bytes: removed.bytes }, *json);
            Ok(())
        }
    }
}

/// Does the work and shows its results, even if it has failed.
fn report(
    arguments: &Paths,
    work: fn(&[Tree], &mut Progress) -> Vec<Totals>,
    needs_all: bool,
) -> Result<(), ControlError> {
    let trees: Vec<Tree> = arguments.paths.iter().map(|path| Tree::open(path)).collect::<Result<_, _>>()?;
    let mut progress = Progress::new();
    let totals = work(&trees, &mut progress);
    progress.finish();
    let views: Vec<PathView> = trees.iter().zip(&totals).map(|(tree, totals)| PathView::new(tree, totals)).collect();
    output::write_list(&views, arguments.json, |view| view.to_string());
    let problem = |tree: &Tree, totals: &Totals| {
        let is_missing = needs_all && totals.missing_bytes() > 0;
        failure(totals).or_else(|| is_missing.then(|| not_kept(totals, tree)))
    };
    let mut problems = trees.iter().zip(&totals).filter_map(|(tree, totals)| Some((tree, problem(tree, totals)?)));
    problems.next().map_or(Ok(()), |(tree, problem)| Err(ControlError::failed(ShellPath(&tree.root), problem)))
}

fn failure(totals: &Totals) -> Option<String> {
    let unread = || format!("{} could not be read", counted(totals.failed_files, "path"));
    totals.stopped.clone().or_else(|| (totals.failed_files > 0).then(unread))
}

fn not_kept(totals: &Totals, tree: &Tree) -> String {
    format!(
        "{} did not stay in the disk cache. Either the files keep changing, or the data does not fit into the cache. {}",
        bytes(totals.missing_bytes()),
        pass::remedy(&tree.current_state())
    )
}

fn examine(trees: &[Tree], progress: &mut Progress) -> Vec<Totals> {
    trees.iter().map(|tree| pass::run(tree, Task::Examine, progress)).collect()
}

/// Warms all trees before it examines any, because one tree may displace another.
fn warm(trees: &[Tree], progress: &mut Progress) -> Vec<Totals> {
    let mut fetched = vec![0; trees.len()];
    until_complete(|| {
        let warmed: Vec<Totals> = trees.iter().map(|tree| pass::run(tree, Task::Warm, progress)).collect();
        let results = trees.iter().zip(warmed).zip(&mut fetched).map(|((tree, warmed), fetched)| {
            *fetched += warmed.fetched_bytes;
            let mut totals = match warmed.stopped {
                Some(_) => warmed.clone(),
                None => pass::run(tree, Task::Examine, progress),
            };
            if warmed.failed_files > 0 {
                (totals.failed_files, totals.failures) = (warmed.failed_files, warmed.failures);
            }
            Totals { fetched_bytes: *fetched, ..totals }
        });
        results.collect()
    })
}

/// Repeats a round while data is missing, unless the round had an error that another one would have, too.
fn until_complete(mut round: impl FnMut() -> Vec<Totals>) -> Vec<Totals> {
    for _ in 1..MAX_ROUNDS {
        let all = round();
        let has_failed = all.iter().any(|totals| failure(totals).is_some());
        if has_failed || all.iter().all(|totals| totals.missing_bytes() == 0) {
            return all;
        }
    }
    round()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warming_is_repeated_a_few_times_while_data_is_missing() {
        let outcome = |incomplete_rounds: usize, failed_files: u64| {
            let mut rounds = 0;
            let totals = until_complete(|| {
                rounds += 1;
                let cached_bytes = if rounds > incomplete_rounds { 9 } else { 8 };
                vec![Totals::default(), Totals { bytes: 9, cached_bytes, failed_files, ..Totals::default() }]
            });
            (rounds, failure(&totals[1]).is_none() && totals[1].missing_bytes() == 0)
        };
        assert_eq!([outcome(0, 0), outcome(MAX_ROUNDS - 1, 0)], [(1, true), (MAX_ROUNDS, true)]);
        assert_eq!([outcome(MAX_ROUNDS, 0), outcome(1, 1)], [(MAX_ROUNDS, false), (1, false)]);
    }
}
