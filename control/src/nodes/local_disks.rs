//! `cairnctl disk add` and `remove`, which run on the machine of a chunk server. They change only the list of disks in
//! the configuration file, and preserve everything else, including comments.

use std::path::{Path, PathBuf};

use cairn_net::identity::read_certificate;
use cairn_proto::protocol::Role;
use cairn_runtime::config::{self, NodeConfig};
use cairn_runtime::durable_file;
use cairn_runtime::locked_storage;
use clap::Args;
use toml_edit::{Array, DocumentMut, value};

use super::chunk_restart::{ChunkUnit, RestartOptions};
use super::disk_removal;
use crate::error::ControlError;
use crate::files::locations::only_config;
use crate::output;
use crate::storage::plan::NOTHING_CHANGED;
use crate::system::cairn_mounts::{self, device_of};
use crate::system::directories::{self, real};
use crate::system::programs::copy_owner;
use crate::system::units::{self, CONFIG_DIRECTORY, DATA_DIRECTORY};

/// `cairnctl disk add`
#[derive(Args)]
pub(crate) struct AddArguments {
    /// An empty directory on each new disk. If a directory is already in the server's configuration, the command only
    /// updates the server's systemd unit.
    #[arg(required = true, value_name = "DIR", value_parser = directories::parser())]
    directories: Vec<PathBuf>,
    /// The chunk server's configuration file [default: the only NAME-chunk.toml in /etc/cairn]
    #[arg(long, value_name = "FILE")]
    server: Option<PathBuf>,
    /// Accept a directory that shares a file system with `/`, with the server's data directory or with another disk.
    #[arg(long)]
    same_disk: bool,
    #[command(flatten)]
    restart: RestartOptions,
}

/// `cairnctl disk remove`
#[derive(Args)]
pub(crate) struct RemoveArguments {
    /// The directory of the disk. Its contents are not deleted.
    #[arg(value_name = "DIR", value_parser = directories::absolute_parser())]
    directory: PathBuf,
    /// The chunk server's configuration file [default: the only NAME-chunk.toml in /etc/cairn]
    #[arg(long, value_name = "FILE")]
    server: Option<PathBuf>,
    #[command(flatten)]
    restart: RestartOptions,
    /// Only check whether the disk can be removed.
    #[arg(long)]
    dry_run: bool,
}

/// Adds the disks to the configuration and, if the options allow it, restarts the server.
pub(crate) async fn run_add(arguments: &AddArguments) -> Result<(), ControlError> {
    let file = server_file(arguments.server.as_deref())?;
    let (config, unit) = (load(&file)?, ChunkUnit::of(&file, &arguments.restart)?);
    let mut disks = config.disks()?;
    let known = disks.len();
    for directory in &arguments.directories {
        let directory = directories::configurable(&real(directory))?;
        if !disks.iter().any(|disk| real(disk) == directory) {
            if unit.restarts() {
                units::check_usable(&directory)?;
            }
            check(&directory, &disks, &config, arguments.same_disk)?;
            disks.push(directory);
        }
    }
    if disks.len() == known && !unit.is_restart_due() {
        unit.allow_disks(&disks)?;
        output::line(format!("{} already has these disks and was not restarted.", config.name));
        return Ok(());
    }
    let text = with_disks(&file, &disks)?;
    unit.check_restart(&config).await?;

    // The data directory is missing if the server has never run.
    let owner =
        Some(config.data()?).filter(|data| data.exists() || !unit.restarts()).unwrap_or(Path::new(DATA_DIRECTORY));
    for directory in &disks[known..] {
        durable_file::create_directory(directory)?;
        copy_owner(directory, owner, false)?;
    }
    // Update the unit before the configuration. The server then never starts with a disk that the unit does not allow
    // it to write to.
    unit.allow_disks(&disks)?;
    unit.restart_after(|| write(&file, &text, &config, &disks))?;
    output::line(match unit.restarts() {
        true => "It was restarted and will receive more data automatically. `cairnctl status` shows the progress.",
        false => "Restart the server. It will then format the new disks and receive more data automatically.",
    });
    Ok(())
}

/// Removes a disk from the server's configuration, if the cluster no longer needs the disk.
pub(crate) async fn run_remove(arguments: &RemoveArguments) -> Result<(), ControlError> {
    let file = server_file(arguments.server.as_deref())?;
    let (config, unit) = (load(&file)?, ChunkUnit::of(&file, &arguments.restart)?);
    let mut disks = config.disks()?;
    let refused = |reason: &str| Err(ControlError::failed(arguments.directory.display(), reason));
    match disks.iter().position(|disk| real(disk) == real(&arguments.directory)) {
        Some(_) if disks.len() == 1 => {
            return refused("it is the last disk of the server: add another one first, or run `cairnctl node drain`");
        }
        Some(place) => disk_removal::check(&config, &disks.remove(place)).await?,
        None if unit.is_restart_due() => {}
        None => return refused(&format!("it is not a disk of {}, whose disks are {disks:?}", config.name)),
    }
    let text = with_disks(&file, &disks)?;
    unit.check_restart(&config).await?;
    if arguments.dry_run {
        output::line("the cluster no longer uses the disk, so no data will move, and as many servers may fail as now");
        output::line(NOTHING_CHANGED);
        return Ok(());
    }
    unit.restart_after(|| write(&file, &text, &config, &disks).and_then(|()| unit.allow_disks(&disks)))?;
    output::line(match unit.restarts() {
        true => "It was restarted. You can now unmount the disk.",
        false => "Restart the server. You can then unmount the disk.",
    });
    Ok(())
}

/// Loads the configuration of a chunk server. Fails if the file cannot be changed or belongs to another program.
fn load(file: &Path) -> Result<NodeConfig, ControlError> {
    let config = config::load(file)?;
    if read_certificate(&config.identity.certificate).is_ok_and(|shown| shown.key.role != Role::Chunk) {
        return Err(ControlError::unusable(
            file,
            "it does not configure a chunk server: specify the configuration file of a chunk server",
        ));
    }
    file.parent().map_or(Ok(()), directories::check_writable).map(|()| config)
}

fn write(file: &Path, text: &str, config: &NodeConfig, disks: &[PathBuf]) -> Result<(), ControlError> {
    durable_file::write(file, text.as_bytes())?;
    output::line(format!("{} now has {}", config.name, output::quantity(disks.len() as u64, "disk", "disks")));
    Ok(())
}

/// Returns the absolute path of the server's configuration file. Paths in the file are resolved against this path, so
/// they are also absolute when they are written back.
fn server_file(named: Option<&Path>) -> Result<PathBuf, ControlError> {
    named.map_or_else(|| only_config(Path::new(CONFIG_DIRECTORY), Role::Chunk, "--server"), directories::absolute)
}

/// Rejects a directory that is unsuitable as a new disk.
fn check(directory: &Path, disks: &[PathBuf], config: &NodeConfig, same_disk: bool) -> Result<(), ControlError> {
    let refused = |reason: &str| Err(ControlError::failed(directory.display(), reason));
    cairn_mounts::check_local(directory)?;
    locked_storage::check(directory)?;
    directories::check_unused(directory)?;
    directories::check_writable(directory)?;
    if disks.iter().any(|disk| directory.starts_with(real(disk))) {
        return refused("it is inside another disk of the server: specify a different directory");
    }
    let mut others = disks.iter().map(PathBuf::as_path).chain([Path::new("/"), config.data()?]);
    if !same_disk && others.any(|other| device_of(other) == device_of(directory)) {
        return refused(
            "it shares a file system with the operating system or with another disk of the server, so both would fail \
             and fill up together. Check that the new disk is mounted. If this is intended, add --same-disk",
        );
    }
    Ok(())
}

/// Returns the text of the configuration file, with its list of disks replaced by `disks`.
fn with_disks(file: &Path, disks: &[PathBuf]) -> Result<String, ControlError> {
    let text = durable_file::read_to_string(file)?;
    let broken = |reason: String| ControlError::BadFile { path: file.to_owned(), reason };
    let mut document: DocumentMut = text.parse().map_err(|error: toml_edit::TomlError| broken(error.to_string()))?;
    let mut list = Array::new();
    for disk in disks {
        list.push(disk.to_str().ok_or_else(|| broken(format!("{} is not UTF-8", disk.display())))?);
    }
    document["disks"] = value(list);
    Ok(document.to_string())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    async fn add(server: &Path, directory: &Path, same_disk: bool) -> Result<(), ControlError> {
        let (directories, server) = (vec![directory.to_owned()], Some(server.to_owned()));
        run_add(&AddArguments {
            directories,
            server,
            same_disk,
            restart: RestartOptions { no_start: true, force: false },
        })
        .await
    }

    #[tokio::test]
    async fn a_disk_is_added_once_and_the_rest_of_the_file_stays() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().canonicalize().unwrap();
        let server = path.join("a-chunk.toml");
        let text = format!(
            "# Ours since the flood\nname = \"a-chunk\"\ndata = \"{0}\"\nlisten = \"127.0.0.1:7101\"\nmetadata = \
             [\"127.0.0.1:7001\"]\n\n[identity]\nca = \"ca.pem\"\ncertificate = \"c.pem\"\nkey = \"c.key\"\n",
            path.join("data").display()
        );
        fs::create_dir(path.join("data")).unwrap();
        fs::write(&server, text).unwrap();
        let new = path.join("new");
        let refused = add(&server, &new, false).await.unwrap_err().to_string();
        assert!(refused.contains("--same-disk"), "{refused}");
        assert!(!new.exists(), "what is refused creates nothing");
        add(&server, &new, true).await.unwrap();
        let written = fs::read_to_string(&server).unwrap();
        assert!(written.starts_with("# Ours since the flood\n"), "{written}");
        // The first disk was not listed in the file before, because it is at the default location.
        assert_eq!(config::load(&server).unwrap().disks().unwrap(), [path.join("data/disk1"), new.clone()]);
        add(&server, &new, false).await.expect("it can be repeated");
        assert!(add(&server, &new.join("inner"), true).await.unwrap_err().to_string().contains("inside"));
        fs::create_dir(path.join("full")).unwrap();
        fs::write(path.join("full/letter"), "dear").unwrap();
        assert!(add(&server, &path.join("full"), true).await.unwrap_err().to_string().contains("not empty"));
        assert_eq!(fs::read_to_string(&server).unwrap(), written, "what is refused changes nothing");
        let only_server = || only_config(&path, Role::Chunk, "--server");
        assert_eq!(only_server().unwrap(), server);
        fs::write(path.join("b-chunk.toml"), "").unwrap();
        assert!(only_server().unwrap_err().to_string().contains("--server"));
    }
}
