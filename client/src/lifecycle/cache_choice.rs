//! Turns the administrator's choice of a disk cache into a running cache, for `cairn-mount` and `cairn-s3`. A wrong
//! choice is an error. A disk that is missing, full or hanging is not, because the cache is dispensable.

use std::path::{Component, Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

use cairn_net::exit_status::Misconfigured;
use cairn_proto::printable::ShellPath;
use cairn_runtime::cache_arguments::{CacheArguments, ChosenCache};
use cairn_runtime::config::NodeConfig;
use cairn_runtime::mount_table::{self, Mount};

use crate::disk_cache::{self, DiskCache, DiskCacheSettings, spawn_apart};

/// How long a program waits for the resolution of the directory's path.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of symbolic links after which Linux gives up on a path.
const MAX_SYMLINKS: usize = 40;

/// Returns the cache that the flags and the configuration describe, within three seconds. `mount_point` is the
/// canonical path at which the caller mounts the file system, if it does.
pub fn start(
    flags: &CacheArguments,
    config: &NodeConfig,
    mount_point: Option<&Path>,
) -> Result<Option<DiskCache>, Misconfigured> {
    let Some(ChosenCache { directory, size, free }) = flags.choose(config).map_err(Misconfigured)? else {
        return Ok(None);
    };
    check_is_local(&directory, mount_point)?;
    match disk_cache::prepare(&directory) {
        Ok(()) => tracing::info!(directory = %ShellPath(&directory), %size, %free, "using a disk cache"),
        Err(error) if error.is_configuration_error() => return Err(Misconfigured(error.to_string())),
        Err(error) => tracing::warn!("{error}; reads use the network until the disk cache works"),
    }
    let keeps_pages = mount_point.is_none();
    Ok(Some(DiskCache::new(DiskCacheSettings { directory, size_bytes: size.0, free_percent: free.0, keeps_pages })))
}

/// Refuses a directory within a Cairn mount. A client that used its own mount would wait for itself.
fn check_is_local(directory: &Path, own: Option<&Path>) -> Result<(), Misconfigured> {
    // statfs is no substitute for the table, because it would wait for a mount that has no client.
    let table = mount_table::all().inspect_err(|error| {
        tracing::warn!(
            "make sure that the cache directory {} is not on a Cairn mount; this was not checked, because /proc does \
             not list the mounts: {error}",
            ShellPath(directory)
        );
    });
    let mounted = table.unwrap_or_default().into_iter().filter(Mount::is_cairn).map(|mount| mount.path);
    let points: Vec<PathBuf> = mounted.chain(own.map(Path::to_owned)).collect();
    let (path, (sender, receiver)) = (directory.to_owned(), mpsc::channel());
    // If the thread cannot start or its disk hangs, there is no result, and `prepare` reports the same problem.
    let _ = spawn_apart("cache-path", move || _ = sender.send(first_passed(&path, &points)));
    match receiver.recv_timeout(RESOLVE_TIMEOUT) {
        Ok(Some(point)) => Err(Misconfigured(format!(
            "the cache directory {} lies within the Cairn mount at {}; choose a directory on a local disk",
            ShellPath(directory),
            ShellPath(&point)
        ))),
        Ok(None) | Err(_) => Ok(()),
    }
}

/// Resolves an absolute path, and returns the first of the mount points that the resolution reaches. The mount gets no
/// request, because it may have no client at the moment. The path need not exist.
fn first_passed(path: &Path, points: &[PathBuf]) -> Option<PathBuf> {
    let (mut real, mut rest, mut links) = (PathBuf::new(), path.to_owned(), 0);
    while links <= MAX_SYMLINKS {
        let mut components = rest.components();
        match components.next()? {
            Component::ParentDir => _ = real.pop(),
            Component::CurDir => {}
            component => real.push(component),
        }
        if points.contains(&real) {
            return Some(real);
        }
        rest = components.as_path().to_owned();
        if let Ok(target) = real.read_link() {
            real.pop();
            (rest, links) = (target.join(rest), links + 1);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_path_is_within_a_mount_if_its_resolution_passes_the_mount_point() {
        let scratch = tempfile::tempdir().unwrap();
        let at = |name: &str| scratch.path().canonicalize().unwrap().join(name);
        symlink(at("mount/inner"), at("absolute")).unwrap();
        symlink("./absolute", at("link0")).unwrap();
        symlink("elsewhere", at("harmless")).unwrap();
        for number in 1..MAX_SYMLINKS {
            symlink(format!("link{}", number - 1), at(&format!("link{number}"))).unwrap();
        }
        let is_within = |name: &str| first_passed(&at(name), &[at("mount")]).is_some();
        for name in ["mount", "mount/a/b", "other/../mount/a", "mount/../other", "absolute/a", "link38/a"] {
            assert!(is_within(name), "{name}");
        }
        for name in ["", "mount-cache", "other/mount", "harmless/mount", "link39/a"] {
            assert!(!is_within(name), "{name}");
        }
    }
}
