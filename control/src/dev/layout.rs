//! The directory layout of a local cluster: `DIR/NAME` for a server's data, `DIR/run/NAME.pid`, `DIR/log/NAME.log`,
//! `DIR/config/NAME.toml`, `DIR/pki`, `DIR/recovery`, `DIR/s3.env` and `DIR/cluster.toml`. Other modules get these
//! paths from here.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::fs::{FlockOperation, flock};

use crate::error::{ControlError, FileContext};
use crate::system::directories::{exists, is_unused};

/// How long a command waits for another command on the same cluster to finish.
const LOCK_TIMEOUT: Duration = Duration::from_secs(120);

/// The directory of a local cluster.
#[derive(Clone, Debug)]
pub(crate) struct Layout {
    dir: PathBuf,
}

/// The lock that a command holds while it changes the cluster. It is released on drop or when the process exits.
pub(crate) struct LayoutLock {
    _file: File,
}

impl Layout {
    /// Opens the directory of an existing cluster.
    pub(crate) fn open(dir: &Path) -> Result<Self, ControlError> {
        let missing = || ControlError::NoCluster { path: dir.to_owned() };
        let layout = match fs::canonicalize(dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(missing()),
            found => Self { dir: found.doing("find", dir)? },
        };
        if exists(&layout.cluster_file())? { Ok(layout) } else { Err(missing()) }
    }

    /// Opens the directory of a cluster, and creates it if necessary. Rejects a directory with unrelated files.
    pub(crate) fn create(dir: &Path) -> Result<Self, ControlError> {
        fs::create_dir_all(dir).doing("create", dir)?;
        let layout = Self { dir: fs::canonicalize(dir).doing("find", dir)? };
        // Another command may be creating the cluster. It writes the settings before any file that counts as unrelated.
        if !exists(&layout.cluster_file())? && layout.has_unrelated_files()? && !exists(&layout.cluster_file())? {
            return Err(ControlError::NotEmpty { path: layout.dir });
        }
        for directory in [layout.dir.join("run"), layout.dir.join("log"), layout.dir.join("config")] {
            fs::create_dir_all(&directory).doing("create", directory)?;
        }
        Ok(layout)
    }

    /// Empty data directories for servers are allowed, because disks may be mounted on them.
    fn has_unrelated_files(&self) -> Result<bool, ControlError> {
        for entry in fs::read_dir(&self.dir).doing("list", &self.dir)? {
            let entry = entry.doing("list", &self.dir)?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let known = matches!(&*name, "run" | "log" | "config" | "pki" | "lost+found" | "cluster.toml.tmp");
            let server = ["meta", "chunk"].iter().any(|kind| name.starts_with(kind))
                && entry.path().is_dir()
                && is_unused(&entry.path())?;
            if !(known || server) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the absolute path of the directory.
    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the path of the cluster's settings file.
    pub(crate) fn cluster_file(&self) -> PathBuf {
        self.dir.join("cluster.toml")
    }

    /// Returns the path of the shell script that sets the environment for S3 clients.
    pub(crate) fn s3_environment(&self) -> PathBuf {
        self.dir.join("s3.env")
    }

    /// Returns the directory that contains the CA, the certificates and the keys.
    pub(crate) fn pki(&self) -> PathBuf {
        self.dir.join("pki")
    }

    /// Returns the directory in which the clients of the cluster in `dir` save changes that they cannot store.
    pub(crate) fn recovery_in(dir: &Path) -> PathBuf {
        dir.join("recovery")
    }

    /// Returns the data directory of a server.
    pub(crate) fn data(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// Returns the file whose presence shows that a server's data directory is formatted.
    pub(crate) fn server_identity(&self, name: &str) -> PathBuf {
        self.data(name).join("identity.toml")
    }

    /// Returns the path of a process's PID file.
    pub(crate) fn pid_file(&self, name: &str) -> PathBuf {
        self.dir.join("run").join(format!("{name}.pid"))
    }

    /// Returns the path of the log that receives a process's standard output and standard error.
    pub(crate) fn log(&self, name: &str) -> PathBuf {
        self.dir.join("log").join(format!("{name}.log"))
    }

    /// Returns the path of a process's configuration file.
    pub(crate) fn config(&self, name: &str) -> PathBuf {
        self.dir.join("config").join(format!("{name}.toml"))
    }

    /// Returns the directory of the local cluster in which `config` would be the configuration file of `name`.
    pub(crate) fn dir_of_config<'a>(config: &'a Path, name: &str) -> Option<&'a Path> {
        config
            .ancestors()
            .nth(2)
            .filter(|dir| dir.is_absolute() && Self { dir: dir.to_path_buf() }.config(name) == config)
    }

    /// Returns the path of the metadata group's initial member list.
    pub(crate) fn members(&self) -> PathBuf {
        self.dir.join("config").join("members.toml")
    }

    /// Returns the path of an empty member list, which is used for a metadata server that joins later.
    pub(crate) fn no_members(&self) -> PathBuf {
        self.dir.join("config").join("no-members.toml")
    }

    /// Locks the cluster against other commands.
    pub(crate) fn lock(&self) -> Result<LayoutLock, ControlError> {
        let path = self.dir.join("run").join("lock");
        let file = File::options().create(true).truncate(false).write(true).open(&path).doing("open", &path)?;
        let start = Instant::now();
        loop {
            match flock(&file, FlockOperation::NonBlockingLockExclusive) {
                Ok(()) => return Ok(LayoutLock { _file: file }),
                Err(rustix::io::Errno::WOULDBLOCK) if start.elapsed() < LOCK_TIMEOUT => {
                    std::thread::sleep(Duration::from_millis(100));
                }
                Err(rustix::io::Errno::WOULDBLOCK) => {
                    return Err(ControlError::Locked { path: self.dir.clone(), waited: LOCK_TIMEOUT });
                }
                Err(other) => return Err(io::Error::from(other)).doing("lock", path),
            }
        }
    }
}
