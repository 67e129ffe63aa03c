//! `cairnctl snapshot send` and `receive`.

use std::path::{Path, PathBuf};

use cairn_proto::printable::ShellPath;
use cairn_proto::protocol::snapshots::VisibleSnapshot;
use cairn_runtime::boxed;
use cairn_transfer::{Directory, Error, Options, Received, Route};
use clap::Args;

use super::configs::ClientOptions;
use super::display::{CopyView, Done, PlaceView, step_with, with_progress};
use super::location::{Location, MAY_BE_CLUSTER};
use super::send_input;
use super::site::Site;
use crate::confirmation::Consent;
use crate::error::ControlError;
use crate::paths::{ClusterPath, Reading};
use crate::system::backup_output::BackupOutput;

/// `cairnctl snapshot send`
#[derive(Args)]
pub(crate) struct SendArguments {
    /// The directory, given as a path on a mount or from the client's root.
    #[arg(value_name = "[CLUSTER:]DIR")]
    directory: ClusterPath,
    /// The name of the snapshot [default: the newest snapshot]
    name: Option<String>,
    /// The directory that receives the snapshot. Required unless `--file` is given.
    #[arg(long, value_name = "[CLUSTER:]DIR", required_unless_present = "file", conflicts_with = "file")]
    to: Option<ClusterPath>,
    /// Compare all files of the destination with the snapshot, and not only those that were sent.
    #[arg(long, conflicts_with = "file")]
    verify: bool,
    /// Do not keep the snapshot held on both sides as the base of the next transfer.
    #[arg(long, conflicts_with = "file")]
    no_hold: bool,
    /// The new file to write, or - for standard output. Required unless `--to` is given.
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Write only the changes since this snapshot to the file [default: write everything]
    #[arg(long, value_name = "NAME", conflicts_with = "to")]
    base: Option<String>,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    options: ClientOptions,
}

/// `cairnctl snapshot receive`
#[derive(Args)]
pub(crate) struct ReceiveArguments {
    /// The file that `cairnctl snapshot send` has written, or - for standard input.
    file: PathBuf,
    /// The directory that receives the snapshot, given as a path on a mount or from the client's root.
    #[arg(value_name = "DIR")]
    directory: ClusterPath,
    /// Do not keep the snapshot held as the base of the next transfer.
    #[arg(long)]
    no_hold: bool,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    options: ClientOptions,
}

/// The directory that is sent, and its snapshot.
struct Source {
    directory: Directory,
    snapshot: VisibleSnapshot,
    place: PlaceView,
    address: String,
}

#[boxed(?Send)]
pub(super) async fn send(arguments: &SendArguments) -> Result<(), ControlError> {
    let from = Location::parse(arguments.directory.typed())?;
    let to = arguments.to.as_ref().map(|path| Location::parse(path.typed())).transpose()?;
    let file = || arguments.file.as_deref().expect("the parser requires a directory or a file");
    let work = async |site: &Site| {
        let path = from.read(&site.client, Reading::Directory).await?;
        let directory = Directory::open(&site.client, path).await?;
        let (snapshot, hold) = cairn_transfer::choose(&directory, arguments.name.as_deref()).await?;
        let source = Source { directory, snapshot, place: site.place(&from), address: site.address(&from) };
        let outcome = match &to {
            Some(to) => Box::pin(send_to_cluster(source, to, arguments)).await,
            None => send_to_file(source, file(), arguments).await,
        };
        hold.release().await;
        outcome
    };
    let outcome = async { Site::with(from.configs(&arguments.options)?, None, work).await }.await;
    outcome.map_err(|error| {
        let to = to.as_ref().map_or_else(|| ShellPath(file()).to_string(), Location::to_string);
        ControlError::failed(format!("cannot send {from} to {to}"), error)
    })
}

async fn send_to_cluster(source: Source, to: &Location<'_>, arguments: &SendArguments) -> Result<(), ControlError> {
    let Source { directory, snapshot, place, address } = source;
    let view = Site::with(to.configs(&arguments.options)?, Some(("receive", to.key())), async |site| {
        let is_missing = match to.read(&site.client, Reading::Destination).await {
            Ok(path) if to.is_bare_name() => {
                matches!(Directory::open(&site.client, path).await, Err(Error::NoDirectory { .. }))
            }
            Err(ControlError::Unusable { .. }) if to.is_bare_name() => true,
            found => found.map(|_| false)?,
        };
        if is_missing {
            return Err(ControlError::unusable(to.typed, MAY_BE_CLUSTER));
        }
        let options = Options {
            holds: (!arguments.no_hold).then(|| Route { source: address, destination: site.address(to) }),
            is_same_cluster: place.cluster == site.cluster.to_string(),
            verifies_all: arguments.verify,
            overwrites: false,
        };
        let copy = async |destination: &Directory| {
            let send = async |overwrites| {
                let (admin, options) = (site.admin(), Options { overwrites, ..options.clone() });
                with_progress(async |progress| {
                    cairn_transfer::send_with(&directory, &snapshot, destination, admin, &options, progress).await
                })
                .await
            };
            arguments.consent.attempt(send).await?.map_err(ControlError::from)
        };
        Ok(view(site.fill(to, copy).await?, Some(place), site.place(to)))
    })
    .await?;
    view.show(Done::Sent, arguments.options.json);
    Ok(())
}

#[boxed(?Send)]
async fn send_to_file(source: Source, file: &Path, arguments: &SendArguments) -> Result<(), ControlError> {
    let Source { directory, snapshot, place, .. } = source;
    let base = match &arguments.base {
        Some(name) => Some(directory.snapshot(name).await?),
        None => None,
    };
    let output = BackupOutput::open(file)?;
    let written = with_progress(async |progress| {
        let amount =
            cairn_transfer::send_to_file(&directory, &snapshot, base.as_ref(), output.file(), progress).await?;
        output.finish().await?;
        output.publish().map(|()| amount)
    });
    let amount = match written.await {
        Ok(amount) => amount,
        Err(error) => return output.discard().and(Err(error)),
    };
    let name = String::from_utf8_lossy(snapshot.name.as_bytes()).into_owned();
    let mut view = CopyView::new(Some(name), amount, Some(place), None);
    view.base.clone_from(&arguments.base);
    let absolute = std::path::absolute(file).ok().filter(|_| !output.is_standard_output());
    view.file = Some(absolute.as_deref().unwrap_or(file).to_string_lossy().into_owned());
    match output.is_standard_output() {
        true => eprintln!("{}", view.format(Done::Wrote, arguments.options.json)),
        false => view.show(Done::Wrote, arguments.options.json),
    }
    Ok(())
}

#[boxed(?Send)]
pub(super) async fn receive(arguments: &ReceiveArguments) -> Result<(), ControlError> {
    let to = Location::local(arguments.directory.typed())?;
    let view = receive_file(arguments, &to).await.map_err(|error| {
        ControlError::failed(format!("cannot receive {} into {to}", ShellPath(&arguments.file)), error)
    })?;
    view.show(Done::Received, arguments.options.json);
    Ok(())
}

async fn receive_file(arguments: &ReceiveArguments, to: &Location<'_>) -> Result<CopyView, ControlError> {
    let (configs, checking) = (arguments.options.load()?, step_with("checking", &arguments.file));
    let file = send_input::open(&arguments.file)?;
    let amount = cairn_transfer::check_file(&file)?;
    checking.finish();
    Site::with(configs, Some(("receive", to.key())), async |site| {
        to.read(&site.client, Reading::Destination).await?;
        let route = Route { source: "a file".to_owned(), destination: site.address(to) };
        let options = Options { holds: (!arguments.no_hold).then_some(route), ..Options::default() };
        let copy = async |destination: &Directory| {
            let receive = async |overwrites| {
                let (admin, options) = (site.admin(), Options { overwrites, ..options.clone() });
                with_progress(async |progress| {
                    cairn_transfer::receive_file_with(&file, amount, destination, admin, &options, progress).await
                })
                .await
            };
            arguments.consent.attempt(receive).await?.map_err(ControlError::from)
        };
        Ok(view(site.fill(to, copy).await?, None, site.place(to)))
    })
    .await
}

fn view(received: Received, from: Option<PlaceView>, to: PlaceView) -> CopyView {
    let Received { name, base, was_present, preserved, amount, .. } = received;
    let mut view = CopyView::new(Some(name), amount, from, Some(to));
    view.up_to_date = was_present && preserved.is_none();
    (view.base, view.preserved, view.already_present) = (base, preserved, was_present);
    view
}
