//! The bytes of a block or a shard in the form in which they are sent.

use bytes::Bytes;

use cairn_proto::compression::{Encoding, encode};
use cairn_proto::erasure::Shard;

/// Larger blocks are compressed on the blocking pool. Compressing this much takes about 0.1 ms.
const COMPRESS_INLINE_BYTES: usize = 32 << 10;

/// The content of a put.
#[derive(Clone, Debug)]
pub struct PutContent {
    /// The plain length of the whole block.
    pub block_bytes: u32,
    /// The chaining values that precede the data of a shard. A whole block has none.
    pub groups: Bytes,
    /// The encoding of `data`.
    pub encoding: Encoding,
    /// The encoded bytes.
    pub data: Bytes,
}

impl PutContent {
    /// Encodes a whole block.
    pub(super) async fn of_block(plain: Bytes, may_compress: bool) -> Self {
        let block_bytes = plain.len() as u32;
        let (encoding, data) = if may_compress && plain.len() > COMPRESS_INLINE_BYTES {
            let bytes = plain.clone();
            cairn_runtime::blocking::run(move || encode(&bytes, true)).await.unwrap_or((Encoding::Plain, plain))
        } else {
            encode(&plain, may_compress)
        };
        Self { block_bytes, groups: Bytes::new(), encoding, data }
    }

    /// Returns the number of bytes that are sent.
    pub(super) fn sent_bytes(&self) -> usize {
        self.groups.len() + self.data.len()
    }

    /// Returns the pieces of the request's payload.
    pub(super) fn payload(&self) -> impl Iterator<Item = Bytes> {
        [self.groups.clone(), self.data.clone()].into_iter().filter(|piece| !piece.is_empty())
    }
}

impl From<Shard> for PutContent {
    fn from(Shard { block_bytes, groups, encoding, data }: Shard) -> Self {
        Self { block_bytes, groups, encoding, data }
    }
}
