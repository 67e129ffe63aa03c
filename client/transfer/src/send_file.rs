//! The format of a send file: `{magic 8}{version u32}`, a frame with the header, a frame for each change, and an empty
//! frame. A frame is `{length u32}{inverted length u32}{bytes}{checksum 32}`. The checksum is the BLAKE3 hash of the
//! previous checksum and the bytes, so frames cannot be dropped or reordered. Numbers are little-endian.

use std::io::{self, Read, Write};

use cairn_proto::codec;
use cairn_proto::ids::{InodeId, SnapshotUuid};
use cairn_proto::limits::{FILE_MAX_BYTES, MAX_BLOCK_BYTES};
use cairn_proto::protocol::snapshots::check_name;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::change::{Action, Change, Content};
use crate::error::{Error, Result};
use crate::marks::Mark;
use crate::metadata::Metadata;

const MAGIC: &[u8; 8] = b"CAIRNSND";
const VERSION: u32 = 1;
const DAMAGED: Error = Error::BadFile { reason: "it is damaged; copy or create it again" };
const TRUNCATED: Error = Error::BadFile { reason: "it is truncated; copy or create it again" };

/// The snapshot that is transferred.
#[derive(Serialize, Deserialize)]
pub(crate) struct Header {
    pub(crate) name: String,
    pub(crate) uuid: SnapshotUuid,
    /// The number of the top directory in the changes.
    pub(crate) top: InodeId,
    /// The snapshot to which the changes apply, or `None` if they build the whole tree.
    pub(crate) base: Option<Base>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Base {
    pub(crate) name: String,
    pub(crate) uuid: SnapshotUuid,
    /// The metadata of the top directory. It tells apart the subdirectories of one snapshot, which share its UUID.
    pub(crate) top: Metadata,
}

fn checksum(previous: &[u8; 32], bytes: &[u8]) -> [u8; 32] {
    blake3::Hasher::new().update(previous).update(bytes).finalize().into()
}

/// Decodes a frame. The decoder allocates any length that a value claims up to its limit, so the limit follows the size
/// of the frame. The largest limit exceeds the size of all the extended attributes that one inode can have.
fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    match bytes.len() {
        ..0x1000 => codec::decode_within::<0x2_0000, T>(bytes).ok(),
        0x1000..0x50_0000 => codec::decode_within::<0x80_0000, T>(bytes).ok(),
        _ => codec::decode_within::<0x4000_0000, T>(bytes).ok(),
    }
}

/// Writes frames.
pub(crate) struct Writer<W> {
    output: W,
    checksum: [u8; 32],
    /// What the writer does, for error messages.
    doing: &'static str,
}

impl<W: Write> Writer<W> {
    pub(crate) fn new(output: W, doing: &'static str) -> Result<Self> {
        let mut writer = Self { output, checksum: [0; 32], doing };
        writer.write(&[MAGIC, &VERSION.to_le_bytes()])?;
        Ok(writer)
    }

    pub(crate) fn add(&mut self, value: &impl Serialize) -> Result<()> {
        self.frame(&codec::encode(value).map_err(|error| self.failed(io::Error::other(error)))?)
    }

    /// Writes the end of the file. The caller must still sync the file to make it durable.
    pub(crate) fn finish(mut self) -> Result<W> {
        self.frame(&[])?;
        self.output.flush().map_err(|error| self.failed(error))?;
        Ok(self.output)
    }

    fn frame(&mut self, bytes: &[u8]) -> Result<()> {
        let (length, checksum) = (bytes.len() as u32, checksum(&self.checksum, bytes));
        self.checksum = checksum;
        self.write(&[&length.to_le_bytes(), &(!length).to_le_bytes(), bytes, &checksum])
    }

    fn write(&mut self, parts: &[&[u8]]) -> Result<()> {
        parts.iter().try_for_each(|part| self.output.write_all(part)).map_err(|error| self.failed(error))
    }

    fn failed(&self, source: io::Error) -> Error {
        Error::Io { doing: self.doing, source }
    }
}

/// Reads frames, and returns only those whose checksum is right.
pub(crate) struct Reader<R> {
    input: R,
    checksum: [u8; 32],
}

impl<R: Read> Reader<R> {
    pub(crate) fn new(input: R) -> Result<Self> {
        let mut reader = Self { input, checksum: [0; 32] };
        if reader.up_to(MAGIC.len())? != MAGIC {
            return Err(Error::BadFile { reason: "it was not written by `cairnctl snapshot send`; check its name" });
        }
        if reader.array()? != VERSION.to_le_bytes() {
            return Err(Error::BadFile { reason: "its format is unknown; use the release that wrote it" });
        }
        Ok(reader)
    }

    /// Returns the next value, or `None` at the end of an intact file.
    pub(crate) fn value<T: DeserializeOwned>(&mut self) -> Result<Option<T>> {
        let length = u32::from_le_bytes(self.array()?);
        if u32::from_le_bytes(self.array()?) != !length {
            return Err(DAMAGED);
        }
        let bytes = self.up_to(length as usize)?;
        self.checksum = checksum(&self.checksum, &bytes);
        if self.array()? != self.checksum {
            return Err(DAMAGED);
        }
        match length {
            0 if self.up_to(1)?.is_empty() => Ok(None),
            _ => decode(&bytes).map(Some).ok_or(DAMAGED),
        }
    }

    /// Reads the first frame of a send file.
    pub(crate) fn header(&mut self) -> Result<Header> {
        let is_valid = |Header { name, uuid, .. }: &Header| {
            check_name(name).is_ok() && !Mark::Temporary.matches(name.as_bytes(), *uuid)
        };
        self.value()?.filter(is_valid).ok_or(Error::INCONSISTENT)
    }

    /// Reads a change, and rejects what a send file must not contain.
    pub(crate) fn change(&mut self) -> Result<Option<Change>> {
        let Some(change) = self.value::<Change>()? else { return Ok(None) };
        let is_valid = match &change.action {
            Action::Write { offset, length, content } => {
                let has_content = match content {
                    Content::Hole | Content::Allocated => true,
                    Content::Bytes(bytes) => bytes.len() as u64 == *length && bytes.len() <= MAX_BLOCK_BYTES,
                    Content::Unread(_) | Content::Shared(..) | Content::Hashed(_) | Content::Removed(_) => false,
                };
                has_content && *length > 0 && offset.saturating_add(*length) <= FILE_MAX_BYTES
            }
            action => action.place().is_none_or(|place| place.name.check().is_ok()),
        };
        if is_valid { Ok(Some(change)) } else { Err(Error::INCONSISTENT) }
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        self.up_to(N)?.try_into().map_err(|_| TRUNCATED)
    }

    /// Reads bytes. The buffer grows with the data that the file really has, whatever length a frame claims.
    fn up_to(&mut self, length: usize) -> Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(length.min(2 * MAX_BLOCK_BYTES));
        let read = self.input.by_ref().take(length as u64).read_to_end(&mut bytes);
        read.map(|_| bytes).map_err(|source| Error::Io { doing: "read the changes from their file", source })
    }
}
