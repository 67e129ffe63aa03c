//! Obtains a certificate with a token, by running `cairnctl join` once for each state directory and cluster.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use cairn_proto::ids::ClusterId;
use cairn_proto::protocol::join_token::JoinToken;
use cairn_runtime::durable_file;
use tokio::process::Command;

use crate::error::Error;
use crate::other_programs;

/// The delay between two attempts to join.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The length of the part of a certificate's name that comes from the node. The whole name has at most 63 characters.
const NODE_NAME_CHARACTERS: usize = 48;

/// Returns the client configuration for the token's cluster. Waits until the token exists and the cluster accepts it.
/// Once the role has joined, the token only selects the cluster, and it may have expired.
pub(crate) async fn join(state: &Path, token_file: &Path, node: &str) -> Result<PathBuf, Error> {
    let identities = state.join("identity");
    durable_file::create_private_directory(&identities)?;
    let lock = File::open(&identities).map_err(Error::io("open", &identities))?;
    loop {
        match lock.try_lock() {
            Ok(()) => match attempt(&identities, token_file, node).await? {
                Ok(config) => return Ok(config),
                Err(reason) => tracing::warn!("cannot join the cluster yet: {reason}"),
            },
            // The other role of this node is joining.
            Err(TryLockError::WouldBlock) => {}
            Err(TryLockError::Error(error)) => return Err(Error::io("lock", &identities)(error)),
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Joins unless that has been done. The inner error is a reason to try again.
async fn attempt(identities: &Path, token_file: &Path, node: &str) -> Result<Result<PathBuf, String>, Error> {
    let cluster = match cluster_of(token_file) {
        Ok(cluster) => cluster,
        Err(reason) => return Ok(Err(reason)),
    };
    let (directory, unfinished) = (identities.join(cluster.to_string()), identities.join("unfinished"));
    if !directory.exists() {
        // A name that an interrupted attempt or a reinstalled node has used is taken, so each attempt has a new name.
        match fs::remove_dir_all(&unfinished) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(Error::io("remove", &unfinished)(error))?,
            _ => {}
        }
        let cairnctl = other_programs::sibling("cairnctl");
        let mut command = Command::new(&cairnctl);
        command.args(["join", "--no-start", "--name", &new_name(node), "--token-file"]).arg(token_file);
        command.arg("--config-dir").arg(&unfinished).env_remove("CAIRN_TOKEN").stdin(Stdio::null()).kill_on_drop(true);
        let output = command.output().await.map_err(Error::io("run", &cairnctl))?;
        if !output.status.success() {
            return Ok(Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()));
        }
        durable_file::rename(&unfinished, &directory)?;
    }
    let mut files =
        fs::read_dir(&directory).map_err(Error::io("list", &directory))?.flatten().map(|entry| entry.path());
    let config = files.find(|file| file.to_string_lossy().ends_with("-mount.toml"));
    let remedy = || io::Error::other("remove the directory, and use a token created with `--for mount`");
    config.map(Ok).ok_or_else(|| Error::io("find a client configuration in", &directory)(remedy()))
}

fn cluster_of(token_file: &Path) -> Result<ClusterId, String> {
    let text = durable_file::read_to_string(token_file).map_err(|error| error.to_string())?;
    let token = text.trim().parse::<JoinToken>().map_err(|error| format!("{}: {error}", token_file.display()))?;
    Ok(token.cluster)
}

/// Returns a new name for `cairnctl join`, which begins with the name of the node.
fn new_name(node: &str) -> String {
    let allowed = node.chars().filter(|character| character.is_ascii_alphanumeric() || "-_.".contains(*character));
    let start = allowed.skip_while(|character| !character.is_ascii_alphanumeric()).take(NODE_NAME_CHARACTERS);
    let start = String::from_iter(start);
    format!("{}-{:08x}", if start.is_empty() { "node" } else { &start }, rand::random::<u32>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_node_gets_a_valid_name() {
        for (node, start) in [("a.example", "a.example-"), ("-ä /b", "b-"), ("", "node-"), (&"n".repeat(253), "nn")] {
            let name = format!("{}-mount", new_name(node));
            assert_eq!((cairn_runtime::config::check_name(&name), name.starts_with(start)), (Ok(()), true), "{name}");
        }
        assert_ne!(new_name("a"), new_name("a"));
    }
}
