//! Random operations on a file. Offsets and lengths cluster around a few boundaries, so that operations overlap each
//! other and straddle the limits even in a file of many GiB.

use cairn_proto::limits::{INLINE_MAX_BYTES, MAX_BLOCK_BYTES};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rustix::fs::FallocateFlags;

use crate::differential::mirrored_file::MirroredFile;
use crate::differential::operation::{Operation, PUNCH};
use crate::differential::roots::other;

pub(crate) const BLOCK: u64 = MAX_BLOCK_BYTES as u64;

pub(crate) struct Generator {
    pub(crate) rng: StdRng,
    /// The offsets around which operations take place.
    boundaries: Vec<u64>,
    /// The longest write, and the largest distance from a boundary.
    reach: u64,
    mount: usize,
}

impl Generator {
    pub(crate) fn new(rng: StdRng, boundaries: &[u64], reach: u64) -> Self {
        Self { rng, boundaries: boundaries.to_vec(), reach, mount: 0 }
    }

    /// For files that grow out of their inode and shrink back into it.
    pub(crate) fn for_small_files(rng: StdRng) -> Self {
        Self::new(rng, &[0, 0, INLINE_MAX_BYTES as u64], 2 * INLINE_MAX_BYTES as u64)
    }

    /// A mount that can reach the file. It is usually the previous one, so that unflushed writes accumulate.
    pub(crate) fn mount(&mut self, file: &MirroredFile) -> usize {
        if self.rng.random_ratio(1, 4) {
            self.mount = other(self.mount);
        }
        if file.is_reachable(self.mount) { self.mount } else { other(self.mount) }
    }

    /// A length from 1 to the reach. Every order of magnitude is equally likely.
    pub(crate) fn length(&mut self) -> u64 {
        let scale = 1 << self.rng.random_range(0..=self.reach.ilog2());
        if self.rng.random_ratio(1, 4) { scale } else { self.rng.random_range(scale / 2 + 1..=scale) }
    }

    pub(crate) fn offset(&mut self) -> u64 {
        let boundary = *self.boundaries.choose(&mut self.rng).expect("there is a boundary");
        match self.rng.random_range(0..5) {
            0 => boundary,
            1 | 2 => boundary + self.length(),
            _ => boundary.saturating_sub(self.length()),
        }
    }

    /// Some writes repeat the bytes of earlier ones, because equal blocks are stored only once.
    pub(crate) fn pattern(&mut self) -> u64 {
        if self.rng.random_ratio(1, 5) { 0 } else { self.rng.random::<u32>().into() }
    }

    /// Carries out one operation on either mount.
    pub(crate) fn step(&mut self, file: &mut MirroredFile) {
        let mount = self.mount(file);
        self.step_on(mount, file);
    }

    pub(crate) fn step_on(&mut self, mount: usize, file: &mut MirroredFile) {
        let (offset, length, pattern) = (self.offset(), self.length(), self.pattern());
        let operation = match self.rng.random_range(0..100) {
            0..25 => Operation::Write { offset, length, pattern },
            25..30 => {
                let (count, length) = (self.rng.random_range(2..100), self.rng.random_range(1..40));
                Operation::Scatter { offset, count, length, stride: length + self.rng.random_range(0..40), pattern }
            }
            // Linux splits longer appends.
            30..35 => Operation::Append { length: length.min(512 << 10), pattern },
            35..38 => Operation::Truncate { size: offset.max(self.offset()) },
            38..43 => Operation::Allocate { mode: PUNCH, offset, length },
            43 => Operation::Allocate { mode: PUNCH, offset, length: offset.abs_diff(self.offset()) },
            44..49 => {
                let mut mode = FallocateFlags::empty();
                mode.set(FallocateFlags::ZERO_RANGE, self.rng.random());
                mode.set(FallocateFlags::KEEP_SIZE, self.rng.random());
                Operation::Allocate { mode, offset, length }
            }
            49..55 => Operation::Copy { from: self.offset(), to: offset, length },
            55..58 => Operation::Fsync,
            58..60 => Operation::Fdatasync,
            60..65 => Operation::Stat,
            65..70 => return file.seek(mount, offset),
            70..73 if file.has_name() => return file.close(mount),
            73..75 if file.has_name() => return file.look_up(mount),
            75..80 => return file.read(mount, file.size().saturating_sub(length), 2 * length),
            _ => return file.read(mount, offset, length),
        };
        file.apply(mount, operation);
    }
}
