//! Finds out who has signed a request. Refuses a signature that does not cover all that the request asks for, or that
//! is valid for too long.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::SystemTime;

use data_encoding::{BASE64, HEXLOWER};
use hyper::header::{AUTHORIZATION, CONTENT_LENGTH, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::{HeaderMap, Uri};
use percent_encoding::percent_decode_str;
use s3s::s3_error;
use time::OffsetDateTime;
use time::format_description::well_known::{Iso8601, Rfc2822};

use super::body::WatchedBody;
use super::chunks::{Chain, Chunks};
use super::host::Target;
use super::signing::{self, ALGORITHM, Credential, Version4, mismatch};
use crate::accounts::{AccessKey, Catalog};
use crate::checksum::is_checksum_of_no_data;
use crate::failure::{Result, refuse};
use crate::limits::{CLOCK_SKEW, PRESIGNED_VALIDITY};

const UNSIGNED: &str = "UNSIGNED-PAYLOAD";
const PAYLOAD_HASH: &str = "x-amz-content-sha256";
/// The query parameters that make up the signature of a presigned URL, in version 4 and in version 2.
const VERSION_4: [&str; 6] =
    ["X-Amz-Algorithm", "X-Amz-Credential", "X-Amz-Date", "X-Amz-Expires", "X-Amz-Signature", "X-Amz-SignedHeaders"];
const VERSION_2: [&str; 3] = ["AWSAccessKeyId", "Expires", "Signature"];

/// The query parameters of a request that are arguments of its operation.
#[derive(Clone, Default)]
pub(crate) struct Parameters(pub(crate) BTreeMap<String, String>);

impl Parameters {
    pub(crate) fn of(uri: &Uri) -> Result<Self> {
        let mut query = BTreeMap::new();
        for (name, value) in form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes()) {
            if query.insert(name.to_string(), value.into_owned()).is_some() {
                refuse!(InvalidArgument, "The query has the parameter {name} twice. Send it once.");
            }
        }
        Ok(Self(query))
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }
}

/// An extension of a request whose signature has been verified. An anonymous request lacks it.
#[derive(Clone)]
pub(crate) struct Signer {
    pub(crate) key: Arc<AccessKey>,
}

impl Signer {
    /// Looks up the key that a request claims. The caller must verify the signature.
    pub(super) async fn claimed(catalog: &dyn Catalog, id: &str) -> Result<Self> {
        let unknown = || s3_error!(InvalidAccessKeyId, "The access key does not exist. See `cairnctl s3 key list`.");
        Ok(Self { key: catalog.key(id).await?.ok_or_else(unknown)? })
    }
}

/// Returns the value of a header, or the empty string if it is missing or is not text.
pub(crate) fn text<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// A request whose signature has not been verified yet.
pub(crate) struct Unverified<'a> {
    pub(crate) head: &'a mut Parts,
    pub(crate) target: &'a Target,
    pub(crate) query: &'a mut Parameters,
    pub(crate) body: &'a WatchedBody,
    pub(crate) catalog: &'a dyn Catalog,
}

/// The values that make up a signature of version 4.
struct Claim<'a> {
    credential: &'a str,
    signed_headers: &'a str,
    signature: &'a str,
    /// The time of the signature, in seconds since 1970.
    time: i64,
    payload: &'a str,
}

impl Unverified<'_> {
    /// Verifies the signature and removes it from the request. Makes the body verify what the signature says about it.
    pub(crate) async fn verify(mut self) -> Result<Option<Signer>> {
        check_signable(&self.head.headers)?;
        let authorization = self.head.headers.remove(AUTHORIZATION);
        let authorization = String::from_utf8_lossy(authorization.as_ref().map_or(&[][..], HeaderValue::as_bytes));
        let (scheme, rest) = authorization.split_once(' ').unwrap_or((&*authorization, ""));
        let (mut signer, mut chain) = (None, None);
        match (self.query.has("X-Amz-Signature"), self.query.has("Signature"), scheme) {
            (false, false, "") => {}
            (true, false, "") => signer = Some(self.version_4_in_query().await?),
            (false, true, "") => signer = Some(self.version_2_in_query().await?),
            (false, false, "AWS") => signer = Some(self.version_2_in_header(rest).await?),
            (false, false, ALGORITHM) => {
                let verified = self.version_4_in_header(rest).await?;
                (signer, chain) = (Some(verified.0), Some(verified.1));
            }
            (false, false, _) => refuse!(NotImplemented, "This kind of signature is not supported. Use {ALGORITHM}."),
            _ => refuse!(InvalidArgument, "The request has several signatures. Use either the header or the query."),
        }
        watch_payload(&mut self.head.headers, self.body, chain)?;
        Ok(signer)
    }

    async fn version_4_in_header(&self, fields: &str) -> Result<(Signer, Chain)> {
        let fields: Vec<_> = fields.split(',').map(|field| field.trim().split_once('=').unwrap_or_default()).collect();
        let [("Credential", credential), ("SignedHeaders", signed_headers), ("Signature", signature)] = fields[..]
        else {
            refuse!(
                AuthorizationHeaderMalformed,
                "The Authorization header is malformed. Send Credential, SignedHeaders and Signature, in this order."
            );
        };
        let headers = &self.head.headers;
        check_signed_headers(headers, signed_headers)?;
        let (time, payload) = (signing_time(headers)?, text(headers, PAYLOAD_HASH));
        if payload.is_empty() {
            refuse!(InvalidRequest, "The request has no header {PAYLOAD_HASH}. Send the body's hash, or {UNSIGNED}.");
        }
        let claim = Claim { credential, signed_headers, signature, time, payload };
        let (signer, key) = self.version_4(&claim, self.query).await?;
        Ok((signer, Chain { key, previous: signature.to_owned() }))
    }

    async fn version_4_in_query(&mut self) -> Result<Signer> {
        let sent = self.query.clone();
        let [algorithm, credential, time, validity, signature, signed_headers] = VERSION_4.map(|name| sent.get(name));
        check_signed_headers(&self.head.headers, signed_headers)?;
        let (Some(time), Ok(validity)) = (compact_time(time), validity.parse::<i64>()) else {
            refuse!(InvalidRequest, "The URL has no valid X-Amz-Date or X-Amz-Expires. Sign a new one.");
        };
        if algorithm != ALGORITHM {
            refuse!(NotImplemented, "This kind of signature is not supported. Use {ALGORITHM}.");
        }
        check_validity(validity, 0)?;
        if time + validity < now() {
            refuse!(AccessDenied, "The URL has expired. Sign a new one.");
        }
        check_skew(time.max(now()))?;
        self.query.0.retain(|name, _| !VERSION_4.contains(&name.as_str()));
        self.forget_checksum_of_no_data();
        move_into_headers(&mut self.query.0, &mut self.head.headers, &[])?;
        let claim = Claim { credential, signed_headers, signature, time, payload: UNSIGNED };
        Ok(self.version_4(&claim, &sent).await?.0)
    }

    /// The JavaScript SDK computes a checksum when it signs a URL, although it does not have the data then.
    fn forget_checksum_of_no_data(&mut self) {
        let query = &mut self.query.0;
        if query.extract_if(.., |name, value| is_checksum_of_no_data(name, value)).count() > 0 {
            query.remove("x-amz-sdk-checksum-algorithm");
        }
    }

    async fn version_4(&self, claim: &Claim<'_>, query: &Parameters) -> Result<(Signer, Version4)> {
        let (credential, time) = (Credential::parse(claim.credential)?, compact_text(claim.time));
        let signer = Signer::claimed(self.catalog, credential.id).await?;
        let key = Version4::new(&signer.key.secret, &credential, &time);
        let middle = signing::query_and_headers(&query.0, &self.head.headers, claim.signed_headers);
        let signs = |path: &str| {
            let hash = signing::request_hash(&self.head.method, path, &middle, claim.payload);
            key.signs_lines("", &[&hash], claim.signature)
        };
        // Some clients sign the path as they send it, without encoding characters such as `=`.
        let sent = self.head.uri.path();
        let matches = signs(&signing::encode_path(&percent_decode_str(sent).decode_utf8_lossy())) || signs(sent);
        if !matches || time.get(..8) != Some(credential.date) {
            return Err(mismatch().into());
        }
        Ok((signer, key))
    }

    async fn version_2_in_header(&self, value: &str) -> Result<Signer> {
        let Some((id, signature)) = value.split_once(':') else {
            refuse!(InvalidArgument, "The Authorization header is malformed. Use the form `AWS ID:SIGNATURE`.");
        };
        let headers = &self.head.headers;
        signing_time(headers)?;
        self.version_2(id, if headers.contains_key("x-amz-date") { "" } else { text(headers, "date") }, signature).await
    }

    async fn version_2_in_query(&mut self) -> Result<Signer> {
        let [id, end, signature] = VERSION_2.map(|name| self.query.0.remove(name).unwrap_or_default());
        let Ok(time) = end.parse::<i64>() else {
            refuse!(InvalidRequest, "The URL has no valid parameter Expires. Sign a new one.");
        };
        check_validity(time.saturating_sub(now()), CLOCK_SKEW.as_secs() as i64)?;
        move_into_headers(&mut self.query.0, &mut self.head.headers, &["content-type", "content-md5"])?;
        // Some clients encode the signature twice.
        let signature = percent_decode_str(&signature).decode_utf8_lossy();
        self.version_2(&id, &end, &signature).await
    }

    async fn version_2(&self, id: &str, time: &str, signature: &str) -> Result<Signer> {
        if !["", UNSIGNED].contains(&text(&self.head.headers, PAYLOAD_HASH)) {
            refuse!(NotImplemented, "{PAYLOAD_HASH} needs a signature of version 4. Use that version, or Content-MD5.");
        }
        let signer = Signer::claimed(self.catalog, id).await?;
        let signs = |path: &str| {
            let text = signing::version_2_text(self.head, path, &self.query.0, time);
            signing::version_2_signs(&signer.key.secret, &text, signature)
        };
        // Some clients send `/bucket` and sign `/bucket/`.
        let path = &self.target.path;
        if !(signs(path) || (self.target.is_bucket() && !path.ends_with('/') && signs(&format!("{path}/")))) {
            return Err(mismatch().into());
        }
        Ok(signer)
    }
}

/// Refuses headers that could mean one thing to the signature and another to the operation.
fn check_signable(headers: &HeaderMap) -> Result<()> {
    let is_single = |name: &str| ["authorization", "host", "date", "content-md5", "content-type"].contains(&name);
    for name in headers.keys().map(HeaderName::as_str).filter(|name| name.starts_with("x-amz-") || is_single(name)) {
        let mut values = headers.get_all(name).iter();
        if values.next().is_some_and(|value| str::from_utf8(value.as_bytes()).is_err()) && !is_single(name) {
            refuse!(InvalidArgument, "The header {name} is not UTF-8, so it cannot be signed. Encode its value.");
        }
        if values.next().is_some() && name != "x-amz-object-attributes" {
            refuse!(InvalidArgument, "The request has the header {name} twice. Send it once.");
        }
    }
    Ok(())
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

fn check_validity(seconds: i64, tolerance: i64) -> Result<()> {
    if seconds > PRESIGNED_VALIDITY.as_secs() as i64 + tolerance {
        refuse!(AccessDenied, "The URL is valid for more than seven days. Sign it for a shorter time.");
    }
    if seconds <= 0 {
        refuse!(AccessDenied, "The URL has expired. Sign a new one.");
    }
    Ok(())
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

/// Parses a time such as `20270131T120000Z`.
fn compact_time(text: &str) -> Option<i64> {
    let time = OffsetDateTime::parse(text, &Iso8601::DEFAULT).ok()?.unix_timestamp();
    (compact_text(time) == text).then_some(time)
}

fn compact_text(time: i64) -> String {
    let time = OffsetDateTime::from_unix_timestamp(time).unwrap_or(OffsetDateTime::UNIX_EPOCH);
    let ((year, month, day), (hour, minute, second)) = (time.to_calendar_date(), time.to_hms());
    format!("{year:04}{:02}{day:02}T{hour:02}{minute:02}{second:02}Z", u8::from(month))
}

/// Returns the time of a signature in a header, which must be close to the gateway's time.
fn signing_time(headers: &HeaderMap) -> Result<i64> {
    let date = text(headers, if headers.contains_key("x-amz-date") { "x-amz-date" } else { "date" });
    let time = compact_time(date).or_else(|| Some(OffsetDateTime::parse(date, &Rfc2822).ok()?.unix_timestamp()));
    let Some(time) = time else {
        refuse!(AccessDenied, "The request has no valid Date or x-amz-date header. Add one.")
    };
    check_skew(time).map(|()| time)
}

fn check_skew(time: i64) -> Result<()> {
    if time.abs_diff(now()) > CLOCK_SKEW.as_secs() {
        refuse!(RequestTimeTooSkewed, "The date of the request is more than 15 minutes off. Set the client's clock.");
    }
    Ok(())
}

/// Makes the body verify its hash or decode its chunks. Refuses other bodies in chunks, whose framing would be stored
/// as data.
fn watch_payload(headers: &mut HeaderMap, body: &WatchedBody, chain: Option<Chain>) -> Result<()> {
    let hash = text(headers, PAYLOAD_HASH);
    let (length, has_trailer) = (headers.get("x-amz-decoded-content-length"), headers.contains_key("x-amz-trailer"));
    let chain = match (hash.strip_prefix("STREAMING-"), chain) {
        (None, _) if length.is_none() && !has_trailer => {
            // Some clients of Amazon S3 send the hash in Base64.
            match HEXLOWER.decode(hash.as_bytes()).or_else(|_| BASE64.decode(hash.as_bytes())) {
                _ if hash.is_empty() || hash == UNSIGNED => {}
                Ok(hash) if hash.len() == 32 => body.require_sha256(hash),
                _ => refuse!(SignatureDoesNotMatch, "{PAYLOAD_HASH} is not a SHA-256. Send 64 digits, or {UNSIGNED}."),
            }
            return Ok(());
        }
        (Some("UNSIGNED-PAYLOAD-TRAILER"), Some(_)) => None,
        (Some("AWS4-HMAC-SHA256-PAYLOAD" | "AWS4-HMAC-SHA256-PAYLOAD-TRAILER"), Some(chain)) => Some(chain),
        (Some(_), Some(_)) => refuse!(NotImplemented, "{hash} is not supported. Use STREAMING-{ALGORITHM}-PAYLOAD."),
        _ => refuse!(
            InvalidRequest,
            "A body in chunks needs an Authorization header of version 4, and a STREAMING value in {PAYLOAD_HASH}."
        ),
    };
    if hash.ends_with("-TRAILER") && !has_trailer {
        refuse!(InvalidRequest, "{PAYLOAD_HASH} announces a trailer. Name it in x-amz-trailer.");
    }
    let Some(length) = length.cloned() else {
        refuse!(MissingContentLength, "A body in chunks needs its length. Send x-amz-decoded-content-length.");
    };
    headers.insert(CONTENT_LENGTH, length);
    body.decode_with(Chunks::new(chain, has_trailer))
}
