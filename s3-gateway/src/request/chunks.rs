//! Bounds the chunks of an `aws-chunked` body before `s3s` decodes them, because `s3s` keeps a whole chunk in memory. A
//! signed chunk that is too large is refused at its first line. An unsigned chunk is split into the pieces in which it
//! arrives, since some clients send a whole object as one chunk.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::failure::{Result, refuse};
use crate::limits::SIGNED_CHUNK_BYTES;

/// The length of the longest first line of a chunk, in bytes. A line with a signature has at most 99.
const LINE_BYTES: usize = 128;
const LINE_END: &[u8] = b"\r\n";

enum State {
    /// In the first line of a chunk, of which these bytes have arrived.
    Line(Vec<u8>),
    /// In the data of a chunk, of which this many bytes are missing.
    Data(u64),
    /// After the data of a chunk, where these bytes must follow.
    End(&'static [u8]),
    /// After the last chunk. `s3s` limits the size of the trailers.
    Trailers,
}

/// Follows the framing of a body.
pub(crate) struct Framing {
    is_signed: bool,
    state: State,
}

impl Framing {
    pub(super) fn new(is_signed: bool) -> Self {
        Self { is_signed, state: State::Line(Vec::new()) }
    }

    /// Takes the next bytes of the body, and appends the bytes that `s3s` gets instead.
    pub(super) fn feed(&mut self, mut input: Bytes, output: &mut VecDeque<Bytes>) -> Result<()> {
        if self.is_signed {
            output.push_back(input.clone());
        }
        let is_signed = self.is_signed;
        let mut emit = |bytes: Bytes| output.extend((!is_signed).then_some(bytes));
        while !input.is_empty() {
            match &mut self.state {
                State::Line(line) => {
                    let end = input.iter().take(LINE_BYTES + 1).position(|byte| *byte == b'\n');
                    line.extend_from_slice(&input.split_to(end.map_or(input.len().min(LINE_BYTES + 1), |end| end + 1)));
                    if end.is_some() || line.len() > LINE_BYTES {
                        let size = chunk_size(line, is_signed)?;
                        if size == 0 {
                            emit(Bytes::from_static(b"0\r\n"));
                        }
                        self.state = if size == 0 { State::Trailers } else { State::Data(size) };
                    }
                }
                State::Data(missing) => {
                    let data = input.split_to((*missing).min(input.len() as u64) as usize);
                    *missing -= data.len() as u64;
                    [format!("{:x}\r\n", data.len()).into(), data, LINE_END.into()].into_iter().for_each(&mut emit);
                    if *missing == 0 {
                        self.state = State::End(LINE_END);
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
                State::Trailers => emit(std::mem::take(&mut input)),
            }
        }
        Ok(())
    }

    /// Checks that the body may end here.
    pub(super) fn finish(&self) -> Result<()> {
        match self.state {
            State::Trailers => Ok(()),
            _ => refuse!(IncompleteBody, "The body ends before its last chunk. Send the request again."),
        }
    }
}

fn chunk_size(line: &[u8], is_signed: bool) -> Result<u64> {
    let line =
        str::from_utf8(line).ok().filter(|line| line.len() <= LINE_BYTES).and_then(|line| line.strip_suffix("\r\n"));
    // `s3s` reads only eight digits of the size of a signed chunk.
    let digits = if is_signed {
        line.and_then(|line| Some(line.split_once(';')?.0).filter(|size| size.len() <= 8))
    } else {
        line
    };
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
    use super::*;

    fn feed(is_signed: bool, body: &[u8], piece: usize) -> Result<Vec<u8>> {
        let (mut framing, mut output) = (Framing::new(is_signed), VecDeque::new());
        for piece in body.chunks(piece) {
            framing.feed(Bytes::copy_from_slice(piece), &mut output)?;
        }
        framing.finish().map(|()| Vec::from(output).concat())
    }

    #[test]
    fn unsigned_chunks_are_split_and_signed_chunks_are_not() {
        assert_eq!(
            feed(false, b"5\r\nabcde\r\n0\r\nt:v\r\n\r\n", 5).unwrap(),
            b"2\r\nab\r\n3\r\ncde\r\n0\r\nt:v\r\n\r\n"
        );
        let signed = b"5;chunk-signature=x\r\nabcde\r\n0;chunk-signature=y\r\n\r\n";
        for piece in 1..signed.len() {
            assert_eq!(feed(true, signed, piece).unwrap(), signed);
        }
    }

    #[test]
    fn broken_framing_is_refused() {
        let line = |length: usize| format!("{}\r\n", "0".repeat(length - 2));
        assert!(feed(false, line(LINE_BYTES).as_bytes(), 7).is_ok());
        for body in
            ["", "1\r\na\r\n", "1\r\nab\r\n0\r\n", "x\r\n", "+1\r\na\r\n0\r\n", "0\n", "0;a\r\n", &line(LINE_BYTES + 1)]
        {
            assert!(feed(false, body.as_bytes(), 7).is_err(), "{body:?}");
        }
        assert!(feed(true, b"0\r\n", 7).is_err() && feed(true, b"000000000;a\r\n", 7).is_err());
    }
}
