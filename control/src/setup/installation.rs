//! Sets up this machine's programs for `cluster create` and `join`: their directories, configurations and systemd
//! units. Every step is idempotent.

use std::net::SocketAddr;
use std::path::Path;

use cairn_proto::ids::{ClusterId, TokenId};
use cairn_proto::printable::ShellPath;
use cairn_proto::protocol::Role;
use cairn_proto::protocol::admin::MetadataMember;
use cairn_runtime::{config, durable_file};
use serde::{Deserialize, Serialize};

use super::machine::{Machine, OwnProgram};
use crate::error::ControlError;
use crate::files::members;
use crate::files::pending::Pending;
use crate::output;
use crate::system::directories::is_unused;
use crate::system::programs::{copy_owner, run};
use crate::system::units::{self, DATA_DIRECTORY};

/// What `cluster create` or `join` will set up. The content of the files to write is stored separately.
#[derive(Serialize, Deserialize)]
pub(crate) struct Setup {
    pub(crate) cluster: ClusterId,
    pub(crate) programs: Vec<PlannedProgram>,
    /// The addresses of the cluster's metadata servers.
    pub(crate) metadata: Vec<SocketAddr>,
    /// The new metadata server of this machine.
    pub(crate) member: Option<MetadataMember>,
    /// The token with which this machine joined. If it is `None`, the new metadata server is the first member of a new
    /// cluster.
    pub(crate) token: Option<TokenId>,
    /// The arguments that follow `--config FILE` on the client's command line, if a client is started.
    pub(crate) mount_arguments: Option<String>,
    /// Whether the client is an S3 gateway.
    #[serde(default)]
    pub(crate) is_gateway: bool,
}

/// An [`OwnProgram`] without its configuration, which is stored in the program's configuration file.
#[derive(Serialize, Deserialize)]
pub(crate) struct PlannedProgram {
    role: Role,
    instance: String,
    is_kept: bool,
}

impl PlannedProgram {
    pub(crate) fn of(program: &OwnProgram) -> Self {
        Self { role: program.role, instance: program.instance.clone(), is_kept: program.is_kept }
    }
}

impl Setup {
    /// Returns whether the program with this role is started.
    pub(crate) fn starts(&self, role: Role) -> bool {
        let starts_client = self.mount_arguments.is_some() || self.is_gateway;
        matches!(role, Role::Metadata | Role::Chunk) || (role == Role::Mount && starts_client)
    }

    fn load_programs(&self, machine: &Machine) -> Result<Vec<OwnProgram>, ControlError> {
        let load = |planned: &PlannedProgram| -> Result<OwnProgram, ControlError> {
            let config = config::load(&machine.file(&planned.instance, "toml"))?;
            Ok(OwnProgram { role: planned.role, instance: planned.instance.clone(), config, is_kept: planned.is_kept })
        };
        self.programs.iter().map(load).collect()
    }
}

/// Writes the files, creates the directories and formats a metadata server's data directory. Does nothing if an earlier
/// run of the command has completed these steps.
pub(crate) fn install(machine: &Machine, pending: &mut Pending<Setup>) -> Result<Vec<OwnProgram>, ControlError> {
    let setup = pending.plan();
    // An earlier run may already have started the metadata server. A server that has run must never be formatted again
    // with the same node ID.
    if pending.is_installed() {
        return setup.load_programs(machine);
    }
    // A program that joins again may still be running with its old key, which the cluster no longer accepts.
    for program in setup.programs.iter().filter(|program| program.is_kept && setup.starts(program.role)) {
        if machine.uses_units() {
            units::systemctl("stop", machine.unit(program.role, &program.instance).as_slice())?;
        }
    }
    pending.write_files()?;
    let programs = setup.load_programs(machine)?;
    for server in programs.iter().filter(|program| program.config.data.is_some()) {
        create_directories(machine, server)?;
        if let Some(member) = setup.member.as_ref().filter(|_| server.role == Role::Metadata) {
            format(machine, server, setup, member)?;
        }
    }
    pending.mark_installed().map(|()| programs)
}

/// Creates a server's directories. The user that the server runs as becomes the owner of these directories and of the
/// joining CA's key.
fn create_directories(machine: &Machine, server: &OwnProgram) -> Result<(), ControlError> {
    let config = &server.config;
    if let Some(parent) = config.data()?.parent().filter(|_| server.role == Role::Metadata) {
        durable_file::create_directory(parent)?;
    }
    if let Some(files) = &config.joining {
        transfer_to_server_user(machine, server, &files.key, false)?;
    }
    if server.is_kept {
        return Ok(());
    }
    // systemd creates the data directory only if it is at the default location.
    let data = config.data.as_ref().filter(|_| machine.uses_units());
    for directory in data.into_iter().chain(&config.disks) {
        if is_unused(directory)? {
            durable_file::create_private_directory(directory)?;
            transfer_to_server_user(machine, server, directory, false)?;
        }
    }
    Ok(())
}

/// Formats the data directory of a metadata server, either as the only member of a new group or as a server that will
/// be added to an existing group.
fn format(machine: &Machine, server: &OwnProgram, setup: &Setup, member: &MetadataMember) -> Result<(), ControlError> {
    let (data, list) = (server.config.data()?, machine.file(&server.instance, "members"));
    let incarnation = member.incarnation.to_string();
    if !durable_file::read_to_string(&data.join("identity.toml")).is_ok_and(|text| text.contains(&incarnation)) {
        members::write(&list, setup.token.is_none().then(|| member.clone()))?;
        let config = machine.file(&server.instance, "toml");
        run(&member.name, &mut members::format_command(&config, &list, member, setup.cluster)?)?;
    }
    durable_file::remove(&list)?;
    transfer_to_server_user(machine, server, data, true)
}

/// Changes the owner of a path to the user that the systemd units run as. Without systemd units, the path gets the same
/// owner as `--data-dir`.
fn transfer_to_server_user(
    machine: &Machine,
    server: &OwnProgram,
    path: &Path,
    is_recursive: bool,
) -> Result<(), ControlError> {
    let data = server.config.data()?;
    let reference = if machine.uses_units() { Path::new(DATA_DIRECTORY) } else { data.parent().unwrap_or(data) };
    copy_owner(path, reference, is_recursive)
}

/// Starts the programs and enables them at boot. Programs that are already running are not affected. If systemd units
/// are not used, the function prints the start commands instead and returns false.
pub(crate) fn start(machine: &Machine, setup: &Setup, programs: &[OwnProgram]) -> Result<bool, ControlError> {
    let started: Vec<&OwnProgram> = programs.iter().filter(|program| setup.starts(program.role)).collect();
    if started.is_empty() {
        return Ok(false);
    }
    if !machine.uses_units() {
        output::line("Run the following now, and configure the machine to run it at boot:");
        for program in started {
            let arguments = setup.mount_arguments.as_ref().filter(|_| program.role == Role::Mount);
            let more = arguments.map(|arguments| format!(" {arguments}")).unwrap_or_default();
            let (executable, config) = (machine.executable(program.role), machine.file(&program.instance, "toml"));
            output::line(format!("  {} --config {}{more}", executable.unwrap_or_default(), ShellPath(&config)));
        }
        return Ok(false);
    }
    let mut names = Vec::new();
    for program in started {
        let (Some(unit), config) = (machine.unit(program.role, &program.instance), &program.config) else { continue };
        if !program.is_kept {
            if let Some(data) = config.data.as_deref().filter(|data| data.parent() != Some(Path::new(DATA_DIRECTORY))) {
                units::allow_data(&unit, data)?;
            }
            if !config.disks.is_empty() {
                units::allow_disks(&unit, &config.disks)?;
            }
        }
        names.push(unit);
    }
    units::systemctl("enable", &names)?;
    units::systemctl("start", &names)?;
    Ok(true)
}
