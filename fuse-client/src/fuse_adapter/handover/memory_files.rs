//! The memory files that outlive a client together with the FUSE connection, and their contents.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt;

use cairn_client::filesystem::locks::owners::LockCall;
use cairn_proto::codec;
use cairn_runtime::held_mount::HeldMount;
use rustix::fs::{FlockOperation, MemfdFlags, flock, memfd_create};
use serde::{Deserialize, Serialize};

use crate::fuse_adapter::FuseAdapter;
use crate::fuse_adapter::locking::lock_queue::WaitingLock;
use crate::fuse_adapter::mounting::abilities::Agreement;
use crate::fuse_adapter::overlayfs::overlays::UpperLayers;
use crate::fuse_adapter::xattrs::no_replace::NoReplaceThreads;

/// The first bytes of the description. The number is the version of the formats of all files except the journal and the
/// session's record, which have their own versions.
const FORMAT: &[u8] = b"cairn-mount/1\n";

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
            <[OwnedFd; 5]>::try_from(held.into_descriptors()).map_err(|_| unknown_format())?;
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

    /// Writes the description. This happens once, before any other process gets the files.
    pub(super) fn describe(&self, description: &Description) -> io::Result<()> {
        let encoded = codec::encode(description).map_err(io::Error::other)?;
        self.description.write_all_at(&[FORMAT, &encoded].concat(), 0)
    }

    /// Reads the description.
    pub(super) fn description(&self) -> io::Result<Description> {
        let bytes = read_all(&self.description)?;
        bytes.strip_prefix(FORMAT).and_then(|rest| codec::decode(rest).ok()).ok_or_else(unknown_format)
    }

    /// Writes the parts of a suspension, each after its length. The third part names the system call of each waiting
    /// lock, if there are any. Release 0.4.0 neither writes nor reads it.
    pub(super) fn suspend(&self, Suspension { waiting_locks, session }: &Suspension) -> io::Result<()> {
        let calls = Vec::from_iter(waiting_locks.iter().map(|waiting| waiting.asked.call));
        let locks = codec::encode(waiting_locks).map_err(io::Error::other)?;
        let encoded_calls = codec::encode(&calls).map_err(io::Error::other)?;
        let parts = [&locks[..], session].into_iter().chain((!calls.is_empty()).then_some(&encoded_calls[..]));
        let parts = parts.map(|part| [&(part.len() as u64).to_le_bytes(), part].concat());
        self.suspension.write_all_at(&Vec::from_iter(parts).concat(), 0)
    }

    /// Reads the suspension. Returns `None` if there is none, or if the client died while it was writing it.
    pub(super) fn suspension(&self) -> io::Result<Option<Suspension>> {
        let bytes = read_all(&self.suspension)?;
        let parse = || {
            let (locks, rest) = split_part(&bytes)?;
            let (session, rest) = split_part(rest)?;
            let mut waiting_locks: Vec<WaitingLock> = codec::decode(locks).ok()?;
            let calls: Vec<LockCall> =
                if rest.is_empty() { Vec::new() } else { codec::decode(split_part(rest)?.0).ok()? };
            waiting_locks.iter_mut().zip(calls).for_each(|(waiting, call)| waiting.asked.call = call);
            Some(Suspension { waiting_locks, session: session.to_vec() })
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

fn unknown_format() -> io::Error {
    let reason = "this version cannot read the state of the mount; use a newer version, or unmount and mount again";
    io::Error::new(ErrorKind::InvalidData, reason)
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
    fn the_calls_of_waiting_locks_follow_the_format_of_0_4_0() {
        let files = MemoryFiles::create().unwrap();
        // One request, whose numbers are all 0 except for its own.
        let former = codec::encode(&vec![(7_u64, (0_u32, [0_u64; 5], 0_u32), true)]).unwrap();
        let mut waiting_locks: Vec<WaitingLock> = codec::decode(&former).unwrap();
        waiting_locks[0].asked.call = LockCall::Flock;
        files.suspend(&Suspension { waiting_locks, session: Vec::new() }).unwrap();
        assert_eq!(split_part(&read_all(&files.suspension).unwrap()).unwrap().0, former);
        let call = || files.suspension().unwrap().unwrap().waiting_locks[0].asked.call;
        assert_eq!(call(), LockCall::Flock);
        files.suspension.set_len(16 + former.len() as u64).unwrap();
        assert_eq!(call(), LockCall::Unknown);
    }

    #[test]
    fn another_format_is_refused() {
        let files = MemoryFiles::create().unwrap();
        let description = Description { agreement: Agreement::default(), device: None, root: "--folder /".to_owned() };
        files.describe(&description).unwrap();
        assert_eq!(files.description().unwrap(), description);
        files.description.write_all_at(b"cairn-mount/2", 0).unwrap();
        assert!(files.description().unwrap_err().to_string().contains("use a newer version"));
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
