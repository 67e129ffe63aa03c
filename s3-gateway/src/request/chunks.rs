//! Decodes an `aws-chunked` body. A signed chunk is passed on after its signature has been verified. An unsigned chunk
//! is passed on as it arrives, since some clients send a whole object as one chunk.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use hyper::HeaderMap;
use hyper::header::{HeaderName, HeaderValue};
use s3s_sigv4::{create_chunk_string_to_sign, create_trailer_string_to_sign};

use super::body::Decoder;
use super::signing::{SERVICE, Version4};
use crate::failure::{Result, refuse, wrong_hash};
use crate::limits::SIGNED_CHUNK_BYTES;

/// The length of the longest first line of a chunk, in bytes. A line with a signature has at most 99.
const LINE_BYTES: usize = 128;
/// The most bytes after the last chunk. A SHA-512 with a signature needs about 210.
const TRAILER_BYTES: usize = 1024;
const LINE_END: &[u8] = b"\r\n";

enum State {
    /// In the first line of a chunk, of which these bytes have arrived.
    Line(Vec<u8>),
    /// In the data of a chunk, of which this many bytes are missing.
    Data(u64),
    /// After the data of a chunk, where these bytes must follow.
    End(&'static [u8]),
    /// After the last chunk, where these bytes have arrived.
    Trailers(Vec<u8>),
}

/// The signatures of a body. Each one covers the previous one, and the first covers the signature of the request.
pub(super) struct Chain {
    pub(super) key: Version4,
    pub(super) previous: String,
}

impl Chain {
    fn verify(&mut self, text: &str, signature: &str) -> Result<()> {
        if !self.key.signs(text, signature) {
            return Err(wrong_hash().into());
        }
        signature.clone_into(&mut self.previous);
        Ok(())
    }
}

/// Follows the framing of a body.
pub(super) struct Chunks {
    chain: Option<Chain>,
    has_trailer: bool,
    state: State,
    /// The signature and the data of the current chunk, if the chunks are signed.
    signature: String,
    held: Vec<u8>,
}

impl Chunks {
    pub(super) fn new(chain: Option<Chain>, has_trailer: bool) -> Self {
        Self { chain, has_trailer, state: State::Line(Vec::new()), signature: String::new(), held: Vec::new() }
    }

    fn end_chunk(&mut self, output: &mut VecDeque<Bytes>) -> Result<()> {
        let Some(chain) = &mut self.chain else { return Ok(()) };
        let Version4 { time, region, .. } = &chain.key;
        let text = create_chunk_string_to_sign(time, region, SERVICE, &chain.previous, &[&self.held]);
        chain.verify(&text, &self.signature)?;
        output.extend((!self.held.is_empty()).then(|| Bytes::from(std::mem::take(&mut self.held))));
        Ok(())
    }
}

impl Decoder for Chunks {
    fn feed(&mut self, mut input: Bytes, output: &mut VecDeque<Bytes>) -> Result<()> {
        let is_signed = self.chain.is_some();
        while !input.is_empty() {
            match &mut self.state {
                State::Line(line) => {
                    let end = input.iter().take(LINE_BYTES + 1).position(|byte| *byte == b'\n');
                    line.extend_from_slice(&input.split_to(end.map_or(input.len().min(LINE_BYTES + 1), |end| end + 1)));
                    if end.is_none() && line.len() <= LINE_BYTES {
                        continue;
                    }
                    let size = chunk_size(line, is_signed)?;
                    if is_signed {
                        let line = String::from_utf8_lossy(line);
                        let (_, signature) = line.split_once(";chunk-signature=").unwrap_or_default();
                        signature.trim_end().clone_into(&mut self.signature);
                        self.held.reserve_exact(size as usize);
                    }
                    self.state = if size == 0 { State::Trailers(Vec::new()) } else { State::Data(size) };
                    if size == 0 {
                        self.end_chunk(output)?;
                    }
                }
                State::Data(missing) => {
                    let data = input.split_to((*missing).min(input.len() as u64) as usize);
                    *missing -= data.len() as u64;
                    match is_signed {
                        true => self.held.extend_from_slice(&data),
                        false => output.push_back(data),
                    }
                    if *missing == 0 {
                        self.state = State::End(LINE_END);
                        self.end_chunk(output)?;
                    }
                }
                State::End(expected) => {
                    let Some(rest) = expected.strip_prefix(&input.split_to(1)[..]) else {
                        refuse!(
                            InvalidRequest,
                            "A chunk of the body is longer than its first line says. Correct the size."
                        );
                    };
                    self.state = if rest.is_empty() { State::Line(Vec::new()) } else { State::End(rest) };
                }
                State::Trailers(bytes) if bytes.len() + input.len() > TRAILER_BYTES => {
                    refuse!(InvalidRequest, "More than {TRAILER_BYTES} bytes follow the last chunk. Send one checksum.")
                }
                State::Trailers(bytes) => bytes.extend_from_slice(&std::mem::take(&mut input)),
            }
        }
        Ok(())
    }

    fn finish(&mut self) -> Result<HeaderMap> {
        let State::Trailers(bytes) = &self.state else {
            refuse!(IncompleteBody, "The body ends before its last chunk. Send the request again.");
        };
        let (text, mut lines) = (String::from_utf8_lossy(bytes), BTreeMap::new());
        for line in text.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let (name, value) = line.split_once(':').unwrap_or_default();
            if !self.has_trailer || lines.insert(name.trim().to_ascii_lowercase(), value.trim()).is_some() {
                refuse!(InvalidRequest, "The trailers are not the ones that x-amz-trailer names. Correct them.");
            }
        }
        let signature = lines.remove("x-amz-trailer-signature").unwrap_or_default();
        if let Some(chain) = self.chain.as_mut().filter(|_| self.has_trailer) {
            let signed = String::from_iter(lines.iter().flat_map(|(name, value)| [name.as_str(), ":", *value, "\n"]));
            let Version4 { time, region, .. } = &chain.key;
            let text = create_trailer_string_to_sign(time, region, SERVICE, &chain.previous, signed.as_bytes());
            chain.verify(&text, signature)?;
        }
        let header = |(name, value): (String, &str)| match (HeaderName::try_from(name), HeaderValue::try_from(value)) {
            (Ok(name), Ok(value)) => Ok((name, value)),
            _ => refuse!(InvalidRequest, "A trailer of the body is malformed. Use the form name:value."),
        };
        lines.into_iter().map(header).collect()
    }
}

fn chunk_size(line: &[u8], is_signed: bool) -> Result<u64> {
    let line =
        str::from_utf8(line).ok().filter(|line| line.len() <= LINE_BYTES).and_then(|line| line.strip_suffix("\r\n"));
    let digits = if is_signed { line.and_then(|line| Some(line.split_once(';')?.0)) } else { line };
    let digits = digits.filter(|digits| digits.bytes().all(|byte| byte.is_ascii_hexdigit()));
    match digits.and_then(|digits| u64::from_str_radix(digits, 16).ok()) {
        Some(size) if is_signed && size > SIGNED_CHUNK_BYTES => {
            refuse!(EntityTooLarge, "A signed chunk has {size} bytes. Send chunks of at most {SIGNED_CHUNK_BYTES}.")
        }
        Some(size) => Ok(size),
        None => {
            refuse!(InvalidRequest, "The body is not aws-chunked as x-amz-content-sha256 says. Correct one of them.")
        }
    }
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::{digest, hmac};
    use data_encoding::HEXLOWER;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};
    use s3s_sigv4::AmzDate;

    use super::*;

    const SCOPE: &str = "20270101/US/s3/aws4_request";
    const TIME: &str = "20270101T010203Z";

    fn decode(is_signed: bool, body: &[u8], piece: usize) -> Result<(Vec<u8>, HeaderMap)> {
        let key = Version4::new("secret", AmzDate::parse(TIME).unwrap(), "US");
        let chain = is_signed.then(|| Chain { key, previous: "seed".into() });
        let (mut chunks, mut output) = (Chunks::new(chain, !is_signed), VecDeque::new());
        for piece in body.chunks(piece) {
            chunks.feed(Bytes::copy_from_slice(piece), &mut output)?;
        }
        chunks.finish().map(|trailers| (Vec::from(output).concat(), trailers))
    }

    fn signed(chunks: &[&str]) -> Vec<u8> {
        let mac = |key: Vec<u8>, text: &str| {
            hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), text.as_bytes()).as_ref().to_vec()
        };
        let (key, mut signature) = (SCOPE.split('/').fold(b"AWS4secret".to_vec(), mac), "seed".to_owned());
        let sha256 = |data: &[u8]| HEXLOWER.encode(digest::digest(&digest::SHA256, data).as_ref());
        let mut body = Vec::new();
        for chunk in chunks {
            let (empty, hash) = (sha256(b""), sha256(chunk.as_bytes()));
            let text = format!("AWS4-HMAC-SHA256-PAYLOAD\n{TIME}\n{SCOPE}\n{signature}\n{empty}\n{hash}");
            signature = HEXLOWER.encode(&mac(key.clone(), &text));
            body.extend(format!("{:x};chunk-signature={signature}\r\n{chunk}\r\n", chunk.len()).bytes());
        }
        body
    }

    #[test]
    fn chunks_are_decoded_however_they_arrive() {
        for piece in 1..200 {
            let (data, trailers) = decode(false, b"5\r\nabcde\r\n1\r\nf\r\n0\r\nT: v\n\r\n\r\n", piece).unwrap();
            assert_eq!((&data[..], &*format!("{trailers:?}")), (&b"abcdef"[..], r#"{"t": "v"}"#));
            assert_eq!(decode(true, &signed(&["abcde", "f", ""]), piece).unwrap().0, b"abcdef");
        }
    }

    #[test]
    fn a_damaged_signed_body_never_yields_other_data() {
        let (mut random, body) = (StdRng::seed_from_u64(1), signed(&["first", "0\r\n", "last", ""]));
        for round in 0..5000 {
            let (mut damaged, at) = (body.clone(), random.random_range(0..body.len()));
            match round % 3 {
                0 => damaged[at] = random.random(),
                1 => damaged.truncate(at),
                _ => drop(damaged.drain(at..random.random_range(at..body.len()))),
            }
            if let Ok((data, _)) = decode(true, &damaged, random.random_range(1..100)) {
                assert_eq!(data, b"first0\r\nlast", "round {round}");
            }
        }
    }

    #[test]
    fn broken_framing_is_refused() {
        let line = |length: usize| format!("{}\r\n", "0".repeat(length - 2));
        let trailer = |length: usize| format!("0\r\nt:{}", "v".repeat(length - 2));
        assert!(
            [line(LINE_BYTES), trailer(TRAILER_BYTES)].iter().all(|body| decode(false, body.as_bytes(), 7).is_ok())
        );
        let too_long = [line(LINE_BYTES + 1), trailer(TRAILER_BYTES + 1)];
        let broken = ["", "1\r\na\r\n", "1\r\nab\r\n0\r\n", "x\r\n", "+1\r\na\r\n0\r\n", "0\n", "0;a\r\n", "0\r\nt"];
        for body in broken.into_iter().chain(["0\r\nt:1\nt:2", &*too_long[0], &*too_long[1]]) {
            assert!(decode(false, body.as_bytes(), 7).is_err(), "{body:?}");
        }
        assert!(decode(true, b"0\r\n", 7).is_err() && decode(true, b"000000000;a\r\n", 7).is_err());
    }
}
