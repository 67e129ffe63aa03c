//! Lets whoever unmounts wait until the mount has stored everything: the kernel does not. For as long as a mount's process
//! lives it holds a lock on a small file, and before it ends it writes there what became of the data. Without such a
//! file (no folder to make it in) everything works, and nobody waits.

use std::fs::{DirBuilder, File, Metadata, remove_file, symlink_metadata};
use std::io::{self, Write};
use std::os::fd::IntoRawFd;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use rustix::fs::{FlockOperation, fcntl_lock, flock};
use rustix::process::{Flock, FlockType, fcntl_getlk, geteuid};

/// What is written when the process sees that it is unmounted.
const ENDS: &str = "ends\n";
/// What follows when everything was stored.
const STORED: &str = "stored";
/// Pause between looks whether a process has ended.
const LOOK: Duration = Duration::from_millis(10);
/// A process that has not seen an unmount by then serves another place: a bind mount, or another mount namespace.
const SEEN: Duration = Duration::from_secs(2);

/// Where a user's files are; 0 is root.
fn folder(user: u32) -> PathBuf {
    match user {
        0 => PathBuf::from("/run/cairn"),
        user => PathBuf::from(format!("/run/user/{user}/cairn")),
    }
}

/// The file of the mount with this device number.
fn path(user: u32, device: &str) -> PathBuf {
    folder(user).join(format!("mount-{device}"))
}

/// Held by a process that serves a mount.
#[derive(Debug)]
pub struct Lifetime {
    file: File,
    path: PathBuf,
}

impl Lifetime {
    /// To be called when it is mounted.
    pub fn begin(device: &str) -> io::Result<Self> {
        let user = geteuid().as_raw();
        match DirBuilder::new().mode(0o755).create(folder(user)) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
        let path = path(user, device);
        // Of a process that was killed, or is about to end: the number is free as soon as it is unmounted.
        match remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let file = File::options().create_new(true).write(true).mode(0o644).open(&path)?;
        flock(&file, FlockOperation::NonBlockingLockExclusive)?;
        // This kind of lock tells others the ID of the process.
        fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive)?;
        Ok(Self { file, path })
    }

    /// It is unmounted everywhere, and the process begins to end.
    pub fn ends(&mut self) {
        self.say(ENDS);
    }

    fn say(&mut self, text: &str) {
        if let Err(error) = self.file.write_all(text.as_bytes()) {
            tracing::debug!(%error, "whoever unmounts does not hear how it ends");
        }
    }

    /// The process is about to end. `lost`: what could not be stored, if anything.
    pub fn end(mut self, lost: Option<&str>) {
        self.say(lost.unwrap_or(STORED));
        // Who waits has it open. The path may be another mount's by now.
        let is_own = |metadata: Metadata| self.file.metadata().is_ok_and(|own| own.ino() == metadata.ino());
        if symlink_metadata(&self.path).is_ok_and(is_own) {
            // If it stays, the next mount with this number removes it.
            let _ = remove_file(&self.path);
        }
        // The end of the process lets go of the lock.
        let _locked = self.file.into_raw_fd();
    }
}

/// A process that serves a mount, seen from outside.
#[derive(Debug)]
pub(crate) struct Server(File);

/// How it has ended.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Ended {
    /// Everything is stored.
    Stored,
    /// Something is not, or it did not say.
    Lost(String),
    /// It still stores.
    Stores,
    /// It serves another place.
    Serves,
}

impl Server {
    /// That of a user's mount, if it lives and can be waited for. To be called before the unmount.
    pub(crate) fn find(user: u32, device: &str) -> Option<Self> {
        // The folder is the user's: what lies there may be anything.
        let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
        let file = File::options().read(true).custom_flags(flags).open(path(user, device)).ok()?;
        let this = file.metadata().is_ok_and(|metadata| metadata.is_file()).then_some(Self(file))?;
        this.lives().then_some(this)
    }

    /// Returns the command line of the process, which is empty while it exits. Clients of release 0.2.0 and those in
    /// another process namespace cannot be identified.
    pub(crate) fn command_line(&self) -> Option<Vec<String>> {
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

    /// Waits at most `bound` for its end.
    pub(crate) fn wait(&self, bound: Duration) -> Ended {
        let begun = Instant::now();
        while self.lives() {
            if begun.elapsed() >= SEEN && self.said().is_empty() {
                return Ended::Serves;
            }
            if begun.elapsed() >= bound {
                return Ended::Stores;
            }
            std::thread::sleep(LOOK);
        }
        match self.said().trim_start_matches(ENDS) {
            STORED => Ended::Stored,
            "" => Ended::Lost("its process was gone before it had stored everything".to_owned()),
            lost => Ended::Lost(lost.to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A process that holds the lock, and one that waits for it.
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
        assert_eq!(server.wait(LOOK), Ended::Stores);
        lifetime.say("3 bytes are lost");
        drop(lifetime);
        assert_eq!(server.wait(LOOK), Ended::Lost("3 bytes are lost".to_owned()));

        let folder = tempfile::tempdir().unwrap();
        let (lifetime, server) = pair(&folder);
        drop(lifetime);
        assert!(matches!(server.wait(LOOK), Ended::Lost(why) if why.contains("was gone")));
    }

    #[test]
    fn a_process_that_serves_another_place_is_not_waited_for() {
        let folder = tempfile::tempdir().unwrap();
        let (_lifetime, server) = pair(&folder);
        assert_eq!(server.wait(Duration::from_secs(60)), Ended::Serves);
    }
}
