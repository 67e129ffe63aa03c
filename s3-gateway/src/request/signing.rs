//! The arithmetic of signatures: the texts that versions 4 and 2 sign, and comparisons that take constant time.

use std::collections::{BTreeMap, BTreeSet};

use aws_lc_rs::{digest, hmac};
use data_encoding::{BASE64, HEXLOWER};
use hyper::http::request::Parts;
use hyper::{HeaderMap, Method};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use s3s::{S3Error, s3_error};

use crate::failure::{Result, refuse};

pub(super) const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
const ENCODED_IN_PATHS: &AsciiSet = &ENCODED.remove(b'/');
/// The query parameters that version 2 signs, besides those that begin with `response-`.
const SUBRESOURCES: &str = "accelerate acl analytics cors defaultObjectAcl delete inventory lifecycle location logging \
                            metrics notification object-lock partNumber policy replication requestPayment restore \
                            select select-type storageClass tagging torrent uploadId uploads versionId versioning \
                            versions website";

pub(super) fn encode(text: &str) -> String {
    utf8_percent_encode(text, ENCODED).to_string()
}

pub(super) fn encode_path(path: &str) -> String {
    utf8_percent_encode(path, ENCODED_IN_PATHS).to_string()
}

pub(super) fn sha256(data: &[u8]) -> String {
    HEXLOWER.encode(digest::digest(&digest::SHA256, data).as_ref())
}

pub(super) fn mismatch() -> S3Error {
    s3_error!(SignatureDoesNotMatch, "The signature does not match the request. Check the secret of the access key.")
}

/// The parts of `ID/DATE/REGION/s3/aws4_request`. The region may be any text.
pub(super) struct Credential<'a> {
    pub(super) id: &'a str,
    pub(super) date: &'a str,
    scope: &'a str,
}

impl<'a> Credential<'a> {
    pub(super) fn parse(text: &'a str) -> Result<Self> {
        let (id, scope) = text.split_once('/').unwrap_or_default();
        match scope.split('/').collect::<Vec<_>>()[..] {
            [date, _, "s3", "aws4_request"] => Ok(Self { id, date, scope }),
            [_, _, service, "aws4_request"] => {
                refuse!(NotImplemented, "The request is signed for the service {service}. The gateway serves only s3.")
            }
            _ => refuse!(InvalidRequest, "The credential is malformed. Use the form ID/DATE/REGION/s3/aws4_request."),
        }
    }
}

/// Verifies the signatures of version 4 that belong to one request.
pub(super) struct Version4 {
    key: Box<hmac::Key>,
    /// The lines with the time and the scope.
    context: String,
}

impl Version4 {
    pub(super) fn new(secret: &str, credential: &Credential<'_>, time: &str) -> Self {
        let key = |bytes: &[u8]| hmac::Key::new(hmac::HMAC_SHA256, bytes);
        let derive = |parent: hmac::Key, part: &str| key(hmac::sign(&parent, part.as_bytes()).as_ref());
        let derived = credential.scope.split('/').fold(key(format!("AWS4{secret}").as_bytes()), derive);
        Self { key: Box::new(derived), context: format!("{time}\n{}", credential.scope) }
    }

    pub(super) fn signs(&self, text: &str, signature: &str) -> bool {
        HEXLOWER.decode(signature.as_bytes()).is_ok_and(|tag| hmac::verify(&self.key, text.as_bytes(), &tag).is_ok())
    }

    /// Verifies the signature of a request (if `kind` is empty), of a chunk (`-PAYLOAD`) or of trailers (`-TRAILER`).
    pub(super) fn signs_lines(&self, kind: &str, lines: &[&str], signature: &str) -> bool {
        self.signs(&format!("{ALGORITHM}{kind}\n{}\n{}", self.context, lines.join("\n")), signature)
    }
}

pub(super) fn version_2_signs(secret: &str, text: &str, signature: &str) -> bool {
    let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, secret.as_bytes());
    BASE64.decode(signature.as_bytes()).is_ok_and(|tag| hmac::verify(&key, text.as_bytes(), &tag).is_ok())
}

/// Returns all values of a header as the text that was signed. Node.js signs text as UTF-8, but sends it as Latin-1.
fn values(headers: &HeaderMap, name: &str, tidy: impl Fn(&str) -> String) -> String {
    let text = |bytes: &[u8]| match str::from_utf8(bytes) {
        Ok(text) => tidy(text),
        Err(_) => tidy(&bytes.iter().copied().map(char::from).collect::<String>()),
    };
    headers.get_all(name).iter().map(|value| text(value.as_bytes())).collect::<Vec<_>>().join(",")
}

/// Returns the lines of a canonical request of version 4 that lie between the path and the hash of the payload.
pub(super) fn query_and_headers(query: &BTreeMap<String, String>, headers: &HeaderMap, signed: &str) -> String {
    let pairs = query.iter().filter(|(name, _)| *name != "X-Amz-Signature");
    let sorted: BTreeMap<String, String> = pairs.map(|(name, value)| (encode(name), encode(value))).collect();
    let mut text = sorted.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join("&") + "\n";
    let names = Vec::from_iter(signed.split(';').collect::<BTreeSet<_>>());
    for name in &names {
        let value = values(headers, name, |value| value.split_whitespace().collect::<Vec<_>>().join(" "));
        text.extend([*name, ":", value.as_str(), "\n"]);
    }
    format!("{text}\n{}", names.join(";"))
}

pub(super) fn request_hash(method: &Method, path: &str, query_and_headers: &str, payload: &str) -> String {
    sha256(format!("{method}\n{path}\n{query_and_headers}\n{payload}").as_bytes())
}

/// Returns the text that version 2 signs. `path` begins with the bucket.
pub(super) fn version_2_text(head: &Parts, path: &str, query: &BTreeMap<String, String>, time: &str) -> String {
    let value = |name: &str| values(&head.headers, name, |value| value.trim().to_owned());
    let mut text = format!("{}\n{}\n{}\n{time}\n", head.method, value("content-md5"), value("content-type"));
    let names = head.headers.keys().map(|name| name.as_str()).filter(|name| name.starts_with("x-amz-"));
    for name in names.collect::<BTreeSet<_>>() {
        text.extend([name, ":", value(name).as_str(), "\n"]);
    }
    text += path;
    let is_signed = |name: &str| name.starts_with("response-") || SUBRESOURCES.split(' ').any(|one| one == name);
    for (index, (name, value)) in query.iter().filter(|(name, _)| is_signed(name)).enumerate() {
        let (separator, equals) = (if index == 0 { "?" } else { "&" }, if value.is_empty() { "" } else { "=" });
        text.extend([separator, name.as_str(), equals, value.as_str()]);
    }
    text
}
