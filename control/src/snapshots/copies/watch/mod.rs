//! `cairnctl watch`, which follows the changes of a directory (`docs/watch.md`).

mod cursor;
mod delivery;
mod notices;
mod temporary;
mod whereabouts;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use cairn_client::api::Client;
use cairn_net::identity::Identity;
use cairn_proto::clock::{Clock, SystemClock};
use cairn_proto::printable::ShellPath;
use cairn_proto::protocol::snapshots::is_for_watch;
use cairn_runtime::boxed;
use cairn_transfer::Error;
use cairn_transfer::watch::{Batch, Exclusion, Feed, Options, Position, Store, TemporarySnapshots, WatchError};
use clap::{ArgGroup, Args};
use tokio::process::Command;

use self::cursor::Cursor;
use self::delivery::Delivery;
use self::notices::Notices;
use self::temporary::Administrator;
use self::whereabouts::Whereabouts;
use super::configs::{ClientOptions, Configs};
use super::interruption;
use super::site::Site;
use crate::admin::connect::connect;
use crate::error::ControlError;
use crate::output;
use crate::paths::{ClusterPath, Reading, Scope};
use crate::snapshots::interval;
use crate::system::cairn_mounts;

/// The exit code if the feed cannot continue without a gap, so that a restart does not help.
const EXIT_ENDED: u8 = 3;
/// The pause between two temporary snapshots. A schedule adds its own delay, so it is polled twice as often.
const PAUSE: Duration = Duration::from_secs(1);

/// `cairnctl watch`
#[derive(Args)]
#[command(group(ArgGroup::new("consumer").args(["exec", "forget"])))]
pub(crate) struct WatchArguments {
    /// The directory, given as a path on a mount or from the client's root.
    #[arg(value_name = "DIR")]
    directory: ClusterPath,
    /// Begin by reporting everything in the directory as added. An existing cursor continues instead.
    #[arg(long)]
    initial: bool,
    /// Leave out what matches, and everything below it. A pattern such as `out` or `*.o` matches names at any depth,
    /// and one such as `./out` or `src/**/gen` paths from the watched directory. Repeat it for several [default: none]
    #[arg(long, value_name = "PATTERN")]
    exclude: Vec<Exclusion>,
    /// Exit with 3 when the directory or one above it is moved, instead of following it.
    #[arg(long)]
    exit_if_moved: bool,
    /// Run this program for each batch, without a shell, with the batch as JSON lines on its standard input [default:
    /// print the changes]
    #[arg(long, value_name = "PROGRAM", help_heading = "Feeding a program")]
    exec: Option<OsString>,
    /// Continue with the next batch if the program fails. The failed batch is not repeated, even with a cursor.
    #[arg(long, requires = "exec", help_heading = "Feeding a program")]
    keep_going: bool,
    /// Keep the position in this file, and advance it only when the program has succeeded [default: none]
    #[arg(long, value_name = "FILE", requires = "consumer", help_heading = "Feeding a program")]
    cursor: Option<PathBuf>,
    /// Release the snapshots that the cursor holds, remove its file, and exit.
    #[arg(long, requires = "cursor", conflicts_with = "initial", help_heading = "Feeding a program")]
    forget: bool,
    /// The pause between two checks for changes [default: 1s with temporary snapshots, and otherwise 0.5s]
    #[arg(long, value_name = "INTERVAL", value_parser = interval::parse_short)]
    every: Option<Duration>,
    /// Follow the existing snapshots, even with an administrator's configuration.
    #[arg(long)]
    scheduled: bool,
    /// The arguments of the program [default: none]
    #[arg(last = true, requires = "exec")]
    arguments: Vec<OsString>,
    #[command(flatten)]
    options: ClientOptions,
}

#[boxed(?Send)]
pub(crate) async fn run(arguments: &WatchArguments) -> Result<ExitCode, ControlError> {
    interruption::end_quietly();
    let configs = arguments.options.load()?;
    let client = Identity::load(&configs.client.identity)?.peer().name.clone();
    let holder = format!("{client} of cluster {}", configs.cluster);
    let cursor = arguments.cursor.as_deref().map(|file| Cursor::lock(file, holder)).transpose()?;
    let cursor = cursor.as_ref();
    if let Some(cursor) = cursor.filter(|_| arguments.forget) {
        return forget(configs, cursor).await.map(|()| ExitCode::SUCCESS);
    }
    let admin = configs.admin.filter(|_| !arguments.scheduled);
    let connection = admin.map(|admin| connect(&admin.identity, admin.metadata)).transpose()?;
    let administrator = connection.map(|connection| Administrator { connection, client });
    let description =
        cursor.map_or("a running watcher".to_owned(), |cursor| format!("cursor {}", cursor.path.display()));
    let options = Options {
        administrator: administrator.as_ref().map(|one| one as &dyn TemporarySnapshots),
        store: cursor.map(|cursor| cursor as &dyn Store),
        initial: arguments.initial,
        description: &description,
        excluded: &arguments.exclude,
    };
    let (mut place, mut earlier, mut is_confined) = (Whereabouts::default(), None::<Feed<'_>>, false);
    loop {
        let end = Site::with(arguments.options.load()?, cursor.map(Cursor::job), async |site| {
            let opened = if let Some(feed) = earlier.take() {
                feed.resume(&site.client)
            } else {
                let path = arguments.directory.resolve(Scope::Client(&site.client), Reading::Directory).await?;
                if let Some(cursor) = cursor {
                    check_outside(&site.client, cursor, &path).await?;
                }
                is_confined = site.client.is_in_subdirectory();
                place = Whereabouts::new(path, &arguments.directory, site.cluster).await;
                check_patterns(&arguments.exclude, &place)?;
                open(&site.client, &place.path, cursor, options).await?
            };
            match opened {
                Ok(feed) => follow(earlier.insert(feed), &site.client, &mut place, arguments, cursor).await,
                Err(error) => Ok(Some(error)),
            }
        })
        .await?;
        match end {
            None => return Ok(ExitCode::SUCCESS),
            Some(error @ WatchError::SessionEnded) => output::remark(format!("warning: {error}; opening a new one")),
            Some(error) => return Ok(report(&error, &place.path, is_confined, cursor)),
        }
    }
}

/// Opens the feed. The outer error explains a mistaken path, which is no reason to give up the cursor.
async fn open<'a>(
    client: &Client,
    path: &Path,
    cursor: Option<&Cursor>,
    options: Options<'a>,
) -> Result<Result<Feed<'a>, WatchError>, ControlError> {
    let saved = cursor.map_or(Ok(None), Cursor::load)?;
    let watched = saved.as_ref().and_then(Position::directory);
    let error = match Feed::open(client, path, saved, options).await {
        Err(error @ (WatchError::OtherDirectory | WatchError::Other(Error::NoDirectory { .. }))) => error,
        opened => return Ok(opened),
    };
    let reason = if let Some(watched) = watched
        && let Some(own) = Scope::Client(client).path_of(watched).await?
    {
        format!("the cursor belongs to {}; name that directory, or another cursor", ShellPath(&own))
    } else if matches!(error, WatchError::OtherDirectory) {
        return Ok(Err(error));
    } else {
        "it does not exist or is not a directory; to follow a file, watch its directory".to_owned()
    };
    Err(ControlError::failed(format!("cannot watch {}", ShellPath(path)), reason))
}

/// Delivers batches. Returns the error that has ended the feed, or `None` if the output has been closed.
async fn follow(
    feed: &mut Feed<'_>,
    client: &Client,
    place: &mut Whereabouts,
    arguments: &WatchArguments,
    cursor: Option<&Cursor>,
) -> Result<Option<WatchError>, ControlError> {
    let (mut notices, mut was_unavailable) = (Notices::default(), false);
    loop {
        let polled = poll(feed, client, place, arguments.exit_if_moved).await;
        if let Some(newest) = feed.position().newest().filter(|_| polled.is_ok())
            && let Some(notice) = notices.next(&ShellPath(&place.path).to_string(), newest, SystemClock.wall().seconds)
        {
            output::remark(notice);
        }
        let outcome = match polled {
            Ok(Some((batch, moved_to))) => {
                let moved_from = moved_to.map(|present| std::mem::replace(&mut place.path, present));
                if let Some(former) = &moved_from {
                    let (former, present) = (ShellPath(former), ShellPath(&place.path));
                    output::remark(format!("warning: {former} has been moved to {present}, and is watched there"));
                }
                let delivery = Delivery { batch, place, moved_from: moved_from.as_deref() };
                if let Some(program) = &arguments.exec {
                    let mut command = Command::new(program);
                    command.args(&arguments.arguments);
                    delivery.execute(command, cursor, arguments.keep_going).await?;
                } else if !delivery.print(arguments.options.json) {
                    return Ok(None);
                }
                feed.acknowledge().await
            }
            other => other.map(drop),
        };
        match outcome {
            Ok(()) => was_unavailable = false,
            Err(WatchError::Unavailable(_)) if was_unavailable => {}
            Err(WatchError::Unavailable(reason)) => {
                output::remark(format!("warning: waiting for the cluster: {reason}"));
                (notices, was_unavailable) = (Notices::default(), true);
            }
            Err(error) => return Ok(Some(error)),
        }
        let is_temporary = feed.position().newest().is_some_and(|newest| is_for_watch(newest.uuid));
        let usual = if is_temporary { PAUSE } else { PAUSE / 2 };
        tokio::time::sleep(arguments.every.unwrap_or(usual)).await;
    }
}

/// Returns the next batch, with the new path of the directory if it has been moved.
async fn poll(
    feed: &mut Feed<'_>,
    client: &Client,
    place: &mut Whereabouts,
    exits_if_moved: bool,
) -> Result<Option<(Batch, Option<PathBuf>)>, WatchError> {
    let batch = feed.poll().await?;
    let Some(top) = feed.position().directory() else { return Ok(None) };
    match place.moved_to(client, top, batch.is_some()).await? {
        None => Ok(batch.map(|batch| (batch, None))),
        Some(present) if exits_if_moved => Err(WatchError::Moved(present)),
        moved_to => Ok(feed.after_move(batch).await?.map(|batch| (batch, moved_to))),
    }
}

/// Refuses a pattern such as `$PWD/out`, which would hide nothing.
fn check_patterns(excluded: &[Exclusion], place: &Whereabouts) -> Result<(), ControlError> {
    for directory in place.on_mount().iter().chain([&place.path]).filter(|path| path.parent().is_some()) {
        if let Some(pattern) = excluded.iter().find(|pattern| Path::new(&pattern.text).starts_with(directory)) {
            let reason = "patterns start at the watched directory: write ./PATH for a path below it";
            return Err(ControlError::unusable(&pattern.text, reason));
        }
    }
    Ok(())
}

/// Refuses a cursor in the watched directory, where each batch would cause another one.
async fn check_outside(client: &Client, cursor: &Cursor, directory: &Path) -> Result<(), ControlError> {
    cairn_mounts::check_known(&cursor.path)?;
    let file = ClusterPath::from(cursor.path.clone().into_os_string());
    match file.through_mount(Scope::Client(client)).await.is_some_and(|found| found.starts_with(directory)) {
        true => Err(ControlError::unusable(&cursor.path, "it lies in the watched directory: choose another place")),
        false => Ok(()),
    }
}

async fn forget(configs: Configs, cursor: &Cursor) -> Result<(), ControlError> {
    let Some(position) = cursor.load()? else {
        cursor.remove()?;
        let reason = "it does not exist: `cairnctl snapshot holds` lists the holds that a lost cursor has left";
        return Err(ControlError::unusable(&cursor.path, reason));
    };
    Site::with(configs, Some(cursor.job()), async |site| {
        position.forget(&site.client).await.map_err(|error| ControlError::failed("cannot release the holds", error))
    })
    .await?;
    cursor.remove()?;
    output::remark(format!("Removed the cursor {} and released its snapshots", cursor.path.display()));
    Ok(())
}

/// Prints the error that has ended the feed, with its remedy.
fn report(error: &WatchError, path: &Path, is_confined: bool, cursor: Option<&Cursor>) -> ExitCode {
    use WatchError::{DirectoryGone, Gap, Moved, OtherDirectory};
    let (path, has_ended) = (ShellPath(path), matches!(error, DirectoryGone | OtherDirectory | Moved(_) | Gap));
    // For an administrator, the path of a confined client would be another directory.
    let (directory, explanation) = match is_confined {
        true => ("DIR".to_owned(), ", where DIR is the path from the cluster's root"),
        false => (path.to_string(), ""),
    };
    let remedy = match (error, cursor) {
        (WatchError::NoSnapshots, _) => format!(
            "; wait for the next one if there is a schedule. Otherwise give an administrator's --config, or have \
             one run `cairnctl snapshot schedule {directory} --every 1s --keep-last 5`{explanation}"
        ),
        (Moved(_), None) => String::new(),
        (_, Some(cursor)) if has_ended => format!(
            "; run `cairnctl watch {path} --cursor {} --forget`, and begin again with --initial",
            ShellPath(&cursor.path)
        ),
        _ if has_ended => "; begin again with --initial".to_owned(),
        _ => String::new(),
    };
    output::remark(format!("cairnctl: cannot watch {path}: {error}{remedy}"));
    if has_ended { ExitCode::from(EXIT_ENDED) } else { ExitCode::FAILURE }
}
