//! Interprets the arguments that name directories. An argument that may be meant as a cluster never becomes a directory
//! of the local cluster, because the user would then trust a copy that is not off-site.

use std::cell::OnceCell;
use std::ffi::OsStr;
use std::fmt::{self, Display};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use cairn_client::api::{Client, parts_of};
use cairn_proto::printable::Printable;

use super::configs::{ClientOptions, Configs, is_cluster};
use super::display::path_text;
use crate::error::ControlError;
use crate::paths::{ClusterPath, Reading, Scope, mounted_working_directory};

/// A directory as the user has named it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Location<'a> {
    /// The first part of CLUSTER:DIR.
    cluster: Option<&'a Path>,
    pub(super) typed: &'a Path,
    /// The path from the client's root, once it is known.
    resolved: OnceCell<PathBuf>,
}

impl<'a> Location<'a> {
    fn new(cluster: Option<&'a Path>, typed: &'a Path) -> Self {
        Self { cluster, typed, resolved: OnceCell::new() }
    }

    /// Interprets an argument of the form `[CLUSTER:]DIR`.
    pub(super) fn parse(argument: &'a Path) -> Result<Self, ControlError> {
        Self::split(argument, &is_cluster).map_err(|reason| ControlError::unusable(argument, reason))
    }

    /// Interprets an argument that must name a directory of the cluster that the options select.
    pub(super) fn local(argument: &'a Path) -> Result<Self, ControlError> {
        match Self::parse(argument)?.cluster {
            // A directory may have a name that ends with a colon.
            Some(cluster) if !argument.is_absolute() || is_cluster(cluster) => {
                let reason = "only `cairnctl snapshot send` accepts CLUSTER:DIR: select the cluster with \
                    --client-config FILE or --data DIR, and give only the directory";
                Err(ControlError::unusable(argument, reason))
            }
            _ => Ok(Self::new(None, argument)),
        }
    }

    fn split(argument: &'a Path, is_cluster: &dyn Fn(&Path) -> bool) -> Result<Self, &'static str> {
        let (bytes, path) = (argument.as_os_str().as_bytes(), |bytes: &'a [u8]| Path::new(OsStr::from_bytes(bytes)));
        if let Some(colon) = bytes.windows(2).position(|pair| pair == b":/") {
            let (name, cluster) = (&bytes[..colon], path(&bytes[..colon]));
            if name.contains(&b'@') && !name.contains(&b'/') && !is_cluster(cluster) {
                return Err("USER@HOST does not name a cluster: join that cluster with `cairnctl join --config-dir \
                    /etc/cairn/NAME`, and write NAME:/DIR");
            }
            return Ok(Self::new(Some(cluster), path(&bytes[colon + 1..])));
        }
        let mut colons = (0..bytes.len()).filter(|at| bytes[*at] == b':');
        if colons.any(|at| !argument.is_absolute() || is_cluster(path(&bytes[..at]))) {
            return Err("the directory must begin with a slash: write CLUSTER:/DIR for another cluster, or /DIR for \
                this one");
        }
        let first = bytes.split(|byte| *byte == b'/').next().filter(|first| !matches!(*first, b"" | b"." | b".."));
        if (!parts_of(argument).is_empty() && is_cluster(argument))
            || first.is_some_and(|first| is_cluster(path(first)))
        {
            return Err(MAY_BE_CLUSTER);
        }
        Ok(Self::new(None, argument))
    }

    /// Returns whether the argument is a single name, which may be a misspelled cluster.
    pub(super) fn is_bare_name(&self) -> bool {
        let bytes = self.typed.as_os_str().as_bytes();
        parts_of(self.typed).len() == 1 && !bytes.starts_with(b"/") && !bytes.starts_with(b"./")
    }

    /// Decides which directory is meant, as [`ClusterPath::resolve`] does. CLUSTER:DIR never leads into a mount.
    pub(super) async fn read(&self, client: &Client, reading: Reading) -> Result<&Path, ControlError> {
        if self.cluster.is_some() {
            return Ok(self.typed);
        }
        let typed = ClusterPath::from(self.typed.as_os_str().to_owned());
        let path = typed.resolve(Scope::Client(client), reading).await?;
        Ok(self.resolved.get_or_init(|| path).as_path())
    }

    /// Returns the result of [`Self::read`], or the argument before that call.
    pub(super) fn path(&self) -> &Path {
        self.resolved.get().map_or(self.typed, PathBuf::as_path)
    }

    /// Returns a text that differs for different directories, and needs no session.
    pub(super) fn key(&self) -> String {
        match mounted_working_directory().filter(|_| self.typed.is_relative()) {
            Some(start) => format!("{} in {}", self.absolute(), start.display()),
            None => self.absolute(),
        }
    }

    /// Loads the configurations of the directory's cluster.
    pub(super) fn configs(&self, options: &ClientOptions) -> Result<Configs, ControlError> {
        self.cluster.map_or_else(|| options.load(), Configs::named)
    }

    /// Returns the path from the client's root, in the one form that all its spellings have.
    pub(super) fn absolute(&self) -> String {
        format!("/{}", path_text(&parts_of(self.path()).join(&b'/')))
    }
}

/// The reason for refusing an argument without a colon.
pub(super) const MAY_BE_CLUSTER: &str =
    "it may mean a cluster or a directory: write CLUSTER:/DIR for another cluster, or /DIR for this one";

impl Display for Location<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(cluster) = self.cluster {
            write!(f, "{}:", Printable(&cluster.to_string_lossy()))?;
        }
        write!(f, "{}", Printable(&self.absolute()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(argument: &str) -> Result<String, &'static str> {
        let is_cluster = |path: &Path| ["offsite", "/srv/c"].iter().any(|known| Path::new(known) == path);
        Location::split(Path::new(argument), &is_cluster).map(|location| location.to_string())
    }

    #[test]
    fn an_argument_that_may_mean_a_cluster_is_never_a_local_directory() {
        for argument in [
            "offsite:home",
            "unknown:home",
            "offsite:",
            "./c:home",
            "/srv/c:home",
            "/srv/c:",
            "ann@host:/home",
            "ann@host:home",
            "offsite",
            "offsite/",
            "offsite/home",
            "/srv/c",
        ] {
            assert!(split(argument).is_err(), "{argument}");
        }
        for (argument, meaning) in [
            ("offsite:/home/", "offsite:/home"),
            ("/srv/c:/a:b", "/srv/c:/a:b"),
            ("/backup/12:00", "/backup/12:00"),
            ("/offsite", "/offsite"),
            ("./offsite", "/offsite"),
            ("home//ann/.", "/home/ann"),
            (".", "/"),
        ] {
            assert_eq!(split(argument).as_deref(), Ok(meaning));
        }
    }
}
