//! Reads the arguments that name files and directories of a cluster. A relative path starts in the working directory,
//! and must lead into a mount. An absolute path leads into a mount or starts at the cluster's root, and is refused if
//! both exist.

mod local;
mod mounted;
mod scope;
#[cfg(test)]
mod tests;

use std::ffi::OsString;
use std::path::{Path, PathBuf};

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

const REMEDY: &str = "write //PATH for a path from the root of the selected cluster";

/// A path as the user has typed it.
#[derive(Clone, Debug)]
pub(crate) struct ClusterPath(PathBuf);

/// What a command expects at a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reading {
    /// A directory.
    Directory,
    /// A directory that the command creates if only its last name is missing.
    Destination,
    /// Any inode. A symbolic link at the end is not followed.
    Entry,
    /// Like `Entry`, but it may have been removed.
    Removed,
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

    /// Returns the absolute path from the root of `scope`.
    pub(crate) async fn resolve(&self, scope: Scope<'_>, reading: Reading) -> Result<PathBuf, ControlError> {
        self.choose(scope, reading).boxed_local().await
    }

    /// Returns the path from the root of `scope`, if the argument leads through a mount to a place within that scope.
    pub(crate) async fn through_mount(&self, scope: Scope<'_>) -> Option<PathBuf> {
        match mounted::find(scope, &self.0, false).boxed_local().await {
            Ok(Mounted::At(path)) => Some(path),
            _ => None,
        }
    }

    /// Refuses a directory on a local disk, for an argument with which a user may expect to write there.
    pub(crate) async fn check_not_local(&self) -> Result<(), ControlError> {
        // The later resolution reports a path that cannot be followed.
        if self.is_rooted() || !matches!(self.on_mount().await, Ok(None)) || !self.0.is_dir() {
            return Ok(());
        }
        let reason = format!("it is a directory of this machine, but the command writes only to the cluster; {REMEDY}");
        Err(ControlError::unusable(&self.0, reason))
    }

    async fn choose(&self, scope: Scope<'_>, reading: Reading) -> Result<PathBuf, ControlError> {
        let typed = self.typed();
        let rooted = typed.is_absolute().then(|| typed.components().collect::<PathBuf>());
        let follows_last = matches!(reading, Reading::Directory | Reading::Destination);
        let mounted = match self.is_rooted() {
            true => Ok(Mounted::Outside),
            false => mounted::find(scope, typed, follows_last).boxed_local().await,
        };
        let reason = match (mounted, rooted) {
            (Ok(Mounted::At(local)), Some(rooted)) if local != rooted && exists(scope, reading, &rooted).await? => {
                // A path in the trash may have lost its directory too.
                if reading != Reading::Removed && !exists(scope, reading, &local).await? {
                    return Ok(rooted);
                }
                let (local, rooted) = (ShellPath(&local), ShellPath(&rooted));
                format!("it has two meanings; write /{local} for its place on the mount, or /{rooted} for the other")
            }
            (Ok(Mounted::At(path)), _) | (Ok(Mounted::Outside), Some(path)) => return Ok(path),
            (Ok(Mounted::Outside), None) => format!("it is relative, and not on a Cairn mount; {REMEDY}"),
            (Ok(Mounted::Foreign(cluster)), _) => {
                format!("it is on a mount of another cluster, which has the ID {cluster}; {REMEDY}")
            }
            (Err(error), _) => format!("{error}; {REMEDY}"),
        };
        Err(ControlError::unusable(typed, reason))
    }
}

/// Returns whether a command could act on this path from the root.
async fn exists(scope: Scope<'_>, reading: Reading, path: &Path) -> Result<bool, ControlError> {
    let directory = match reading {
        Reading::Entry => return scope.has(path).await,
        Reading::Directory => path,
        Reading::Destination => path.file_name().and(path.parent()).unwrap_or(path),
        Reading::Removed => path.parent().filter(|parent| parent.parent().is_some()).unwrap_or(path),
    };
    Ok(scope.attributes(directory).await?.is_some_and(|found| found.kind == NodeKind::Directory))
}
