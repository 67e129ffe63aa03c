//! Implements GetObject and HeadObject.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

use data_encoding::HEXLOWER;
use hyper::header::{self, HeaderName, HeaderValue};
use hyper::{HeaderMap, Uri};
use s3s::dto::{self, GetObjectInput, GetObjectOutput, HeadObjectInput, HeadObjectOutput};
use s3s::{Body, S3Error, S3Request, S3Response, s3_error};

use super::download::stream_from;
use crate::accounts::Catalog;
use crate::checksum::{Algorithm, Checksum};
use crate::failure::{Result, invalid_range, refuse};
use crate::request::signature::text;
use crate::store::bucket::OpenBucket;
use crate::store::conditions::{Conditions, contains, http_date};
use crate::store::files::Files;
use crate::store::key::Key;
use crate::store::metadata::{CONTENT_HEADERS, Metadata, decode_tags};
use crate::store::object::{Object, Reader, describe, retry_contended, take_piece};
use crate::store::part_table;

/// The user metadata in which s3cmd keeps the MD5 of a file.
const S3CMD_ATTRIBUTES: &str = "x-amz-meta-s3cmd-attrs";
/// The size of the largest changed file whose MD5 is computed for s3cmd, in bytes.
const HASHED_BYTES: u64 = 256 << 20;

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
    let bucket = OpenBucket::open(files, catalog, &input.bucket).await?.with_snapshots();
    let key = Key::of_object(&input.key)?;
    let read = Read { bucket, key, headers, uri, range: input.range, part: input.part_number };
    // Until the first piece has been read, a change of the object only makes the request start again.
    let has_started = AtomicBool::new(false);
    let (headers, body) = retry_contended(|| async {
        let is_repeated = has_started.swap(true, Ordering::Relaxed);
        let (object, metadata) = describe(&read.bucket, &read.key).await?;
        let (mut range, mut headers) = read.prepare(&object, &metadata).await?;
        if range.is_empty() {
            return Ok((headers, None));
        }
        let mut reader = Reader::open(&read.bucket.files, &object.attributes).await?;
        let may_advance = is_repeated && object.label.is_derived_from(&object.attributes);
        if (is_repeated || take_piece(&mut range.clone()) != range)
            && let Some(later) = reader.keep_readable(&range, may_advance).await?
        {
            (range, headers) = read.prepare(&later, &metadata).await?;
        }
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
    let bucket = OpenBucket::open(files, catalog, &input.bucket).await?.with_snapshots();
    let key = Key::of_object(&input.key)?;
    let read = Read { bucket, key, headers, uri, range: input.range, part: input.part_number };
    let headers = retry_contended(|| async {
        let (object, metadata) = describe(&read.bucket, &read.key).await?;
        let (_, mut headers) = read.prepare(&object, &metadata).await?;
        if !headers.contains_key(S3CMD_ATTRIBUTES)
            && let Some(md5) = read.md5_for_s3cmd(&object).await?
        {
            set(&mut headers, S3CMD_ATTRIBUTES, format!("md5:{md5}"))?;
        }
        Ok(headers)
    })
    .await?;
    Ok(S3Response::with_headers(HeadObjectOutput::default(), headers))
}

/// Decodes a part of a query, which need not be UTF-8.
fn decode(text: &str) -> Vec<u8> {
    percent_encoding::percent_decode_str(&text.replace('+', " ")).collect()
}

fn set(headers: &mut HeaderMap, name: &'static str, value: impl Into<Vec<u8>>) -> Result<()> {
    let Ok(value) = HeaderValue::try_from(value.into()) else {
        refuse!(InvalidArgument, "The value for {name} contains control characters. Remove them.");
    };
    headers.insert(HeaderName::from_static(name), value);
    Ok(())
}

impl Read<'_> {
    /// Returns the range to send, and the headers of the response.
    async fn prepare(&self, object: &Object, metadata: &Metadata) -> Result<(Range<u64>, HeaderMap)> {
        let (mut headers, mut modified) = (HeaderMap::with_capacity(16), Vec::new());
        dto::Timestamp::from(object.modified())
            .format(dto::TimestampFormat::HttpDate, &mut modified)
            .map_err(S3Error::internal_error)?;
        set(&mut headers, "last-modified", modified)?;
        set(&mut headers, "etag", format!("\"{}\"", object.label.etag))?;
        metadata.add_to(&mut headers);
        // Any website could otherwise choose how a browser treats a public object.
        let query = self.uri.query().filter(|_| !self.bucket.files.user.is_anonymous).unwrap_or_default();
        for (name, value) in query.split('&').filter_map(|parameter| parameter.split_once('=')) {
            let name = decode(name);
            let overridden = name.strip_prefix(b"response-").unwrap_or_default();
            if let Some(name) = CONTENT_HEADERS.iter().find(|header| header.as_bytes() == overridden) {
                set(&mut headers, name, decode(value))?;
            }
        }
        if !headers.contains_key(header::CONTENT_TYPE) {
            self.guess_type(&mut headers)?;
        }
        if !Conditions::from_headers(self.headers, "")?.wants(object)? {
            let mut unchanged = s3_error!(NotModified);
            let kept = [header::ETAG, header::LAST_MODIFIED, header::CACHE_CONTROL, header::EXPIRES];
            unchanged
                .set_headers(kept.into_iter().filter_map(|name| Some((name.clone(), headers.remove(name)?))).collect());
            return Err(unchanged.into());
        }
        let (range, checksum) = self.select(object, &mut headers).await?;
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
        Ok((range, headers))
    }

    /// Returns the MD5 of a file that s3cmd has uploaded and a mount has changed. If neither the ETag nor the metadata
    /// has an MD5, s3cmd compares only sizes.
    async fn md5_for_s3cmd(&self, object: &Object) -> Result<Option<String>> {
        let (files, file) = (&self.bucket.files, &object.attributes);
        let is_hashed = (1..=HASHED_BYTES).contains(&object.size()) && object.label.is_derived_from(file);
        if !is_hashed || files.user.is_anonymous {
            return Ok(None);
        }
        let mut stored = HeaderMap::new();
        Metadata::of(files, file).await?.add_to(&mut stored);
        if !stored.contains_key(S3CMD_ATTRIBUTES) {
            return Ok(None);
        }
        match Reader::open(files, file).await?.digest(0..file.size, Algorithm::Crc32).await {
            // A file that is being written must not make the request fail.
            Err(failure) if failure.has_code(&s3s::S3ErrorCode::SlowDown) => Ok(None),
            digests => Ok(Some(HEXLOWER.encode(&digests?.md5))),
        }
    }

    /// Derives the content type from the extension. All buckets may share one origin, and nobody has asked for this
    /// file to be a web page, so a browser must not run its scripts.
    fn guess_type(&self, headers: &mut HeaderMap) -> Result<()> {
        let name = String::from_utf8_lossy(self.key.name.as_bytes());
        let guessed = mime_guess::from_path(&*name).first_raw().filter(|_| !self.key.is_directory);
        let kind = guessed.unwrap_or("application/octet-stream");
        if kind.contains("html") || kind.ends_with("xml") || kind.starts_with("text/x") || kind.starts_with("message/")
        {
            set(headers, "content-security-policy", "sandbox")?;
        }
        set(headers, "x-content-type-options", "nosniff")?;
        set(headers, "content-type", kind)
    }

    /// Returns the range that the response states, if any, and the checksum of exactly the bytes to send.
    async fn select(&self, object: &Object, headers: &mut HeaderMap) -> Result<(Option<Range<u64>>, Option<Checksum>)> {
        let whole = (None, object.label.checksum.clone());
        match (self.range.filter(|_| self.is_range_current(object)), self.part) {
            (None, None) => Ok(whole),
            (Some(_), Some(_)) => refuse!(InvalidRequest, "The request has both a range and a part number. Send one."),
            (Some(range), None) => match range.check(object.size()) {
                Ok(range) if !range.is_empty() => Ok((Some(range), None)),
                _ => {
                    let message = format!("The range lies outside the object, which has {} bytes.", object.size());
                    Err(invalid_range(object.size(), message).into())
                }
            },
            (None, Some(number)) => {
                let Some(parts) = part_table::read(&self.bucket.files, object).await? else {
                    if number != 1 {
                        refuse!(InvalidPart, "The object was not uploaded in parts, so it has only part 1.");
                    }
                    // The AWS Common Runtime needs the range. HTTP cannot express an empty one.
                    return Ok(((object.size() > 0).then(|| 0..object.size()), whole.1));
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
                        Err(invalid_range(object.size(), format!("Part {number} is empty. Skip it.")).into())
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
