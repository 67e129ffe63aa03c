//! The systemd units in `deploy/systemd`: the drop-ins and environment files that adapt them, and `systemctl`.

use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_common::durable_file;

use crate::directories::configurable;
use crate::error::ControlError;
use crate::system::run;

/// The directory in which the units look for configurations.
pub(crate) const UNITS_READ: &str = "/etc/cairn";
/// The directory in which servers may write without a drop-in. It belongs to the user that they run as.
pub(crate) const UNITS_WRITE: &str = "/var/lib/cairn";
/// The drop-in with the disks of a chunk server.
pub(crate) const DISKS: &str = "disks.conf";
/// The drop-in with the data directory of a server.
pub(crate) const DATA: &str = "data.conf";
/// This exists if systemd runs the machine.
const SYSTEMD: &str = "/run/systemd/system";
const DROP_INS: &str = "/etc/systemd/system";
/// `ProtectHome=` and `PrivateTmp=` hide these directories from servers, in spite of `ReadWritePaths=`.
const HIDDEN: [&str; 5] = ["/home", "/root", "/run/user", "/tmp", "/var/tmp"];

/// Returns whether units run the programs whose configurations are in this directory.
pub(crate) fn are_used_for(directory: &Path) -> bool {
    directory == Path::new(UNITS_READ) && Path::new(SYSTEMD).exists()
}

/// Refuses a directory that the unit of a server cannot see.
pub(crate) fn check_visible(directory: &Path) -> Result<(), ControlError> {
    let real = directory.ancestors().find_map(|path| path.canonicalize().ok()).unwrap_or_default();
    match HIDDEN.iter().find(|hidden| directory.starts_with(hidden) || real.starts_with(hidden)) {
        None => Ok(()),
        Some(hidden) => Err(ControlError::unusable(
            directory,
            format!("the units hide {hidden} from servers: name a directory elsewhere, or add --no-start"),
        )),
    }
}

/// Returns a drop-in that lets a server write to these directories.
pub(crate) fn writable_paths(directories: &[PathBuf]) -> Result<String, ControlError> {
    let mut text = "[Service]\n".to_owned();
    for directory in directories {
        let quoted = quote(&configurable(directory)?.to_string_lossy(), &['\\', '"']);
        text += &format!("ReadWritePaths={}\n", quoted.replace('%', "%%"));
    }
    Ok(text)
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
pub(crate) fn install_drop_in(unit: &str, name: &str, text: &str) -> Result<(), ControlError> {
    let directory = Path::new(DROP_INS).join(format!("{unit}.service.d"));
    durable_file::create_folder(&directory)?;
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
ReadWritePaths="/mnt/my disk"
ReadWritePaths="/mnt/100%%n"
ReadWritePaths="/mnt/it's \"$a\"\\"
"#;
        assert_eq!(writable_paths(&paths).unwrap(), expected);
        assert!(writable_paths(&["/mnt/a\nUser=root".into()]).is_err());
        assert_eq!(variable("A", r#"/a\b "$c" `5%'"#).trim_end(), r#"A="/a\\b \"\$c\" \`5%'""#);
    }

    #[test]
    fn directories_that_the_units_hide_are_refused() {
        for unit in ["meta", "chunk"] {
            let file = format!("{}/../deploy/systemd/cairn-{unit}@.service", env!("CARGO_MANIFEST_DIR"));
            let text = std::fs::read_to_string(file).unwrap();
            assert!(text.contains("\nProtectHome=yes\n") && text.contains("\nPrivateTmp=yes\n"), "update HIDDEN");
        }
        assert!(check_visible(Path::new("/home/a/disk")).unwrap_err().to_string().contains("hide /home"));
        check_visible(Path::new("/homework/disk")).unwrap();
    }
}
