//! Encodes and decodes values with bincode, which no other module uses directly. The decoder checks every received
//! length against a limit before allocating memory, and rejects trailing bytes.
//!
//! With `#[inline(never)]`, a crate uses the code that one of its dependencies has already generated for a type.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::limits::MAX_HEADER_BYTES;

/// A message that could not be encoded or decoded.
#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    /// The value cannot be serialized.
    #[error("cannot encode: {0}")]
    Encode(String),
    /// The bytes are not a valid value of the type, or the value exceeds the size limit.
    #[error("cannot decode: {0}")]
    Decode(String),
    /// Bytes are left after the value.
    #[error("{0} unexpected bytes follow the value")]
    Trailing(usize),
}

fn config() -> impl bincode::config::Config {
    bincode::config::standard().with_limit::<MAX_HEADER_BYTES>()
}

/// Encodes a value (variable-length integers, little endian).
#[inline(never)]
pub fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, CodecError> {
    bincode::serde::encode_to_vec(value, config()).map_err(|e| CodecError::Encode(e.to_string()))
}

/// Decodes exactly one value from all of `bytes`.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    decode_within::<MAX_HEADER_BYTES, T>(bytes)
}

/// Returns the size of a value in bytes, as the decoder counts it when it checks its size limit. The decoder counts the
/// full width of every integer, even though small integers are encoded in fewer bytes. The result can therefore be many
/// times the encoded length.
#[inline(never)]
pub fn decoded_size<T: Serialize + ?Sized>(value: &T) -> Result<usize, CodecError> {
    let mut size = bincode::enc::write::SizeWriter::default();
    bincode::serde::encode_into_writer(value, &mut size, bincode::config::standard().with_fixed_int_encoding())
        .map_err(|e| CodecError::Encode(e.to_string()))?;
    Ok(size.bytes_written)
}

/// Like [`decode`], for a value whose [`decoded_size`] is at most `LIMIT`.
#[inline(never)]
pub fn decode_within<const LIMIT: usize, T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    let config = bincode::config::standard().with_limit::<LIMIT>();
    let (value, used) =
        bincode::serde::decode_from_slice(bytes, config).map_err(|e| CodecError::Decode(e.to_string()))?;
    match bytes.len() - used {
        0 => Ok(value),
        left => Err(CodecError::Trailing(left)),
    }
}
