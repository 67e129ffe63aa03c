//! Replaces the `:authority` header of HTTP/2 requests before the HTTP library sees it.
//!
//! When the kubelet registers a plugin, it sends the percent-encoded path of the socket as the authority. The library
//! rejects such a request. The driver never uses the authority, so it substitutes a host name of one letter.
//!
//! HPACK (RFC 7541) counts the indexes of its dynamic table from the newest entry. A shorter value only makes the
//! server keep old entries for longer than the client does, so all indexes keep their meaning.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, DuplexStream};
use tokio::net::UnixStream;

/// The length of the text with which a client opens a connection.
const PREFACE_BYTES: usize = 24;
/// The largest frame that a client may send unless the server raises the limit.
const MAX_FRAME_BYTES: usize = 1 << 14;
const HEADERS: u8 = 1;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;
/// The index of `:authority` in the static table.
const AUTHORITY: usize = 1;
/// The string `x`, preceded by its length.
const REPLACEMENT: &[u8] = b"\x01x";

/// Returns the connection as the HTTP library should see it.
pub(super) fn replace_in(connection: UnixStream) -> DuplexStream {
    let (for_library, own) = tokio::io::duplex(MAX_FRAME_BYTES);
    cairn_runtime::task::spawn(async move {
        let ((requests, mut to_client), (mut responses, to_library)) = (connection.into_split(), tokio::io::split(own));
        // The end of either direction, for any reason, closes the connection.
        tokio::select! {
            _ = copy_frames(BufReader::new(requests), to_library) => {}
            _ = tokio::io::copy(&mut responses, &mut to_client) => {}
        }
    });
    for_library
}

async fn copy_frames(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    let mut preface = [0; PREFACE_BYTES];
    from.read_exact(&mut preface).await?;
    to.write_all(&preface).await?;
    loop {
        // A frame begins with `{length u24}{type u8}{flags u8}{stream u32}`.
        let mut header = [0; 9];
        from.read_exact(&mut header).await?;
        let length = u32::from_be_bytes([0, header[0], header[1], header[2]]) as usize;
        if length > MAX_FRAME_BYTES {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut payload = vec![0; length];
        from.read_exact(&mut payload).await?;
        if header[3] == HEADERS {
            replace(&mut payload, header[4]);
        }
        header[..3].copy_from_slice(&(payload.len() as u32).to_be_bytes()[1..]);
        to.write_all(&[&header[..], &payload].concat()).await?;
    }
}

/// Replaces the literal value of `:authority` in the payload of a HEADERS frame, if there is one.
fn replace(payload: &mut Vec<u8>, flags: u8) {
    let start = usize::from(flags & PADDED != 0) + 5 * usize::from(flags & PRIORITY != 0);
    let found = payload.get(start..).and_then(find).map(|(rest, after)| payload.len() - rest..payload.len() - after);
    if let Some(value) = found.filter(|value| value.len() >= REPLACEMENT.len()) {
        payload.splice(value, REPLACEMENT.iter().copied());
    }
}

/// Finds the value of `:authority`. Returns the number of bytes that remain before it and after it.
fn find(mut fields: &[u8]) -> Option<(usize, usize)> {
    loop {
        let (index_bits, is_literal) = match fields.first()? {
            0x80.. => (7, false),
            0x40.. => (6, true),
            0x20.. => (5, false),
            _ => (4, true),
        };
        let index = integer(&mut fields, index_bits)?;
        if is_literal {
            if index == 0 {
                skip_string(&mut fields)?;
            }
            let before = fields.len();
            skip_string(&mut fields)?;
            if index == AUTHORITY {
                return Some((before, fields.len()));
            }
        }
    }
}

fn skip_string(bytes: &mut &[u8]) -> Option<()> {
    let length = integer(bytes, 7)?;
    bytes.split_off(..length).map(drop)
}

/// Reads an integer that begins in the lowest `bits` bits of the first byte.
fn integer(bytes: &mut &[u8], bits: u32) -> Option<usize> {
    let mask = (1 << bits) - 1;
    let mut value = usize::from(*bytes.split_off_first()?) & mask;
    if value < mask {
        return Some(value);
    }
    for shift in [0, 7, 14, 21] {
        let byte = *bytes.split_off_first()?;
        value += usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn replaced(payload: &[u8], flags: u8) -> Vec<u8> {
        let mut payload = payload.to_vec();
        replace(&mut payload, flags);
        payload
    }

    #[test]
    fn only_the_value_of_the_authority_changes() {
        // A size update, an indexed field, a literal path and a field with a literal name precede the authority.
        let before = b"\x3f\xe1\x1f\x83\x44\x02/a\x00\x01\x41\x01\x41";
        let long = [&[0xff, 73][..], &[b'%'; 200]].concat();
        for (kind, value) in [(0x41_u8, &b"\x03%2F"[..]), (0x01, b"\x81\xff"), (0x11, &long)] {
            for (flags, prefix) in [(0, &b""[..]), (PADDED, b"\0"), (PADDED | PRIORITY, b"\0\x41\x01\0\0\0")] {
                let with = |value: &[u8]| [prefix, before, &[kind], value, b"\xbe"].concat();
                assert_eq!(replaced(&with(value), flags), with(REPLACEMENT));
            }
        }
        for unchanged in [&b"\x83\xbe"[..], b"\x41\x00", b"\x41\x05abc", b""] {
            assert_eq!(replaced(unchanged, 0), unchanged);
        }
    }

    #[test]
    fn random_payloads_never_grow() {
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..50_000 {
            let byte = |_| [0x41, 0x01, 0x7f, 0xff, random.random()][random.random_range(0..5)];
            let payload: Vec<u8> = (0..16).map(byte).collect();
            let payload = &payload[..random.random_range(0..=16)];
            assert!(replaced(payload, random.random()).len() <= payload.len());
        }
    }

    #[tokio::test]
    async fn frames_are_copied_up_to_the_size_limit() {
        for (length, is_copied) in [(MAX_FRAME_BYTES, true), (MAX_FRAME_BYTES + 1, false)] {
            let size = (length as u32).to_be_bytes();
            let sent = [&[0; PREFACE_BYTES][..], &size[1..], &[0; 6], &vec![0x41; length]].concat();
            let mut received = Vec::new();
            copy_frames(&sent[..], &mut received).await.unwrap_err();
            assert_eq!(received == sent, is_copied);
        }
    }
}
