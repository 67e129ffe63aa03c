//! Lets `umount` wait until the client has stored everything, because the kernel completes an unmount without waiting
//! for the client. The client holds a lock on a small status file for as long as it runs. Before exiting, the client
//! records in the status file whether all data was stored. If there is no directory in which to create the file, the
//! client still works, but `umount` does not wait.

use std::fs::{DirBuilder, File, Metadata, remove_file, symlink_metadata};
use std::io::{self, Write};
use std::os::fd::IntoRawFd;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use rustix::fs::{FlockOperation, fcntl_lock, flock};
use rustix::process::{Flock, FlockType, fcntl_getlk, geteuid};

/// The text that the client writes to the status file when it notices the unmount.
const ENDS: &str = "ends\n";
/// The text that the client appends to the status file if all changes were stored.
const STORED: &str = "stored";
/// The interval at which `umount` checks whether the client has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The time within which the client must notice the unmount. If it does not, `umount` assumes that the client still
/// serves another mount point, such as a bind mount or a mount in another namespace.
const SEEN: Duration = Duration::from_secs(2);

/// Returns the usual directory of a user's status files and sockets, and the one for a user without a login session.
fn directories(user: u32) -> [PathBuf; 2] {
    let usual = if user == 0 { "/run/cairn".to_owned() } else { format!("/run/user/{user}/cairn") };
    [usual.into(), format!("/tmp/cairn-{user}").into()]
}

/// Returns the path of the status file for the mount with this device number. Every user can create the second
/// directory, so it counts only if it is private.
pub fn path(user: u32, device: &str) -> PathBuf {
    let ([usual, second], name) = (directories(user), format!("mount-{device}"));
    let is_private = |found: Metadata| found.is_dir() && found.uid() == user && found.mode() & 0o077 == 0;
    let is_second = symlink_metadata(&second).is_ok_and(is_private)
        && !usual.join(&name).exists()
        && (second.join(&name).exists() || !usual.is_dir());
    if is_second { second } else { usual }.join(name)
}

/// The client's handle for its status file.
#[derive(Debug)]
pub struct Lifetime {
    file: File,
    path: PathBuf,
}

impl Lifetime {
    /// Creates and locks the status file. Must be called once the file system is mounted.
    pub fn begin(device: &str) -> io::Result<Self> {
        let user = geteuid().as_raw();
        let [usual, second] = directories(user);
        if DirBuilder::new().mode(0o755).create(&usual).is_err() && !usual.is_dir() {
            // If this fails too, the status file cannot be created.
            let _ = DirBuilder::new().mode(0o700).create(second);
        }
        let path = path(user, device);
        // The kernel can reuse a device number immediately after an unmount, so the status file of an earlier mount may
        // still exist under this name. Such a file belongs to a client that was killed or is about to exit, and can be
        // removed.
        match remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let file = File::options().create_new(true).write(true).mode(0o644).open(&path)?;
        flock(&file, FlockOperation::NonBlockingLockExclusive)?;
        // The client also takes an `fcntl` lock, because that kind of lock reveals the holder's process ID to other
        // processes.
        fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive)?;
        Ok(Self { file, path })
    }

    /// Records that the file system has been unmounted everywhere and that the client is shutting down.
    pub fn ends(&mut self) {
        self.say(ENDS);
    }

    fn say(&mut self, text: &str) {
        if let Err(error) = self.file.write_all(text.as_bytes()) {
            tracing::debug!(%error, "cannot report the shutdown status to the unmount helper");
        }
    }

    /// Records the outcome just before the client exits. `lost` describes what could not be stored, if anything.
    pub fn end(mut self, lost: Option<&str>) {
        self.say(lost.unwrap_or(STORED));
        // The status file can be removed, because any waiting process already has it open. The client first checks that
        // the path still refers to its own file, because another mount may have reused the path.
        let is_own = |metadata: Metadata| self.file.metadata().is_ok_and(|own| own.ino() == metadata.ino());
        if symlink_metadata(&self.path).is_ok_and(is_own) {
            // If the removal fails, the next mount with this device number removes the file.
            let _ = remove_file(&self.path);
        }
        // The lock is released when the process exits.
        let _locked = self.file.into_raw_fd();
    }
}

/// The client that serves a mount, as another process sees it.
#[derive(Debug)]
pub struct Server(File);

/// The outcome of waiting for a client to exit.
#[derive(Debug, PartialEq, Eq)]
pub enum Ended {
    /// The client has stored everything.
    Stored,
    /// The client has lost data, or has exited without recording an outcome.
    Lost(String),
    /// The client is still storing data.
    Stores,
    /// The client still serves another mount point.
    Serves,
}

impl Server {
    /// Finds the client of a user's mount, if it is running and has a status file. Must be called before the unmount.
    pub fn find(user: u32, device: &str) -> Option<Self> {
        // The user owns the directory and could have put a symbolic link or a FIFO at this path. The open therefore
        // does not follow links and does not block.
        let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
        let file = File::options().read(true).custom_flags(flags).open(path(user, device)).ok()?;
        let this = file.metadata().is_ok_and(|metadata| metadata.is_file()).then_some(Self(file))?;
        this.lives().then_some(this)
    }

    /// Finds the status file that a client has open, even if the file was removed.
    pub fn of_process(pid: u32) -> io::Result<Option<Self>> {
        for descriptor in std::fs::read_dir(format!("/proc/{pid}/fd"))? {
            let link = descriptor?.path();
            let target = match std::fs::read_link(&link) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                target => target?,
            };
            let Some(name) = target.file_name().and_then(|name| name.to_str()?.strip_prefix("mount-")) else {
                continue;
            };
            let device = name.trim_end_matches(" (deleted)");
            if device.strip_prefix("0:").is_some_and(|minor| minor.parse::<u32>().is_ok()) {
                return Ok(Some(Self(File::open(link)?)));
            }
        }
        Ok(None)
    }

    /// Returns the command line of the client process. The command line is empty while the process exits. Clients in
    /// another PID namespace cannot be identified.
    pub fn command_line(&self) -> Option<Vec<String>> {
        let pid = fcntl_getlk(&self.0, &Flock::from(FlockType::ReadLock)).ok()??.pid?;
        let line = std::fs::read(format!("/proc/{}/cmdline", pid.as_raw_nonzero())).ok()?;
        Some(String::from_utf8_lossy(&line).split_terminator('\0').map(str::to_owned).collect())
    }

    fn lives(&self) -> bool {
        flock(&self.0, FlockOperation::NonBlockingLockShared).is_err()
    }

    fn said(&self) -> String {
        let mut said = [0; 4096];
        let length = self.0.read_at(&mut said, 0).unwrap_or(0);
        String::from_utf8_lossy(&said[..length]).into_owned()
    }

    /// Waits at most `bound` for the client to exit.
    pub fn wait(&self, bound: Duration) -> Ended {
        let begun = Instant::now();
        while self.lives() {
            if begun.elapsed() >= SEEN && self.said().is_empty() {
                return Ended::Serves;
            }
            if begun.elapsed() >= bound {
                return Ended::Stores;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        match self.said().trim_start_matches(ENDS) {
            STORED => Ended::Stored,
            "" => Ended::Lost("the client exited before it had stored all changes".to_owned()),
            lost => Ended::Lost(lost.to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns two handles for one status file: the client's handle, which holds the lock, and the handle of a process
    /// that waits for the client.
    fn pair(folder: &tempfile::TempDir) -> (Lifetime, Server) {
        let path = folder.path().join("mount");
        let file = File::create(&path).unwrap();
        flock(&file, FlockOperation::NonBlockingLockExclusive).unwrap();
        let server = Server(File::open(&path).unwrap());
        assert!(server.lives());
        (Lifetime { file, path }, server)
    }

    #[test]
    fn whoever_waits_hears_how_it_has_ended() {
        let folder = tempfile::tempdir().unwrap();
        let (mut lifetime, server) = pair(&folder);
        lifetime.ends();
        assert_eq!(server.wait(POLL_INTERVAL), Ended::Stores);
        lifetime.say("3 bytes are lost");
        drop(lifetime);
        assert_eq!(server.wait(POLL_INTERVAL), Ended::Lost("3 bytes are lost".to_owned()));

        let folder = tempfile::tempdir().unwrap();
        let (lifetime, server) = pair(&folder);
        drop(lifetime);
        assert!(matches!(server.wait(POLL_INTERVAL), Ended::Lost(why) if why.contains("exited before")));
    }

    #[test]
    fn a_process_that_serves_another_place_is_not_waited_for() {
        let folder = tempfile::tempdir().unwrap();
        let (_lifetime, server) = pair(&folder);
        assert_eq!(server.wait(Duration::from_secs(60)), Ended::Serves);
    }
}
