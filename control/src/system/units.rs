//! Manages the systemd units in `deploy/systemd`: generates their drop-ins and environment files, and runs `systemctl`.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_proto::printable::ShellPath;
use cairn_proto::protocol::Role;
use cairn_runtime::{durable_file, mount_table};

use super::directories::{configurable, real};
use super::programs::{output_of, run};
use crate::error::{ControlError, FileContext};

/// The directory in which the units look for configurations.
pub(crate) const CONFIG_DIRECTORY: &str = "/etc/cairn";
/// The directory in which servers may write without a systemd drop-in. The directory belongs to the user that the
/// servers run as.
pub(crate) const DATA_DIRECTORY: &str = "/var/lib/cairn";
/// The name of the systemd drop-in that lists the disks of a chunk server.
const DISKS: &str = "disks.conf";
/// The name of the systemd drop-in that lets a server write to its data directory.
const DATA: &str = "data.conf";
/// This directory exists if the machine was booted with systemd.
const SYSTEMD: &str = "/run/systemd/system";
const DROP_INS: &str = "/etc/systemd/system";
/// The systemd units hide these temporary directories from servers, even if `ReadWritePaths=` lists them.
const HIDDEN: [&str; 3] = ["/run/user", "/tmp", "/var/tmp"];
/// `ProtectHome=yes` hides these directories, unless a drop-in overrides it.
const HOMES: [&str; 2] = ["/home", "/root"];

/// Returns whether systemd units are used to run the programs that are configured in this directory.
pub(crate) fn are_used_for(directory: &Path) -> bool {
    directory == Path::new(CONFIG_DIRECTORY) && Path::new(SYSTEMD).exists()
}

/// Returns the name of the binary for a role, which is also the name of its unit template.
pub(crate) fn executable(role: Role) -> Option<&'static str> {
    match role {
        Role::Metadata => Some("cairn-meta"),
        Role::Chunk => Some("cairn-chunk"),
        Role::Mount => Some("cairn-mount"),
        Role::Admin | Role::Guest => None,
    }
}

/// Fails if the unit's template is not installed.
pub(crate) fn check_installed(unit: &str) -> Result<(), ControlError> {
    systemctl("cat", &[unit.to_owned()]).map_err(|error| ControlError::Failed {
        name: unit.to_owned(),
        reason: format!("this systemd unit cannot be used ({error}). Install its package, or add --no-start"),
    })
}

/// Returns whether a unit has finished starting and still runs.
pub(crate) fn is_active(unit: &str) -> Result<bool, ControlError> {
    let state = output_of("systemctl", Command::new("systemctl").args(["show", "--value", "-p", "ActiveState", unit]))?;
    Ok(state.trim() == "active")
}

/// Fails if a server that runs as a systemd unit could not access this directory. The directory need not exist.
pub(crate) fn check_usable(directory: &Path) -> Result<(), ControlError> {
    if let Some(hidden) = HIDDEN.iter().find(|hidden| is_below(directory, hidden)) {
        let reason = format!(
            "the systemd units hide {hidden} from the servers: specify a different directory, or add --no-start"
        );
        return Err(ControlError::unusable(directory, reason));
    }
    let above = directory.ancestors().skip(1).find(|path| path.exists());
    let (Some(above), Ok(home)) = (above, Path::new(DATA_DIRECTORY).metadata()) else { return Ok(()) };
    let mut command = Command::new("setpriv");
    command.args([format!("--reuid={}", home.uid()), format!("--regid={}", home.gid())]);
    // If the directory is inaccessible, `test` fails without printing anything. If the command prints an error instead,
    // a program or the user account is missing. The directory was then not tested, so it is accepted.
    let tested = command.args(["--init-groups", "test", "-x"]).arg(above).output();
    if tested.is_ok_and(|output| !output.status.success() && output.stderr.is_empty()) {
        let reason = format!(
            "the user that runs the servers cannot access {}: give that user search permission on this directory and \
             its parents (`chmod o+x`), or specify a different directory",
            ShellPath(above)
        );
        return Err(ControlError::unusable(directory, reason));
    }
    Ok(())
}

fn is_below(directory: &Path, ancestor: &str) -> bool {
    directory.starts_with(ancestor) || real(directory).starts_with(ancestor)
}

/// Lets the unit of a server write to the server's data directory. The unit does not start if that directory is
/// missing.
pub(crate) fn allow_data(unit: &str, data: &Path) -> Result<(), ControlError> {
    install_drop_in(unit, DATA, &writable_paths(&[data.to_owned()], "")?)
}

/// Lets the unit of a chunk server write to its disks. The unit still starts if some of the disks are missing.
pub(crate) fn allow_disks(unit: &str, disks: &[PathBuf]) -> Result<(), ControlError> {
    let fstab = mount_table::read_fstab().doing("read", "/etc/fstab")?;
    let text = start_after_mounts(disks, &String::from_utf8_lossy(&fstab)) + &writable_paths(disks, "-")?;
    install_drop_in(unit, DISKS, &text)
}

/// Returns the section of a unit file that lets a server write to these directories. If `prefix` is `-`, the
/// directories may be missing.
fn writable_paths(directories: &[PathBuf], prefix: &str) -> Result<String, ControlError> {
    let mut text = "[Service]\n".to_owned();
    if directories.iter().any(|directory| HOMES.iter().any(|home| is_below(directory, home))) {
        text += "ProtectHome=read-only\n";
    }
    for directory in directories {
        let quoted = quote(&format!("{prefix}{}", configurable(directory)?.display()), &['\\', '"']);
        text += &format!("ReadWritePaths={}\n", quoted.replace('%', "%%"));
    }
    Ok(text)
}

/// Returns the section of a unit file that starts a server only after systemd has tried to mount the server's disks.
/// Without this section, the server would not wait for a file system that has the `nofail` option in /etc/fstab. File
/// systems with `_netdev` are omitted, because the servers start before remote file systems are mounted.
fn start_after_mounts(disks: &[PathBuf], fstab: &str) -> String {
    let mut text = "[Unit]\n".to_owned();
    for line in fstab.lines().filter(|line| !line.trim_start().starts_with('#')) {
        let [_, point, _, options, ..] = line.split_whitespace().collect::<Vec<_>>()[..] else { continue };
        let (point, has) = (point.replace("\\040", " "), |wanted| options.split(',').any(|option| option == wanted));
        let name = point.trim_matches('/');
        if has("nofail") && !has("_netdev") && !name.is_empty() && disks.iter().any(|disk| is_below(disk, &point)) {
            let escape = |(index, byte): (usize, u8)| match byte {
                b'/' => "-".to_owned(),
                b'.' if index > 0 => ".".to_owned(),
                _ if byte.is_ascii_alphanumeric() || matches!(byte, b':' | b'_') => char::from(byte).to_string(),
                _ => format!("\\x{byte:02x}"),
            };
            text += &format!("After={}.mount\n", name.bytes().enumerate().map(escape).collect::<String>());
        }
    }
    text
}

/// Returns a line of an environment file. The value must not contain control characters.
pub(crate) fn variable(name: &str, value: &str) -> String {
    format!("{name}={}\n", quote(value, &['\\', '"', '$', '`']))
}

fn quote(text: &str, escaped: &[char]) -> String {
    let characters = text.chars().flat_map(|c| escaped.contains(&c).then_some('\\').into_iter().chain([c]));
    format!("\"{}\"", String::from_iter(characters))
}

/// Installs a drop-in of a unit such as `cairn-chunk@a-chunk`.
fn install_drop_in(unit: &str, name: &str, text: &str) -> Result<(), ControlError> {
    let directory = Path::new(DROP_INS).join(format!("{unit}.service.d"));
    durable_file::create_directory(&directory)?;
    durable_file::write(&directory.join(name), text.as_bytes())?;
    systemctl("daemon-reload", &[])
}

/// Runs `systemctl` for these units.
pub(crate) fn systemctl(action: &str, units: &[String]) -> Result<(), ControlError> {
    run("systemctl", Command::new("systemctl").arg(action).args(units))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_escaped_for_systemd() {
        let paths = ["/mnt/my disk", "/mnt/100%n", r#"/mnt/it's "$a"\"#].map(PathBuf::from);
        let expected = r#"[Service]
ReadWritePaths="-/mnt/my disk"
ReadWritePaths="-/mnt/100%%n"
ReadWritePaths="-/mnt/it's \"$a\"\\"
"#;
        assert_eq!(writable_paths(&paths, "-").unwrap(), expected);
        assert!(writable_paths(&["/mnt/a\nUser=root".into()], "").is_err());
        assert_eq!(variable("A", r#"/a\b "$c" `5%'"#).trim_end(), r#"A="/a\\b \"\$c\" \`5%'""#);
    }

    #[test]
    fn directories_that_the_units_hide_are_refused() {
        for unit in ["meta", "chunk"] {
            let file = format!("{}/../deploy/systemd/cairn-{unit}@.service", env!("CARGO_MANIFEST_DIR"));
            let text = std::fs::read_to_string(file).unwrap();
            assert!(text.contains("\nProtectHome=yes\n") && text.contains("\nPrivateTmp=yes\n"), "update HIDDEN");
        }
        assert!(check_usable(Path::new("/var/tmp/disk")).unwrap_err().to_string().contains("hide /var/tmp"));
        check_usable(Path::new("/tmpfs/disk")).unwrap();
        let shows_homes = |path: &str| writable_paths(&[path.into()], "").unwrap().contains("ProtectHome=read-only");
        assert!(shows_homes("/home/a/disk") && !shows_homes("/homework/disk"));
    }

    #[test]
    fn a_server_starts_after_the_optional_mounts_of_its_disks() {
        let fstab = "/dev/a / ext4 nofail\n/dev/b /srv/disk-1\\040b/ xfs noatime,nofail 0 2\n/dev/c /srv/c xfs defaults\n\
                     #/dev/d /srv/d xfs nofail\n/dev/e /srv/e xfs nofail,_netdev\n/dev/f /srv/other xfs nofail\n";
        let disks = ["disk-1 b/cairn", "c", "d", "e"].map(|name| Path::new("/srv").join(name));
        assert_eq!(start_after_mounts(&disks, fstab), "[Unit]\nAfter=srv-disk\\x2d1\\x20b.mount\n");
    }
}
