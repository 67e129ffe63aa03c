//! `cairnctl`: makes identities, runs local clusters, shows and changes the state of a cluster. It
//! owns nothing and links no server code: it starts programs and speaks the admin protocol.
//!
//! A library, so that its manual pages can be made from its command line.

mod admin_client;
mod backup_output;
mod cairn_mounts;
mod certificates;
mod chunk_requests;
mod chunk_restart;
mod cluster;
mod command_line;
mod connect;
mod create;
mod dev;
mod directories;
mod disk_removal;
mod drain;
mod error;
mod feature_level;
mod fsck;
mod grants;
mod guest;
mod identity_files;
mod installation;
mod join;
mod join_mount;
mod join_plan;
mod known_names;
mod leases;
mod local_disks;
mod locks;
mod machine;
mod may_stop;
mod members;
mod meta;
mod metadata_group;
mod node;
mod output;
mod pending;
mod preflight;
mod progress;
mod repair;
mod replicas;
mod server_address;
mod status;
mod system;
mod target;
mod token_source;
mod tokens;
mod units;

use std::process::ExitCode;

use cairn_common::printable::PrintableLines;
use clap::{CommandFactory, Parser, Subcommand};
use rustix::fs::Mode;
use rustix::process::umask;

use crate::command_line::CommandLine;
use crate::error::ControlError;

/// Control of Cairn, a distributed file system.
#[derive(Parser)]
#[command(name = "cairnctl", version = cairn_common::program_version::text(), arg_required_else_help = true)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Local clusters on this machine.
    #[command(subcommand)]
    Dev(dev::DevCommand),
    /// Certificate authority and identities of a cluster.
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Make this machine a part of a cluster, with a token: a server, a mount, or an administrator.
    Join(Box<join::JoinArguments>),
    /// Tokens with which machines join.
    #[command(subcommand)]
    Token(tokens::TokenCommand),
    /// Show leader, servers, data and sessions of a cluster, and what is wrong with it.
    Status(status::StatusArguments),
    /// Repair the copies on chunk servers that are down now, instead of waiting 10 minutes for their return.
    Repair(repair::RepairArguments),
    /// Servers of a cluster.
    #[command(subcommand)]
    Node(node::NodeCommand),
    /// Disks of chunk servers.
    #[command(subcommand)]
    Disk(drain::DiskCommand),
    /// How many copies the files of a folder have.
    #[command(subcommand)]
    Replicas(replicas::ReplicasCommand),
    /// Show who may cache what.
    Leases(leases::LeasesArguments),
    /// Show who has locked what, and who waits for it.
    Locks(locks::LocksArguments),
    /// Sessions of mounts.
    #[command(subcommand)]
    Session(leases::SessionCommand),
    /// What the certificates of mounts open: a folder, reading only, some users.
    #[command(subcommand)]
    Grant(grants::GrantCommand),
    /// Certificates that no server admits any more: a stolen key.
    #[command(subcommand)]
    Certificate(certificates::CertificateCommand),
    /// Backups of the metadata.
    #[command(subcommand)]
    Meta(meta::MetaCommand),
    /// Compare what files refer to with what disks have, while the cluster works. Exit code 4: something is missing
    /// or damaged.
    Fsck(fsck::FsckArguments),
    /// Show the cluster's feature level, or raise it after an update of all metadata servers.
    FeatureLevel(feature_level::FeatureLevelArguments),
}

/// The command line.
pub fn command() -> clap::Command {
    Arguments::command()
}

/// The program: does what its command line says.
pub fn run() -> anyhow::Result<ExitCode> {
    let line = CommandLine::new(std::env::args_os().collect());
    let arguments: Arguments = match line.parse() {
        Ok(arguments) => arguments,
        Err(code) => return Ok(code),
    };
    restrict_umask();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let outcome = check_token(&line, &arguments.command).and_then(|()| runtime.block_on(carry_out(arguments.command)));
    // A probe of a silent mount may still hang in a thread: it is not waited for.
    runtime.shutdown_background();
    match outcome {
        Ok(code) => Ok(code),
        Err(error) => {
            eprintln!("cairnctl: {}", PrintableLines(line.redact(&error.to_string())));
            Ok(ExitCode::FAILURE)
        }
    }
}

/// Ensures that only the owner can write to what this program and its children create.
fn restrict_umask() {
    let others_write = Mode::WGRP | Mode::WOTH;
    umask(umask(others_write).difference(Mode::RWXU) | others_write);
}

/// Refuses a token in the place of a name or a path, where it would be stored or printed. The token of `join` is removed
/// from the process list.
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

async fn carry_out(command: Command) -> Result<ExitCode, ControlError> {
    match command {
        Command::Fsck(arguments) => return fsck::run(&arguments).await,
        Command::Status(arguments) => return status::run(&arguments).await,
        Command::Node(command) => return node::run(&command).await,
        Command::Disk(command) => drain::run(&command).await,
        Command::Repair(arguments) => repair::run(&arguments).await,
        Command::Replicas(command) => replicas::run(&command).await,
        Command::Dev(command) => dev::run(command).await,
        Command::Cluster(command) => cluster::run(command).await,
        Command::Join(arguments) => join::run(&arguments).await,
        Command::Token(command) => tokens::run(&command).await,
        Command::Leases(arguments) => leases::show(&arguments).await,
        Command::Locks(arguments) => locks::show(&arguments).await,
        Command::Session(command) => leases::run(&command).await,
        Command::Grant(command) => grants::run(&command).await,
        Command::Certificate(command) => certificates::run(&command).await,
        Command::Meta(command) => meta::run(&command).await,
        Command::FeatureLevel(arguments) => feature_level::run(&arguments).await,
    }?;
    Ok(ExitCode::SUCCESS)
}
