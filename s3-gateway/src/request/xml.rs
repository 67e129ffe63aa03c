//! Makes keys survive XML in both directions. The parser of `s3s` drops CDATA sections and refuses some references to
//! characters, and its writer leaves a carriage return as it is, which clients then read as a line feed.

use bytes::Bytes;
use hyper::{HeaderMap, Method};
use s3s::Body;

use super::body::WatchedBody;
use super::host::Target;
use super::signature::{Parameters, text};
use crate::failure::{Result, refuse};
use crate::limits::DOCUMENT_BYTES;

/// An extension of a request with its XML body as the client has sent it.
#[derive(Clone)]
pub(crate) struct Document(pub(super) Bytes);

/// Returns whether the body of a request is XML, unless it is empty.
pub(crate) fn has_document(method: &Method, target: &Target, query: &Parameters) -> bool {
    method == Method::POST || (method == Method::PUT && (!target.has_key || query.has("acl") || query.has("tagging")))
}

impl Document {
    pub(crate) async fn read(headers: &HeaderMap, body: &WatchedBody) -> Result<Self> {
        let (announced, mut bytes) = (text(headers, "content-length").parse().unwrap_or(0), Vec::new());
        while bytes.len().max(announced) <= DOCUMENT_BYTES {
            let Some(piece) = body.next_piece().await? else { return Ok(Self(bytes.into())) };
            bytes.extend_from_slice(&piece);
        }
        refuse!(MaxMessageLengthExceeded, "The XML body exceeds {DOCUMENT_BYTES} bytes. Split the request.")
    }

    /// Returns the document in a form that `s3s` reads correctly.
    pub(crate) fn simplified(&self) -> Result<Bytes> {
        match str::from_utf8(&self.0).ok().and_then(simplify) {
            Some(text) => Ok(text.into()),
            None => refuse!(MalformedXML, "The body is not well-formed XML in UTF-8. Correct it."),
        }
    }
}

/// Replaces CDATA sections and references to characters with plain text.
fn simplify(mut rest: &str) -> Option<String> {
    let mut simple = String::with_capacity(rest.len());
    while let Some(start) = rest.find(['<', '&']) {
        simple += &rest[..start];
        rest = &rest[start..];
        rest = if let Some(section) = rest.strip_prefix("<![CDATA[") {
            let (content, after) = section.split_once("]]>")?;
            simple += &escape(content);
            after
        } else if let Some(comment) = rest.strip_prefix("<!--") {
            comment.split_once("-->")?.1
        } else if let Some(instruction) = rest.strip_prefix("<?") {
            instruction.split_once("?>")?.1
        } else if let Some(reference) = rest.strip_prefix("&#") {
            let (number, after) = reference.split_once(';')?;
            let code = number.strip_prefix('x').map_or_else(|| number.parse(), |hex| u32::from_str_radix(hex, 16));
            simple += &escape(char::from_u32(code.ok()?)?.encode_utf8(&mut [0; 4]));
            after
        } else {
            simple += &rest[..1];
            &rest[1..]
        };
    }
    Some(simple + rest)
}

pub(super) fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

/// Writes the control characters of an XML response as references, as Amazon S3 does.
pub(crate) fn escape_controls(body: &mut Body) {
    let is_control = |byte: &u8| *byte < b' ' && !b"\n\t".contains(byte);
    let Some(document) = body.bytes().filter(|document| document.iter().any(is_control)) else { return };
    let mut escaped = Vec::with_capacity(document.len());
    for byte in &document {
        match is_control(byte) {
            true => escaped.extend(format!("&#x{byte:X};").bytes()),
            false => escaped.push(*byte),
        }
    }
    *body = escaped.into();
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::seq::IndexedRandom;
    use rand::{Rng, SeedableRng};
    use s3s::dto::Tagging;
    use s3s::xml::{Deserialize, Deserializer};

    use super::*;

    #[test]
    fn text_arrives_unchanged_however_it_is_written() {
        let mut random = StdRng::seed_from_u64(1);
        let pieces = ["a", " ", "\r", "\u{1}", "<", "&", "&#65;", "]", "\"", "é", "😀", "<![CDATA[", "<!--", "<?"];
        for round in 0..3000 {
            let (mut meant, mut written) = (String::new(), String::new());
            for _ in 0..random.random_range(1..6) {
                let piece = *pieces.choose(&mut random).unwrap();
                meant += piece;
                match random.random_range(0..5) {
                    0 => written += &escape(piece),
                    1 => written += &format!("<![CDATA[{piece}]]>"),
                    2 => written += &format!("<!-- <![CDATA[ &#x -->{}<?a <!-- ?>", escape(piece)),
                    3 => written.extend(piece.chars().map(|one| format!("&#{};", u32::from(one)))),
                    _ => written.extend(piece.chars().map(|one| format!("&#x{:x};", u32::from(one)))),
                }
            }
            let document = format!("<Tagging><TagSet><Tag><Key>{written}</Key></Tag></TagSet></Tagging>");
            let simple = simplify(&document).unwrap();
            let parsed = Tagging::deserialize(&mut Deserializer::new(simple.as_bytes())).unwrap();
            assert_eq!(parsed.tag_set[0].key, Some(meant), "round {round}: {written:?}");
        }
        for broken in ["<![CDATA[a", "<!--", "&#65", "&#xD800;", "&#;"] {
            assert_eq!(simplify(broken), None);
        }
    }
}
