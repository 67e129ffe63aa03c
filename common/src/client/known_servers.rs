//! The metadata servers that a program knows of: those of its configuration, and those that the leader listed last.
//!
//! Servers join, move and go while configurations stay as they were written. So the leader's list is kept in a file, and
//! a program that starts finds the cluster even if all configured servers are gone.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::durable_file;

/// Clones share what they learn.
#[derive(Clone, Debug)]
pub struct KnownServers {
    lists: Arc<Mutex<Lists>>,
    file: Option<PathBuf>,
}

/// The content of the file.
#[derive(Debug, Serialize, Deserialize)]
struct Lists {
    configured: Vec<SocketAddr>,
    learned: BTreeSet<SocketAddr>,
}

/// Learns until the program ends.
impl From<Vec<SocketAddr>> for KnownServers {
    fn from(configured: Vec<SocketAddr>) -> Self {
        let learned = configured.iter().copied().collect();
        Self { lists: Arc::new(Mutex::new(Lists { configured, learned })), file: None }
    }
}

impl KnownServers {
    /// Keeps what it learns beside the file that renewed certificates go to, where the program may write. What was learned
    /// under another configuration does not count: the administrator has the last word.
    pub fn kept_beside(certificate: &Path, configured: Vec<SocketAddr>) -> Self {
        let file = certificate.with_extension("servers");
        let kept = durable_file::read_to_string(&file).ok().and_then(|text| toml::from_str::<Lists>(&text).ok());
        match kept.filter(|kept| kept.configured == configured) {
            Some(kept) => Self { lists: Arc::new(Mutex::new(kept)), file: Some(file) },
            None => Self { file: Some(file), ..configured.into() },
        }
    }

    /// All of them, in the order of the configuration; last those that the leader does not list.
    pub fn list(&self) -> Vec<SocketAddr> {
        let Lists { configured, learned } = &*self.lists.lock();
        let others = learned.iter().filter(|server| !configured.contains(server));
        let mut servers: Vec<SocketAddr> = configured.iter().chain(others).copied().collect();
        servers.sort_by_key(|server| !learned.contains(server));
        servers
    }

    /// The leader lists these. Waits for the disk if that is news.
    pub fn learn(&self, servers: &[SocketAddr]) {
        let servers: BTreeSet<SocketAddr> = servers.iter().copied().collect();
        let mut lists = self.lists.lock();
        if servers.is_empty() || servers == lists.learned {
            return;
        }
        lists.learned = servers;
        if let (Some(file), Ok(text)) = (&self.file, toml::to_string(&*lists))
            && let Err(error) = durable_file::write(file, text.as_bytes())
        {
            tracing::info!(%error, servers = ?lists.learned, "write these as `metadata` into the configuration");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ports: &[u16]) -> Vec<SocketAddr> {
        ports.iter().map(|port| SocketAddr::from(([127, 0, 0, 1], *port))).collect()
    }

    #[test]
    fn the_next_start_knows_the_list_unless_the_configuration_is_another() {
        let folder = tempfile::tempdir().unwrap();
        let (certificate, file) = (folder.path().join("own.pem"), folder.path().join("own.servers"));
        let start = |ports| KnownServers::kept_beside(&certificate, at(ports));
        start(&[1, 5]).learn(&at(&[5, 1]));
        assert!(!file.exists(), "no news");
        start(&[1, 5]).learn(&at(&[3, 4, 5]));
        assert_eq!(start(&[1, 5]).list(), at(&[5, 3, 4, 1]));
        assert_eq!(start(&[7]).list(), at(&[7]));
        std::fs::write(&file, b"learned = [\xff").unwrap();
        assert_eq!(start(&[1, 5]).list(), at(&[1, 5]));
    }
}
