//! Operations on an open file, as system calls that are the same on ext4 and on a mount.

use std::fs::File;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use rustix::fs::{FallocateFlags, OFlags, fallocate, fcntl_getfl, fcntl_setfl, fstat, ftruncate};
use rustix::io::{Errno, pread, pwrite, write};

use crate::calls::copy_fully;

pub(crate) const PUNCH: FallocateFlags = FallocateFlags::PUNCH_HOLE.union(FallocateFlags::KEEP_SIZE);

/// An operation. `pattern` selects the bytes that it writes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Operation {
    /// `pwrite`.
    Write { offset: u64, length: u64, pattern: u64 },
    /// `count` separate writes, each `stride` bytes after the previous one.
    Scatter { offset: u64, count: u64, length: u64, stride: u64, pattern: u64 },
    /// `write`, with O_APPEND set for this call only.
    Append { length: u64, pattern: u64 },
    /// `ftruncate`.
    Truncate { size: u64 },
    /// `fallocate`.
    Allocate { mode: FallocateFlags, offset: u64, length: u64 },
    /// `copy_file_range` within the file.
    Copy { from: u64, to: u64, length: u64 },
    /// `fsync`.
    Fsync,
    /// `fdatasync`.
    Fdatasync,
    /// `fstat`.
    Stat,
}

/// The comparable part of a successful result.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Done,
    Bytes(u64),
    Attributes { size: u64, mode: u32, has_name: bool },
}

impl Operation {
    pub(crate) fn apply(self, file: &File) -> Result<Outcome, Errno> {
        match self {
            Self::Write { offset, length, pattern } => {
                pwrite(file, &bytes(pattern, length), offset).map(|written| Outcome::Bytes(written as u64))
            }
            Self::Scatter { offset, count, length, stride, pattern } => {
                let mut written = 0;
                for (index, piece) in (0..).zip(bytes(pattern, count * length).chunks(length as usize)) {
                    written += pwrite(file, piece, offset + index * stride)? as u64;
                }
                Ok(Outcome::Bytes(written))
            }
            Self::Append { length, pattern } => {
                let flags = fcntl_getfl(file)?;
                fcntl_setfl(file, flags | OFlags::APPEND)?;
                let written = write(file, &bytes(pattern, length));
                fcntl_setfl(file, flags)?;
                written.map(|written| Outcome::Bytes(written as u64))
            }
            Self::Truncate { size } => ftruncate(file, size).map(|()| Outcome::Done),
            Self::Allocate { mode, offset, length } => fallocate(file, mode, offset, length).map(|()| Outcome::Done),
            Self::Copy { from, to, length } => copy((file, from), (file, to), length),
            Self::Fsync => rustix::fs::fsync(file).map(|()| Outcome::Done),
            Self::Fdatasync => rustix::fs::fdatasync(file).map(|()| Outcome::Done),
            Self::Stat => fstat(file).map(|stat| Outcome::Attributes {
                size: stat.st_size as u64,
                mode: stat.st_mode,
                has_name: stat.st_nlink > 0,
            }),
        }
    }
}

/// Copies as `cp` does: it asks for the size of the source first, and continues after a partial copy.
pub(crate) fn copy((source, from): (&File, u64), (target, to): (&File, u64), length: u64) -> Result<Outcome, Errno> {
    let length = length.min((fstat(source)?.st_size as u64).saturating_sub(from));
    copy_fully(source, from, target, to, length).map(Outcome::Bytes)
}

/// The result of a single `pread`, which is short only at the end of a regular file.
pub(crate) fn read(file: &File, offset: u64, length: u64) -> Result<Vec<u8>, Errno> {
    let mut buffer = vec![0; length as usize];
    let filled = pread(file, &mut buffer[..], offset)?;
    buffer.truncate(filled);
    Ok(buffer)
}

/// Bytes to write. None of them is zero, so data is never mistaken for a hole.
pub(crate) fn bytes(pattern: u64, length: u64) -> Vec<u8> {
    let mut bytes = vec![0; length as usize];
    StdRng::seed_from_u64(pattern).fill_bytes(&mut bytes);
    bytes.iter_mut().for_each(|byte| *byte |= 1);
    bytes
}
