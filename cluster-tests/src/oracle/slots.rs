//! Self-describing file contents. A file is a sequence of 512-byte slots. Each slot names its file, index and version,
//! and is filled with bytes derived from them. A reader can therefore tell a written slot from any other data.

use std::fmt;

/// The size of a slot.
pub const SLOT_BYTES: usize = 512;
const MAGIC: &[u8; 8] = b"CAIRNSLT";
const HEADER_BYTES: usize = 32;

/// The header of a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Slot {
    /// The file.
    pub file: u64,
    /// The slot's position in the file.
    pub index: u64,
    /// The write that produced the slot.
    pub version: u64,
}

/// The contents of an invalid slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NoSlot {
    /// Only zeros.
    Zeros,
    /// Anything else.
    Garbage,
}

impl fmt::Display for NoSlot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Zeros => "zeros",
            Self::Garbage => "bytes that were never written",
        })
    }
}

impl Slot {
    /// Returns the slot's bytes.
    pub fn encode(&self) -> [u8; SLOT_BYTES] {
        let mut bytes = [0; SLOT_BYTES];
        bytes[..8].copy_from_slice(MAGIC);
        for (place, number) in [self.file, self.index, self.version].into_iter().enumerate() {
            bytes[8 + place * 8..16 + place * 8].copy_from_slice(&number.to_le_bytes());
        }
        let mut fill = blake3::Hasher::new().update(&bytes[..HEADER_BYTES]).finalize_xof();
        fill.fill(&mut bytes[HEADER_BYTES..]);
        bytes
    }

    /// Decodes a slot and verifies every byte of it.
    pub fn decode(bytes: &[u8]) -> Result<Self, NoSlot> {
        let number = |place: usize| {
            let bytes = bytes.get(8 + place * 8..16 + place * 8)?;
            Some(u64::from_le_bytes(bytes.try_into().expect("eight bytes")))
        };
        if let (Some(file), Some(index), Some(version)) = (number(0), number(1), number(2)) {
            let slot = Self { file, index, version };
            if slot.encode() == bytes {
                return Ok(slot);
            }
        }
        Err(if bytes.iter().all(|byte| *byte == 0) { NoSlot::Zeros } else { NoSlot::Garbage })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_changed_byte_is_noticed() {
        let slot = Slot { file: 3, index: 9, version: 77 };
        let bytes = slot.encode();
        assert_eq!(Slot::decode(&bytes), Ok(slot));
        for place in 0..SLOT_BYTES {
            let mut wrong = bytes;
            wrong[place] ^= 1;
            assert_eq!(Slot::decode(&wrong), Err(NoSlot::Garbage), "byte {place}");
        }
        assert_eq!(Slot::decode(&[0; SLOT_BYTES]), Err(NoSlot::Zeros));
    }
}
