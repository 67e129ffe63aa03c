//! Refuses requests whose signature would not cover all that they ask for, or would be valid for too long. This runs
//! before `s3s` verifies the signature.

use std::collections::BTreeMap;
use std::time::SystemTime;

use hyper::HeaderMap;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, DATE, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc2822;

use super::chunks::Framing;
use crate::failure::{Result, refuse};
use crate::limits::{CLOCK_SKEW, PRESIGNED_VALIDITY};

const PAYLOAD_HASH: &str = "x-amz-content-sha256";
/// The query parameters that make up the signature of a presigned URL, in version 4 and in version 2.
const VERSION_4: [&str; 6] =
    ["X-Amz-Algorithm", "X-Amz-Credential", "X-Amz-Date", "X-Amz-Expires", "X-Amz-Signature", "X-Amz-SignedHeaders"];
const VERSION_2: [&str; 3] = ["AWSAccessKeyId", "Expires", "Signature"];

/// The query parameters of a request that are arguments of its operation.
#[derive(Clone, Default)]
pub(crate) struct Parameters(pub(crate) BTreeMap<String, String>);

/// Returns the value of a header, or the empty string if it is missing or is not text.
pub(crate) fn text<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// Checks a request, adds its [`Parameters`] as an extension, and returns the framing of its body.
pub(crate) fn screen(request: &mut Parts) -> Result<Option<Framing>> {
    let mut query = BTreeMap::new();
    for (name, value) in form_urlencoded::parse(request.uri.query().unwrap_or_default().as_bytes()) {
        // Version 2 leaves a repeated parameter out of the signature.
        if query.insert(name.to_string(), value.into_owned()).is_some() {
            refuse!(InvalidArgument, "The query has the parameter {name} twice. Send it once.");
        }
    }
    let headers = &mut request.headers;
    let is_form =
        |value: &HeaderValue| value.as_bytes().to_ascii_lowercase().trim_ascii().starts_with(b"multipart/form-data");
    if request.method == hyper::Method::POST && headers.get_all(CONTENT_TYPE).iter().any(is_form) {
        refuse!(NotImplemented, "Uploads from HTML forms are not supported. Use a presigned PUT.");
    }
    for name in headers.keys().filter(|name| name.as_str().starts_with("x-amz-") || *name == AUTHORIZATION) {
        let mut values = headers.get_all(name).iter();
        if values.next().is_some_and(|value| str::from_utf8(value.as_bytes()).is_err()) {
            refuse!(InvalidArgument, "The header {name} is not UTF-8, so it cannot be signed. Encode its value.");
        }
        if values.next().is_some() && name != "x-amz-object-attributes" {
            refuse!(InvalidArgument, "The request has the header {name} twice. Send it once.");
        }
    }
    let authorization = text(headers, "authorization").to_owned();
    let mut decodes_chunks = false;
    match (query.contains_key("X-Amz-Signature"), query.contains_key("Signature"), !authorization.is_empty()) {
        (false, false, false) => {
            refuse!(AccessDenied, "The request is not signed. Use an access key or a presigned URL.")
        }
        (true, false, false) => {
            check_signed_headers(headers, query.get("X-Amz-SignedHeaders").map_or("", String::as_str))?;
            check_validity(query.get("X-Amz-Expires").and_then(|seconds| seconds.parse().ok()), 0)?;
            query.retain(|name, _| !VERSION_4.contains(&name.as_str()));
            move_into_headers(&mut query, headers, &[])?;
        }
        (false, true, false) => {
            let left =
                query.get("Expires").and_then(|time| time.parse::<i64>().ok()).map(|time| time.saturating_sub(now()));
            check_validity(left, CLOCK_SKEW.as_secs() as i64)?;
            query.retain(|name, _| !VERSION_2.contains(&name.as_str()));
            move_into_headers(&mut query, headers, &["content-type", "content-md5"])?;
            check_version_2_payload(headers)?;
        }
        (false, false, true) if authorization.starts_with("AWS ") => {
            check_version_2_date(headers)?;
            check_version_2_payload(headers)?;
        }
        (false, false, true) if authorization.starts_with("AWS4-HMAC-SHA256 ") => {
            let mut lists = authorization.split("SignedHeaders=").skip(1);
            let (Some(list), None) = (lists.next(), lists.next()) else {
                refuse!(AuthorizationHeaderMalformed, "The Authorization header needs one list of SignedHeaders.");
            };
            check_signed_headers(headers, list.split([',', ' ']).next().unwrap_or_default())?;
            decodes_chunks = true;
        }
        (false, false, true) => {
            refuse!(NotImplemented, "This kind of signature is not supported. Use AWS4-HMAC-SHA256.")
        }
        _ => refuse!(InvalidArgument, "The request has several signatures. Use either the header or the query."),
    }
    request.extensions.insert(Parameters(query));
    framing(headers, decodes_chunks)
}

fn now() -> i64 {
    OffsetDateTime::from(SystemTime::now()).unix_timestamp()
}

/// Without this check, the holder of a presigned PUT could add `x-amz-copy-source` and obtain any other object.
fn check_signed_headers(headers: &HeaderMap, signed: &str) -> Result<()> {
    // The hash of the payload is either part of the signature anyway, or can only make the request fail.
    let needs_signature = |name: &&str| *name == "host" || (name.starts_with("x-amz-") && *name != PAYLOAD_HASH);
    match headers
        .keys()
        .map(HeaderName::as_str)
        .filter(needs_signature)
        .find(|name| !signed.split(';').any(|one| one == *name))
    {
        Some(name) => refuse!(AccessDenied, "The header {name} is not signed. Sign it, or leave it out."),
        None => Ok(()),
    }
}

fn check_validity(seconds: Option<i64>, tolerance: i64) -> Result<()> {
    match seconds {
        Some(seconds) if seconds > PRESIGNED_VALIDITY.as_secs() as i64 + tolerance => {
            refuse!(AccessDenied, "The URL is valid for more than seven days. Sign it for a shorter time.")
        }
        Some(seconds) if seconds <= 0 => refuse!(AccessDenied, "The URL has expired. Sign a new one."),
        // `s3s` refuses a URL without a valid time.
        _ => Ok(()),
    }
}

/// A presigned URL may carry headers as query parameters. The signature covers them in both versions.
fn move_into_headers(query: &mut BTreeMap<String, String>, headers: &mut HeaderMap, others: &[&str]) -> Result<()> {
    let is_header = |name: &str| name.starts_with("x-amz-") || others.contains(&name);
    for (name, value) in query.extract_if(.., |name, _| is_header(&name.to_ascii_lowercase())) {
        let (Ok(header), Ok(value)) = (HeaderName::try_from(&name), HeaderValue::from_bytes(value.as_bytes())) else {
            refuse!(InvalidArgument, "The query parameter {name} is not a valid header. Encode its value.");
        };
        if headers.insert(header, value.clone()).is_some_and(|sent| sent != value) {
            refuse!(AccessDenied, "The header {name} differs from the value in the signed URL. Send that value.");
        }
    }
    Ok(())
}

/// `s3s` would accept a signature of version 2 at any later time.
fn check_version_2_date(headers: &HeaderMap) -> Result<()> {
    let date = text(headers, if headers.contains_key("x-amz-date") { "x-amz-date" } else { DATE.as_str() });
    let date = OffsetDateTime::parse(date, &Rfc2822).ok().filter(|_| headers.get_all(DATE).iter().count() < 2);
    let Some(date) = date else {
        refuse!(AccessDenied, "The request has no valid Date or x-amz-date header. Add one.")
    };
    if date.unix_timestamp().abs_diff(now()) > CLOCK_SKEW.as_secs() {
        refuse!(RequestTimeTooSkewed, "The date of the request is more than 15 minutes off. Set the client's clock.");
    }
    Ok(())
}

fn check_version_2_payload(headers: &HeaderMap) -> Result<()> {
    if !["", "UNSIGNED-PAYLOAD"].contains(&text(headers, PAYLOAD_HASH)) {
        refuse!(NotImplemented, "{PAYLOAD_HASH} needs a signature of version 4. Use that version, or Content-MD5.");
    }
    Ok(())
}

/// Refuses a body in chunks unless `s3s` will decode it, because its framing would be stored as data.
fn framing(headers: &HeaderMap, decodes_chunks: bool) -> Result<Option<Framing>> {
    let hash = text(headers, PAYLOAD_HASH);
    if decodes_chunks && hash.starts_with("STREAMING-") {
        return Ok(Some(Framing::new(hash != "STREAMING-UNSIGNED-PAYLOAD-TRAILER")));
    }
    if hash.starts_with("STREAMING-")
        || ["x-amz-trailer", "x-amz-decoded-content-length"].iter().any(|name| headers.contains_key(*name))
    {
        refuse!(
            InvalidRequest,
            "A body in chunks needs an Authorization header of version 4, and a STREAMING value in {PAYLOAD_HASH}."
        );
    }
    Ok(None)
}
