//! Chooses the directory in which the client saves the changes that it cannot store in the cluster.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use cairn_proto::printable::ShellPath;
use cairn_runtime::config::RECOVERY_DIR_VARIABLE;
use rustix::process::geteuid;

const DEFAULT_FOR_ROOT: &str = "/var/lib/cairn/recovery";

/// Returns the configured directory, or else the default. The directory is created only when it is first needed. An
/// unusable directory causes a warning and does not prevent the mount.
pub fn choose(configured: Option<PathBuf>, mount_point: &Path) -> Option<PathBuf> {
    let user = geteuid().as_raw();
    let variable = |name: &str| std::env::var_os(name).map(PathBuf::from);
    let chosen = configured.or_else(|| default(user, variable)).and_then(|path| std::path::absolute(path).ok());
    let Some(directory) = chosen else {
        tracing::warn!("there is no recovery directory, so lost changes cannot be saved; set --recovery-dir or HOME");
        return None;
    };
    if let Some(problem) = problem(&directory, mount_point, user) {
        tracing::warn!(
            "the recovery directory {} {problem}, so lost changes cannot be saved; choose another one with \
             --recovery-dir",
            ShellPath(&directory)
        );
    }
    // A client that wrote to its own mount could wait for itself.
    (!directory.starts_with(mount_point)).then_some(directory)
}

fn default(user: u32, variable: impl Fn(&str) -> Option<PathBuf>) -> Option<PathBuf> {
    let absolute = |name| variable(name).filter(|path| path.is_absolute());
    absolute(RECOVERY_DIR_VARIABLE).or_else(|| {
        if user == 0 {
            return Some(DEFAULT_FOR_ROOT.into());
        }
        let state = absolute("XDG_STATE_HOME").or_else(|| Some(absolute("HOME")?.join(".local/state")))?;
        Some(state.join("cairn/recovery"))
    })
}

fn problem(directory: &Path, mount_point: &Path, user: u32) -> Option<&'static str> {
    if directory.starts_with(mount_point) {
        return Some("lies within the mount");
    }
    let found = directory.symlink_metadata().ok()?;
    if !found.is_dir() {
        return Some("is a symlink or a file");
    }
    (found.uid() != user).then_some("belongs to another user")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_depends_on_the_user_and_the_environment() {
        let of = |user, variables: &[(&str, &str)]| {
            let variable = |name: &str| variables.iter().find(|(set, _)| *set == name).map(|(_, path)| path.into());
            default(user, variable).map(|path| path.display().to_string()).unwrap_or_default()
        };
        let (home, state) = (("HOME", "/home/a"), ("XDG_STATE_HOME", "/state"));
        assert_eq!(of(0, &[home, state]), "/var/lib/cairn/recovery");
        assert_eq!(of(1000, &[home, state]), "/state/cairn/recovery");
        assert_eq!(of(1000, &[home, ("XDG_STATE_HOME", "")]), "/home/a/.local/state/cairn/recovery");
        assert_eq!(of(1000, &[]), "");
        assert_eq!([0, 1000].map(|user| of(user, &[home, (RECOVERY_DIR_VARIABLE, "/r")])), ["/r", "/r"]);
    }

    #[test]
    fn an_unusable_directory_is_noticed_at_the_start() {
        let (scratch, user) = (tempfile::tempdir().unwrap(), geteuid().as_raw());
        let (point, beside) = (scratch.path().join("mount"), scratch.path().join("mount-recovery"));
        assert_eq!(choose(Some(point.join("recovery")), &point), None);
        assert_eq!(choose(Some(beside.clone()), &point), Some(beside.clone()));
        assert_eq!((problem(&beside, &point, user), beside.exists()), (None, false));
        std::os::unix::fs::symlink(scratch.path(), &beside).unwrap();
        assert_eq!(problem(&beside, &point, user), Some("is a symlink or a file"));
        assert_eq!(problem(scratch.path(), &point, user), None);
        assert_eq!(problem(scratch.path(), &point, user + 1), Some("belongs to another user"));
    }
}
