//! `cluster.toml`, which records the settings of a local cluster and the addresses of its processes. The file is
//! replaced atomically, so an interrupted command leaves either the old or the new version intact.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use cairn_proto::ids::{ClusterId, Incarnation, MetadataNodeId};
use cairn_proto::protocol::admin::MetadataMember;
use clap::Args;
use serde::{Deserialize, Serialize};

use super::layout::{Layout, LayoutLock};
use super::ports::{free_addresses, random_host};
use crate::error::{ControlError, FileContext};

/// The maximum number of chunk servers in a local cluster.
const MAX_CHUNK_SERVERS: u64 = 64;

/// The settings given on the command line. `None` selects the existing value or, for a new cluster, the default.
#[derive(Args, Clone, Copy, Debug, Default)]
#[group(skip)]
pub(crate) struct RequestedSettings {
    /// The number of metadata servers in a new cluster: 1, 3 or 5 [default: 3]
    #[arg(long, value_name = "N", help_heading = "New cluster")]
    meta: Option<u64>,
    /// The number of chunk servers in a new cluster [default: 3]
    #[arg(long, value_name = "N", help_heading = "New cluster")]
    chunk: Option<u64>,
    /// The replication factor of a new cluster [default: 3, or the number of chunk servers if that is lower]
    #[arg(long, value_name = "R", help_heading = "New cluster")]
    replicas: Option<u64>,
    /// The address on which the servers of a new cluster listen. Set this option to let clients on other machines
    /// connect [default: a loopback address]
    #[arg(long, value_name = "IP", help_heading = "New cluster")]
    address: Option<IpAddr>,
}

/// The settings of a local cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Settings {
    /// The cluster ID.
    #[serde(with = "text")]
    pub(crate) cluster: ClusterId,
    /// The replication factor of the default pool.
    pub(crate) replicas: u8,
    /// The metadata servers.
    pub(crate) metadata: Vec<MetadataEntry>,
    /// The chunk servers.
    pub(crate) chunk: Vec<ServerEntry>,
    /// The mounts.
    #[serde(default)]
    pub(crate) mount: Vec<MountEntry>,
    /// The S3 gateway.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) gateway: Option<ServerEntry>,
    /// The host names below which the S3 gateway serves buckets.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) domains: Vec<String>,
}

/// A metadata server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MetadataEntry {
    /// The server's name, such as meta1.
    pub(crate) name: String,
    /// The server's node ID in the group. It changes when the server is replaced.
    pub(crate) node: u64,
    /// The incarnation of the server's data directory.
    #[serde(with = "text")]
    pub(crate) incarnation: Incarnation,
    /// The address on which the server listens.
    pub(crate) address: SocketAddr,
    /// The address of the server's metrics endpoint.
    pub(crate) metrics: SocketAddr,
    /// Whether the data directory has been formatted with this node ID. A directory is never formatted twice with the
    /// same ID.
    #[serde(default)]
    pub(crate) formatted: bool,
}

impl MetadataEntry {
    /// Returns the server as a member of the metadata group.
    pub(crate) fn member(&self) -> MetadataMember {
        let (node, name) = (MetadataNodeId(self.node), self.name.clone());
        MetadataMember { node, incarnation: self.incarnation, name, address: self.address }
    }
}

/// A chunk server or an S3 gateway.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ServerEntry {
    /// The server's name, such as chunk1.
    pub(crate) name: String,
    /// The address on which the server listens.
    pub(crate) address: SocketAddr,
    /// The address of the server's metrics endpoint.
    pub(crate) metrics: SocketAddr,
}

/// A mount.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MountEntry {
    /// The client's name, such as mount1.
    pub(crate) name: String,
    /// The absolute path of the mount point.
    pub(crate) path: PathBuf,
    /// The address of the client's metrics endpoint.
    pub(crate) metrics: SocketAddr,
}

impl Settings {
    /// Returns the settings for a new cluster, with addresses that are currently free. It writes nothing.
    pub(crate) fn new(requested: RequestedSettings) -> Result<Self, ControlError> {
        let meta = requested.meta.unwrap_or(3);
        let chunk = requested.chunk.unwrap_or(3);
        let replicas = requested.replicas.unwrap_or_else(|| chunk.min(3));
        let bad = |flag, wanted, rule| Err(ControlError::BadSize { flag, wanted, rule });
        if !matches!(meta, 1 | 3 | 5) {
            return bad("meta", meta, "a metadata group must have 1, 3 or 5 servers");
        }
        if chunk == 0 || chunk > MAX_CHUNK_SERVERS {
            return bad("chunk", chunk, "a local cluster must have 1 to 64 chunk servers");
        }
        if replicas == 0 || replicas > chunk.min(8) {
            return bad(
                "replicas",
                replicas,
                "the replication factor must be between 1 and 8, and each replica needs its own chunk server",
            );
        }
        let host = requested.address.unwrap_or_else(random_host);
        let mut addresses = free_addresses(host, (meta + chunk) as usize * 2, &[])?.into_iter();
        let mut next = || addresses.next().ok_or(ControlError::NoPorts { host, wanted: 1, low: 0, high: 0 });
        let metadata = (1..=meta)
            .map(|node| {
                Ok(MetadataEntry {
                    name: format!("meta{node}"),
                    node,
                    incarnation: Incarnation::random(),
                    address: next()?,
                    metrics: next()?,
                    formatted: false,
                })
            })
            .collect::<Result<_, ControlError>>()?;
        let chunk = (1..=chunk)
            .map(|number| Ok(ServerEntry { name: format!("chunk{number}"), address: next()?, metrics: next()? }))
            .collect::<Result<_, ControlError>>()?;
        Ok(Self {
            cluster: ClusterId::random(),
            replicas: replicas as u8,
            metadata,
            chunk,
            mount: Vec::new(),
            gateway: None,
            domains: Vec::new(),
        })
    }

    /// Reads the settings of an existing cluster.
    pub(crate) fn load(layout: &Layout) -> Result<Self, ControlError> {
        let path = layout.cluster_file();
        let text = fs::read_to_string(&path).doing("read", &path)?;
        toml::from_str(&text).map_err(|e| ControlError::BadFile { path, reason: e.to_string() })
    }

    /// Locks the existing cluster in `data` for a change, and reads its settings.
    pub(crate) fn lock(data: &Path) -> Result<(Layout, LayoutLock, Self), ControlError> {
        let layout = Layout::open(data)?;
        let lock = layout.lock()?;
        Self::load(&layout).map(|settings| (layout, lock, settings))
    }

    /// Writes the settings.
    pub(crate) fn save(&self, layout: &Layout) -> Result<(), ControlError> {
        let path = layout.cluster_file();
        let text =
            toml::to_string(self).map_err(|e| ControlError::BadFile { path: path.clone(), reason: e.to_string() })?;
        let header =
            "# Written by cairnctl dev. Do not edit this file: the metadata servers have stored these addresses.\n";
        Ok(cairn_runtime::durable_file::write(&path, format!("{header}{text}").as_bytes())?)
    }

    /// Fails if the requested settings contradict those of the existing cluster.
    pub(crate) fn check(&self, requested: RequestedSettings, layout: &Layout) -> Result<(), ControlError> {
        let kept = self.metadata.first().map(|server| server.address.ip());
        if let (Some(kept), Some(wanted)) = (kept, requested.address)
            && kept != wanted
        {
            return Err(ControlError::OtherAddress { kept, wanted, path: layout.dir().to_owned() });
        }
        for (flag, kept, wanted) in [
            ("meta", self.metadata.len() as u64, requested.meta),
            ("chunk", self.chunk.len() as u64, requested.chunk),
            ("replicas", u64::from(self.replicas), requested.replicas),
        ] {
            if let Some(wanted) = wanted.filter(|wanted| *wanted != kept) {
                return Err(ControlError::Contradiction { flag, kept, wanted, path: layout.dir().to_owned() });
            }
        }
        Ok(())
    }

    /// Records a mount point, and returns the name of its client. If the mount point is already recorded, the client
    /// keeps its existing name. The name of a removed mount is not used again, because grants and revocations refer to
    /// it.
    pub(crate) fn remember_mount(&mut self, layout: &Layout, path: &Path) -> Result<String, ControlError> {
        if let Some(known) = self.mount.iter().find(|mount| mount.path == path) {
            return Ok(known.name.clone());
        }
        let is_free =
            |name: &String| self.mount.iter().all(|mount| mount.name != *name) && !layout.config(name).exists();
        let name = (1..=u32::MAX).map(|number| format!("mount{number}")).find(is_free).expect("few names are in use");
        let host = self.metadata.first().map_or_else(random_host, |server| server.metrics.ip());
        let metrics = free_addresses(host, 1, &self.addresses())?.remove(0);
        self.mount.push(MountEntry { name: name.clone(), path: path.to_owned(), metrics });
        Ok(name)
    }

    /// Records that the cluster has an S3 gateway.
    pub(crate) fn remember_gateway(&mut self) -> Result<(), ControlError> {
        if self.gateway.is_none() {
            let host = self.metadata.first().map_or_else(random_host, |server| server.metrics.ip());
            let free = free_addresses(host, 2, &self.addresses())?;
            self.gateway = Some(ServerEntry { name: "gateway1".to_owned(), address: free[0], metrics: free[1] });
        }
        Ok(())
    }

    /// Returns the addresses of all processes of the cluster, whether or not they are running.
    fn addresses(&self) -> Vec<SocketAddr> {
        let metadata = self.metadata.iter().flat_map(|server| [server.address, server.metrics]);
        let others = self.chunk.iter().chain(&self.gateway).flat_map(|server| [server.address, server.metrics]);
        metadata.chain(others).chain(self.mount.iter().map(|mount| mount.metrics)).collect()
    }

    /// Returns the names of the metadata servers and the chunk servers.
    pub(crate) fn server_names(&self) -> Vec<String> {
        let metadata = self.metadata.iter().map(|server| &server.name);
        metadata.chain(self.chunk.iter().map(|server| &server.name)).cloned().collect()
    }

    /// Returns the names of all processes.
    pub(crate) fn process_names(&self) -> Vec<String> {
        let clients = self.mount.iter().map(|it| &it.name).chain(self.gateway.iter().map(|it| &it.name));
        self.server_names().into_iter().chain(clients.cloned()).collect()
    }

    /// Takes the IDs of the metadata servers from their data directories, because a restore assigns new ones. A server
    /// whose identity is unreadable keeps its IDs here, and reports the cause when it starts.
    pub(crate) fn read_identities(&mut self, layout: &Layout) {
        #[derive(Deserialize)]
        struct Identity {
            node: u64,
            #[serde(with = "text")]
            incarnation: Incarnation,
        }
        for server in &mut self.metadata {
            if let Ok(text) = fs::read_to_string(layout.server_identity(&server.name))
                && let Ok(Identity { node, incarnation }) = toml::from_str(&text)
            {
                (server.node, server.incarnation) = (node, incarnation);
            }
        }
    }

    /// Returns the addresses of the metadata servers.
    pub(crate) fn metadata_addresses(&self) -> Vec<SocketAddr> {
        self.metadata.iter().map(|server| server.address).collect()
    }
}

/// Serializes UUIDs as text.
mod text {
    use std::fmt::Display;
    use std::str::FromStr;

    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<T: Display, S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(value)
    }

    pub(super) fn deserialize<'de, T, D>(deserializer: D) -> Result<T, D::Error>
    where
        T: FromStr,
        T::Err: Display,
        D: Deserializer<'de>,
    {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sizes(meta: u64, chunk: u64, replicas: u64) -> RequestedSettings {
        RequestedSettings { meta: Some(meta), chunk: Some(chunk), replicas: Some(replicas), address: None }
    }

    #[test]
    fn settings_survive_their_file() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::create(dir.path()).unwrap();
        let mut settings = Settings::new(RequestedSettings::default()).unwrap();
        assert_eq!(settings.remember_mount(&layout, Path::new("/mnt/a b")).unwrap(), "mount1");
        assert_eq!(settings.remember_mount(&layout, Path::new("/mnt/c")).unwrap(), "mount2");
        assert_eq!(settings.remember_mount(&layout, Path::new("/mnt/a b")).unwrap(), "mount1");
        settings.remember_gateway().unwrap();
        settings.save(&layout).unwrap();
        assert_eq!(Settings::load(&layout).unwrap(), settings);
    }

    #[test]
    fn addresses_are_all_different() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::create(dir.path()).unwrap();
        let mut settings = Settings::new(sizes(5, 9, 3)).unwrap();
        settings.remember_mount(&layout, Path::new("/mnt/a")).unwrap();
        settings.remember_gateway().unwrap();
        let mut all = settings.addresses();
        let count = all.len();
        all.sort_unstable();
        all.dedup();
        assert_eq!((all.len(), count), (31, 31));
    }

    #[test]
    fn impossible_sizes_are_refused() {
        for sizes in [
            RequestedSettings { meta: Some(2), ..RequestedSettings::default() },
            RequestedSettings { chunk: Some(0), ..RequestedSettings::default() },
            RequestedSettings { chunk: Some(2), replicas: Some(3), ..RequestedSettings::default() },
            RequestedSettings { replicas: Some(0), ..RequestedSettings::default() },
        ] {
            assert!(matches!(Settings::new(sizes), Err(ControlError::BadSize { .. })), "{sizes:?}");
        }
        let smallest = Settings::new(sizes(1, 1, 1)).unwrap();
        assert_eq!((smallest.metadata.len(), smallest.chunk.len(), smallest.replicas), (1, 1, 1));
    }

    #[test]
    fn contradicting_flags_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::create(dir.path()).unwrap();
        let settings = Settings::new(RequestedSettings::default()).unwrap();
        assert!(settings.check(sizes(3, 3, 3), &layout).is_ok());
        let refused = settings.check(RequestedSettings { replicas: Some(2), ..RequestedSettings::default() }, &layout);
        assert!(matches!(refused, Err(ControlError::Contradiction { flag: "replicas", kept: 3, wanted: 2, .. })));
        let elsewhere = RequestedSettings { address: Some([192, 0, 2, 1].into()), ..RequestedSettings::default() };
        assert!(matches!(settings.check(elsewhere, &layout), Err(ControlError::OtherAddress { .. })));
        let kept =
            RequestedSettings { address: Some(settings.metadata[0].address.ip()), ..RequestedSettings::default() };
        assert!(settings.check(kept, &layout).is_ok());
    }
}
