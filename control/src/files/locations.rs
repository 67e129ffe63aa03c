//! The names under which `cluster create` and `join` store files in the configuration directory.

use std::path::{Path, PathBuf};

use cairn_proto::protocol::Role;

use crate::error::ControlError;
use crate::system::directories;

/// The subdirectory of the configuration directory that contains the private key of the cluster's CA.
pub(crate) const AUTHORITY: &str = "authority";

/// Returns the suffix that is appended to the machine's name to form the name of a program.
pub(crate) fn name_ending(role: Role) -> String {
    format!("-{}", if role == Role::Metadata { "meta" } else { role.as_str() })
}

/// Returns the configuration file that `cluster create` or `join` wrote into a directory for a role. If there is no
/// such file, or more than one, the error asks the user to select a file with `flag`.
pub(crate) fn only_config(directory: &Path, role: Role, flag: &str) -> Result<PathBuf, ControlError> {
    let ending = format!("{}.toml", name_ending(role));
    let unreadable = |error| ControlError::failed(error, format!("specify the configuration with {flag}"));
    let files = directories::entries(directory).map_err(unreadable)?;
    let mut found = files.into_iter().filter(|path| path.to_string_lossy().ends_with(&ending));
    match (found.next(), found.next()) {
        (Some(only), None) => Ok(only),
        (one, _) => {
            let count = if one.is_none() { "no file" } else { "several files" };
            let mut reason = format!("it contains {count} named NAME{ending}: specify the configuration with {flag}");
            if one.is_none() && role == Role::Admin {
                reason += ", or run the command on the administrator's machine, which by default is the first server";
            }
            Err(ControlError::failed(directory.display(), reason))
        }
    }
}

/// Works like [`only_config`] for the administrator. If the directory has no such file, returns that of its only
/// metadata server.
pub(crate) fn observer_config(directory: &Path, flag: &str) -> Result<PathBuf, ControlError> {
    let ending = format!("{}.toml", name_ending(Role::Admin));
    let is_administrator = |path: PathBuf| path.to_string_lossy().ends_with(&ending);
    let has_none = directories::entries(directory).is_ok_and(|files| !files.into_iter().any(is_administrator));
    match only_config(directory, Role::Metadata, flag) {
        Ok(server) if has_none => Ok(server),
        _ => only_config(directory, Role::Admin, flag),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreadable_directory_is_not_reported_as_empty() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("loop");
        let error = || only_config(&path, Role::Admin, "--config").unwrap_err().to_string();
        assert!(error().contains("no file named"), "{}", error());
        std::os::unix::fs::symlink("loop", &path).unwrap();
        assert!(error().starts_with("cannot read") && error().contains("--config"), "{}", error());
    }

    #[test]
    fn a_metadata_server_stands_in_only_for_a_missing_administrator() {
        let directory = tempfile::tempdir().unwrap();
        let found_with = |name: &str| {
            std::fs::write(directory.path().join(name), "").unwrap();
            observer_config(directory.path(), "--config").map_err(|error| error.to_string())
        };
        assert!(found_with("a-chunk.toml").unwrap_err().contains("no file named NAME-admin.toml"));
        assert!(found_with("a-meta.toml").unwrap().ends_with("a-meta.toml"));
        assert!(found_with("a-admin.toml").unwrap().ends_with("a-admin.toml"));
        assert!(found_with("b-admin.toml").unwrap_err().contains("several"));
    }

    #[test]
    fn a_configuration_is_found_only_if_there_is_no_choice() {
        let directory = tempfile::tempdir().unwrap();
        let found = || only_config(directory.path(), Role::Admin, "--config").map_err(|error| error.to_string());
        std::fs::write(directory.path().join("a-chunk.toml"), "").unwrap();
        assert!(
            found().unwrap_err().contains("no file named NAME-admin.toml: specify the configuration with --config")
        );
        std::fs::write(directory.path().join("a-admin.toml"), "").unwrap();
        assert_eq!(found().unwrap(), directory.path().join("a-admin.toml"));
        std::fs::write(directory.path().join("b-admin.toml"), "").unwrap();
        assert!(found().unwrap_err().contains("several"));
    }
}
