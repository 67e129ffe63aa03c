//! Sets up the mount for `cairnctl join --mount`: its options, and the environment file of its systemd unit.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

use cairn_proto::printable::ShellPath;
use cairn_proto::protocol::Role;
use cairn_runtime::durable_file;
use clap::Args;

use super::machine::{Machine, OwnProgram};
use crate::error::ControlError;
use crate::files::pending::NewFile;
use crate::output;
use crate::system::units::{self, CONFIG_DIRECTORY};
use crate::system::{cairn_mounts, directories};

/// The options of `cairnctl join` for a mount.
#[derive(Args)]
pub(crate) struct MountOptions {
    /// Mount the file system at this directory, now and at every boot. This requires a token for a client. The mount
    /// uses nosuid unless you pass --allow-suid, and nodev unless you pass --allow-devices [default: do not mount]
    #[arg(long, value_name = "DIR", value_parser = directories::parser(), help_heading = "Mounting")]
    mount: Option<PathBuf>,
    /// Honor setuid and setgid bits and file capabilities on the mount. The root user of any machine with write access
    /// to the cluster can then become root on this machine.
    #[arg(long, requires = "mount", help_heading = "Mounting")]
    allow_suid: bool,
    /// Allow device files on the mount. The root user of any machine with write access to the cluster can then give
    /// every user access to this machine's devices.
    #[arg(long, requires = "mount", help_heading = "Mounting")]
    allow_devices: bool,
}

/// A mount that is started at boot.
pub(crate) struct BootMount {
    instance: String,
    point: PathBuf,
    flags: Vec<String>,
    /// Whether the mount's environment file already exists with the requested settings.
    is_kept: bool,
}

impl MountOptions {
    /// Formats the options as on a command line, with a space before each option.
    pub(crate) fn options(&self) -> String {
        let point = self.mount.as_ref().map(|point| format!(" --mount {}", ShellPath(point)));
        let flags = [self.allow_suid.then_some(" --allow-suid"), self.allow_devices.then_some(" --allow-devices")];
        point.unwrap_or_default() + &String::from_iter(flags.into_iter().flatten())
    }

    /// Rejects `--mount` if the token is not for a client that mounts the file system.
    pub(crate) fn check_roles(&self, machine: &Machine, roles: &[Role]) -> Result<(), ControlError> {
        if self.mount.is_none() || (roles.contains(&Role::Mount) && !machine.is_gateway(Role::Mount)) {
            return Ok(());
        }
        let reason = "the token is not for a client: omit the option, or use a token created with `--for \
            mount`"
            .to_owned();
        Err(ControlError::NoEffect { option: "--mount", reason })
    }

    /// Returns the mount that the options describe, or the reason why the mount cannot be set up.
    pub(crate) fn plan(
        &self,
        machine: &Machine,
        programs: &[OwnProgram],
        address: IpAddr,
    ) -> Result<Option<BootMount>, ControlError> {
        let program = programs.iter().find(|program| program.role == Role::Mount);
        let (Some(point), Some(program)) = (&self.mount, program) else { return Ok(None) };
        let file = machine.file(&program.instance, "env");
        let (kept, others) =
            (durable_file::read_to_string(&file).ok(), other_environments(machine.config_directory(), &file));
        let metrics = machine.metrics_address(Role::Mount, address);
        let metrics = metrics.map(|first| metrics_address(first, kept.as_deref(), &others)).transpose()?;
        let flags = [
            Some(if self.allow_suid { "--suid" } else { "--nosuid" }.to_owned()),
            Some(if self.allow_devices { "--dev" } else { "--nodev" }.to_owned()),
            metrics.map(|metrics| format!("--metrics={metrics}")),
        ];
        let (instance, flags) = (program.instance.clone(), flags.into_iter().flatten().collect());
        let mount = BootMount { instance, point: point.clone(), flags, is_kept: kept.is_some() };
        match kept {
            None => check_point(point, &others)?,
            Some(kept) if kept == mount.environment() => {}
            Some(_) => {
                let file = file.display();
                let reason = format!(
                    "the existing file {file} has different settings: omit the option, or move the file elsewhere"
                );
                return Err(ControlError::NoEffect { option: "--mount", reason });
            }
        }
        Ok(Some(mount))
    }
}

impl BootMount {
    /// Returns the environment file for the mount's unit, unless the file already exists.
    pub(crate) fn file(&self) -> Option<NewFile> {
        (!self.is_kept).then(|| NewFile::public(format!("{}.env", self.instance), self.environment()))
    }

    /// Returns the mount's settings as arguments of `cairn-mount`, quoted for a shell.
    pub(crate) fn arguments(&self) -> String {
        // An IPv6 address contains brackets, which must be quoted for the shell.
        let flags =
            self.flags.iter().map(|flag| if flag.contains('[') { format!("'{flag}' ") } else { format!("{flag} ") });
        format!("{}{}", String::from_iter(flags), ShellPath(&self.point))
    }

    fn environment(&self) -> String {
        point_line(&self.point) + &units::variable("OPTIONS", &self.flags.join(" "))
    }
}

fn point_line(point: &Path) -> String {
    units::variable("MOUNT_POINT", &point.to_string_lossy())
}

/// Returns the environment files of the machine's other mounts, each with its text.
fn other_environments(directory: &Path, own: &Path) -> Vec<(PathBuf, String)> {
    let files = std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    let files = files.filter(|file| file != own && file.extension().is_some_and(|ending| ending == "env"));
    files.filter_map(|file| durable_file::read_to_string(&file).ok().map(|text| (file, text))).collect()
}

/// Returns the metrics address in the mount's existing environment file. For a new mount, returns the first unused
/// address starting at `first`.
fn metrics_address(
    first: SocketAddr,
    kept: Option<&str>,
    others: &[(PathBuf, String)],
) -> Result<SocketAddr, ControlError> {
    let names = |text: &str, port: u16| {
        text.split([' ', '"', '\n']).any(|word| word.rsplit_once(':').is_some_and(|(_, end)| end.parse() == Ok(port)))
    };
    let mut candidates = (first.port()..=u16::MAX).map(|port| SocketAddr::new(first.ip(), port));
    if let Some(kept) = kept {
        return Ok(candidates.find(|address| names(kept, address.port())).unwrap_or(first));
    }
    let is_free = |address: &SocketAddr| {
        !others.iter().any(|(_, text)| names(text, address.port()))
            && !TcpListener::bind(address).is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
    };
    let (wanted, low) = (1, first.port());
    candidates.find(is_free).ok_or(ControlError::NoPorts { host: first.ip(), wanted, low, high: u16::MAX })
}

/// Rejects a directory on which a new mount would fail or would hide existing files.
fn check_point(point: &Path, others: &[(PathBuf, String)]) -> Result<(), ControlError> {
    // Version 0.2.0 wrote the path without quotes.
    let lines = [point_line(point).trim_end().to_owned(), format!("MOUNT_POINT={}", point.display())];
    if let Some((file, _)) =
        others.iter().find(|(_, text)| text.lines().any(|line| lines.iter().any(|own| own == line)))
    {
        let reason =
            format!("it is already the mount point in {}: specify a different directory with --mount", file.display());
        return Err(ControlError::unusable(point, reason));
    }
    if point.parent().is_none() || point.metadata().is_ok_and(|found| !found.is_dir()) {
        return Err(ControlError::unusable(point, "a mount point must be a directory other than the root"));
    }
    cairn_mounts::check_local(point)?;
    directories::check_unused(point)
}

/// Prints how to mount the file system after a `join` without `--mount`.
pub(crate) fn print_advice(machine: &Machine, name: &str) {
    if machine.file(name, "env").exists() && units::are_used_for(machine.config_directory()) {
        return output::line(format!("Mount with:  systemctl restart cairn-mount@{name}"));
    }
    if !rustix::process::geteuid().is_root() {
        let config = machine.file(name, "toml");
        return output::line(format!(
            "Mount with:  mkdir -p ~/work && /sbin/mount.cairn {} ~/work",
            ShellPath(&config)
        ));
    }
    let is_found_by_name = machine.config_directory() == Path::new(CONFIG_DIRECTORY);
    let source = if is_found_by_name { name.into() } else { machine.file(name, "toml") };
    output::line(format!("Mount with:  mkdir -p /mnt/cairn && mount -t cairn {}:/ /mnt/cairn", ShellPath(&source)));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn further_mounts_get_their_own_directory_and_port() {
        // This address is reserved for documentation, so none of its ports is in use on this machine.
        let first: SocketAddr = "192.0.2.1:9201".parse().unwrap();
        let released = "MOUNT_POINT=/nonexistent/a\nOPTIONS=--metrics=192.0.2.1:9201\n";
        let others = [(PathBuf::from("a.env"), released.to_owned())];
        assert_eq!(metrics_address(first, None, &[]).unwrap(), first);
        assert_eq!(metrics_address(first, None, &others).unwrap().port(), 9202);
        assert_eq!(metrics_address(first, Some("OPTIONS=\"--metrics=192.0.2.1:9207\""), &others).unwrap().port(), 9207);
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let used = listener.local_addr().unwrap();
        assert!(metrics_address(used, None, &[]).unwrap().port() > used.port());

        assert!(check_point(Path::new("/nonexistent/a"), &others).unwrap_err().to_string().contains("a.env"));
        check_point(Path::new("/nonexistent/ab"), &others).unwrap();
    }
}
