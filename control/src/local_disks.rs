//! `cairnctl disk add` and `remove`, on the machine of a chunk server. What an administrator has written into the
//! configuration stays as it is, comments included.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use cairn_common::config::{self, NodeConfig};
use cairn_common::durable_file;
use cairn_common::locked_storage;
use cairn_common::protocol::Role;
use clap::Args;
use toml_edit::{Array, DocumentMut, value};

use crate::error::{ControlError, FileContext};
use crate::machine::only_config;
use crate::system::give_like;
use crate::units::{self, UNITS_READ};
use crate::{directories, disk_removal, output};

/// `cairnctl disk add`
#[derive(Args)]
pub(crate) struct AddArguments {
    /// A folder on each new disk. It must be empty.
    #[arg(required = true, value_name = "DIR", value_parser = directories::parser())]
    folders: Vec<PathBuf>,
    /// Configuration of the chunk server, if this machine has several.
    #[arg(long, value_name = "FILE")]
    server: Option<PathBuf>,
    /// Take folders that are on one disk with others of the server, or with the system.
    #[arg(long)]
    same_disk: bool,
    /// Restart nothing.
    #[arg(long)]
    no_start: bool,
}

/// `cairnctl disk remove`
#[derive(Args)]
pub(crate) struct RemoveArguments {
    /// The folder of the disk. What is in it is left as it is.
    #[arg(value_name = "DIR", value_parser = directories::absolute_parser())]
    folder: PathBuf,
    /// Configuration of the chunk server, if this machine has several.
    #[arg(long, value_name = "FILE")]
    server: Option<PathBuf>,
    /// Restart nothing.
    #[arg(long)]
    no_start: bool,
}

/// Adds the disks, and has the server use them.
pub(crate) fn run_add(arguments: &AddArguments) -> Result<(), ControlError> {
    let file = server_file(arguments.server.as_deref())?;
    let config = config::load(&file)?;
    let mut disks = config.disks()?;
    let known = disks.len();
    for folder in &arguments.folders {
        if restarts(&file, arguments.no_start) {
            units::check_visible(folder)?;
        }
        locked_storage::check(folder)?;
        durable_file::create_folder(folder)?;
        let folder = directories::configurable(&folder.canonicalize().doing("find", folder.clone())?)?;
        check(&folder, &disks, &config, arguments.same_disk)?;
        disks.push(folder);
    }
    for folder in &disks[known..] {
        give_like(folder, config.data()?, false)?;
    }
    output::line(match change(&file, &config.name, &disks, arguments.no_start)? {
        true => "It was restarted, and gets more data by itself: `cairnctl status` shows how far it is.",
        false => "Restart it: it formats the new ones, and gets more data by itself.",
    });
    Ok(())
}

/// Has the server go on without a disk, if the cluster can.
pub(crate) async fn run_remove(arguments: &RemoveArguments) -> Result<(), ControlError> {
    let file = server_file(arguments.server.as_deref())?;
    let config = config::load(&file)?;
    let mut disks = config.disks()?;
    let refused = |reason| Err(ControlError::Failed { name: arguments.folder.display().to_string(), reason });
    // A disk that has failed may not be there.
    let real = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let Some(place) = disks.iter().position(|disk| real(disk) == real(&arguments.folder)) else {
        return refused(format!("it is no disk of {}, which has {disks:?}", config.name));
    };
    let folder = disks.remove(place);
    if disks.is_empty() {
        return refused("it is the last disk: add another one first, or call `cairnctl node drain`".to_owned());
    }
    disk_removal::check(&config, &folder).await?;
    output::line(match change(&file, &config.name, &disks, arguments.no_start)? {
        true => "It was restarted: the disk can be unmounted.",
        false => "Restart it: then the disk can be unmounted.",
    });
    Ok(())
}

/// Gives a server these disks. Answers whether it was restarted.
fn change(file: &Path, name: &str, disks: &[PathBuf], no_start: bool) -> Result<bool, ControlError> {
    let drop_in = restarts(file, no_start).then(|| units::writable_paths(disks)).transpose()?;
    write(file, disks)?;
    output::line(format!("{name} has {} disk{} now", disks.len(), if disks.len() == 1 { "" } else { "s" }));
    let Some(drop_in) = drop_in else { return Ok(false) };
    let unit = format!("cairn-chunk@{name}");
    units::install_drop_in(&unit, units::DISKS, &drop_in)?;
    units::systemctl("restart", &[unit])?;
    Ok(true)
}

/// Returns whether the command restarts the unit of the server with this configuration.
fn restarts(file: &Path, no_start: bool) -> bool {
    !no_start && file.parent().is_some_and(units::are_used_for)
}

/// The path is absolute, so that the paths that are read from the file and written back are absolute, too.
fn server_file(named: Option<&Path>) -> Result<PathBuf, ControlError> {
    named.map_or_else(|| only_config(Path::new(UNITS_READ), Role::Chunk, "--server"), directories::absolute)
}

/// Refuses what is no new disk.
fn check(folder: &Path, disks: &[PathBuf], config: &NodeConfig, same_disk: bool) -> Result<(), ControlError> {
    let refused =
        |reason: &str| Err(ControlError::Failed { name: folder.display().to_string(), reason: reason.to_owned() });
    if disks.iter().any(|disk| disk == folder) {
        return refused("the server has this disk already");
    }
    directories::check_unused(folder)?;
    let device = |path: &Path| fs::metadata(path).ok().map(|metadata| metadata.dev());
    let others = disks.iter().map(PathBuf::as_path).chain([Path::new("/"), config.data()?]);
    if !same_disk && others.map(device).any(|other| other == device(folder)) {
        return refused(
            "it is on one file system with the system or with another disk of the server, so both fail and fill together. \
             Is the new disk mounted? If it is meant so, add --same-disk",
        );
    }
    Ok(())
}

/// Writes the list of disks into a configuration.
fn write(file: &Path, disks: &[PathBuf]) -> Result<(), ControlError> {
    let text = durable_file::read_to_string(file)?;
    let broken = |reason: String| ControlError::BadFile { path: file.to_owned(), reason };
    let mut document: DocumentMut = text.parse().map_err(|error: toml_edit::TomlError| broken(error.to_string()))?;
    let mut list = Array::new();
    for disk in disks {
        list.push(disk.to_str().ok_or_else(|| broken(format!("{} is not UTF-8", disk.display())))?);
    }
    document["disks"] = value(list);
    Ok(durable_file::write(file, document.to_string().as_bytes())?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(server: &Path, folder: &Path, same_disk: bool) -> Result<(), ControlError> {
        let (folders, server) = (vec![folder.to_owned()], Some(server.to_owned()));
        run_add(&AddArguments { folders, server, same_disk, no_start: true })
    }

    #[test]
    fn a_disk_is_added_once_and_the_rest_of_the_file_stays() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().canonicalize().unwrap();
        let server = path.join("a-chunk.toml");
        let text = format!(
            "# Ours since the flood\nname = \"a-chunk\"\ndata = \"{0}\"\nlisten = \"127.0.0.1:7101\"\nmetadata = \
             [\"127.0.0.1:7001\"]\n\n[identity]\nca = \"ca.pem\"\ncertificate = \"c.pem\"\nkey = \"c.key\"\n",
            path.join("data").display()
        );
        fs::create_dir(path.join("data")).unwrap();
        fs::write(&server, text).unwrap();
        let new = path.join("new");
        let refused = add(&server, &new, false).unwrap_err().to_string();
        assert!(refused.contains("--same-disk"), "{refused}");
        add(&server, &new, true).unwrap();
        let written = fs::read_to_string(&server).unwrap();
        assert!(written.starts_with("# Ours since the flood\n"), "{written}");
        // The first one had no entry, because it is where disks are by themselves.
        assert_eq!(config::load(&server).unwrap().disks().unwrap(), [path.join("data/disk1"), new.clone()]);
        assert!(add(&server, &new, true).unwrap_err().to_string().contains("already"));
        fs::create_dir(path.join("full")).unwrap();
        fs::write(path.join("full/letter"), "dear").unwrap();
        assert!(add(&server, &path.join("full"), true).unwrap_err().to_string().contains("not empty"));
        assert_eq!(fs::read_to_string(&server).unwrap(), written, "what is refused changes nothing");
        let only_server = || only_config(&path, Role::Chunk, "--server");
        assert_eq!(only_server().unwrap(), server);
        fs::write(path.join("b-chunk.toml"), "").unwrap();
        assert!(only_server().unwrap_err().to_string().contains("--server"));
    }
}
