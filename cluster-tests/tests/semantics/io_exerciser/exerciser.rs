//! A file that is exercised, and what must be in it.

use std::fs::File;
use std::io::{ErrorKind, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use cairn_cluster_tests::harness::{Seed, SharedMapping, open};
use cairn_cluster_tests::oracle::listing::read_fully;
use rand::rngs::StdRng;
use rand::{Rng, RngExt};
use rustix::fs::{Advice, FallocateFlags, fadvise, fallocate};

use super::operation::Operation;
use crate::calls::copy_fully;
use crate::history::History;

/// Sizes, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// Longest file.
    pub(crate) length: u64,
    /// Longest range of one operation.
    pub(crate) operation: u64,
}

/// One file on several mounts, and its bytes as they must be.
pub(crate) struct IoExerciser {
    rng: StdRng,
    limits: Limits,
    /// The file's path on each mount, and a descriptor that stays open there.
    sites: Vec<(PathBuf, File)>,
    expected: Vec<u8>,
    /// Leaders die meanwhile: reads may be cut at an older length (docs/guarantees.md).
    failovers: bool,
    /// Reads that were right when they were tried again.
    cut: u64,
    history: History,
}

fn span(range: &Range<u64>) -> Range<usize> {
    range.start as usize..range.end as usize
}

impl IoExerciser {
    /// Makes the file, empty, at the first of the paths; all of them lead to it.
    pub(crate) fn new(seed: Seed, usage: u64, limits: Limits, paths: Vec<PathBuf>, failovers: bool) -> Self {
        let history = History::new(seed, &paths[0].to_string_lossy());
        let sites = paths.into_iter().map(|path| (path.clone(), open(&path))).collect();
        Self { rng: seed.rng(usage), limits, sites, expected: Vec::new(), failovers, cut: 0, history }
    }

    /// One operation on one of the mounts.
    pub(crate) fn step(&mut self) {
        let site = self.rng.random_range(0..self.sites.len());
        let operation = Operation::random(&mut self.rng, self.limits, self.expected.len() as u64);
        self.history.record(site, format_args!("{operation:?}, {} bytes", self.expected.len()));
        self.carry_out(site, operation);
        if self.rng.random_bool(0.02) {
            self.compare_all();
        }
    }

    /// Reads all of it on every mount.
    pub(crate) fn compare_all(&mut self) {
        for site in 0..self.sites.len() {
            let whole = std::fs::read(&self.sites[site].0)
                .unwrap_or_else(|error| self.history.fail(format!("read all: {error}")));
            self.compare(site, "read all", 0, &whole, self.expected.len());
        }
    }

    fn carry_out(&mut self, site: usize, operation: Operation) {
        let file = &self.sites[site].1;
        let result = match &operation {
            Operation::Read(range) => {
                let mut bytes = vec![0; (range.end - range.start) as usize];
                let mut count = read_fully(file, range.start, &mut bytes);
                let right = self.expected.len().saturating_sub(range.start as usize).min(bytes.len());
                if self.failovers && count.as_ref().is_ok_and(|count| *count < right) {
                    self.cut += 1;
                    count = read_fully(&self.sites[site].1, range.start, &mut bytes);
                }
                count.map(|count| self.compare(site, "read", range.start, &bytes[..count], bytes.len()))
            }
            Operation::MapRead(range) => self.map(site, range, |exerciser, bytes| {
                exerciser.compare(site, "mapped read", range.start, bytes, bytes.len());
            }),
            Operation::Write(range) => {
                let bytes = self.fresh(range);
                self.sites[site].1.write_all_at(&bytes, range.start).map(|()| self.put(range, &bytes))
            }
            Operation::MapWrite(range) => self.map_write(site, range),
            Operation::Append(count) => {
                let end = self.expected.len() as u64;
                let bytes = self.fresh(&(end..end + count));
                let opened = File::options().append(true).open(&self.sites[site].0);
                // One call: only that is atomic.
                opened.and_then(|mut file| file.write(&bytes)).map(|written| {
                    assert_eq!(written, bytes.len(), "an append was cut");
                    self.put(&(end..end + count), &bytes);
                })
            }
            Operation::Truncate(length) => file.set_len(*length).map(|()| self.expected.resize(*length as usize, 0)),
            Operation::Punch(range) => {
                let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
                self.fallocate(site, flags, range).map(|()| self.zero(range, true))
            }
            Operation::Zero(range, keep) => {
                let keeps = if *keep { FallocateFlags::KEEP_SIZE } else { FallocateFlags::empty() };
                self.fallocate(site, FallocateFlags::ZERO_RANGE | keeps, range).map(|()| self.zero(range, *keep))
            }
            Operation::Allocate(range) => {
                self.fallocate(site, FallocateFlags::empty(), range).map(|()| self.grow(range))
            }
            Operation::CopyRange(source, to) => self.copy(site, source, *to),
            Operation::Size => file.metadata().map(|seen| self.check_length(site, seen.len())),
            Operation::Sync(true) => file.sync_data(),
            Operation::Sync(false) => file.sync_all(),
            Operation::Reopen => {
                self.sites[site].1 = open(&self.sites[site].0);
                Ok(())
            }
            Operation::DropPages => fadvise(file, 0, None, Advice::DontNeed).map_err(Into::into),
            Operation::Empty => {
                File::options().write(true).truncate(true).open(&self.sites[site].0).map(|_| self.expected.clear())
            }
        };
        result.unwrap_or_else(|error| self.history.fail(error));
    }

    fn fallocate(&self, site: usize, flags: FallocateFlags, range: &Range<u64>) -> std::io::Result<()> {
        Ok(fallocate(&self.sites[site].1, flags, range.start, range.end - range.start)?)
    }

    /// A mapping of a descriptor of its own, which the kernel asks about when it is opened.
    fn map(&self, site: usize, range: &Range<u64>, look: impl FnOnce(&Self, &[u8])) -> std::io::Result<()> {
        if self.expected.is_empty() {
            return Ok(());
        }
        let file = open(&self.sites[site].0);
        self.know_length(site, &file)?;
        let mut mapping = SharedMapping::of(&file, self.expected.len())?;
        look(self, &mapping.bytes_mut()[span(range)]);
        Ok(())
    }

    fn map_write(&mut self, site: usize, range: &Range<u64>) -> std::io::Result<()> {
        let file = open(&self.sites[site].0);
        // As every program that maps a file: it must know how long that is.
        self.know_length(site, &file)?;
        if self.expected.len() < range.end as usize {
            file.set_len(range.end)?;
            self.expected.resize(range.end as usize, 0);
        }
        let bytes = self.fresh(range);
        let mut mapping = SharedMapping::of(&file, range.end as usize)?;
        mapping.bytes_mut()[span(range)].copy_from_slice(&bytes);
        mapping.sync()?;
        self.put(range, &bytes);
        Ok(())
    }

    fn copy(&mut self, site: usize, source: &Range<u64>, to: u64) -> std::io::Result<()> {
        let file = &self.sites[site].1;
        // Linux cuts the range at the length that it knows, and asks for none (docs/posix.md).
        self.know_length(site, file)?;
        let length = source.end - source.start;
        if copy_fully(file, source.start, file, to, length)? < length {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        let bytes = self.expected[span(source)].to_vec();
        self.put(&(to..to + length), &bytes);
        Ok(())
    }

    /// Bytes that were never in the file before, all but certainly.
    fn fresh(&mut self, range: &Range<u64>) -> Vec<u8> {
        let mut bytes = vec![0; (range.end - range.start) as usize];
        self.rng.fill_bytes(&mut bytes);
        bytes
    }

    fn grow(&mut self, range: &Range<u64>) {
        self.expected.resize(self.expected.len().max(range.end as usize), 0);
    }

    fn put(&mut self, range: &Range<u64>, bytes: &[u8]) {
        self.grow(range);
        self.expected[span(range)].copy_from_slice(bytes);
    }

    fn zero(&mut self, range: &Range<u64>, keep_length: bool) {
        if !keep_length {
            self.grow(range);
        }
        let end = self.expected.len().min(range.end as usize);
        let from = end.min(range.start as usize);
        self.expected[from..end].fill(0);
    }

    /// Has the kernel ask for the length. It may throw the answer away (docs/guarantees.md), and then uses the
    /// length of before, once: a seek to the end shows which it has.
    fn know_length(&self, site: usize, mut file: &File) -> std::io::Result<()> {
        self.check_length(site, file.metadata()?.len());
        let length = self.expected.len() as u64;
        for _ in 0..3 {
            if file.seek(SeekFrom::End(0))? == length {
                return Ok(());
            }
        }
        self.history.fail("the kernel does not take the length in")
    }

    /// Reads that were cut at an older length while a new leader took over.
    pub(crate) fn cut(&self) -> u64 {
        self.cut
    }

    fn check_length(&self, site: usize, length: u64) {
        if length != self.expected.len() as u64 {
            self.history.fail(format!("mount{}: a length of {length} instead of {}", site + 1, self.expected.len()));
        }
    }

    /// `found` are bytes from `offset` on, where `wanted` were asked for.
    fn compare(&self, site: usize, what: &str, offset: u64, found: &[u8], wanted: usize) {
        let from = self.expected.len().min(offset as usize);
        let right = &self.expected[from..self.expected.len().min(offset as usize + wanted)];
        if found == right {
            return;
        }
        let at = found.iter().zip(right).position(|(a, b)| a != b).unwrap_or(found.len().min(right.len()));
        let wrong = found.iter().zip(right).filter(|(a, b)| a != b).count();
        let show = |bytes: &[u8]| bytes.iter().skip(at).take(16).copied().collect::<Vec<u8>>();
        let read = format!("mount{}: {what} of {wanted} bytes at {offset}", site + 1);
        let lengths = format!("{} bytes instead of {}", found.len(), right.len());
        let first = format!("the first at {}: {:?} instead of {:?}", offset as usize + at, show(found), show(right));
        self.history.fail(format!("{read}: {lengths}; {wrong} differ, {first}"))
    }
}
