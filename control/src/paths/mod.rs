//! Reads the arguments that name files and directories of a cluster. Such a path starts at the root of the cluster, or
//! leads into one of its mounts on this machine.

mod local;
mod mounted;
mod scope;
#[cfg(test)]
mod tests;

use std::ffi::OsString;
use std::path::{Component, Path, PathBuf};

use cairn_proto::printable::ShellPath;
use cairn_proto::protocol::metadata::NodeKind;
use clap::builder::{PathBufValueParser, TypedValueParser, ValueParser, ValueParserFactory};
use futures::FutureExt;

pub(crate) use self::local::mounted_working_directory;
use self::mounted::Mounted;
pub(crate) use self::mounted::OnMount;
pub(crate) use self::scope::{Places, Scope, climb, path_for_client};
use crate::admin::path_bytes;
use crate::error::ControlError;
use crate::{compat, confirmation, output};

/// A path as the user has typed it.
#[derive(Clone, Debug)]
pub(crate) struct ClusterPath(PathBuf);

/// What a command expects at a path. Release 0.4.0 read all paths from the root, so its commands still do that wherever
/// it works. Later commands use the `Local` variants, which prefer the mount and need nothing to exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reading {
    /// A directory.
    Directory,
    /// A directory that the command creates if only its last name is missing.
    Destination,
    /// Any inode. A symbolic link at the end is not followed.
    Entry,
    /// Like `Entry`, for `info`, which ignores `.` in an administrator's path, too.
    Described,
    /// A directory.
    LocalDirectory,
    /// A directory that receives files, which a user may expect on this machine.
    LocalDestination,
    /// Any inode. A symbolic link at the end is not followed.
    LocalEntry,
}

impl From<OsString> for ClusterPath {
    fn from(typed: OsString) -> Self {
        Self(typed.into())
    }
}

/// Refuses the empty path, which an unset shell variable produces.
impl ValueParserFactory for ClusterPath {
    type Parser = ValueParser;

    fn value_parser() -> ValueParser {
        ValueParser::new(PathBufValueParser::new().map(Self))
    }
}

impl ClusterPath {
    /// Returns the argument, which must not be sent to a cluster.
    pub(crate) fn typed(&self) -> &Path {
        &self.0
    }

    /// Returns the directory on a mount to which the argument leads, if it does. This needs no certificate.
    pub(crate) async fn on_mount(&self) -> Result<Option<OnMount>, ControlError> {
        if self.is_rooted() { Ok(None) } else { mounted::directory(&self.0).boxed_local().await }
    }

    /// Returns whether the argument can only start at the root.
    fn is_rooted(&self) -> bool {
        matches!(path_bytes(&self.0).as_slice(), [b'/'] | [b'/', b'/', ..])
    }

    /// Returns the path from the root of `scope`. If it could mean something else, says so on standard error.
    pub(crate) async fn for_viewing(&self, scope: Scope<'_>, reading: Reading) -> Result<PathBuf, ControlError> {
        self.read(scope, reading, false).await
    }

    /// Works like [`Self::for_viewing`], but a person at a terminal must also confirm an ambiguous path. A path that
    /// begins with `.` or `..` is refused if it would not be read as the place on a mount to which it leads.
    pub(crate) async fn for_change(&self, scope: Scope<'_>, reading: Reading) -> Result<PathBuf, ControlError> {
        self.read(scope, reading, true).await
    }

    /// Works like [`Self::for_change`] if `changes` is set, and otherwise like [`Self::for_viewing`].
    pub(crate) async fn read(
        &self,
        scope: Scope<'_>,
        reading: Reading,
        changes: bool,
    ) -> Result<PathBuf, ControlError> {
        let (path, alternative) = self.choose(scope, reading, changes).boxed_local().await?;
        let Some(alternative) = alternative else { return Ok(path) };
        let (typed, taken) = (ShellPath(&self.0), from_root(&path));
        output::remark(format!("cairnctl: reading {typed} as {} in the cluster{alternative}", ShellPath(&taken)));
        if changes {
            confirmation::ask(&format!("Continue with {}?", ShellPath(&taken)), "the path")?;
        }
        Ok(taken)
    }

    /// Returns the path, and the end of a sentence about its other meaning if it may have one.
    async fn choose(
        &self,
        scope: Scope<'_>,
        reading: Reading,
        changes: bool,
    ) -> Result<(PathBuf, Option<String>), ControlError> {
        let (typed, rooted) = (self.typed(), from_root(&self.0));
        let prefers_mount =
            matches!(reading, Reading::LocalDirectory | Reading::LocalDestination | Reading::LocalEntry);
        let follows_last = !matches!(reading, Reading::Entry | Reading::Described | Reading::LocalEntry);
        let (may_be_rooted, plain) = match prefers_mount {
            true => (typed.is_absolute(), rooted.clone()),
            false => (true, typed.to_owned()),
        };
        let mounted = match self.is_rooted() {
            true => Ok(Mounted::Outside),
            false => mounted::find(scope, typed, follows_last).boxed_local().await,
        };
        let works = match &mounted {
            Ok(Mounted::At(path)) if *path == rooted => return Ok((rooted, None)),
            Ok(Mounted::Outside) if may_be_rooted => {
                let is_local = reading == Reading::LocalDestination && !self.is_rooted() && typed.is_dir();
                return Ok((plain, is_local.then(|| ", not as the directory of this machine".to_owned())));
            }
            // This affects every path, so the command itself must judge one that does not exist.
            Ok(Mounted::Unknown(_)) if typed.is_absolute() => true,
            _ => may_be_rooted && compat::if_supported(accepts(scope, reading, &plain).await)?.unwrap_or(true),
        };
        // Nobody who types such a path in a mount means the cluster's root.
        let must_be_local =
            changes && matches!(typed.components().next(), Some(Component::CurDir | Component::ParentDir));
        // An error concerns a path on a mount, such as one in a snapshot or in a directory that has been moved.
        let works = works && !(must_be_local && matches!(mounted, Ok(Mounted::Foreign(_)) | Err(_)));
        let reason = match mounted {
            Ok(Mounted::At(path)) if !works => return Ok((path, None)),
            Ok(Mounted::At(path)) if prefers_mount => return Ok((path, Some(not_as(&rooted)))),
            Ok(Mounted::At(path)) if must_be_local => {
                let (local, other) = (ShellPath(&path), ShellPath(&rooted));
                let reason = format!(
                    "it leads to {local} on this mount, but earlier releases read it as {other}; write /{local} or /{other}"
                );
                return Err(ControlError::unusable(typed, reason));
            }
            Ok(Mounted::At(path)) => {
                // In a removed working directory, `.` must not silently become the root.
                let is_possible = typed.is_relative() || accepts(scope, reading, &path).await?;
                return Ok((plain, is_possible.then(|| not_as(&path))));
            }
            Ok(Mounted::Foreign(_)) if works && typed.is_absolute() => return Ok((plain, None)),
            Ok(Mounted::Foreign(cluster)) => format!("it is on a mount of another cluster, which has the ID {cluster}"),
            Ok(Mounted::Outside) => "it is not on a Cairn mount".to_owned(),
            Ok(Mounted::Unknown(error)) => format!("it may be on a mount, and /proc does not list the mounts: {error}"),
            Err(error) => error.to_string(),
        };
        let remedy = "write //PATH for a path from the root of the selected cluster";
        match works && !prefers_mount {
            true => Ok((plain, Some(format!(", although {reason}; {remedy}")))),
            false => Err(ControlError::unusable(typed, format!("{reason}; {remedy}"))),
        }
    }
}

fn from_root(path: &Path) -> PathBuf {
    Path::new("/").join(path).components().collect()
}

fn not_as(other: &Path) -> String {
    format!(", not as {0}; write /{0} for that", ShellPath(other))
}

/// Returns whether a command would accept this path from the root.
async fn accepts(scope: Scope<'_>, reading: Reading, path: &Path) -> Result<bool, ControlError> {
    let has_dot = path_bytes(path).split(|byte| *byte == b'/').any(|name| name == b".");
    if has_dot && matches!(scope, Scope::Administrator(_)) && reading != Reading::Described {
        return Ok(false);
    }
    let path = from_root(path);
    let directory = match reading {
        Reading::Entry | Reading::Described => return scope.has(&path).await,
        Reading::Directory | Reading::LocalDirectory | Reading::LocalDestination => path.as_path(),
        Reading::Destination => path.file_name().and(path.parent()).unwrap_or(&path),
        // The entry may have been removed from its directory.
        Reading::LocalEntry => path.parent().filter(|parent| parent.parent().is_some()).unwrap_or(&path),
    };
    Ok(scope.attributes(directory).await?.is_some_and(|found| found.kind == NodeKind::Directory))
}
