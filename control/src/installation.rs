//! Sets up the programs of this machine for `cluster create` and `join`: directories, configurations and units.

use std::path::Path;
use std::process::Command;

use cairn_common::durable_file;
use cairn_common::ids::ClusterId;
use cairn_common::locked_storage;
use cairn_common::printable::ShellPath;
use cairn_common::protocol::Role;
use rustix::fs::{Access, access};

use crate::directories::{check_unused, cluster_in, is_unused};
use crate::error::{ControlError, FileContext};
use crate::identity_files::write_config;
use crate::machine::{Machine, OwnProgram};
use crate::members::{Member, Members};
use crate::system::{give_like, run};
use crate::units::{self, UNITS_WRITE};
use crate::{dev, output};

/// Checks everything that could make the later steps fail, and creates the directories. It writes no file and changes no
/// owner, so that the command can be repeated.
pub(crate) fn prepare(machine: &Machine, programs: &[OwnProgram], cluster: ClusterId) -> Result<(), ControlError> {
    let mut directories = vec![machine.folder()];
    for program in programs {
        let config = &program.config;
        machine.check_new(program)?;
        config.check(&machine.file(&config.name, "toml"))?;
        let Some(data) = config.data.as_deref() else { continue };
        locked_storage::check(data)?;
        if program.role == Role::Metadata && !is_unused(data)? {
            return Err(ControlError::unusable(data, "a new metadata server needs it empty: move its content away"));
        }
        if cluster_in(&data.join("identity.toml")).is_some_and(|owner| owner != cluster) {
            return Err(ControlError::unusable(data, "it has data of another cluster: give --name or --data-dir"));
        }
        if program.is_kept {
            continue;
        }
        for disk in &config.disks {
            locked_storage::check(disk)?;
            // A chunk server that joins again keeps its disks.
            if cluster_in(&disk.join("disk.toml")) != Some(cluster) {
                check_unused(disk)?;
            }
            directories.push(disk);
        }
        if machine.uses_units() {
            config.disks.iter().try_for_each(|disk| units::check_visible(disk))?;
            units::check_visible(data)?;
        }
        directories.extend(data.parent().filter(|_| program.role == Role::Metadata || machine.uses_units()));
    }
    for directory in directories {
        durable_file::create_folder(directory)?;
        access(directory, Access::WRITE_OK).map_err(std::io::Error::from).doing("write to", directory)?;
    }
    Ok(())
}

/// Writes a new configuration, and gives the server its directories and the joining authority's key.
pub(crate) fn write(machine: &Machine, program: &OwnProgram) -> Result<(), ControlError> {
    let config = &program.config;
    if let Some(files) = &config.joining {
        give_to_server(machine, program, &machine.folder().join(&files.key), false)?;
    }
    if program.is_kept {
        return Ok(());
    }
    write_config(machine.folder(), config)?;
    // A unit creates the data directory only in its usual place.
    let data = config.data.as_ref().filter(|_| machine.uses_units());
    for directory in data.into_iter().chain(&config.disks) {
        if is_unused(directory)? {
            durable_file::create_private_folder(directory)?;
            give_to_server(machine, program, directory, false)?;
        }
    }
    Ok(())
}

/// Formats the data directory of a metadata server, either as a group of its own or to be added to a group.
pub(crate) fn format(
    machine: &Machine,
    server: &OwnProgram,
    cluster: ClusterId,
    member: Member,
    is_first: bool,
) -> Result<(), ControlError> {
    let name = &server.config.name;
    let list = machine.file(name, "members");
    let (node, incarnation) = (member.node.to_string(), member.incarnation.clone());
    Members { member: if is_first { vec![member] } else { Vec::new() } }.write(&list)?;
    let mut command = Command::new(dev::program("cairn-meta")?);
    command.arg("format").arg("--config").arg(machine.file(name, "toml")).arg("--members").arg(&list);
    command.args(["--node-id", &node, "--incarnation", &incarnation, "--cluster", &cluster.to_string()]);
    run(name, &mut command)?;
    durable_file::remove(&list)?;
    give_to_server(machine, server, server.config.data()?, true)
}

/// Gives a path to the user of the units or, without units, to the owner of `--data-dir`.
fn give_to_server(machine: &Machine, server: &OwnProgram, path: &Path, is_recursive: bool) -> Result<(), ControlError> {
    let data = server.config.data()?;
    let reference = if machine.uses_units() { Path::new(UNITS_WRITE) } else { data.parent().unwrap_or(data) };
    give_like(path, reference, is_recursive)
}

/// Starts programs, now and at every boot. If no units are used, it prints the commands and returns false.
/// `mount_arguments` follow the configuration in the command of a mount.
pub(crate) fn start(machine: &Machine, programs: &[&OwnProgram], mount_arguments: &str) -> Result<bool, ControlError> {
    let started = programs.iter().filter_map(|program| Some((executable(program.role)?, *program)));
    if !machine.uses_units() {
        output::line("Start, and have the machine start:");
        for (executable, program) in started {
            let more = if program.role == Role::Mount { format!(" {mount_arguments}") } else { String::new() };
            let config = machine.file(&program.config.name, "toml");
            output::line(format!("  {executable} --config {}{more}", ShellPath(&config)));
        }
        return Ok(false);
    }
    let mut names = Vec::new();
    for (executable, OwnProgram { config, is_kept, .. }) in started {
        let unit = format!("{executable}@{}", config.name);
        let data = config.data.iter().filter(|data| data.parent() != Some(Path::new(UNITS_WRITE)));
        for (drop_in, paths) in [(units::DATA, data.cloned().collect()), (units::DISKS, config.disks.clone())] {
            if !is_kept && !Vec::is_empty(&paths) {
                units::install_drop_in(&unit, drop_in, &units::writable_paths(&paths)?)?;
            }
        }
        names.push(unit);
    }
    units::systemctl("enable", &names)?;
    // A program that joins again may still run with its old key.
    units::systemctl("restart", &names)?;
    Ok(true)
}

/// Returns the name of a role's program, which is also that of its unit.
fn executable(role: Role) -> Option<&'static str> {
    match role {
        Role::Metadata => Some("cairn-meta"),
        Role::Chunk => Some("cairn-chunk"),
        Role::Mount => Some("cairn-mount"),
        Role::Admin | Role::Guest => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::tests::machine;

    #[test]
    fn a_chunk_server_takes_over_only_directories_of_its_own_cluster() {
        for used in ["var/a-chunk/identity.toml", "disk/disk.toml"] {
            let (directory, cluster) = (tempfile::tempdir().unwrap(), ClusterId::random());
            let [config, data, disk] = ["etc", "var", "disk"].map(|name| directory.path().join(name));
            let [config, data, disk] = [&config, &data, &disk].map(|path| path.to_str().unwrap());
            let machine = machine(&["--name=a", "--config-dir", config, "--data-dir", data, "--disk", disk]);
            let metadata = "127.0.0.1:7001".parse().unwrap();
            let programs = [machine.configure(Role::Chunk, [127, 0, 0, 1].into(), &[metadata]).unwrap()];
            let used = directory.path().join(used);
            std::fs::create_dir_all(used.parent().unwrap()).unwrap();
            std::fs::write(&used, format!("cluster = \"{cluster}\"\n")).unwrap();
            prepare(&machine, &programs, cluster).unwrap();
            assert!(matches!(prepare(&machine, &programs, ClusterId::random()), Err(ControlError::Unusable { .. })));
        }
    }
}
