//! The value of an entry in the queue of blocks that wait to be converted.

use cairn_proto::ids::PoolId;

use super::Record;
use super::wire::{Reader, Writer};

/// Version 1 is `{0 u16}{block_bytes u32}{pool u16}`. Version 2 appends `{written_s u64}`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Waiting {
    pub(crate) block_bytes: u32,
    /// The last pool of the file's class when the entry was made.
    pub(crate) pool: PoolId,
    /// The time from which the delay of the class counts, in seconds. Feature level 7 does not record it.
    pub(crate) written_s: Option<u64>,
}

impl Record for Waiting {
    const NAME: &'static str = "waiting block";

    fn version(&self) -> u8 {
        if self.written_s.is_some() { 2 } else { 1 }
    }

    fn write(&self, out: &mut Writer) {
        out.u16(0);
        out.u32(self.block_bytes);
        out.u16(self.pool.0);
        if let Some(written_s) = self.written_s {
            out.u64(written_s);
        }
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        input.u16().filter(|unused| *unused == 0)?;
        let (block_bytes, pool) = (input.u32()?, PoolId(input.u16()?));
        let written_s = match version {
            1 => None,
            2 => Some(input.u64()?),
            _ => return None,
        };
        Some(Self { block_bytes, pool, written_s })
    }
}
