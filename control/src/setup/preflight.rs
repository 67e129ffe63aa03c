//! Checks this machine for problems that could make `cluster create` or `join` fail. The checks change nothing.

use std::net::{TcpListener, UdpSocket};
use std::path::Path;

use cairn_proto::ids::ClusterId;
use cairn_proto::protocol::Role;
use cairn_runtime::config::NodeConfig;
use cairn_runtime::locked_storage;

use super::machine::{Machine, OwnProgram};
use crate::error::ControlError;
use crate::files::pending;
use crate::system::directories::{check_unused, check_writable, cluster_in, is_unused};
use crate::system::{cairn_mounts, programs, units};

/// Fails if any of the programs could not be installed or started. `has_mount_point` says whether the command mounts
/// the file system.
pub(crate) fn check(
    machine: &Machine,
    programs: &[OwnProgram],
    cluster: ClusterId,
    has_mount_point: bool,
) -> Result<(), ControlError> {
    pending::check_absent(programs.iter().flat_map(|program| machine.new_files(program)).collect())?;
    cairn_mounts::check_local(machine.config_directory())?;
    for program in programs {
        let config = &program.config;
        config.check(&machine.file(&program.instance, "toml"))?;
        if program.role == Role::Metadata {
            programs::program("cairn-meta")?;
        }
        if let Some(data) = &config.data {
            check_storage(machine, program, data, cluster)?;
        }
        if !program.is_kept {
            check_addresses(machine, config, machine.is_gateway(program.role))?;
        }
        if machine.uses_units() && (program.role != Role::Mount || has_mount_point || machine.is_gateway(program.role))
        {
            machine.unit(program.role, &program.instance).iter().try_for_each(|unit| units::check_installed(unit))?;
        }
    }
    check_writable(machine.config_directory())
}

fn check_storage(machine: &Machine, server: &OwnProgram, data: &Path, cluster: ClusterId) -> Result<(), ControlError> {
    cairn_mounts::check_local(data)?;
    locked_storage::check(data)?;
    if server.role == Role::Metadata && !is_unused(data)? {
        return Err(ControlError::unusable(
            data,
            "a new metadata server needs an empty data directory: move its contents elsewhere",
        ));
    }
    if cluster_in(&data.join("identity.toml")).is_some_and(|owner| owner != cluster) {
        return Err(ControlError::unusable(data, "it contains data of another cluster: specify --name or --data-dir"));
    }
    if server.role == Role::Metadata || machine.uses_units() {
        check_writable(data)?;
    }
    if server.is_kept {
        return Ok(());
    }
    let disks = &server.config.disks;
    for disk in disks {
        cairn_mounts::check_local(disk)?;
        locked_storage::check(disk)?;
        // A chunk server that joins again keeps its disks.
        if cluster_in(&disk.join("disk.toml")) != Some(cluster) {
            check_unused(disk)?;
        }
        check_writable(disk)?;
    }
    if machine.uses_units() {
        disks.iter().try_for_each(|disk| units::check_usable(disk))?;
        units::check_usable(data)?;
    }
    Ok(())
}

fn check_addresses(machine: &Machine, config: &NodeConfig, is_gateway: bool) -> Result<(), ControlError> {
    let Some(listen) = config.listen else { return Ok(()) };
    let refuse = |reason: String| ControlError::failed(&config.name, reason);
    // The cluster does not connect to a gateway.
    if !is_gateway && listen.ip().is_loopback() && !config.metadata.iter().any(|server| server.ip().is_loopback()) {
        return Err(refuse(format!(
            "the cluster cannot reach the loopback address {listen}: specify a different --address"
        )));
    }
    // Skip the address checks if this command does not start the programs. The address may be assigned to the machine
    // later, before the programs are started.
    if !machine.uses_units() {
        return Ok(());
    }
    let remedy = "specify a different --address (`ip address` lists this machine's addresses), or stop the program \
        that uses the port";
    let bound = if is_gateway { TcpListener::bind(listen).map(drop) } else { UdpSocket::bind(listen).map(drop) };
    bound.map_err(|error| refuse(format!("it cannot listen on {listen}: {error}; {remedy}")))?;
    if let Some(metrics) = config.metrics {
        TcpListener::bind(metrics)
            .map_err(|error| refuse(format!("it cannot serve metrics on {metrics}: {error}; {remedy}")))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::setup::machine::tests::machine;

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
            check(&machine, &programs, cluster, false).unwrap();
            let refused = check(&machine, &programs, ClusterId::random(), false);
            assert!(matches!(refused, Err(ControlError::Unusable { .. })));
            assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1, "nothing is created");
        }
    }

    #[test]
    fn a_server_at_a_loopback_address_cannot_join_other_machines() {
        let (machine, metadata) = (machine(&["--name=a", "--no-start"]), ["192.0.2.1:7001".parse().unwrap()]);
        let check = |address: [u8; 4]| {
            check_addresses(&machine, &machine.configure(Role::Chunk, address.into(), &metadata).unwrap().config, false)
        };
        check([192, 0, 2, 2]).unwrap();
        assert!(check([127, 0, 1, 1]).unwrap_err().to_string().contains("loopback"));
    }
}
