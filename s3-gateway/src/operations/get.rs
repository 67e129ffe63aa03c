//! Implements GetObject and HeadObject.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use hyper::header::{self, HeaderName, HeaderValue};
use hyper::{HeaderMap, Uri};
use s3s::dto::{self, GetObjectInput, GetObjectOutput, HeadObjectInput, HeadObjectOutput, StreamingBlob};
use s3s::{Body, S3Error, S3Request, S3Response, s3_error};

use crate::accounts::Catalog;
use crate::checksum::Checksum;
use crate::failure::{Result, refuse};
use crate::limits::PIECES_AT_ONCE;
use crate::request::signature::text;
use crate::store::bucket::OpenBucket;
use crate::store::conditions::{Conditions, contains, http_date};
use crate::store::files::Files;
use crate::store::key::Key;
use crate::store::metadata::{CONTENT_HEADERS, decode_tags};
use crate::store::object::{Object, Reader, describe, retry_contended, take_piece};
use crate::store::part_table;

/// What both operations ask for.
struct Read<'a> {
    bucket: OpenBucket,
    key: Key,
    headers: &'a HeaderMap,
    uri: &'a Uri,
    range: Option<dto::Range>,
    part: Option<i32>,
}

pub(super) async fn get_object(
    request: S3Request<GetObjectInput>,
    files: &Files,
    catalog: &dyn Catalog,
) -> Result<S3Response<GetObjectOutput>> {
    let S3Request { input, headers, uri, .. } = &request;
    let bucket = OpenBucket::open(files, catalog, &input.bucket).await?;
    let read = Read { bucket, key: Key::parse(&input.key)?, headers, uri, range: input.range, part: input.part_number };
    // Until the first piece has been read, a change of the object only makes the request start again.
    let (headers, body) = retry_contended(|| async {
        let (object, mut range, headers) = read.prepare().await?;
        if range.is_empty() {
            return Ok((headers, None));
        }
        let reader = Reader::open(files, &object.attributes).await?;
        let first = reader.next_piece(&mut range).await?;
        Ok((headers, Some(if range.is_empty() { Body::from(first).into() } else { stream_from(reader, first, range) })))
    })
    .await?;
    Ok(S3Response::with_headers(GetObjectOutput { body, ..Default::default() }, headers))
}

pub(super) async fn head_object(
    request: S3Request<HeadObjectInput>,
    files: &Files,
    catalog: &dyn Catalog,
) -> Result<S3Response<HeadObjectOutput>> {
    let S3Request { input, headers, uri, .. } = &request;
    let bucket = OpenBucket::open(files, catalog, &input.bucket).await?;
    let read = Read { bucket, key: Key::parse(&input.key)?, headers, uri, range: input.range, part: input.part_number };
    let (_, _, headers) = retry_contended(|| read.prepare()).await?;
    Ok(S3Response::with_headers(HeadObjectOutput::default(), headers))
}

/// Reads the next pieces in parallel while one is being sent. If the file changes, the stream fails, and the client
/// receives fewer bytes than Content-Length has announced.
fn stream_from(reader: Reader, first: Bytes, mut range: Range<u64>) -> StreamingBlob {
    let reader = Arc::new(reader);
    let pieces = std::iter::from_fn(move || (!range.is_empty()).then(|| take_piece(&mut range)));
    let rest = stream::iter(pieces).map(move |piece| {
        let reader = reader.clone();
        tokio::spawn(async move { reader.read(piece).await.map_err(|failure| io::Error::other(failure.to_string())) })
    });
    let rest = rest.buffered(PIECES_AT_ONCE).map(|read| read?).inspect_err(|error| {
        tracing::info!(%error, "a download is aborted, because its file has changed or cannot be read");
    });
    StreamingBlob::wrap(stream::iter([Ok(first)]).chain(rest))
}

fn set(headers: &mut HeaderMap, name: &'static str, value: impl Into<Vec<u8>>) -> Result<()> {
    let Ok(value) = HeaderValue::try_from(value.into()) else {
        refuse!(InvalidArgument, "The value for {name} contains control characters. Remove them.");
    };
    headers.insert(HeaderName::from_static(name), value);
    Ok(())
}

impl Read<'_> {
    /// Returns the object, the range to send, and the headers of the response.
    async fn prepare(&self) -> Result<(Object, Range<u64>, HeaderMap)> {
        let (object, metadata) = describe(&self.bucket, &self.key).await?;
        let (mut headers, mut modified) = (HeaderMap::with_capacity(16), Vec::new());
        dto::Timestamp::from(object.modified())
            .format(dto::TimestampFormat::HttpDate, &mut modified)
            .map_err(S3Error::internal_error)?;
        set(&mut headers, "last-modified", modified)?;
        set(&mut headers, "etag", format!("\"{}\"", object.label.etag))?;
        set(&mut headers, "content-type", "application/octet-stream")?;
        metadata.add_to(&mut headers);
        for (name, value) in form_urlencoded::parse(self.uri.query().unwrap_or_default().as_bytes()) {
            if let Some(name) = CONTENT_HEADERS.iter().find(|header| name.strip_prefix("response-") == Some(header)) {
                set(&mut headers, name, value.into_owned())?;
            }
        }
        if !Conditions::from_headers(self.headers, "")?.wants(&object)? {
            let mut unchanged = s3_error!(NotModified);
            let kept = [header::ETAG, header::LAST_MODIFIED, header::CACHE_CONTROL, header::EXPIRES];
            unchanged
                .set_headers(kept.into_iter().filter_map(|name| Some((name.clone(), headers.remove(name)?))).collect());
            return Err(unchanged.into());
        }
        let (range, checksum) = self.select(&object, &mut headers).await?;
        if let Some(checksum) = checksum.filter(|_| self.headers.contains_key("x-amz-checksum-mode"))
            && let Some(whole) = &object.label.checksum
        {
            set(&mut headers, checksum.algorithm.header(), checksum.value)?;
            set(&mut headers, "x-amz-checksum-type", whole.scheme().kind().as_str())?;
        }
        if !metadata.tags.is_empty() {
            set(&mut headers, "x-amz-tagging-count", decode_tags(&metadata.tags).len().to_string())?;
        }
        if let Some(range) = &range {
            set(&mut headers, "content-range", format!("bytes {}-{}/{}", range.start, range.end - 1, object.size()))?;
        }
        let range = range.unwrap_or(0..object.size());
        set(&mut headers, "accept-ranges", "bytes")?;
        headers.insert(header::CONTENT_LENGTH, (range.end - range.start).into());
        Ok((object, range, headers))
    }

    /// Returns the requested range, unless it is the whole object, and the checksum of exactly the bytes to send.
    async fn select(&self, object: &Object, headers: &mut HeaderMap) -> Result<(Option<Range<u64>>, Option<Checksum>)> {
        let whole = (None, object.label.checksum.clone());
        match (self.range.filter(|_| self.is_range_current(object)), self.part) {
            (None, None) => Ok(whole),
            (Some(_), Some(_)) => refuse!(InvalidRequest, "The request has both a range and a part number. Send one."),
            (Some(range), None) => match range.check(object.size()) {
                Ok(range) if !range.is_empty() => Ok((Some(range), None)),
                _ => refuse!(InvalidRange, "The range lies outside the object, which has {} bytes.", object.size()),
            },
            (None, Some(number)) => {
                let Some(parts) = part_table::read(&self.bucket.files, object).await? else {
                    if number != 1 {
                        refuse!(InvalidPart, "The object was not uploaded in parts, so it has only part 1.");
                    }
                    return Ok(whole);
                };
                let index = usize::try_from(number).ok().and_then(|number| number.checked_sub(1));
                let Some((earlier, [part, ..])) = index.and_then(|index| parts.split_at_checked(index)) else {
                    refuse!(InvalidPart, "The object has no part {number}. Ask for 1 to {}.", parts.len());
                };
                headers.insert("x-amz-mp-parts-count", parts.len().into());
                if part.size == 0 {
                    // HTTP cannot express an empty range.
                    return if object.size() == 0 {
                        Ok(whole)
                    } else {
                        refuse!(InvalidRange, "Part {number} is empty. Skip it.")
                    };
                }
                let start: u64 = earlier.iter().map(|part| part.size).sum();
                Ok((Some(start..start + part.size), part.checksum.clone()))
            }
        }
    }

    /// Evaluates If-Range, with which a client asks for the whole object if its earlier bytes are outdated.
    fn is_range_current(&self, object: &Object) -> bool {
        match text(self.headers, "if-range") {
            "" => true,
            etag if etag.starts_with('"') => contains(etag, &object.label.etag, false),
            date => http_date(date).is_ok_and(|date| date == object.modified().unix_timestamp()),
        }
    }
}
