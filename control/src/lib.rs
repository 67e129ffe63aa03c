//! `cairnctl`: issues certificates, runs local clusters, and shows and changes the state of a cluster. It owns no
//! cluster state and links no server code. It only starts programs and uses the admin protocol.
//!
//! The crate is a library so that the manual pages can be generated from its command-line definition.

mod access;
mod admin;
mod cache;
mod clients;
mod command_line;
mod confirmation;
mod dev;
mod error;
mod files;
mod health;
mod inspection;
mod nodes;
mod output;
mod paths;
mod quotas;
mod s3;
mod setup;
mod snapshots;
mod storage;
mod system;
mod target;
mod trash;

use std::process::ExitCode;

use cairn_net::transport::quic::close_before_exit;
use cairn_runtime::boxed;
use cairn_runtime::help_text::{examples, section};
use clap::{CommandFactory, Parser, Subcommand};
use futures::FutureExt;
use rustix::fs::Mode;
use rustix::process::umask;

use crate::access::{certificates, grants, tokens};
use crate::clients::{leases, locks};
use crate::command_line::CommandLine;
use crate::error::ControlError;
use crate::health::{df, fsck, repair, status, workers};
use crate::inspection::{info, top};
use crate::nodes::drain;
use crate::setup::{cluster, join, token_source};
use crate::snapshots::copies::watch;
use crate::storage::{class, defrag, feature_level, meta, replicas};

/// Set up and administer clusters of the Cairn distributed file system.
#[derive(Parser)]
#[command(name = "cairnctl", version = cairn_runtime::program_version::text(), arg_required_else_help = true)]
#[command(after_help = section("Getting started", &[
    (
        "Try Cairn on this machine: start a local cluster and mount it",
        "cairnctl dev up --data /tmp/cairn --mount /mnt/cairn",
    ),
    (
        "Create a real cluster, as root on its first server; this prints the tokens for joining",
        "cairnctl cluster create",
    ),
    ("Add each of the other servers, and paste the token for servers at the prompt", "cairnctl join"),
    ("Mount the file system on each client machine, with the token for clients", "cairnctl join --mount /mnt/cairn"),
    ("Check the cluster, on the first server", "cairnctl status"),
    ("Show the options and examples of a command", "cairnctl help node drain"),
]))]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run a local cluster on this machine for development and testing.
    #[command(subcommand)]
    Dev(dev::DevCommand),
    /// Create a cluster, or manage its certificate authority and issue certificates.
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Add this machine to a cluster as a server, a client, an S3 gateway or an administrator, using a token.
    #[command(after_help = examples(&[
        ("Join as a server, and paste the token at the prompt", "cairnctl join"),
        (
            "Join as a server with two dedicated disks",
            "cairnctl join --token-file token.txt --disk /mnt/disk1/cairn --disk /mnt/disk2/cairn",
        ),
        ("Join as a client, and mount the file system now and at every boot", "cairnctl join --mount /mnt/cairn"),
    ]))]
    Join(Box<join::JoinArguments>),
    /// Manage the tokens with which machines join the cluster.
    #[command(subcommand)]
    Token(tokens::TokenCommand),
    /// Show the cluster's leader, servers, data and sessions, and report any problems.
    #[command(after_help = examples(&[
        ("Show the state of the cluster", "cairnctl status"),
        ("Check the health of the cluster from a script", "cairnctl status --check"),
    ]))]
    Status(status::StatusArguments),
    /// Start re-creating the replicas of chunk servers that are down.
    ///
    /// Without this command, the cluster first waits 10 minutes for the chunk servers to come back.
    #[command(after_help = examples(&[
        ("Stop waiting for a server that has failed permanently", "cairnctl repair node4-chunk"),
    ]))]
    Repair(repair::RepairArguments),
    /// List, add, drain, replace and remove servers.
    #[command(subcommand)]
    Node(nodes::NodeCommand),
    /// Add, drain and remove the disks of chunk servers.
    #[command(subcommand)]
    Disk(drain::DiskCommand),
    /// Show or set the replication factor of directories.
    #[command(subcommand)]
    Replicas(replicas::ReplicasCommand),
    /// Show or set the storage class of directories: replicas or an erasure code, and the kind of disk.
    #[command(subcommand)]
    Class(class::ClassCommand),
    /// Create, schedule, compare, copy and send snapshots of directories.
    #[command(subcommand)]
    Snapshot(snapshots::SnapshotCommand),
    /// Print the paths that any client adds, removes, renames or modifies in a directory.
    ///
    /// Without an administrator's configuration, the directory needs a snapshot schedule. The exit code is 3 if the
    /// directory or the last snapshot is gone, and with `--exit-if-moved` after a move.
    #[command(after_help = examples(&[
        ("Show the changes until Ctrl-C is pressed", "cairnctl watch /incoming"),
        ("Feed a program, without a gap after a crash", "cairnctl watch /incoming --cursor index.cursor --exec ./index"),
        ("Build after each change", "cairnctl watch . --exclude out --exclude .git --keep-going --exec make"),
    ]))]
    Watch(watch::WatchArguments),
    /// Restore removed files, and decide how long the cluster keeps them.
    #[command(subcommand)]
    Trash(trash::TrashCommand),
    /// Set, list and remove the quotas of directories.
    #[command(subcommand)]
    Quota(quotas::QuotaCommand),
    /// Fill, examine and clear the disk cache of a mount on this machine.
    #[command(subcommand)]
    Cache(cache::CacheCommand),
    /// Manage the access keys and the buckets of the S3 gateways.
    #[command(subcommand)]
    S3(s3::S3Command),
    /// Show how much can be written, and what files, snapshots, backups, the trash and the metadata take.
    ///
    /// The capacity and the available space assume incompressible data with the storage class of /.
    #[command(after_help = examples(&[
        ("Find out what fills the cluster", "cairnctl df"),
    ]))]
    Df(target::Listing),
    /// Show the allocated bytes and the inodes below a directory.
    ///
    /// The cluster keeps these totals, so the command takes the same time for any number of files. The totals do not
    /// include snapshots, replicas, or changes that clients have not stored yet. Without an administrator's
    /// configuration, the command asks the mount, which shows the directories that you may read.
    #[command(after_help = examples(&[
        ("Show the usage of a directory", "cairnctl du /home/ann"),
        ("Show the usage of each directory in /home", "cairnctl du /home --subdirectories"),
        ("Find the largest directories on a mount, as any user", "cairnctl du . --sort size"),
        ("Show how much each user stores in the cluster", "cairnctl du --by user"),
    ]))]
    Du(quotas::du::DuArguments),
    /// Show the progress of defragmentation, or switch it on or off.
    ///
    /// The cluster merges small extents and rewrites partly unused blocks in the background.
    #[command(after_help = examples(&[
        ("Show how much work is left", "cairnctl defrag"),
        ("Stop the background writes", "cairnctl defrag --off"),
    ]))]
    Defrag(defrag::DefragArguments),
    /// Show live which clients, users, processes and files cause the load, and which leases are contended.
    ///
    /// Clients measure their calls only while this command runs. A client's certificate shows only its own clients.
    #[command(after_help = examples(&[
        ("Watch the cluster until Ctrl-C is pressed", "cairnctl top"),
        ("Record a minute, with one line of JSON for each second", "cairnctl top --json --count 60"),
    ]))]
    Top(top::TopArguments),
    /// Explain a file or a directory: its storage class, blocks, quotas, snapshots, leases and locks.
    ///
    /// Clients first send the changes that they have buffered. The blocks are not read, so the command reports only the
    /// damage that a read or a scrub has found.
    #[command(after_help = examples(&[
        ("Find out whether a file is healthy, and who is using it", "cairnctl info /db/app.sqlite"),
        ("List the disks of each block", "cairnctl info --blocks /images/disk.img"),
    ]))]
    Info(info::InfoArguments),
    /// Show the leases under which clients cache files and directories.
    #[command(after_help = examples(&[
        ("Show which clients cache a file", "cairnctl leases --path /teams/one/report.txt"),
        ("Show the leases of one client", "cairnctl leases --session 12"),
    ]))]
    Leases(leases::LeasesArguments),
    /// Show the file locks that processes hold or are waiting for.
    #[command(after_help = examples(&[
        ("List the locks of all files", "cairnctl locks"),
        ("Show the holders and waiters of one file", "cairnctl locks --path /db/app.sqlite"),
    ]))]
    Locks(locks::LocksArguments),
    /// List the background workers of the metadata leader, with their state and last error.
    ///
    /// Workers do the cluster's maintenance, such as repair, rebalancing and garbage collection. The counters in the
    /// output restart at 0 whenever the leader changes.
    #[command(after_help = examples(&[
        ("Check whether background work is failing or stuck", "cairnctl workers"),
    ]))]
    Workers(target::Listing),
    /// List client sessions, or evict a client.
    #[command(subcommand)]
    Session(leases::SessionCommand),
    /// Restrict client certificates to a directory, to read-only access or to a range of users.
    #[command(subcommand)]
    Grant(grants::GrantCommand),
    /// List, admit and revoke certificates, for example after a key has been stolen.
    #[command(subcommand)]
    Certificate(certificates::CertificateCommand),
    /// Back up and restore the metadata.
    #[command(subcommand)]
    Meta(meta::MetaCommand),
    /// Check that every block that a file references is present on the disks. The cluster stays in use during the
    /// check.
    ///
    /// Without --parity, the check does not read the blocks, so it reports only the damage that a read or a scrub has
    /// found. The exit code is 4 if anything is missing or damaged, or could not be checked.
    #[command(after_help = examples(&[
        ("Check all disks", "cairnctl fsck"),
        ("Check all disks, and repair what is found", "cairnctl fsck --repair"),
    ]))]
    Fsck(fsck::FsckArguments),
    /// Show the format of the cluster's metadata, which is called its feature level.
    #[command(after_help = examples(&[("Show the feature level", "cairnctl feature-level")]))]
    FeatureLevel(feature_level::FeatureLevelArguments),
}

/// Returns the definition of the command line.
pub fn command() -> clap::Command {
    Arguments::command()
}

/// Parses the command line and runs the command.
pub fn run() -> anyhow::Result<ExitCode> {
    let line = CommandLine::new(std::env::args_os().collect());
    let arguments: Arguments = match line.parse() {
        Ok(arguments) => arguments,
        Err(code) => return Ok(code),
    };
    restrict_umask();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let outcome = check_token(&line, &arguments.command).and_then(|()| runtime.block_on(execute(&arguments.command)));
    runtime.block_on(close_before_exit());
    // A thread may still be blocked in a probe of an unresponsive mount, so do not wait for it.
    runtime.shutdown_background();
    let code = outcome.unwrap_or_else(|error| {
        output::remark(format!("cairnctl: {}", line.redact(&error.to_string())));
        ExitCode::FAILURE
    });
    let Some(error) = output::failure() else { return Ok(code) };
    output::remark(format!(
        "cairnctl: cannot write the output: {error}; check its destination. Any changes by the command remain in effect"
    ));
    Ok(if code == ExitCode::SUCCESS { ExitCode::FAILURE } else { code })
}

/// Ensures that files and directories that this program and its children create are writable only by their owner.
fn restrict_umask() {
    let others_write = Mode::WGRP | Mode::WOTH;
    umask(umask(others_write).difference(Mode::RWXU) | others_write);
}

/// Rejects a token that was given in place of a name or a path. Names and paths are stored or printed, which would
/// expose the token. For `join`, the function removes the token from the process list.
fn check_token(line: &CommandLine, command: &Command) -> Result<(), ControlError> {
    match (line.token(), command) {
        (None, _) | (_, Command::Token(tokens::TokenCommand::Remove { .. })) => Ok(()),
        (Some(token), Command::Join(arguments)) if arguments.token.is_argument(token) => {
            line.restart_without_token(token_source::VARIABLE);
            Ok(())
        }
        _ => Err(ControlError::MisplacedToken),
    }
}

/// Runs a command. The futures of the commands are boxed, so that they do not add up to one very large future.
#[boxed(?Send)]
async fn execute(command: &Command) -> Result<ExitCode, ControlError> {
    let running = match command {
        Command::Fsck(arguments) => return fsck::run(arguments).boxed_local().await,
        Command::Status(arguments) => return status::run(arguments).boxed_local().await,
        Command::Watch(arguments) => return watch::run(arguments).await,
        Command::Node(command) => return nodes::run(command).boxed_local().await,
        Command::Trash(command) => return trash::run(command).boxed_local().await,
        Command::Cache(command) => return cache::run(command).map(|()| ExitCode::SUCCESS),
        Command::Disk(command) => drain::run(command).boxed_local(),
        Command::Repair(arguments) => repair::run(arguments).boxed_local(),
        Command::Class(command) => class::run(command).boxed_local(),
        Command::Replicas(command) => replicas::run(command).boxed_local(),
        Command::Snapshot(command) => snapshots::run(command).boxed_local(),
        Command::Quota(command) => quotas::run(command).boxed_local(),
        Command::S3(command) => s3::run(command).boxed_local(),
        Command::Df(arguments) => df::run(arguments).boxed_local(),
        Command::Du(arguments) => quotas::du::run(arguments).boxed_local(),
        Command::Defrag(arguments) => defrag::run(arguments).boxed_local(),
        Command::Dev(command) => dev::run(command).boxed_local(),
        Command::Cluster(command) => cluster::run(command).boxed_local(),
        Command::Join(arguments) => join::run(arguments).boxed_local(),
        Command::Token(command) => tokens::run(command).boxed_local(),
        Command::Top(arguments) => top::run(arguments).boxed_local(),
        Command::Info(arguments) => info::run(arguments).boxed_local(),
        Command::Leases(arguments) => leases::show(arguments).boxed_local(),
        Command::Locks(arguments) => locks::show(arguments).boxed_local(),
        Command::Workers(arguments) => workers::run(arguments).boxed_local(),
        Command::Session(command) => leases::run(command).boxed_local(),
        Command::Grant(command) => grants::run(command).boxed_local(),
        Command::Certificate(command) => certificates::run(command).boxed_local(),
        Command::Meta(command) => meta::run(command).boxed_local(),
        Command::FeatureLevel(arguments) => feature_level::run(arguments).boxed_local(),
    };
    running.await.map(|()| ExitCode::SUCCESS)
}
