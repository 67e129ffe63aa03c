//! Stores the headers and the tags of an object as extended attributes, which users of a mount can read and change.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_proto::protocol::metadata::Attributes;
use hyper::HeaderMap;
use hyper::header::{HeaderName, HeaderValue};
use s3s::dto::Tag;

use super::files::Files;
use crate::failure::{Result, refuse};
use crate::limits::{METADATA_BYTES, OBJECT_TAGS, STORED_HEADER_BYTES, TAG_KEY_CHARACTERS, TAG_VALUE_CHARACTERS};

/// The attribute with the content headers and the user metadata, as one line `name: value` for each header.
pub(crate) const HEADERS_XATTR: &str = "user.s3.headers";
/// The attribute with the tags, in the form of a URL's query.
pub(crate) const TAGS_XATTR: &str = "user.s3.tags";
pub(crate) const USER_PREFIX: &str = "x-amz-meta-";
pub(crate) const CONTENT_HEADERS: [&str; 6] =
    ["cache-control", "content-disposition", "content-encoding", "content-language", "content-type", "expires"];

/// The values of the two attributes. An empty value is not stored.
#[derive(Clone, Default)]
pub(crate) struct Metadata {
    pub(crate) headers: Bytes,
    pub(crate) tags: Bytes,
}

impl Metadata {
    pub(crate) fn from_request(headers: &HeaderMap) -> Result<Self> {
        let tags = headers.get("x-amz-tagging").map(|tags| decode_tags(tags.as_bytes())).unwrap_or_default();
        Ok(Self { headers: encode_headers(headers)?, tags: encode_tags(&tags, OBJECT_TAGS)? })
    }

    pub(crate) async fn of(files: &Files, inode: &Attributes) -> Result<Self> {
        let (headers, tags) = futures::try_join!(files.xattr(inode, HEADERS_XATTR), files.xattr(inode, TAGS_XATTR))?;
        Ok(Self { headers: headers.unwrap_or_default(), tags: tags.unwrap_or_default() })
    }

    pub(crate) fn named(&self) -> [(&'static str, &Bytes); 2] {
        [(HEADERS_XATTR, &self.headers), (TAGS_XATTR, &self.tags)]
    }

    pub(crate) fn xattrs(&self) -> Vec<(Bytes, Bytes)> {
        let present = self.named().into_iter().filter(|(_, value)| !value.is_empty());
        present.map(|(name, value)| (name.into(), value.clone())).collect()
    }

    /// Adds the stored headers to a response. Users of a mount can store anything, so other lines are skipped.
    pub(crate) fn add_to(&self, response: &mut HeaderMap) {
        let stored = self.headers.split_inclusive(|byte| *byte == b'\n');
        let mut room = STORED_HEADER_BYTES;
        for line in stored.take_while(|line| room.checked_sub(line.len()).map(|left| room = left).is_some()) {
            if let Some(colon) = line.iter().position(|byte| *byte == b':')
                && let Ok(name) = HeaderName::from_bytes(&line[..colon])
                && let Ok(value) = HeaderValue::from_bytes(line[colon + 1..].trim_ascii())
                && is_stored(name.as_str())
            {
                let value = if name.as_str().starts_with(USER_PREFIX) { in_ascii(value) } else { Some(value) };
                response.extend(value.map(|value| (name, value)));
            }
        }
    }
}

/// Returns the text of a header. Most clients send it as UTF-8, but Node.js sends it as Latin-1. Both sign it as UTF-8,
/// so a signature cannot be verified over the bytes that have arrived.
pub(crate) fn header_text(value: &HeaderValue) -> String {
    let bytes = value.as_bytes();
    String::from_utf8(bytes.to_vec()).unwrap_or_else(|_| bytes.iter().copied().map(char::from).collect())
}

/// Encodes user metadata as RFC 2047 does, unless it is ASCII.
fn in_ascii(value: HeaderValue) -> Option<HeaderValue> {
    if value.as_bytes().is_ascii() {
        return Some(value);
    }
    HeaderValue::from_str(&s3s_rfc2047::encode(&header_text(&value)).ok()?).ok()
}

/// Returns the size of user metadata without the encoding of [`in_ascii`], so that a client can send back what it got.
fn decoded_length(value: &[u8]) -> usize {
    str::from_utf8(value).ok().and_then(|text| s3s_rfc2047::decode(text).ok()).map_or(value.len(), |text| text.len())
}

fn is_stored(name: &str) -> bool {
    name.starts_with(USER_PREFIX) || CONTENT_HEADERS.contains(&name)
}

fn encode_headers(headers: &HeaderMap) -> Result<Bytes> {
    let (mut stored, mut user_bytes) = (Vec::new(), 0);
    for (name, value) in headers.iter().filter(|(name, _)| is_stored(name.as_str())) {
        let codings;
        let mut value = value.as_bytes();
        if name == "content-encoding" {
            // This coding describes the request's body, and not the object.
            let kept = value.split(|byte| *byte == b',').filter(|coding| coding.trim_ascii() != b"aws-chunked");
            codings = kept.collect::<Vec<_>>().join(&b',');
            value = codings.trim_ascii();
        }
        match name.as_str().strip_prefix(USER_PREFIX) {
            Some(name) => user_bytes += name.len() + decoded_length(value),
            None if value.is_empty() => continue,
            None => {}
        }
        stored.extend([name.as_str().as_bytes(), b": ", value, b"\n"].into_iter().flatten());
    }
    if user_bytes > METADATA_BYTES {
        refuse!(MetadataTooLarge, "The user metadata has {user_bytes} bytes. Send at most {METADATA_BYTES}.");
    }
    if stored.len() > STORED_HEADER_BYTES {
        refuse!(
            MetadataTooLarge,
            "The headers to store have {} bytes. Send at most {STORED_HEADER_BYTES}.",
            stored.len()
        );
    }
    Ok(stored.into())
}

/// Checks tags, and returns their stored form, in the order of their keys.
pub(crate) fn encode_tags(tags: &[Tag], most: usize) -> Result<Bytes> {
    if tags.len() > most {
        refuse!(InvalidTag, "The request has {} tags. Send at most {most}.", tags.len());
    }
    let mut sorted = BTreeMap::new();
    for tag in tags {
        let (key, value) = (tag.key.as_deref().unwrap_or_default(), tag.value.as_deref().unwrap_or_default());
        if !(1..=TAG_KEY_CHARACTERS).contains(&key.chars().count()) || value.chars().count() > TAG_VALUE_CHARACTERS {
            refuse!(
                InvalidTag,
                "Use 1 to {TAG_KEY_CHARACTERS} characters in a tag's key, and 0 to {TAG_VALUE_CHARACTERS} in its value."
            );
        }
        if sorted.insert(key, value).is_some() {
            refuse!(InvalidTag, "Two tags have the key {key}. Send each key once.");
        }
    }
    Ok(form_urlencoded::Serializer::new(String::new()).extend_pairs(sorted).finish().into())
}

pub(crate) fn decode_tags(stored: &[u8]) -> Vec<Tag> {
    form_urlencoded::parse(stored)
        .map(|(key, value)| Tag { key: Some(key.into()), value: Some(value.into()) })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attribute_cannot_add_other_headers_to_a_response() {
        let headers = Bytes::from("content-length: 1\nset-cookie: a\nnonsense\nContent-Type: a/b\r\nx-amz-meta-a:\n");
        let mut response = HeaderMap::new();
        Metadata { headers, tags: Bytes::new() }.add_to(&mut response);
        assert_eq!(format!("{response:?}"), r#"{"content-type": "a/b", "x-amz-meta-a": ""}"#);
    }
}
