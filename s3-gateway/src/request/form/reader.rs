//! Reads a body of the type `multipart/form-data` as it arrives. It keeps the fields before the file, passes the file
//! on, and skips the fields after it.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use futures::channel::mpsc::{Sender, channel};
use futures::future::ready;
use futures::stream::{self, BoxStream};
use futures::{SinkExt, StreamExt, TryStreamExt};
use percent_encoding::percent_decode_str;
use s3s::{S3Error, s3_error};
use s3s_multipart::{Boundary, Error, Multipart, Part, parse_content_disposition};

use crate::failure::{Failure, Result, refuse};
use crate::limits::FORM_BYTES;
use crate::request::body::WatchedBody;

/// The fields of a form. The names are in lower case.
pub(super) type Fields = BTreeMap<String, String>;
type Source = BoxStream<'static, Result<Bytes, Error>>;

enum Item {
    /// A file begins. These are the fields before it, and its name without its directories.
    File(Fields, String),
    Data(Bytes),
}

/// The file of a form.
pub(super) struct File(BoxStream<'static, Result<Item>>);

/// Reads a form up to its file. Returns the fields, the name of the file, and the file.
pub(super) async fn read(content_type: &str, body: WatchedBody) -> Result<(Fields, String, File)> {
    let Ok(boundary) = Boundary::new(parameter(content_type, "boundary").unwrap_or_default().as_bytes()) else {
        refuse!(MalformedPOSTRequest, "The Content-Type of the form has no valid boundary. Use 1 to 70 letters.");
    };
    // A part borrows its parser, so the parser is a future that hands over one item at a time.
    let ((sender, items), size) = (channel(0), Arc::new(AtomicU64::new(0)));
    let form = Multipart::new(source(body, size.clone()), &boundary, FORM_BYTES);
    let failure = stream::once(parse(form, size, sender)).filter_map(|outcome| ready(outcome.err().map(Err)));
    let mut items = stream::select(items.map(Ok), failure).boxed();
    match items.try_next().await? {
        Some(Item::File(fields, name)) => Ok((fields, name, File(items))),
        _ => refuse!(IncorrectNumberOfFilesInPostRequest, "The form has no file. Send it in the field `file`."),
    }
}

impl File {
    /// Returns the data as a body, which ends only if the whole form is valid and the file has one of these sizes.
    pub(super) fn into_body(self, sizes: RangeInclusive<u64>) -> WatchedBody {
        let (mut size, least, most) = (0, *sizes.start(), *sizes.end());
        WatchedBody::of_stream(self.0.map(Some).chain(stream::iter([None])).map(move |item| match item.transpose()? {
            Some(Item::Data(data)) => {
                size += data.len() as u64;
                check_size(size, most).map(|()| data)
            }
            Some(Item::File(..)) => {
                refuse!(IncorrectNumberOfFilesInPostRequest, "The form has several files. Send one.")
            }
            None if size < least => {
                refuse!(EntityTooSmall, "The form requires at least {least} bytes. Send a larger file.")
            }
            None => Ok(Bytes::new()),
        }))
    }
}

/// Fails if the file is known to have at least this size, and may not be so large.
pub(super) fn check_size(size: u64, most: u64) -> Result<()> {
    if size > most {
        refuse!(EntityTooLarge, "The form allows at most {most} bytes. Send a smaller file.");
    }
    Ok(())
}

/// Passes the body on while it has at most [`FORM_BYTES`] besides the `size` of its file. Adds the line break after
/// the last boundary, which is optional in RFC 2046 but not for the parser.
fn source(body: WatchedBody, size: Arc<AtomicU64>) -> Source {
    let pieces = stream::try_unfold((body, size, 0_u64, b'\n'), |(body, size, read, last)| async move {
        if read.saturating_sub(size.load(Relaxed)) > FORM_BYTES as u64 {
            return Err(too_long());
        }
        let (read, piece) = match body.next_piece().await? {
            Some(piece) => (read + piece.len() as u64, piece),
            None if last == b'\n' => return Ok(None),
            None => (read, Bytes::from("\r\n")),
        };
        let last = piece.last().copied().unwrap_or(last);
        Ok(Some((piece, (body, size, read, last))))
    });
    pieces.map_err(|failure: Failure| Error::stream_read_failed(S3Error::from(failure))).boxed()
}

async fn parse(mut form: Multipart<Source>, size: Arc<AtomicU64>, mut items: Sender<Item>) -> Result<()> {
    let (mut fields, mut room, mut has_file) = (Fields::new(), FORM_BYTES, false);
    while let Some(mut part) = form.next_part().await.map_err(malformed)? {
        let (name, filename) = names(&mut part).await?;
        if name == "file" {
            has_file = true;
            items.send(Item::File(std::mem::take(&mut fields), filename)).await.map_err(S3Error::internal_error)?;
            while let Some(data) = part.next_data().await.map_err(malformed)? {
                size.fetch_add(data.len() as u64, Relaxed);
                items.send(Item::Data(data)).await.map_err(S3Error::internal_error)?;
            }
        } else if !has_file {
            let mut value = Vec::new();
            while let Some(data) = part.next_data().await.map_err(malformed)? {
                value.extend_from_slice(&data);
            }
            // One piece of the body can be much longer than the limit.
            room = room.checked_sub(name.len() + value.len()).ok_or_else(too_long)?;
            let Ok(value) = String::from_utf8(value) else {
                refuse!(InvalidArgument, "The field {name} is not UTF-8. Set the form's accept-charset to UTF-8.");
            };
            if fields.insert(name.clone(), value).is_some() && !name.starts_with("x-ignore-") {
                refuse!(InvalidArgument, "The form has the field {name} twice. Send it once.");
            }
        }
    }
    Ok(())
}

/// Returns the name of a part and the name of its file.
async fn names(part: &mut Part<'_, Source>) -> Result<(String, String)> {
    while let Some(header) = part.next_header().await.map_err(malformed)? {
        if header.name.eq_ignore_ascii_case("content-disposition")
            && let Some(names) = names_in(header.value)
        {
            return Ok(names);
        }
    }
    refuse!(MalformedPOSTRequest, "A part of the form has no name in UTF-8. Correct its Content-Disposition.")
}

fn names_in(header: &[u8]) -> Option<(String, String)> {
    // Browsers do not escape backslashes, so a backslash escapes only a quotation mark.
    let text = |value: &[u8]| Some(str::from_utf8(value).ok()?.replace("\\\"", "\""));
    let found = parse_content_disposition(header)?;
    let encoded = parameter(str::from_utf8(header).ok()?, "filename*").and_then(|value| value.splitn(3, '\'').nth(2));
    let decoded = encoded.and_then(|value| Some(percent_decode_str(value).decode_utf8().ok()?.into_owned()));
    let path = decoded.or_else(|| text(found.file_name?)).unwrap_or_default();
    Some((text(found.name?)?.to_ascii_lowercase(), path.rsplit(['/', '\\']).next()?.to_owned()))
}

/// Returns a parameter of a header, provided that its value cannot contain a semicolon.
fn parameter<'a>(header: &'a str, name: &str) -> Option<&'a str> {
    let mut all = header.split(';').filter_map(|parameter| parameter.split_once('='));
    all.find(|(one, _)| one.trim().eq_ignore_ascii_case(name)).map(|(_, value)| value.trim().trim_matches('"'))
}

fn too_long() -> Failure {
    Failure::from(s3_error!(
        MaxPostPreDataLengthExceededError,
        "The form has more than {FORM_BYTES} bytes besides its file. Send the data in the field `file`."
    ))
}

fn malformed(error: Error) -> Failure {
    match error {
        Error::StreamReadFailed(cause) => {
            cause.downcast::<S3Error>().map_or_else(|other| s3_error!(IncompleteBody, "{other}"), |own| *own).into()
        }
        Error::HeaderSizeExceeded { .. } => too_long(),
        error => Failure::from(s3_error!(
            MalformedPOSTRequest,
            "The form is malformed ({error}). Send all of it, with a boundary that the file lacks."
        )),
    }
}
