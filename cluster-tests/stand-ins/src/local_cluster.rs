//! The cluster of `cairnctl dev` that the stand-ins join: its certificates, its processes and their metrics.

use std::fs;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use cairn_net::identity::{ClusterAuthority, Identity};
use cairn_proto::protocol::Role;
use cairn_runtime::config::{self, IdentityFiles};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// The unit of the times in `/proc/PID/stat`.
const TICK: Duration = Duration::from_millis(10);
/// The unit of the sizes in that file.
const PAGE_BYTES: u64 = 4096;

/// A running local cluster.
pub struct LocalCluster {
    data: PathBuf,
    cairnctl: PathBuf,
    authority: ClusterAuthority,
    pub(crate) metadata: Vec<SocketAddr>,
}

impl LocalCluster {
    /// Opens the cluster in the directory `data`. Fails if a metadata server is not on a loopback address.
    pub fn open(data: &Path, cairnctl: &Path) -> Result<Self> {
        let metadata = config::load(&data.join("config/admin.toml"))?.metadata;
        ensure!(
            metadata.iter().all(|address| address.ip().is_loopback()),
            "the stand-ins send only to loopback addresses; create the cluster without --address"
        );
        let authority = ClusterAuthority::load(&data.join("pki/ca.pem"), &data.join("pki/ca.key"))?;
        Ok(Self { data: data.to_owned(), cairnctl: cairnctl.to_owned(), authority, metadata })
    }

    /// Issues a certificate. Its files are not synced, and are removed once they have been loaded.
    pub(crate) fn issue(&self, role: Role, name: &str) -> Result<Identity> {
        let issued = self.authority.issue(role, name)?;
        let [certificate, key] = ["pem", "key"].map(|suffix| self.data.join(format!("pki/{name}.{suffix}")));
        fs::write(&certificate, issued.certificate_pem)?;
        fs::File::options()
            .create_new(true)
            .write(true)
            .mode(0o600)
            .open(&key)?
            .write_all(issued.key_pem.as_bytes())?;
        let files = IdentityFiles { ca: self.data.join("pki/ca.pem"), certificate, key };
        let identity = Identity::load(&files)?;
        [files.certificate, files.key].iter().try_for_each(fs::remove_file)?;
        Ok(identity)
    }

    /// Runs `cairnctl` on the cluster.
    pub async fn administer(&self, arguments: &[&str]) -> Result<()> {
        let mut command = tokio::process::Command::new(&self.cairnctl);
        let output = command.args(arguments).arg("--data").arg(&self.data).output().await?;
        // `status` reports the failed disks and the missing blocks of the stand-ins as problems.
        let is_done = output.status.success() || arguments[0] == "status" && !output.stdout.is_empty();
        ensure!(is_done, "cairnctl {arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }

    /// Returns the sum of a server's metric over all labels.
    pub async fn metric(&self, server: &str, name: &str) -> Result<f64> {
        let settings = config::load(&self.data.join(format!("config/{server}.toml")))?;
        let address = settings.metrics.filter(|at| at.ip().is_loopback()).context("no local address for metrics")?;
        let (mut stream, mut text) = (tokio::net::TcpStream::connect(address).await?, String::new());
        stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").await?;
        stream.read_to_string(&mut text).await?;
        let lines = text.lines().filter(|line| line.split([' ', '{']).next() == Some(name));
        Ok(lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum())
    }

    /// Returns the name of the metadata leader.
    pub async fn leader(&self) -> Result<String> {
        for _ in 0..100 {
            for name in (1..=self.metadata.len()).map(|number| format!("meta{number}")) {
                if self.metric(&name, "cairn_raft_leader").await.is_ok_and(|is_leader| is_leader > 0.0) {
                    return Ok(name);
                }
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        bail!("the metadata servers have no leader")
    }

    fn pid(&self, server: &str) -> Result<i32> {
        let text = fs::read_to_string(self.data.join(format!("run/{server}.pid")))?;
        Ok(text.split_whitespace().next().context("an empty pid file")?.parse()?)
    }

    /// Returns the CPU time that a server has used so far, and its resident memory in bytes.
    pub fn usage(&self, server: &str) -> Result<(Duration, u64)> {
        let text = fs::read_to_string(format!("/proc/{}/stat", self.pid(server)?))?;
        let fields = Vec::from_iter(text.rsplit_once(") ").context("an invalid stat file")?.1.split(' '));
        let number = |index: usize| fields.get(index).and_then(|it| it.parse::<u32>().ok()).context("a missing field");
        Ok((TICK * (number(11)? + number(12)?), u64::from(number(21)?) * PAGE_BYTES))
    }

    /// Returns the size of a metadata server's state on disk.
    pub fn state_bytes(&self, server: &str) -> Result<u64> {
        Ok(tree_bytes(&self.data.join(server).join("state"))?)
    }

    /// Ends a server with SIGKILL.
    pub fn kill(&self, server: &str) -> Result<()> {
        Ok(kill_process(Pid::from_raw(self.pid(server)?).context("an invalid pid")?, Signal::KILL)?)
    }
}

fn tree_bytes(directory: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        bytes += match fs::metadata(&path) {
            Ok(metadata) if metadata.is_dir() => tree_bytes(&path)?,
            // A compaction has just removed the file.
            Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
            metadata => metadata?.len(),
        };
    }
    Ok(bytes)
}
