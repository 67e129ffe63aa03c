//! The descriptors that keep a mount alive while it has no client. The kernel keeps a FUSE connection for as long as
//! any process has its descriptor open, and the calls of applications wait until a new client reads their requests.
//! See `docs/design/handover.md`.

use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::process::Command;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{FileType, fstat};

use crate::descriptor_passing::{receive_now, send_now};

/// How long a holder keeps the descriptors of a mount that has no client. The holder must then close them, so that
/// applications get an error instead of waiting forever.
pub const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns false if the file system of a FUSE device has been unmounted everywhere, or its connection has been aborted.
pub fn is_connected(device: BorrowedFd<'_>) -> bool {
    let mut polled = [PollFd::new(&device, PollFlags::empty())];
    poll(&mut polled, Some(&Timespec::default())).is_err() || !polled[0].revents().contains(PollFlags::ERR)
}

/// The descriptors of a mount: first the FUSE connection, and then the memory files in which the client keeps what a
/// successor must know. A holder does not interpret the files, so it also works with later versions of the client.
#[derive(Debug)]
pub struct HeldMount(Vec<OwnedFd>);

impl HeldMount {
    /// Takes descriptors in the order of [`Self::descriptors`].
    pub fn from_descriptors(descriptors: Vec<OwnedFd>) -> io::Result<Self> {
        let is_device = |first: &OwnedFd| {
            fstat(first).is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::CharacterDevice)
        };
        if descriptors.len() < 2 || !is_device(&descriptors[0]) {
            return Err(io::Error::new(ErrorKind::InvalidData, "the descriptors do not belong to a Cairn mount"));
        }
        Ok(Self(descriptors))
    }

    /// Returns all descriptors.
    pub fn descriptors(&self) -> Vec<BorrowedFd<'_>> {
        self.0.iter().map(AsFd::as_fd).collect()
    }

    /// Returns all descriptors, and gives up their ownership.
    pub fn into_descriptors(self) -> Vec<OwnedFd> {
        self.0
    }

    /// Duplicates the descriptors.
    pub fn try_clone(&self) -> io::Result<Self> {
        self.0.iter().map(OwnedFd::try_clone).collect::<io::Result<_>>().map(Self)
    }

    /// Returns whether the FUSE device [`is_connected`].
    pub fn is_connected(&self) -> bool {
        is_connected(self.0[0].as_fd())
    }

    /// Gives copies of the descriptors to a `cairn-mount --take-over` that is about to start. They are queued in a
    /// socket that becomes its standard input. Drop the command after the start, because it keeps that socket open.
    pub fn pass_to(&self, command: &mut Command) -> io::Result<()> {
        let (ours, theirs) = UnixStream::pair()?;
        send_now(ours.as_fd(), &[0], &self.descriptors())?;
        command.stdin(OwnedFd::from(theirs));
        Ok(())
    }

    /// Returns the descriptors that the parent process has passed with [`Self::pass_to`], if it has done so.
    pub fn passed() -> io::Result<Option<Self>> {
        match receive_now(io::stdin().as_fd(), &mut [0]) {
            Ok((_, descriptors)) if descriptors.is_empty() => Ok(None),
            Ok((_, descriptors)) => Self::from_descriptors(descriptors).map(Some),
            Err(error) if matches!(error.raw_os_error(), Some(libc::ENOTSOCK | libc::EAGAIN)) => Ok(None),
            Err(error) => Err(error),
        }
    }
}
