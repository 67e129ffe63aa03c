//! The mount of `cairnctl join --mount`: its options, and the environment file of its unit.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use cairn_common::durable_file;
use cairn_common::printable::ShellPath;
use cairn_common::protocol::Role;
use clap::Args;

use crate::error::ControlError;
use crate::machine::{Machine, OwnProgram};
use crate::units::{self, UNITS_READ};
use crate::{directories, output};

/// The options of `cairnctl join` for a mount.
#[derive(Args)]
pub(crate) struct MountOptions {
    /// For a mount: where, now and at every start. It is mounted with nosuid and nodev.
    #[arg(long, value_name = "DIR", value_parser = directories::parser())]
    mount: Option<PathBuf>,
    /// Honor setuid and setgid bits and file capabilities on the mount. Root of any machine that can write to the
    /// cluster can then become root here.
    #[arg(long, requires = "mount")]
    allow_suid: bool,
    /// Allow device files on the mount. Root of any machine that can write to the cluster can then open this machine's
    /// devices to every user.
    #[arg(long, requires = "mount")]
    allow_devices: bool,
}

/// A mount that starts with the machine.
pub(crate) struct BootMount<'a> {
    point: &'a Path,
    flags: Vec<String>,
}

impl MountOptions {
    /// Returns the mount that the options ask for.
    pub(crate) fn mount(&self, machine: &Machine, address: IpAddr) -> Option<BootMount<'_>> {
        let flags = [
            (!self.allow_suid).then(|| "--nosuid".to_owned()),
            (!self.allow_devices).then(|| "--nodev".to_owned()),
            machine.metrics_address(Role::Mount, address).map(|metrics| format!("--metrics={metrics}")),
        ];
        Some(BootMount { point: self.mount.as_deref()?, flags: flags.into_iter().flatten().collect() })
    }
}

impl BootMount<'_> {
    /// Refuses a mount that cannot be set up for these programs.
    pub(crate) fn check(&self, machine: &Machine, programs: &[OwnProgram]) -> Result<(), ControlError> {
        let no_effect = |reason| Err(ControlError::NoEffect { option: "--mount", reason });
        let Some(program) = programs.iter().find(|program| program.role == Role::Mount) else {
            return no_effect("the token is not for a mount: leave it out, or use a token `--for mount`".to_owned());
        };
        let file = machine.file(&program.config.name, "env");
        if program.is_kept && durable_file::read_to_string(&file).is_ok_and(|kept| kept != self.environment()) {
            let file = file.display();
            return no_effect(format!(
                "{file} is kept and says otherwise: leave the option out, or move the file away"
            ));
        }
        if self.point.parent().is_none() || self.point.metadata().is_ok_and(|found| !found.is_dir()) {
            return Err(ControlError::unusable(self.point, "a mount point must be a directory other than the root"));
        }
        Ok(())
    }

    /// Writes the environment file for the unit of this program.
    pub(crate) fn write(&self, machine: &Machine, name: &str) -> Result<(), ControlError> {
        Ok(durable_file::write(&machine.file(name, "env"), self.environment().as_bytes())?)
    }

    /// Returns the same settings as arguments of `cairn-mount`, for a shell.
    pub(crate) fn arguments(&self) -> String {
        // An IPv6 address has brackets.
        let flags =
            self.flags.iter().map(|flag| if flag.contains('[') { format!("'{flag}' ") } else { format!("{flag} ") });
        format!("{}{}", String::from_iter(flags), ShellPath(self.point))
    }

    fn environment(&self) -> String {
        units::variable("MOUNT_POINT", &self.point.to_string_lossy())
            + &units::variable("OPTIONS", &self.flags.join(" "))
    }
}

/// Says how to mount after a `join` without `--mount`.
pub(crate) fn print_advice(machine: &Machine, name: &str) {
    if machine.file(name, "env").exists() && units::are_used_for(machine.folder()) {
        return output::line(format!("Mount with:  systemctl restart cairn-mount@{name}"));
    }
    let is_found_by_name = machine.folder() == Path::new(UNITS_READ);
    let source = if is_found_by_name { name.into() } else { machine.file(name, "toml") };
    output::line(format!("Mount with:  mount -t cairn -o nosuid,nodev {}:/ /mnt/cairn", ShellPath(&source)));
}
