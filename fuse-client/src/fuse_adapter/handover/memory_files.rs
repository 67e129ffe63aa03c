//! The memory files that outlive a client together with the FUSE connection, and their contents.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt;

use cairn_proto::codec;
use cairn_proto::protocol::PROTOCOL;
use cairn_runtime::held_mount::HeldMount;
use rustix::fs::{FlockOperation, MemfdFlags, flock, memfd_create};
use serde::{Deserialize, Serialize};

use crate::fuse_adapter::FuseAdapter;
use crate::fuse_adapter::locking::lock_queue::WaitingLock;
use crate::fuse_adapter::mounting::abilities::Agreement;
use crate::fuse_adapter::overlayfs::overlays::UpperLayers;
use crate::fuse_adapter::xattrs::no_replace::NoReplaceThreads;

/// The running client and this program cannot serve the same mount.
#[derive(Debug, thiserror::Error)]
#[error(
    "the file system was mounted by a client of another protocol than this program (release {}, {PROTOCOL}), and a \
     mount is handed over only within one protocol; unmount the file system, and mount it again",
    env!("CARGO_PKG_VERSION")
)]
pub struct OtherProtocol;

/// Fails with [`OtherProtocol`] unless this program could take the mount over.
pub fn check_protocol(held: HeldMount) -> io::Result<()> {
    MemoryFiles::of(held)?.1.description().map(drop)
}

/// The facts about a mount that never change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Description {
    pub(super) agreement: Agreement,
    /// The device number, as `MAJOR:MINOR`.
    pub(super) device: Option<String>,
    /// The flag that chose the root of the mount, with its value.
    pub(super) root: String,
}

/// What a client records when it stops as planned.
#[derive(Debug)]
pub(super) struct Suspension {
    pub(super) waiting_locks: Vec<WaitingLock>,
    /// The record of the session.
    pub(super) session: Vec<u8>,
}

/// The memory files of one mount.
#[derive(Debug)]
pub(super) struct MemoryFiles {
    description: File,
    /// This file is empty while a client serves the mount, and after a crash.
    suspension: File,
    /// The threads whose renames must not replace their target, and whether the mount holds an upper layer.
    threads: File,
    /// The journal of the open handles.
    pub(super) journal: File,
}

impl MemoryFiles {
    /// Creates empty files.
    pub(super) fn create() -> io::Result<Self> {
        let create = |name: &str| memfd_create(name, MemfdFlags::CLOEXEC).map(File::from);
        Ok(Self {
            description: create("cairn-description")?,
            suspension: create("cairn-suspension")?,
            threads: create("cairn-threads")?,
            journal: create("cairn-journal")?,
        })
    }

    /// Splits the descriptors of a mount into the FUSE connection and the files.
    pub(super) fn of(held: HeldMount) -> io::Result<(OwnedFd, Self)> {
        let [device, description, suspension, threads, journal] =
            <[OwnedFd; 5]>::try_from(held.into_descriptors()).map_err(|_| other_protocol())?;
        let [description, suspension, threads, journal] = [description, suspension, threads, journal].map(File::from);
        Ok((device, Self { description, suspension, threads, journal }))
    }

    /// Returns copies of all descriptors of the mount.
    pub(super) fn held_with(&self, device: BorrowedFd<'_>) -> io::Result<HeldMount> {
        let files = [&self.description, &self.suspension, &self.threads, &self.journal].map(AsFd::as_fd);
        let copies = [device].into_iter().chain(files).map(|descriptor| descriptor.try_clone_to_owned());
        HeldMount::from_descriptors(copies.collect::<io::Result<_>>()?)
    }

    /// Makes an adapter use the records in the file of the threads.
    pub(super) fn attach_threads(&self, adapter: &mut FuseAdapter) -> io::Result<()> {
        adapter.no_replace = NoReplaceThreads::kept_in(self.threads.try_clone()?)?;
        adapter.upper_layers = UpperLayers::kept_in(self.threads.try_clone()?)?;
        Ok(())
    }

    /// Acquires the right to serve the mount, or returns `None` if another process has that right. The right is a lock
    /// on the returned file. The file is opened again, so that the descriptors of holders do not share the lock.
    pub(super) fn try_lock(&self) -> io::Result<Option<File>> {
        let file = File::open(format!("/proc/self/fd/{}", self.description.as_raw_fd()))?;
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(Some(file)),
            Err(rustix::io::Errno::WOULDBLOCK) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Writes the description after a line with the protocol, which determines the formats of all files. This happens
    /// once, before any other process gets the files.
    pub(super) fn describe(&self, description: &Description) -> io::Result<()> {
        let encoded = codec::encode(description).map_err(io::Error::other)?;
        self.description.write_all_at(&[format!("{PROTOCOL}\n").into_bytes(), encoded].concat(), 0)
    }

    /// Reads the description.
    pub(super) fn description(&self) -> io::Result<Description> {
        let bytes = read_all(&self.description)?;
        let encoded = bytes.strip_prefix(format!("{PROTOCOL}\n").as_bytes()).ok_or_else(other_protocol)?;
        codec::decode(encoded).map_err(io::Error::other)
    }

    /// Writes the parts of a suspension, each after its length.
    pub(super) fn suspend(&self, Suspension { waiting_locks, session }: &Suspension) -> io::Result<()> {
        let locks = codec::encode(waiting_locks).map_err(io::Error::other)?;
        let parts = [&locks[..], session].map(|part| [&(part.len() as u64).to_le_bytes(), part].concat());
        self.suspension.write_all_at(&parts.concat(), 0)
    }

    /// Reads the suspension. Returns `None` if there is none, or if the client died while it was writing it.
    pub(super) fn suspension(&self) -> io::Result<Option<Suspension>> {
        let bytes = read_all(&self.suspension)?;
        let parse = || {
            let (locks, rest) = split_part(&bytes)?;
            let (session, _) = split_part(rest)?;
            Some(Suspension { waiting_locks: codec::decode(locks).ok()?, session: session.to_vec() })
        };
        Ok(parse())
    }

    /// Removes the suspension. A client must do this before it uses the session, which makes the record outdated.
    pub(super) fn clear_suspension(&self) -> io::Result<()> {
        self.suspension.set_len(0)
    }
}

fn split_part(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    rest.split_at_checked(usize::try_from(u64::from_le_bytes(*length)).ok()?)
}

/// Reads a file without using its position, which other processes share.
fn read_all(file: &File) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; usize::try_from(file.metadata()?.len()).map_err(io::Error::other)?];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(bytes)
}

fn other_protocol() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, OtherProtocol)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_a_complete_suspension_counts() {
        let files = MemoryFiles::create().unwrap();
        files.suspend(&Suspension { waiting_locks: Vec::new(), session: b"record".to_vec() }).unwrap();
        assert_eq!(files.suspension().unwrap().unwrap().session, b"record");
        for length in (0..files.suspension.metadata().unwrap().len()).rev() {
            files.suspension.set_len(length).unwrap();
            assert!(files.suspension().unwrap().is_none(), "{length} bytes");
        }
    }

    #[test]
    fn another_protocol_is_refused() {
        let files = MemoryFiles::create().unwrap();
        let description = Description { agreement: Agreement::default(), device: None, root: "--folder /".to_owned() };
        files.describe(&description).unwrap();
        assert_eq!(files.description().unwrap(), description);
        // Releases up to 0.6.0 write the first of these lines.
        for line in ["cairn-mount/1\n".to_owned(), format!("{PROTOCOL}0\n")] {
            files.description.write_all_at(line.as_bytes(), 0).unwrap();
            assert!(files.description().unwrap_err().downcast::<OtherProtocol>().is_ok(), "{line}");
        }
    }

    #[test]
    fn one_process_at_a_time_may_serve() {
        let files = MemoryFiles::create().unwrap();
        let lock = files.try_lock().unwrap().unwrap();
        assert!(files.try_lock().unwrap().is_none());
        drop(lock);
        assert!(files.try_lock().unwrap().is_some());
    }

    proptest! {
        #[test]
        fn arbitrary_contents_cause_no_panic(length in 0..40_u64, rest in prop::collection::vec(0..4_u8, 0..80)) {
            let files = MemoryFiles::create().unwrap();
            files.suspension.write_all_at(&[&length.to_le_bytes()[..], &rest].concat(), 0).unwrap();
            prop_assert!(files.suspension().unwrap().is_none_or(|found| found.session.len() < rest.len()));
        }
    }
}
