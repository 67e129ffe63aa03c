//! Writes the aligned middle of a large write with direct I/O, which costs far less CPU time than the page cache.
//!
//! Direct I/O is only an optimization, so nothing here fails. The caller writes whatever is left through the page
//! cache, and that write or its sync reports the error. The two paths report errors differently. For example, a full
//! thin volume fails a direct write with ENOSPC, as if the file system were full, although the device has failed.
//!
//! Durability: a direct write is not durable either until the file is synced.

use std::fs::File;
use std::io::{self, ErrorKind, IoSlice};
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use cairn_runtime::backing_device::BackingDevice;
use cairn_runtime::mount_table;
use parking_lot::Mutex;
use rustix::fs::{AtFlags, FsWord, IFlags, OFlags, StatxAttributes, StatxFlags};
use rustix::mm::Advice;

/// Direct writes begin and end at multiples of this many bytes. It is a multiple of the usual sizes of sectors, file
/// system blocks and pages, so none of them is written both directly and through the page cache.
const UNIT_BYTES: usize = 64 << 10;
/// The alignment of the buffer. The kernel pins a huge page and passes it to the device as one piece.
const HUGE_PAGE_BYTES: usize = 2 << 20;
/// The size of a disk's buffer. The largest record fits, and so needs only one system call.
const BUFFER_BYTES: usize = 3 * HUGE_PAGE_BYTES;
/// The type number of tmpfs (`linux/magic.h`).
pub(super) const TMPFS: FsWord = 0x0102_1994;

/// Makes the direct writes of one disk.
#[derive(Debug)]
pub(super) struct DirectWriter {
    directory: PathBuf,
    /// Only the disk's committer takes this lock.
    mode: Mutex<Mode>,
}

#[derive(Debug)]
enum Mode {
    /// The disk has had no large write yet.
    Unknown,
    Direct(Buffer),
    PageCache,
}

impl DirectWriter {
    /// Creates the writer for a directory of segments. The first write allocates the buffer.
    pub(super) fn new(directory: &Path) -> Self {
        Self { directory: directory.to_path_buf(), mode: Mutex::new(Mode::Unknown) }
    }

    /// Writes the aligned middle of `pieces`, which belong at `offset`. Returns the range of their bytes that was
    /// written, which may be empty. The caller must write all other bytes afterwards, and not before. A dirty page
    /// could be part of a large folio that reaches into the middle, and the kernel would have to write it back first.
    pub(super) fn write_middle(&self, file: &File, offset: u64, pieces: &[IoSlice<'_>]) -> Range<usize> {
        // Readers share `file`, so its flags must stay. A descriptor that is opened for each write costs microseconds,
        // and cannot keep the space of a removed segment in use.
        let open = || {
            let path = format!("/proc/self/fd/{}", file.as_raw_fd());
            let direct = File::options().write(true).custom_flags(OFlags::DIRECT.bits() as i32).open(path)?;
            Ok(move |bytes: &[u8], at: u64| direct.write_at(bytes, at))
        };
        self.write_with(|| check_support(&self.directory, file), open, offset, pieces)
    }

    /// Implements [`Self::write_middle`] on the given system calls.
    fn write_with<W: FnMut(&[u8], u64) -> io::Result<usize>>(
        &self,
        check: impl FnOnce() -> io::Result<()>,
        open: impl FnOnce() -> io::Result<W>,
        offset: u64,
        pieces: &[IoSlice<'_>],
    ) -> Range<usize> {
        let middle = middle(offset, pieces.iter().map(|piece| piece.len()).sum());
        if middle.is_empty() {
            return 0..0;
        }
        let mut mode = self.mode.lock();
        let mut done = middle.start;
        let attempt = || -> io::Result<()> {
            if matches!(*mode, Mode::Unknown) {
                check()?;
                *mode = Mode::Direct(Buffer::new());
            }
            let Mode::Direct(buffer) = &mut *mode else { return Ok(()) };
            let mut write = open()?;
            while done < middle.end {
                let bytes = buffer.fill(part(pieces, done..middle.end.min(done + BUFFER_BYTES)));
                let written = write(bytes, offset + done as u64)?;
                done += written - written % UNIT_BYTES;
                if written < bytes.len() {
                    break;
                }
            }
            Ok(())
        };
        let directory = self.directory.display();
        match attempt() {
            Ok(()) => {}
            Err(reason) if is_refusal(&reason) => {
                tracing::info!(%directory, %reason, "this disk uses the page cache instead of direct I/O");
                *mode = Mode::PageCache;
            }
            Err(error) => tracing::warn!(%directory, %error, "a direct write failed; trying the page cache"),
        }
        middle.start..done
    }
}

/// Returns the parts of `pieces` that hold a range of their concatenated bytes.
pub(super) fn part<'a>(pieces: &'a [IoSlice<'_>], range: Range<usize>) -> Vec<IoSlice<'a>> {
    let (mut parts, mut at) = (Vec::new(), 0);
    for piece in pieces {
        let [start, end] = [range.start, range.end].map(|limit| limit.saturating_sub(at).min(piece.len()));
        if start < end {
            parts.push(IoSlice::new(&piece[start..end]));
        }
        at += piece.len();
    }
    parts
}

/// Returns the range of a write's bytes that covers whole units of the file.
fn middle(offset: u64, length: usize) -> Range<usize> {
    let head = (offset.next_multiple_of(UNIT_BYTES as u64) - offset) as usize;
    head..head + length.saturating_sub(head) / UNIT_BYTES * UNIT_BYTES
}

/// Returns whether an error means that direct I/O will never work on this disk. `NotFound` means that `/proc` is not
/// mounted.
fn is_refusal(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported | ErrorKind::NotFound)
}

/// Fails with `Unsupported` where `O_DIRECT` is accepted but useless or harmful. Many file systems then silently use
/// the page cache, so the buffer would only add a copy.
fn check_support(directory: &Path, file: &File) -> io::Result<()> {
    let refuse = |reason: &str| Err(io::Error::new(ErrorKind::Unsupported, reason));
    let file_system = rustix::fs::fstatfs(file)?;
    if file_system.f_type == TMPFS {
        return refuse("the file system is in memory");
    }
    if !UNIT_BYTES.is_multiple_of(file_system.f_bsize as usize) {
        return refuse("the blocks of the file system are too large");
    }
    if is_compressed(directory, file)? {
        return refuse("the file system would not compress direct writes");
    }
    // If the kernel reports nothing, the first write decides.
    let Ok(stat) = rustix::fs::statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN) else { return Ok(()) };
    let is_supported = if stat.stx_mask & StatxFlags::DIOALIGN.bits() == 0 {
        !stat.stx_attributes.contains(StatxAttributes::ENCRYPTED)
    } else {
        // An alignment of 0, of which the unit is no multiple, means that the file does not support direct I/O.
        [stat.stx_dio_mem_align, stat.stx_dio_offset_align]
            .iter()
            .all(|bytes| UNIT_BYTES.is_multiple_of(*bytes as usize))
    };
    if is_supported { Ok(()) } else { refuse("the file system does not support it for these files") }
}

/// Returns whether compression is requested, by an attribute of the file or by a mount option.
fn is_compressed(directory: &Path, file: &File) -> io::Result<bool> {
    if rustix::fs::ioctl_getflags(file).is_ok_and(|flags| flags.contains(IFlags::COMPRESSED)) {
        return Ok(true);
    }
    let device = BackingDevice::of(directory)?.number();
    let mount = mount_table::all()?.into_iter().find(|mount| mount.device_number() == Some(device));
    Ok(mount.is_some_and(|mount| mount.shared_options.split(',').any(|option| option.starts_with("compress"))))
}

/// Memory that is aligned for direct I/O. It does not change during a write, which file systems with checksums require.
struct Buffer {
    memory: Vec<u8>,
    start: usize,
}

impl Buffer {
    fn new() -> Self {
        let mut memory = vec![0_u8; BUFFER_BYTES + HUGE_PAGE_BYTES];
        let address = memory.as_ptr().addr();
        let start = address.next_multiple_of(HUGE_PAGE_BYTES) - address;
        // Without huge pages, writes are a little slower but still correct.
        // SAFETY: the range lies within `memory`, and this advice does not change its contents.
        let _ =
            unsafe { rustix::mm::madvise(memory[start..].as_mut_ptr().cast(), BUFFER_BYTES, Advice::LinuxHugepage) };
        Self { memory, start }
    }

    /// Copies at most [`BUFFER_BYTES`] into the buffer, and returns the copy.
    fn fill(&mut self, pieces: Vec<IoSlice<'_>>) -> &[u8] {
        let mut end = self.start;
        for piece in pieces {
            self.memory[end..end + piece.len()].copy_from_slice(&piece);
            end += piece.len();
        }
        &self.memory[self.start..end]
    }
}

impl std::fmt::Debug for Buffer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Buffer").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::limits::MAX_BLOCK_BYTES;
    use rustix::io::Errno;

    use super::*;
    use crate::block_store::record::{RECORD_ALIGN, record_bytes};

    const UNIT: usize = UNIT_BYTES;

    fn writer() -> DirectWriter {
        DirectWriter::new(Path::new("segments"))
    }

    /// Writes `length` bytes at offset 64 to a device that responds to each call as `respond` says. Checks the
    /// alignment and the bytes of each call. Returns the written range, and the address and length of each call.
    fn write(
        writer: &DirectWriter,
        length: usize,
        mut respond: impl FnMut(usize, usize) -> io::Result<usize>,
    ) -> (Range<usize>, Vec<(usize, usize)>) {
        let mut data = vec![0; length];
        blake3::Hasher::new().finalize_xof().fill(&mut data);
        let pieces: Vec<IoSlice<'_>> = data.chunks(100_003).map(IoSlice::new).collect();
        let mut calls = Vec::new();
        let device = |bytes: &[u8], at: u64| {
            let (address, at) = (bytes.as_ptr().addr(), at as usize);
            assert!([address, at, bytes.len()].iter().all(|number| number.is_multiple_of(UNIT)));
            assert!(*bytes == data[at - 64..][..bytes.len()], "wrong bytes at {at}");
            calls.push((address, bytes.len()));
            respond(calls.len(), bytes.len())
        };
        let range = writer.write_with(|| Ok(()), || Ok(device), 64, &pieces);
        (range, calls)
    }

    /// The length of the head of a write at offset 64.
    const HEAD: usize = UNIT - 64;

    #[test]
    fn the_middle_is_exactly_the_whole_units_for_every_head_and_tail() {
        for start in (0..=UNIT).step_by(RECORD_ALIGN as usize) {
            for end in (start..=3 * UNIT).step_by(RECORD_ALIGN as usize) {
                let found = middle(start as u64, end - start);
                let whole = (0..3).filter(|unit| start <= unit * UNIT && (unit + 1) * UNIT <= end).count();
                assert_eq!(found.len(), whole * UNIT, "{start}..{end}");
                assert!((start + found.start).is_multiple_of(UNIT) && found.start < UNIT, "{start}..{end}");
            }
        }
    }

    #[test]
    fn a_part_holds_exactly_its_range() {
        let pieces = [&b""[..], b"abc", b"", b"d", b"efgh", b""].map(IoSlice::new);
        for start in 0..=8 {
            for end in start..=10 {
                let found: Vec<u8> = part(&pieces, start..end).iter().flat_map(|piece| piece.to_vec()).collect();
                assert_eq!(found, b"abcdefgh"[start..end.min(8)]);
            }
        }
    }

    #[test]
    fn one_buffer_serves_writes_of_every_size() {
        let (writer, mut addresses) = (writer(), Vec::new());
        let largest = record_bytes(MAX_BLOCK_BYTES as u32, MAX_BLOCK_BYTES as u32) as usize;
        for (length, expected) in [
            (HEAD + UNIT - 1, vec![]),
            (HEAD + UNIT, vec![UNIT]),
            (HEAD + largest, vec![MAX_BLOCK_BYTES]),
            (HEAD + BUFFER_BYTES - 1, vec![BUFFER_BYTES - UNIT]),
            (HEAD + BUFFER_BYTES + UNIT - 1, vec![BUFFER_BYTES]),
            (HEAD + BUFFER_BYTES + UNIT, vec![BUFFER_BYTES, UNIT]),
            (HEAD + 2 * BUFFER_BYTES, vec![BUFFER_BYTES, BUFFER_BYTES]),
        ] {
            let (range, calls) = write(&writer, length, |_, bytes| Ok(bytes));
            assert_eq!(calls.iter().map(|(_, bytes)| *bytes).collect::<Vec<_>>(), expected);
            assert_eq!(range.len(), expected.iter().sum::<usize>());
            addresses.extend(calls.into_iter().map(|(address, _)| address));
        }
        addresses.dedup();
        assert_eq!(addresses.len(), 1);
    }

    #[test]
    fn a_short_write_ends_the_middle_at_a_whole_unit() {
        for (written, kept) in [(0, 0), (UNIT - 512, 0), (UNIT, UNIT), (2 * UNIT + 4096, 2 * UNIT)] {
            let respond = |call, bytes| Ok(if call == 2 { written } else { bytes });
            let (range, calls) = write(&writer(), HEAD + 2 * BUFFER_BYTES + UNIT, respond);
            assert_eq!((range, calls.len()), (HEAD..HEAD + BUFFER_BYTES + kept, 2));
        }
    }

    #[test]
    fn only_a_refusal_ends_direct_writes_permanently() {
        let errors = [Errno::INVAL, Errno::OPNOTSUPP, Errno::NOENT, Errno::NOSPC, Errno::IO, Errno::MFILE, Errno::INTR];
        for (index, error) in errors.into_iter().enumerate() {
            let [at_check, at_open, at_write] = [writer(), writer(), writer()];
            let (data, never) = (vec![0; UNIT], |_: &[u8], _: u64| -> io::Result<usize> { panic!("it is not open") });
            let pieces = [IoSlice::new(&data)];
            assert!(at_check.write_with(|| Err(error.into()), || Ok(never), 0, &pieces).is_empty());
            assert!(at_open.write_with(|| Ok(()), || Err(error.into()).map(|()| never), 0, &pieces).is_empty());
            let respond = |call, bytes| if call == 2 { Err(error.into()) } else { Ok(bytes) };
            assert_eq!(write(&at_write, HEAD + BUFFER_BYTES + UNIT, respond).0, HEAD..HEAD + BUFFER_BYTES);
            for writer in [at_check, at_open, at_write] {
                let (range, _) = write(&writer, HEAD + UNIT, |_, bytes| Ok(bytes));
                assert_eq!(range.len(), if index < 3 { 0 } else { UNIT }, "after {error}");
            }
        }
    }
}
