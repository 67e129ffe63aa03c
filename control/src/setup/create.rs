//! `cairnctl cluster create`: creates a cluster with this machine as its first server. Other machines join with tokens.

use std::path::Path;

use cairn_admin::cluster_report::retention;
use cairn_net::identity::ClusterAuthority;
use cairn_proto::ids::{ClusterId, Incarnation, MetadataNodeId};
use cairn_proto::limits::DEFAULT_REPLICAS;
use cairn_proto::printable::ShellPath;
use cairn_proto::protocol::Role;
use cairn_proto::protocol::admin::MetadataMember;
use cairn_runtime::config::DEFAULT_TRASH_KEEP_S;
use clap::Args;

use super::installation::{self, PlannedProgram, Setup};
use super::machine::Machine;
use super::preflight;
use crate::access::tokens::{self, TokenRole};
use crate::error::ControlError;
use crate::files::identity_files::{config_file, issue, joining_authority, joining_files};
use crate::files::locations::AUTHORITY;
use crate::files::pending::{self, NewFile, Pending};
use crate::output;
use crate::output::progress::Progress;
use crate::target::configured;

/// The name of the record from which this command resumes after an interruption.
const RECORD: &str = "create";

/// `cairnctl cluster create`
#[derive(Args)]
pub(crate) struct CreateArguments {
    #[command(flatten)]
    machine: Machine,
    /// The default replication factor, which is the number of replicas of each block.
    #[arg(long, default_value_t = DEFAULT_REPLICAS, value_name = "N")]
    replicas: u8,
}

/// Creates the cluster, starts a metadata server and a chunk server on this machine, and prints the commands with which
/// other machines join.
pub(crate) async fn run(arguments: &CreateArguments) -> Result<(), ControlError> {
    let machine = &arguments.machine;
    let options = format!("--replicas {}{}", arguments.replicas, machine.options());
    let mut pending = match Pending::find(machine.config_directory(), RECORD, &options)? {
        Some(pending) => pending,
        None => {
            let (files, setup) = decide(machine, arguments.replicas)?;
            Pending::begin(machine.config_directory(), RECORD, &options, files, setup)?
        }
    };
    let outcome = execute(machine, &mut pending).await;
    pending.finish(outcome)
}

/// Checks the machine, and generates the cluster's files in memory.
fn decide(machine: &Machine, replicas: u8) -> Result<(Vec<NewFile>, Setup), ControlError> {
    let directory = machine.config_directory();
    if directory.join("ca.pem").exists() || directory.join(AUTHORITY).exists() {
        let reason = "this machine belongs to a cluster already. To let other machines join that cluster, run \
            `cairnctl token create`. To create a separate cluster, specify --config-dir, --name and --address";
        return Err(ControlError::unusable(directory, reason));
    }
    let address = machine.own_address(None)?;
    let metadata = [Machine::metadata_address(address)];
    let configure = |role| machine.configure(role, address, &metadata);
    let mut server = configure(Role::Metadata)?;
    (server.config.replicas, server.config.joining) = (replicas, Some(joining_files("")));
    server.config.trash_keep_s = Some(DEFAULT_TRASH_KEEP_S);
    let (name, incarnation) = (server.config.name.clone(), Incarnation::random());
    let member = MetadataMember { node: MetadataNodeId(1), incarnation, name, address: metadata[0] };
    let programs = [server, configure(Role::Chunk)?, configure(Role::Admin)?];
    let cluster = ClusterId::random();
    preflight::check(machine, &programs, cluster, false)?;

    let authority = ClusterAuthority::generate(cluster)?;
    let mut files = vec![
        NewFile::secret(Path::new(AUTHORITY).join("ca.key"), authority.key_pem()),
        NewFile::public(Path::new(AUTHORITY).join("ca.pem"), authority.certificate_pem()),
        NewFile::public("ca.pem", authority.certificate_pem()),
    ];
    files.extend(joining_authority(&authority)?);
    for program in &programs {
        files.extend(issue(&authority, program.role, &program.config.name)?);
        files.push(config_file(&program.instance, &program.config)?);
    }
    pending::check_new(directory, &files)?;
    let programs = programs.iter().map(PlannedProgram::of).collect();
    let (metadata, member) = (metadata.to_vec(), Some(member));
    Ok((files, Setup { cluster, programs, metadata, member, token: None, mount_arguments: None, is_gateway: false }))
}

async fn execute(machine: &Machine, pending: &mut Pending<Setup>) -> Result<(), ControlError> {
    let programs = installation::install(machine, pending)?;
    let (config, authority) =
        (machine.file(&machine.name(Role::Admin)?, "toml"), machine.config_directory().join(AUTHORITY));
    output::line(format!(
        "The key of the cluster's certificate authority is in {}. Move it to a safe place off this machine.",
        authority.display()
    ));
    if let Some(time) = programs.iter().find_map(|program| program.config.trash_keep_s).map(retention) {
        output::line(format!("The trash keeps removed files for {time}. `cairnctl trash set` changes that."));
    }
    if let Some(own) = pending.plan().metadata.iter().find(|own| own.ip().is_loopback()) {
        output::line(format!("{} is a loopback address, so other machines cannot join this cluster.", own.ip()));
    }
    let disks = programs.iter().map(|program| program.config.disks.len()).max().unwrap_or(0);
    let replicas = programs.iter().find(|program| program.role == Role::Metadata).map(|server| server.config.replicas);
    replicas.and_then(|replicas| missing_storage(replicas, disks)).into_iter().for_each(output::line);
    output::line(format!(
        "Only this machine can administer the cluster. To add another one, join it with a token from `cairnctl token \
         create --config {} --for admin`.",
        ShellPath(&config)
    ));
    output::line(format!("Status:                cairnctl status --config {}", ShellPath(&config)));
    if !installation::start(machine, pending.plan(), &programs)? {
        output::line(format!(
            "Then others can join:  cairnctl token create --config {} --for server",
            ShellPath(&config)
        ));
        return Ok(());
    }
    let mut progress = Progress::new();
    progress.step("waiting for the metadata server");
    let client = configured(&config)?;
    let [for_servers, for_mounts] =
        [TokenRole::Server, TokenRole::Mount].map(|programs| tokens::first(&client, programs));
    let (for_servers, for_mounts) = (for_servers.await?, for_mounts.await?);
    progress.finish();
    output::line(format!("On each other server:  cairnctl join {for_servers}"));
    output::line(format!("On each client:        cairnctl join --mount /mnt/cairn {for_mounts}"));
    output::line("To keep a token out of the shell history, omit it from the command and paste it at the prompt.");
    Ok(())
}

/// Returns a note if the first machine, with this many `--disk` options, has too few disks for a write quorum.
fn missing_storage(replicas: u8, disks: usize) -> Option<String> {
    let missing = (usize::from(replicas) / 2 + 1).saturating_sub(disks.max(1));
    (missing > 0).then(|| {
        format!(
            "Files of more than 4 KiB cannot be stored until {} joined, because blocks get {replicas} replicas. A \
             cluster that starts on one machine needs `--replicas 1` (docs/deploy.md, \"From one machine to three\").",
            output::quantity(missing as u64, "more server has", "more servers have")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_without_a_write_quorum_is_told_what_it_lacks() {
        assert_eq!([missing_storage(1, 0), missing_storage(3, 2)], [None, None]);
        assert!(missing_storage(2, 0).unwrap().contains("until 1 more server has joined"));
        assert!(missing_storage(5, 1).unwrap().contains("until 2 more servers have joined"));
    }
}
