//! `cairnctl snapshot send` and `receive`.

use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use cairn_proto::protocol::snapshots::VisibleSnapshot;
use cairn_runtime::boxed;
use cairn_transfer::{Directory, Received};
use clap::Args;

use super::configs::{ClientOptions, Configs};
use super::display::{CopyView, step_with, with_progress};
use super::site::Site;
use crate::error::{ControlError, FileContext};
use crate::system::backup_output::BackupOutput;

/// `cairnctl snapshot send`
#[derive(Args)]
pub(crate) struct SendArguments {
    /// The directory, given as a path from the client's root.
    #[arg(value_name = "[CLUSTER:]DIR")]
    directory: PathBuf,
    /// The name of the snapshot [default: the newest snapshot]
    name: Option<String>,
    /// The directory that receives the snapshot. Required unless `--file` is given.
    #[arg(long, value_name = "[CLUSTER:]DIR", required_unless_present = "file", conflicts_with = "file")]
    to: Option<PathBuf>,
    /// After the transfer, compare all files of the two snapshots, and not only those that were sent.
    #[arg(long, conflicts_with = "file")]
    verify: bool,
    /// The new file to write, or - for standard output. Required unless `--to` is given.
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Write only the changes since this snapshot to the file [default: write everything]
    #[arg(long, value_name = "NAME", conflicts_with = "to")]
    base: Option<String>,
    #[command(flatten)]
    options: ClientOptions,
}

/// `cairnctl snapshot receive`
#[derive(Args)]
pub(crate) struct ReceiveArguments {
    /// The file that `cairnctl snapshot send` has written.
    file: PathBuf,
    /// The directory that receives the snapshot, given as a path from the client's root.
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    #[command(flatten)]
    options: ClientOptions,
}

/// Splits [CLUSTER:]DIR, and loads the configurations of its cluster.
fn locate<'a>(argument: &'a Path, options: &ClientOptions) -> Result<(Configs, &'a Path), ControlError> {
    let bytes = argument.as_os_str().as_bytes();
    let Some(colon) = bytes.windows(2).position(|pair| pair == b":/") else { return Ok((options.load()?, argument)) };
    let [cluster, directory] = [&bytes[..colon], &bytes[colon + 1..]].map(|part| Path::new(OsStr::from_bytes(part)));
    Ok((Configs::named(cluster)?, directory))
}

#[boxed(?Send)]
pub(super) async fn send(arguments: &SendArguments) -> Result<(), ControlError> {
    let (configs, path) = locate(&arguments.directory, &arguments.options)?;
    Site::with(configs, None, async |site| {
        let source = Directory::open(&site.client, path).await?;
        let snapshot = match &arguments.name {
            Some(name) => source.snapshot(name).await?,
            None => source.snapshots().await?.pop().ok_or_else(|| {
                ControlError::unusable(path, "it has no snapshot: create one with `cairnctl snapshot create`")
            })?,
        };
        match (&arguments.to, &arguments.file) {
            (Some(to), _) => send_to_cluster(&source, &snapshot, to, arguments).await,
            (None, file) => {
                send_to_file(&source, &snapshot, file.as_ref().expect("the parser requires a file"), arguments).await
            }
        }
    })
    .await
}

#[boxed(?Send)]
async fn send_to_cluster(
    source: &Directory,
    snapshot: &VisibleSnapshot,
    to: &Path,
    arguments: &SendArguments,
) -> Result<(), ControlError> {
    let (configs, path) = locate(to, &arguments.options)?;
    let received = Site::with(configs, Some(path), async |site| {
        let destination = Directory::open_or_create(&site.client, path).await?;
        with_progress(async |progress| {
            let received = cairn_transfer::send(source, snapshot, &destination, site.admin(), progress).await?;
            if arguments.verify {
                cairn_transfer::verify(&source.at(snapshot.id), &destination.at(received.snapshot), progress).await?;
            }
            Ok(received)
        })
        .await
    })
    .await?;
    view(received).show("sent", arguments.options.json);
    Ok(())
}

#[boxed(?Send)]
async fn send_to_file(
    source: &Directory,
    snapshot: &VisibleSnapshot,
    file: &Path,
    arguments: &SendArguments,
) -> Result<(), ControlError> {
    let base = match &arguments.base {
        Some(name) => Some(source.snapshot(name).await?),
        None => None,
    };
    let output = BackupOutput::open(file)?;
    let written = with_progress(async |progress| {
        let amount = cairn_transfer::send_to_file(source, snapshot, base.as_ref(), output.file(), progress).await?;
        output.finish().await?;
        output.publish().map(|()| amount)
    });
    let amount = match written.await {
        Ok(amount) => amount,
        Err(error) => return output.discard().and(Err(error)),
    };
    let mut view = CopyView::new(Some(String::from_utf8_lossy(snapshot.name.as_bytes()).into_owned()), amount);
    view.base.clone_from(&arguments.base);
    match output.is_standard_output() {
        true => eprintln!("{}", view.format("wrote", arguments.options.json)),
        false => view.show("wrote", arguments.options.json),
    }
    Ok(())
}

#[boxed(?Send)]
pub(super) async fn receive(arguments: &ReceiveArguments) -> Result<(), ControlError> {
    let ReceiveArguments { file: path, directory, options } = arguments;
    let (configs, file) = (options.load()?, File::open(path).doing("open", path)?);
    if !file.metadata().doing("read", path)?.is_file() {
        return Err(ControlError::unusable(path, "it is not a regular file: store the data in a file first"));
    }
    let checking = step_with("checking", path);
    let amount = cairn_transfer::check_file(&file)?;
    checking.finish();
    let received = Site::with(configs, Some(directory), async |site| {
        let (destination, admin) = (Directory::open_or_create(&site.client, directory).await?, site.admin());
        let receive = async |progress: &cairn_transfer::Progress| {
            cairn_transfer::receive_file(&file, amount, &destination, admin, progress).await
        };
        Ok(with_progress(receive).await?)
    })
    .await?;
    view(received).show("received", options.json);
    Ok(())
}

fn view(Received { name, base, was_present, preserved, amount, .. }: Received) -> CopyView {
    let mut view = CopyView::new(Some(name), amount);
    (view.base, view.preserved, view.already_present) = (base, preserved, was_present);
    view
}
