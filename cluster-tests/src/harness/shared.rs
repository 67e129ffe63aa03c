//! The servers that the tests of one run share. The first test starts them, and they stop when no test uses them.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use cairn_runtime::config::{self, NodeConfig};

use super::addresses::{free_address, own_loopback};
use super::files::sync;
use super::programs::program;

/// Holds a shared lock on the servers' directory `$1` as its standard output, until the test closes its standard input
/// or dies. It then removes the test's mounts and directory `$2`. Only the last holder can make the lock exclusive, and
/// that one removes the servers.
const CLEANER: &str = r#"read -r line
for point in "$2"/mount*; do umount -cil "$point" 2>/dev/null; done
rm -rf --one-file-system "$2"
flock -xn 1 || exit 0
"$0" dev down --data "$1/data" >/dev/null && rm -rf --one-file-system "$1""#;

/// One test's use of the shared servers.
pub(super) struct Share {
    /// The directory of the servers, which has the same layout as that of any test cluster.
    pub(super) servers: PathBuf,
    cleaner: Child,
}

impl Share {
    /// Keeps the servers from being removed until this value is dropped. `own` is the test's local directory.
    pub(super) fn new(own: &Path) -> Self {
        let run = std::env::var("NEXTEST_RUN_ID").unwrap_or_else(|_| std::process::id().to_string());
        let servers = own.with_file_name(format!("cairn-shared-{run}"));
        // While this test waits for the lock, the previous holder may remove the directory.
        let lock = loop {
            fs::create_dir_all(&servers).expect("the directory of the shared servers");
            let Ok(lock) = File::open(&servers) else { continue };
            lock.lock_shared().expect("flock");
            if lock.metadata().expect("fstat").nlink() > 0 {
                break lock;
            }
        };
        let mut cleaner = Command::new("sh");
        cleaner.args(["-c", CLEANER]).arg(program("cairnctl")).arg(&servers).arg(own);
        // It must outlive a signal to the test's process group.
        let cleaner = cleaner.stdin(Stdio::piped()).stdout(lock).process_group(0).spawn().expect("sh starts");
        Self { servers, cleaner }
    }

    /// Returns the command for a client with the configuration file `config`, and writes that file. The root of the
    /// client's mount is a directory that is named like the directory of the mount point.
    pub(super) fn client(&self, config: &Path, point: &Path) -> Command {
        let own = point.parent().expect("the test's directory");
        let (name, root) = (own.file_name().expect("a name"), self.servers.join("mount1"));
        if fs::create_dir(root.join(name)).is_ok() {
            sync(&root);
        }
        let first = config::load(&self.servers.join("data/config/mount1.toml")).expect("configuration");
        let (metrics, recovery_dir) = (Some(free_address(own_loopback())), Some(own.join("data/recovery")));
        fs::write(config, NodeConfig { metrics, recovery_dir, ..first }.to_toml().expect("TOML")).expect("write");
        // As under `cairnctl dev`, the client has its own session, and with it its own share of the processors.
        let mut command = Command::new("setsid");
        command.arg(program("cairn-mount")).arg("--config").arg(config).arg("--folder").arg(Path::new("/").join(name));
        command.arg(point).stdin(Stdio::null());
        command
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        // Waiting closes the cleaner's standard input.
        let status = self.cleaner.wait().expect("a child process");
        assert!(status.success() || std::thread::panicking(), "the shared servers were not removed");
    }
}
