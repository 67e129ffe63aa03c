//! The placement weight of a chunk server or disk, which is the share of its capacity that placement uses.

use super::Record;
use super::wire::{Reader, Writer};

/// A placement weight. The record exists only if the weight is below 100 percent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Weight {
    /// The weight in percent. At 0, all data moves to other disks.
    pub(crate) percent: u32,
    /// The number of partitions that the server or disk had when the weight was set.
    pub(crate) partitions: u32,
}

impl Record for Weight {
    const NAME: &'static str = "weight";

    /// `{percent u32}{partitions u32}`
    fn write(&self, out: &mut Writer) {
        out.u32(self.percent);
        out.u32(self.partitions);
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        match version {
            1 => Some(Self { percent: input.u32()?, partitions: input.u32()? }),
            _ => None,
        }
    }
}
