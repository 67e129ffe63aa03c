//! The metadata servers that a process knows: those in its configuration, and those in the leader's latest list.
//!
//! The configuration files are not updated when metadata servers are added, moved or removed. The leader's list is
//! therefore saved in a file. With that file, a restarted process finds the cluster even if all configured servers are
//! gone.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::leader_search::LeaderSearch;
use cairn_runtime::durable_file;

/// The known metadata servers. Clones share the same list.
#[derive(Clone, Debug)]
pub struct KnownServers {
    lists: Arc<Mutex<Lists>>,
    file: Option<PathBuf>,
    /// The search for the leader among these servers.
    pub search: LeaderSearch,
}

/// The content of the file.
#[derive(Debug, Serialize, Deserialize)]
struct Lists {
    configured: Vec<SocketAddr>,
    learned: BTreeSet<SocketAddr>,
}

/// Creates a list that is kept only in memory.
impl From<Vec<SocketAddr>> for KnownServers {
    fn from(configured: Vec<SocketAddr>) -> Self {
        let learned = configured.iter().copied().collect();
        Self { lists: Arc::new(Mutex::new(Lists { configured, learned })), file: None, search: LeaderSearch::default() }
    }
}

impl KnownServers {
    /// Creates a list that is saved to a file. The file is in the same directory as the renewed certificate, because
    /// the process has write access there. A saved list is ignored if the configured servers have changed since it was
    /// saved. The administrator's changes therefore take precedence.
    pub fn kept_beside(certificate: &Path, configured: Vec<SocketAddr>) -> Self {
        let file = certificate.with_extension("servers");
        let kept = durable_file::read_to_string(&file).ok().and_then(|text| toml::from_str::<Lists>(&text).ok());
        match kept.filter(|kept| kept.configured == configured) {
            Some(kept) => Self { lists: Arc::new(Mutex::new(kept)), file: Some(file), ..configured.into() },
            None => Self { file: Some(file), ..configured.into() },
        }
    }

    /// Returns all known servers in the order of the configuration. Servers that are not in the leader's list are moved
    /// to the end.
    pub fn list(&self) -> Vec<SocketAddr> {
        let Lists { configured, learned } = &*self.lists.lock();
        let others = learned.iter().filter(|server| !configured.contains(server));
        let mut servers: Vec<SocketAddr> = configured.iter().chain(others).copied().collect();
        servers.sort_by_key(|server| !learned.contains(server));
        servers
    }

    /// Records the leader's list of servers. If the list has changed, this blocks while the file is written.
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
            tracing::info!(%error, servers = ?lists.learned, "cannot save the list of metadata servers; set \
                 `metadata` in the configuration to these addresses");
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
