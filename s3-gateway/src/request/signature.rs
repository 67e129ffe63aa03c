//! Finds out who has signed a request. Refuses a signature that does not cover all that the request asks for, or that
//! is valid for too long.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::SystemTime;

use hyper::header::{AUTHORIZATION, CONTENT_LENGTH, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::{HeaderMap, Uri};
use percent_encoding::percent_decode_str;
use s3s::s3_error;
use s3s_sigv2::{AuthorizationV2, Mode};
use s3s_sigv4::{
    AmzContentSha256, AmzDate, AuthorizationV4, CredentialV4, ParseAuthorizationError, Payload, PresignedUrlV4,
};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc2822;

use super::body::WatchedBody;
use super::chunks::{Chain, Chunks};
use super::host::Target;
use super::signing::{self, ALGORITHM, SERVICE, Version4, mismatch};
use crate::accounts::{AccessKey, Catalog};
use crate::checksum::is_checksum_of_no_data;
use crate::failure::{Result, refuse};
use crate::limits::{CLOCK_SKEW, PRESIGNED_VALIDITY};
use crate::store::metadata::{CONTENT_HEADERS, header_text};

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

    fn pairs(&self) -> Vec<(String, String)> {
        self.0.clone().into_iter().collect()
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
    credential: CredentialV4<'a>,
    signed_headers: &'a [&'a str],
    signature: &'a str,
    time: AmzDate,
    payload: &'a str,
}

impl Unverified<'_> {
    /// Verifies the signature and removes it from the request. Makes the body verify what the signature says about it.
    pub(crate) async fn verify(mut self) -> Result<Option<Signer>> {
        check_signable(&self.head.headers)?;
        let authorization = self.head.headers.remove(AUTHORIZATION);
        let authorization = String::from_utf8_lossy(authorization.as_ref().map_or(&[][..], HeaderValue::as_bytes));
        let scheme = authorization.split_once(' ').map_or(&*authorization, |(scheme, _)| scheme);
        let (mut signer, mut chain) = (None, None);
        match (self.query.has("X-Amz-Signature"), self.query.has("Signature"), scheme) {
            (false, false, "") => {}
            (true, false, "") => signer = Some(self.version_4_in_query().await?),
            (false, true, "") => signer = Some(self.version_2_in_query().await?),
            (false, false, "AWS") => signer = Some(self.version_2_in_header(&authorization).await?),
            (false, false, ALGORITHM) => {
                let verified = self.version_4_in_header(&authorization).await?;
                (signer, chain) = (Some(verified.0), Some(verified.1));
            }
            (false, false, _) => refuse!(NotImplemented, "This kind of signature is not supported. Use {ALGORITHM}."),
            _ => refuse!(InvalidArgument, "The request has several signatures. Use either the header or the query."),
        }
        watch_payload(&mut self.head.headers, self.body, chain)?;
        Ok(signer)
    }

    async fn version_4_in_header(&self, value: &str) -> Result<(Signer, Chain)> {
        let AuthorizationV4 { credential, signed_headers, signature, .. } = match AuthorizationV4::parse(value) {
            Ok(authorization) => authorization,
            Err(ParseAuthorizationError::InvalidSignature) => return Err(mismatch().into()),
            Err(_) => refuse!(
                AuthorizationHeaderMalformed,
                "The Authorization header is malformed. Send Credential, SignedHeaders and Signature, in this order."
            ),
        };
        let headers = &self.head.headers;
        check_signed_headers(headers, &signed_headers)?;
        let (time, payload) = (signing_time(headers)?, text(headers, PAYLOAD_HASH));
        if payload.is_empty() {
            refuse!(InvalidRequest, "The request has no header {PAYLOAD_HASH}. Send the body's hash, or {UNSIGNED}.");
        }
        let claim = Claim { credential, signed_headers: &signed_headers, signature, time, payload };
        let (signer, key) = self.version_4(claim, &self.query.pairs()).await?;
        Ok((signer, Chain { key, previous: signature.to_owned() }))
    }

    async fn version_4_in_query(&mut self) -> Result<Signer> {
        let sent = self.query.pairs();
        let url = PresignedUrlV4::parse(&sent, u32::MAX).ok();
        let Some((time, url)) = url.and_then(|url| Some((url.amz_date.to_time()?.as_second(), url))) else {
            refuse!(AccessDenied, "One of the URL's parameters X-Amz-* is missing or not valid. Sign a new URL.");
        };
        let PresignedUrlV4 { algorithm, credential, amz_date, expires, signed_headers, signature } = url;
        check_signed_headers(&self.head.headers, &signed_headers)?;
        if algorithm != ALGORITHM {
            refuse!(NotImplemented, "This kind of signature is not supported. Use {ALGORITHM}.");
        }
        check_validity(expires.as_secs(), 0)?;
        if time + expires.as_secs() < now() {
            refuse!(AccessDenied, "The URL has expired. Sign a new one.");
        }
        check_skew(time.max(now()))?;
        self.query.0.remove("X-Amz-Signature");
        let signed = self.query.pairs();
        self.query.0.retain(|name, _| !VERSION_4.contains(&name.as_str()));
        self.forget_checksum_of_no_data();
        move_into_headers(&mut self.query.0, &mut self.head.headers, &[])?;
        let claim = Claim { credential, signed_headers: &signed_headers, signature, time: amz_date, payload: UNSIGNED };
        Ok(self.version_4(claim, &signed).await?.0)
    }

    /// The JavaScript SDK computes a checksum when it signs a URL, although it does not have the data then.
    fn forget_checksum_of_no_data(&mut self) {
        let query = &mut self.query.0;
        if query.extract_if(.., |name, value| is_checksum_of_no_data(name, value)).count() > 0 {
            query.remove("x-amz-sdk-checksum-algorithm");
        }
    }

    async fn version_4(&self, claim: Claim<'_>, query: &[(String, String)]) -> Result<(Signer, Version4)> {
        signing::check_service(&claim.credential)?;
        let signer = Signer::claimed(self.catalog, claim.credential.access_key_id).await?;
        let key = Version4::new(&signer.key.secret, claim.time, claim.credential.aws_region);
        let values = signed_values(&self.head.headers, claim.signed_headers.iter().copied());
        let headers = Vec::from_iter(values.iter().map(|(name, value)| (*name, value.as_str())));
        let signs = |path: &str| {
            // The library copies this variant into the text, whichever kind of payload it names.
            let (method, payload) = (self.head.method.as_str(), Payload::SingleChunk(claim.payload));
            let request = s3s_sigv4::create_canonical_request_with_raw_uri_path(method, path, query, &headers, payload);
            key.signs(&s3s_sigv4::create_string_to_sign(&request, &key.time, &key.region, SERVICE), claim.signature)
        };
        // Some clients sign the path as they send it, without encoding characters such as `=`.
        let sent = self.head.uri.path();
        let matches = signs(&signing::encode_path(&percent_decode_str(sent).decode_utf8_lossy())) || signs(sent);
        if !matches || key.time.fmt_date().as_str() != claim.credential.date {
            return Err(mismatch().into());
        }
        Ok((signer, key))
    }

    async fn version_2_in_header(&self, value: &str) -> Result<Signer> {
        let Ok(AuthorizationV2 { access_key, signature }) = AuthorizationV2::parse(value) else {
            refuse!(InvalidArgument, "The Authorization header is malformed. Use the form `AWS ID:SIGNATURE`.");
        };
        signing_time(&self.head.headers)?;
        self.version_2(Mode::HeaderAuth, access_key, signature).await
    }

    async fn version_2_in_query(&mut self) -> Result<Signer> {
        let [id, end, signature] = VERSION_2.map(|name| self.query.0.get(name).cloned().unwrap_or_default());
        let Ok(time) = end.parse::<i64>() else {
            refuse!(InvalidRequest, "The URL has no valid parameter Expires. Sign a new one.");
        };
        check_validity(time.saturating_sub(now()), CLOCK_SKEW.as_secs() as i64)?;
        move_into_headers(&mut self.query.0, &mut self.head.headers, &["content-type", "content-md5"])?;
        // Some clients encode the signature twice.
        let signature = percent_decode_str(&signature).decode_utf8_lossy();
        let signer = self.version_2(Mode::PresignedUrl, &id, &signature).await?;
        self.query.0.retain(|name, _| !VERSION_2.contains(&name.as_str()));
        Ok(signer)
    }

    async fn version_2(&self, mode: Mode, id: &str, signature: &str) -> Result<Signer> {
        if !["", UNSIGNED].contains(&text(&self.head.headers, PAYLOAD_HASH)) {
            refuse!(NotImplemented, "{PAYLOAD_HASH} needs a signature of version 4. Use that version, or Content-MD5.");
        }
        let signer = Signer::claimed(self.catalog, id).await?;
        let mut overridden = self.query.0.keys().filter_map(|name| name.strip_prefix("response-"));
        if let Some(name) = overridden.find(|name| !CONTENT_HEADERS.contains(name)) {
            refuse!(AccessDenied, "Version 2 does not sign the parameter response-{name}. Leave it out.");
        }
        let values = signed_values(&self.head.headers, self.head.headers.keys().map(HeaderName::as_str));
        let headers = Vec::from_iter(values.iter().map(|(name, value)| (*name, value.trim())));
        let (method, query) = (self.head.method.as_str(), self.query.pairs());
        let signs = |path: &str| {
            let text = s3s_sigv2::create_string_to_sign(mode, method, path, Some(&query), &headers, None);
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

/// Returns the values of the named headers, sorted by name. A missing header has one empty value.
fn signed_values<'a>(headers: &HeaderMap, names: impl Iterator<Item = &'a str>) -> Vec<(&'a str, String)> {
    let mut values = Vec::new();
    for name in names.collect::<BTreeSet<_>>() {
        values.extend(headers.get_all(name).iter().map(|value| (name, header_text(value))));
        values.extend((!headers.contains_key(name)).then(|| (name, String::new())));
    }
    values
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
fn check_signed_headers(headers: &HeaderMap, signed: &[&str]) -> Result<()> {
    // The hash of the payload is either part of the signature anyway, or can only make the request fail.
    let needs_signature = |name: &&str| *name == "host" || (name.starts_with("x-amz-") && *name != PAYLOAD_HASH);
    match headers.keys().map(HeaderName::as_str).filter(needs_signature).find(|name| !signed.contains(name)) {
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

/// Returns the time of a signature in a header, which must be close to the gateway's time.
fn signing_time(headers: &HeaderMap) -> Result<AmzDate> {
    let date = text(headers, if headers.contains_key("x-amz-date") { "x-amz-date" } else { "date" });
    let time = AmzDate::parse(date).ok().or_else(|| {
        let time = OffsetDateTime::parse(date, &Rfc2822).ok()?.checked_to_utc()?;
        let ((year, month, day), (hour, minute, second)) = (time.to_calendar_date(), time.as_hms());
        AmzDate::parse(&format!("{year:04}{:02}{day:02}T{hour:02}{minute:02}{second:02}Z", u8::from(month))).ok()
    });
    let Some((seconds, time)) = time.and_then(|time| Some((time.to_time()?.as_second(), time))) else {
        refuse!(AccessDenied, "The request has no valid Date or x-amz-date header. Add one.")
    };
    check_skew(seconds).map(|()| time)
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
            match AmzContentSha256::parse(hash) {
                _ if hash.is_empty() || hash == UNSIGNED => {}
                Ok(AmzContentSha256::SingleChunk(hash)) => body.require_sha256(hash),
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
