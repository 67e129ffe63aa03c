//! The TOML configuration file. All five binaries share one flat structure, so that a file can be validated as a whole
//! and unknown keys can be rejected. This module reads and validates configuration files, but does not open the paths
//! that a configuration names. Configuration files are written by `cairnctl`, with [`NodeConfig::to_toml`] and
//! `durable_file`.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::cache_options::{CacheFree, CacheSize};
use crate::{address, unit};
use cairn_proto::limits::{DEFAULT_PARTITIONS, DEFAULT_REPLICAS, MAX_REPLICAS};
use cairn_proto::partition_table::most_partitions;
use cairn_proto::protocol::trash::MAX_KEEP_S;

/// The environment variable that replaces the default of `recovery_dir`.
pub const RECOVERY_DIR_VARIABLE: &str = "CAIRN_RECOVERY_DIR";

/// How long a new cluster keeps removed files, in seconds, unless `trash_keep_s` is set.
pub const DEFAULT_TRASH_KEEP_S: u64 = 86_400;

/// All settings of a configuration file. Command-line flags override the fields after [`load`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeConfig {
    /// The name of this member in its cluster, which is also the name in its certificate.
    pub name: String,
    /// The data directory (servers only).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<PathBuf>,
    /// The UDP address of a server's QUIC endpoint, or the TCP address of an S3 gateway.
    #[serde(default, deserialize_with = "address::read_one", skip_serializing_if = "Option::is_none")]
    pub listen: Option<SocketAddr>,
    /// The TCP address of the Prometheus endpoint. The endpoint is disabled if this is absent.
    #[serde(default, deserialize_with = "address::read_one", skip_serializing_if = "Option::is_none")]
    pub metrics: Option<SocketAddr>,
    /// Addresses of all metadata servers.
    #[serde(default, deserialize_with = "address::read_all")]
    pub metadata: Vec<SocketAddr>,

    /// `cairn-meta`: the number of partitions of a new cluster, which must be a power of two.
    #[serde(default = "default_partitions")]
    pub partitions: u32,
    /// `cairn-meta`: the replication factor of a new cluster's default pool, from 1 to 8.
    #[serde(default = "default_replicas")]
    pub replicas: u8,
    /// `cairn-meta`: the retention time in seconds of a trash that has never been switched on.
    #[serde(default, deserialize_with = "unit::read_seconds", skip_serializing_if = "Option::is_none")]
    pub trash_keep_s: Option<u64>,

    /// `cairn-meta`: the path of the audit log. The log records removals, renames and permission changes, and names the
    /// client and user behind each change. No audit log is written if this key is absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub audit_log: Option<PathBuf>,
    /// `cairn-meta`: the host names under which the status page is served, in addition to the machine's own names. If
    /// this key is absent, the page is served under any name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status_page_hosts: Option<Vec<String>>,
    /// `cairn-meta`: the size of the namespace database's cache, in MiB. The default depends on the machine's memory.
    #[serde(default, deserialize_with = "unit::read_mib", skip_serializing_if = "Option::is_none")]
    pub cache_mib: Option<u32>,
    /// `cairn-meta`: the number of threads that compact the databases. The default depends on the number of CPUs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compaction_threads: Option<u32>,
    /// `cairn-meta`: the maximum amount of Raft log that the leader retains for a member that is behind, in MiB.
    #[serde(default, deserialize_with = "unit::read_mib", skip_serializing_if = "Option::is_none")]
    pub retained_log_mib: Option<u32>,
    /// `cairn-meta`: the seconds of silence after which a client loses its leases and locks if another needs one.
    #[serde(default, deserialize_with = "unit::read_seconds", skip_serializing_if = "Option::is_none")]
    pub lease_timeout_s: Option<u32>,
    /// `cairn-meta`: the seconds of silence after which a session expires in any case.
    #[serde(default, deserialize_with = "unit::read_seconds", skip_serializing_if = "Option::is_none")]
    pub session_timeout_s: Option<u32>,

    /// `cairn-chunk`: the failure domain, such as a rack, that this server belongs to. The default is the server's
    /// name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure_domain: Option<String>,
    /// `cairn-chunk`: one directory for each disk. If the list is empty, `disk1` in the data directory is used.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disks: Vec<PathBuf>,
    /// `cairn-chunk`: the number of bytes that each disk may store. Zero means the size of the disk's file system.
    #[serde(default, deserialize_with = "unit::read_bytes")]
    pub capacity_bytes: u64,

    /// `cairn-mount`: the directory in which the client saves changes that it could not store in the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery_dir: Option<PathBuf>,
    /// `cairn-mount` and `cairn-s3`: the directory of the disk cache. There is no disk cache if this key is absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cache_dir: Option<PathBuf>,
    /// `cairn-mount` and `cairn-s3`: the most that the disk cache may hold, such as `500G`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cache_size: Option<CacheSize>,
    /// `cairn-mount` and `cairn-s3`: the share of its file system that the disk cache leaves free, such as `20%`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cache_free: Option<CacheFree>,

    /// The certificate files. This field is declared after the plain values because it is a TOML table, and TOML
    /// requires tables to come last.
    pub identity: IdentityFiles,
    /// `cairn-meta`: the CA that issues certificates to machines that join with a token. If this key is absent, no
    /// machine can join with a token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub joining: Option<JoiningFiles>,
}

/// The PEM files of the joining CA, which issues certificates to machines that join the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JoiningFiles {
    /// The certificate of the joining CA, signed by the cluster's CA.
    pub certificate: PathBuf,
    /// The private key of the joining CA (mode 0600).
    pub key: PathBuf,
}

/// The PEM files that identify a member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct IdentityFiles {
    /// The certificate of the cluster's CA.
    pub ca: PathBuf,
    /// The member's own certificate.
    pub certificate: PathBuf,
    /// The private key of the member's certificate (mode 0600).
    pub key: PathBuf,
}

/// An unusable configuration. Each error message identifies the configuration and says how to correct it.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read the configuration {file}: {source}; {}", read_remedy(source))]
    Read {
        /// The file.
        file: PathBuf,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// The file is not valid TOML or has the wrong structure. The message includes the line, column and key.
    #[error("{file} is not a valid configuration: {reason}")]
    Form {
        /// The file.
        file: PathBuf,
        /// Parser's message.
        reason: String,
    },
    /// A value is out of its range.
    #[error("{file}: `{key}` {reason}")]
    Value {
        /// The file.
        file: PathBuf,
        /// The key.
        key: &'static str,
        /// A description of the problem and of the valid values.
        reason: String,
    },
    /// A key that this binary requires is missing. The key is optional for other binaries.
    #[error("the configuration of {name} has no `{key}`; add a line like {example}")]
    Missing {
        /// The `name` in the configuration.
        name: String,
        /// The key.
        key: &'static str,
        /// An example of a valid line.
        example: &'static str,
    },
}

fn default_partitions() -> u32 {
    DEFAULT_PARTITIONS
}

fn default_replicas() -> u8 {
    DEFAULT_REPLICAS
}

/// The maximum length of a failure domain's name. The length is limited because a chunk server sends the name in its
/// registration.
const MAX_DOMAIN_BYTES: usize = 255;

fn read_remedy(error: &std::io::Error) -> &'static str {
    match error.kind() {
        std::io::ErrorKind::PermissionDenied => "run the program as the file's owner or with sudo",
        _ => "give the right path with --config",
    }
}

/// Reads and validates a configuration file. Relative paths in it are resolved against the file's directory.
pub fn load(file: &Path) -> Result<NodeConfig, ConfigError> {
    let text = std::fs::read_to_string(file).map_err(|source| match source.kind() {
        std::io::ErrorKind::InvalidData => {
            ConfigError::Form { file: file.to_path_buf(), reason: format!("{source}; save it as UTF-8") }
        }
        _ => ConfigError::Read { file: file.to_path_buf(), source },
    })?;
    parse(&text, file)
}

/// Like [`load`], but takes the content of the file as `text`.
pub fn parse(text: &str, file: &Path) -> Result<NodeConfig, ConfigError> {
    let mut config: NodeConfig = toml::from_str(text).map_err(|error: toml::de::Error| {
        let (file, is_named) = (file.to_path_buf(), |key: &&str| error.message().contains(*key));
        match ["recall_timeout_s", "lock_timeout_s"].into_iter().find(is_named) {
            Some(key) => ConfigError::Value { file, key, reason: "is replaced by `lease_timeout_s`; remove it".into() },
            None => ConfigError::Form { file, reason: error.to_string().trim_end().into() },
        }
    })?;
    let directory = file.parent().unwrap_or(Path::new(""));
    let identity = &mut config.identity;
    let own = [("ca", &mut identity.ca), ("certificate", &mut identity.certificate), ("key", &mut identity.key)];
    let data = config.data.iter_mut().map(|data| ("data", data));
    let disks = config.disks.iter_mut().map(|disk| ("disks", disk));
    let audit_log = config.audit_log.iter_mut().map(|log| ("audit_log", log));
    let recovery = config.recovery_dir.iter_mut().map(|directory| ("recovery_dir", directory));
    let cache = config.cache_dir.iter_mut().map(|directory| ("cache_dir", directory));
    let joining = config.joining.iter_mut();
    let joining = joining.flat_map(|files| [("certificate", &mut files.certificate), ("key", &mut files.key)]);
    for (key, path) in data.chain(disks).chain(audit_log).chain(recovery).chain(cache).chain(own).chain(joining) {
        if path.starts_with("~") {
            let reason = format!("is {}: only a shell expands ~, so write the full path", path.display());
            return Err(ConfigError::Value { file: file.to_path_buf(), key, reason });
        }
        *path = directory.join(&*path);
    }
    config.check(file)?;
    Ok(config)
}

/// Checks that a member's name consists of 1 to 63 letters, digits, `-`, `_` and `.`, and does not start with a dot.
/// Names are restricted because they become part of certificates, file names and metric labels. The error describes the
/// problem.
pub fn check_name(name: &str) -> Result<(), String> {
    let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    if name.is_empty() || name.len() > 63 || !name.chars().all(fits) || name.starts_with('.') {
        return Err(format!("is {name:?}, but must be 1 to 63 letters, digits, `-`, `_` or `.`"));
    }
    Ok(())
}

impl NodeConfig {
    /// Rejects invalid values. [`load`] already calls this method, but a binary must call it again after command-line
    /// flags have changed a field.
    pub fn check(&self, file: &Path) -> Result<(), ConfigError> {
        let value = |key, reason: String| Err(ConfigError::Value { file: file.to_path_buf(), key, reason });
        if let Err(reason) = check_name(&self.name) {
            return value("name", reason);
        }
        if !self.partitions.is_power_of_two() {
            return value("partitions", format!("is {}, but must be a power of two such as 65536", self.partitions));
        }
        if !(1..=MAX_REPLICAS).contains(&self.replicas) {
            return value("replicas", format!("is {}, but must be 1 to {MAX_REPLICAS}", self.replicas));
        }
        if let Some(seconds) = self.trash_keep_s.filter(|seconds| *seconds > MAX_KEEP_S) {
            return value("trash_keep_s", format!("is {seconds}, but must be at most {MAX_KEEP_S}"));
        }
        let most = most_partitions(self.replicas);
        if self.partitions > most {
            let reason =
                format!("is {}, but a cluster with {} replicas has at most {most}", self.partitions, self.replicas);
            return value("partitions", reason);
        }
        for (key, setting, least, most) in
            [("cache_mib", self.cache_mib, 8, 1 << 22), ("compaction_threads", self.compaction_threads, 1, 64)]
        {
            if let Some(setting) = setting.filter(|setting| !(least..=most).contains(setting)) {
                return value(key, format!("is {setting}, but must be {least} to {most}"));
            }
        }
        if self.metadata.is_empty() {
            return value("metadata", "is empty: list the addresses of all metadata servers".to_owned());
        }
        if let Some(nowhere) = self.metadata.iter().find(|address| address.port() == 0 || address.ip().is_unspecified())
        {
            return value(
                "metadata",
                format!("has {nowhere}, which is not a reachable address: give the server's address and port"),
            );
        }
        if self.failure_domain.as_ref().is_some_and(|domain| domain.len() > MAX_DOMAIN_BYTES) {
            return value(
                "failure_domain",
                format!("is longer than {MAX_DOMAIN_BYTES} bytes: a word such as rack7 is enough"),
            );
        }
        for (place, disk) in self.disks.iter().enumerate() {
            if self.disks[..place].contains(disk) {
                return value("disks", format!("lists {} twice: each disk needs its own directory", disk.display()));
            }
        }
        Ok(())
    }

    /// Returns the data directory, which every server requires.
    pub fn data(&self) -> Result<&Path, ConfigError> {
        self.data.as_deref().ok_or_else(|| self.missing("data", "data = \"/var/lib/cairn/meta1\""))
    }

    /// Returns the address to listen on, which every server requires.
    pub fn listen(&self) -> Result<SocketAddr, ConfigError> {
        self.listen.ok_or_else(|| self.missing("listen", "listen = \"192.0.2.1:7001\""))
    }

    /// Returns the failure domain of a chunk server.
    pub fn failure_domain(&self) -> &str {
        self.failure_domain.as_deref().unwrap_or(&self.name)
    }

    /// Returns the directories of a chunk server's disks.
    pub fn disks(&self) -> Result<Vec<PathBuf>, ConfigError> {
        if self.disks.is_empty() { Ok(vec![self.data()?.join("disk1")]) } else { Ok(self.disks.clone()) }
    }

    /// Serializes the configuration in the format that [`load`] reads.
    pub fn to_toml(&self) -> Result<String, toml::ser::Error> {
        toml::to_string_pretty(self)
    }

    fn missing(&self, key: &'static str, example: &'static str) -> ConfigError {
        ConfigError::Missing { name: self.name.clone(), key, example }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SMALLEST: &str = r#"
name = "mount1"
metadata = ["127.0.0.1:7001", "127.0.0.1:7002"]
[identity]
ca = "/pki/ca.pem"
certificate = "mount1.pem"
key = "/pki/mount1.key"
"#;

    fn parse_at(text: &str) -> Result<NodeConfig, ConfigError> {
        parse(text, Path::new("/etc/cairn/x.toml"))
    }

    #[test]
    fn defaults_and_relative_paths() {
        let config = parse_at(SMALLEST).unwrap();
        assert_eq!(config.partitions, 65_536);
        assert_eq!(config.replicas, 3);
        assert_eq!(config.trash_keep_s, None);
        assert!(parse_at(&format!("trash_keep_s = {MAX_KEEP_S}{SMALLEST}")).is_ok());
        assert_eq!(config.identity.certificate, Path::new("/etc/cairn/mount1.pem"));
        assert_eq!(config.identity.ca, Path::new("/pki/ca.pem"));
        let missing = config.listen().unwrap_err().to_string();
        assert!(missing.contains("mount1") && missing.contains("listen ="), "{missing}");
    }

    #[test]
    fn servers_may_have_host_names() {
        let named = |host: &str| parse_at(&SMALLEST.replace("127.0.0.1:7002", host));
        assert!(named("localhost:7002").unwrap().metadata.contains(&"127.0.0.1:7002".parse().unwrap()));
        // This name is too long to be valid, so it fails without a DNS query.
        let others = named(&format!("{}:7002", "x".repeat(300))).unwrap().metadata;
        assert_eq!(others, ["127.0.0.1:7001".parse().unwrap()], "the others are enough");
        let error = parse_at(&format!("listen = \"localhost\"{SMALLEST}")).unwrap_err().to_string();
        assert!(error.contains("not of the form HOST:PORT"), "{error}");
    }

    #[test]
    fn what_is_written_is_read_back() {
        let mut config = parse_at(SMALLEST).unwrap();
        config.data = Some("/data/chunk1".into());
        config.listen = Some("127.0.0.1:7101".parse().unwrap());
        config.disks = vec!["/data/chunk1/disk1".into()];
        config.failure_domain = Some("rack-a".into());
        (config.cache_mib, config.compaction_threads, config.retained_log_mib) = (Some(8), Some(64), Some(0));
        assert_eq!(parse_at(&config.to_toml().unwrap()).unwrap(), config);
    }

    #[test]
    fn files_are_read_as_editors_save_them() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("mount1.toml");
        let saved = |bytes: &[u8]| {
            std::fs::write(&file, bytes).unwrap();
            load(&file).map(|config| config.name).map_err(|error| error.to_string())
        };
        let with_mark = [b"\xef\xbb\xbf", SMALLEST.replace('\n', "\r\n").as_bytes()].concat();
        assert_eq!(saved(&with_mark).unwrap(), "mount1");
        let utf16: Vec<u8> = SMALLEST.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let latin1 = [SMALLEST.as_bytes(), b"# Gr\xfc\xdfe\n"].concat();
        for (bytes, part) in [
            (&[b"\xff\xfe", &utf16[..]].concat()[..], "save it as UTF-8"),
            (&utf16, "is not a valid configuration"),
            (b" \n", "missing field `name`"),
            (&latin1, "save it as UTF-8"),
        ] {
            let error = saved(bytes).unwrap_err();
            assert!(error.contains(part) && error.contains("mount1.toml is not a valid"), "{error}");
        }
    }

    #[test]
    fn errors_name_file_and_key() {
        for (text, key) in [
            (SMALLEST.replace("name =", "nmae ="), "nmae"),
            (SMALLEST.replace("\"mount1\"", "\"a/b\""), "`name`"),
            (format!("partitions = 1000{SMALLEST}"), "power of two"),
            (format!("replicas = 0{SMALLEST}"), "`replicas`"),
            (format!("trash_keep_s = {}{SMALLEST}", MAX_KEEP_S + 1), "`trash_keep_s`"),
            (format!("cache_mib = 7{SMALLEST}"), "`cache_mib` is 7"),
            (format!("cache_mib = 1073741824{SMALLEST}"), "`cache_mib` is 1073741824"),
            (format!("compaction_threads = 0{SMALLEST}"), "must be 1 to 64"),
            (format!("compaction_threads = 65{SMALLEST}"), "must be 1 to 64"),
            (format!("partitions = 262144{SMALLEST}"), "at most 131072"),
            (format!("listen = \"localhost\"{SMALLEST}"), "listen"),
            (SMALLEST.replace("key = ", "kee = "), "kee"),
            (SMALLEST.replace("127.0.0.1:7002", "0.0.0.0:7002"), "`metadata` has 0.0.0.0:7002"),
            (SMALLEST.replace("127.0.0.1:7002", "127.0.0.1:0"), "`metadata` has 127.0.0.1:0"),
            (format!("failure_domain = \"{}\"{SMALLEST}", "x".repeat(256)), "`failure_domain`"),
            (format!("disks = [\"a\", \"b\", \"a\"]{SMALLEST}"), "/etc/cairn/a twice"),
        ] {
            let error = parse_at(&text).unwrap_err().to_string();
            assert!(error.contains("/etc/cairn/x.toml") && error.contains(key), "{error}");
        }
        for (text, key) in [
            (format!("replicas = \"3\"{SMALLEST}"), "invalid type: string"),
            (SMALLEST.replace("/pki/mount1.key", "~/mount1.key"), "`key` is ~/mount1.key: only a shell"),
        ] {
            let error = parse_at(&text).unwrap_err().to_string();
            assert!(error.contains(key), "{error}");
        }
        let error = load(Path::new("/nonexistent/cairn.toml")).unwrap_err().to_string();
        assert!(error.contains("/nonexistent/cairn.toml") && error.contains("--config"), "{error}");
    }
}
