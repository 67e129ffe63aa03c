//! Reads a body of the type `multipart/form-data` as it arrives. It keeps the fields before the file, passes the file
//! on, and skips the fields after it. `s3s-multipart` refuses forms that Amazon S3 accepts, such as those with the
//! boundary `*****`.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;

use bytes::{Buf, Bytes, BytesMut};
use hyper::HeaderMap;
use memchr::memmem::{self, Finder};
use percent_encoding::percent_decode_str;

use crate::failure::{Result, refuse};
use crate::limits::{BODY_BYTES, FORM_BYTES};
use crate::request::body::Decoder;

/// The fields of a form. The names are in lower case.
pub(super) type Fields = BTreeMap<String, String>;

enum State {
    /// After a boundary, where the headers of a part or the end of the form follow.
    Head,
    Field(String, Vec<u8>),
    File,
    /// Before the first boundary, or in a field after the file.
    Skipped,
    End,
}

pub(super) struct FormReader {
    /// Finds the line break and the boundary that end a part.
    delimiter: Box<Finder<'static>>,
    buffer: BytesMut,
    state: State,
    /// How many more bytes the form may have outside its file.
    room: usize,
    size: u64,
    /// The sizes that the file may have.
    pub(super) sizes: RangeInclusive<u64>,
    pub(super) fields: Fields,
    /// The name of the file without its directories. It is set when the file begins, and [`Decoder::feed`] then returns
    /// before it has passed any data on.
    pub(super) filename: Option<String>,
}

impl FormReader {
    pub(super) fn new(content_type: &str) -> Result<Self> {
        let Some(boundary) = parameters(content_type).remove("boundary").filter(|boundary| !boundary.is_empty()) else {
            refuse!(MalformedPOSTRequest, "The Content-Type of the form has no boundary. Let the client set the type.");
        };
        Ok(Self {
            delimiter: Box::new(Finder::new(&format!("\r\n--{boundary}")).into_owned()),
            // The first boundary needs no line break before it.
            buffer: BytesMut::from("\r\n"),
            state: State::Skipped,
            room: FORM_BYTES + 2,
            size: 0,
            sizes: 0..=BODY_BYTES,
            fields: Fields::new(),
            filename: None,
        })
    }

    fn room_after(&self, bytes: usize) -> Result<usize> {
        match self.room.checked_sub(bytes) {
            Some(room) => Ok(room),
            None => refuse!(
                MaxPostPreDataLengthExceededError,
                "The form has more than {FORM_BYTES} bytes besides its file. Send the data in the field `file`."
            ),
        }
    }

    /// Fails if the file is known to have at least this size, and may not be so large.
    pub(super) fn check_size(&self, size: u64) -> Result<()> {
        if size > *self.sizes.end() {
            refuse!(EntityTooLarge, "The form allows at most {} bytes. Send a smaller file.", self.sizes.end());
        }
        Ok(())
    }

    /// Reads the headers of a part. Returns whether the reader may go on.
    fn read_head(&mut self) -> Result<bool> {
        if self.buffer.starts_with(b"--") {
            self.room = self.room_after(2)?;
            self.buffer.advance(2);
            self.state = State::End;
            return Ok(true);
        }
        let Some(end) = memmem::find(&self.buffer, b"\r\n\r\n") else {
            return self.room_after(self.buffer.len()).map(|_| false);
        };
        self.room = self.room_after(end + 4)?;
        let Some((name, filename)) = names(&self.buffer.split_to(end + 4)) else {
            refuse!(MalformedPOSTRequest, "A part of the form has no name in UTF-8. Correct its Content-Disposition.");
        };
        self.state = match (name == "file", self.filename.is_some()) {
            (true, true) => refuse!(IncorrectNumberOfFilesInPostRequest, "The form has several files. Send one."),
            (true, false) => {
                self.filename = Some(filename);
                State::File
            }
            (false, true) => State::Skipped,
            (false, false) => State::Field(name, Vec::new()),
        };
        Ok(!matches!(self.state, State::File))
    }

    /// Reads the content of a part, except for bytes that may begin a delimiter. Returns whether the part has ended.
    fn read_content(&mut self, output: &mut VecDeque<Bytes>) -> Result<bool> {
        let (end, delimiter) = (self.delimiter.find(&self.buffer), self.delimiter.needle().len());
        let data = self.buffer.split_to(end.unwrap_or(self.buffer.len().saturating_sub(delimiter - 1)));
        if matches!(self.state, State::File) {
            self.size += data.len() as u64;
            self.check_size(self.size)?;
            output.extend((!data.is_empty()).then(|| data.freeze()));
        } else {
            self.room = self.room_after(data.len())?;
            if let State::Field(_, value) = &mut self.state {
                value.extend_from_slice(&data);
            }
        }
        if end.is_none() {
            return Ok(false);
        }
        self.room = self.room_after(delimiter)?;
        self.buffer.advance(delimiter);
        if let State::Field(name, value) = std::mem::replace(&mut self.state, State::Head) {
            let Ok(value) = String::from_utf8(value) else {
                refuse!(InvalidArgument, "The field {name} is not UTF-8. Set the form's accept-charset to UTF-8.");
            };
            if self.fields.insert(name.clone(), value).is_some() && !name.starts_with("x-ignore-") {
                refuse!(InvalidArgument, "The form has the field {name} twice. Send it once.");
            }
        }
        Ok(true)
    }

    /// Accepts only white space after the last boundary. Anything else may be the rest of a file that contains the
    /// boundary.
    fn read_end(&mut self) -> Result<bool> {
        self.room = self.room_after(self.buffer.len())?;
        if !self.buffer.split().trim_ascii().is_empty() {
            refuse!(MalformedPOSTRequest, "Data follows the last boundary. Use a boundary that the file lacks.");
        }
        Ok(false)
    }
}

impl Decoder for FormReader {
    fn feed(&mut self, input: Bytes, output: &mut VecDeque<Bytes>) -> Result<()> {
        self.buffer.extend_from_slice(&input);
        loop {
            let goes_on = match self.state {
                State::Head => self.read_head()?,
                State::End => self.read_end()?,
                _ => self.read_content(output)?,
            };
            if !goes_on {
                return Ok(());
            }
        }
    }

    fn finish(&mut self) -> Result<HeaderMap> {
        if !matches!(self.state, State::End) {
            refuse!(MalformedPOSTRequest, "The form ends before its last boundary. Send it again.");
        }
        if self.size < *self.sizes.start() {
            refuse!(EntityTooSmall, "The form requires at least {} bytes. Send a larger file.", self.sizes.start());
        }
        Ok(HeaderMap::new())
    }
}

/// Returns the name of a part and the name of its file, given the rest of the boundary's line and the part's headers.
fn names(head: &[u8]) -> Option<(String, String)> {
    let mut lines = str::from_utf8(head).ok()?.split("\r\n");
    lines.next().filter(|padding| padding.trim().is_empty())?;
    let mut headers = lines.filter_map(|line| line.split_once(':'));
    let mut found = parameters(headers.find(|(name, _)| name.eq_ignore_ascii_case("content-disposition"))?.1);
    let encoded = found.get("filename*").and_then(|value| value.splitn(3, '\'').nth(2));
    let decoded = encoded.and_then(|value| Some(percent_decode_str(value).decode_utf8().ok()?.into_owned()));
    let path = decoded.or_else(|| found.remove("filename")).unwrap_or_default();
    Some((found.get("name")?.to_ascii_lowercase(), path.rsplit(['/', '\\']).next()?.to_owned()))
}

/// Returns the parameters of a header such as `form-data; name="a"; filename="b;c"`. Browsers do not escape
/// backslashes, so a backslash escapes only a quotation mark.
fn parameters(header: &str) -> Fields {
    let (mut found, mut rest) = (Fields::new(), header);
    while let Some((name, after)) = rest.split_once(';').and_then(|(_, parameter)| parameter.split_once('=')) {
        let value;
        (value, rest) = match after.trim_start().strip_prefix('"') {
            Some(quoted) => {
                let is_last = |at: &usize| match quoted[at + 1..].trim_start().chars().next() {
                    Some(next) => next == ';' && !quoted[..*at].ends_with('\\'),
                    None => true,
                };
                let Some(end) = quoted.match_indices('"').map(|(at, _)| at).find(is_last) else { break };
                (quoted[..end].replace("\\\"", "\""), &quoted[end + 1..])
            }
            None => {
                let (value, rest) = after.split_at(after.find(';').unwrap_or(after.len()));
                (value.trim().to_owned(), rest)
            }
        };
        found.insert(name.trim().to_ascii_lowercase(), value);
    }
    found
}
