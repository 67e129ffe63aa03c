//! Makes keys survive XML in both directions. The parser of `s3s` drops CDATA sections and refuses some references to
//! characters, and `s3s` fails instead of sending a response that contains a control character.

use bytes::Bytes;
use hyper::{HeaderMap, Method, Response};
use quick_xml::events::{BytesText, Event};
use quick_xml::{Reader, Writer};
use s3s::xml::{Serialize, Serializer};
use s3s::{Body, S3Error, S3Response};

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
fn simplify(document: &str) -> Option<Vec<u8>> {
    let (mut reader, mut writer) = (Reader::from_str(document), Writer::new(Vec::new()));
    let plain = |text: &str| Event::Text(BytesText::from_escaped(escape(text)));
    loop {
        let event = match reader.read_event().ok()? {
            Event::Eof => return Some(writer.into_inner()),
            Event::Comment(_) | Event::Decl(_) | Event::PI(_) => continue,
            Event::CData(section) => plain(&section),
            Event::GeneralRef(name) if name.is_char_ref() => plain(&name.resolve_char_ref().ok()??.to_string()),
            other => other,
        };
        writer.write_event(event).ok()?;
    }
}

pub(super) fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

/// An extension of a response with its XML body, which `s3s` has not seen.
#[derive(Clone)]
struct Written(Bytes);

/// Returns the response for an output that may contain control characters, and has no fields that become headers.
/// `s3s` gets an empty output, whose document [`insert_document`] replaces.
pub(crate) fn response<T: Serialize + Default>(output: &T) -> Result<S3Response<T>> {
    let mut document = Vec::new();
    let mut serializer = Serializer::new(&mut document);
    serializer.decl().map_err(S3Error::internal_error)?;
    output.serialize(&mut serializer).map_err(S3Error::internal_error)?;
    let mut response = S3Response::new(T::default());
    response.extensions.insert(Written(document.into()));
    Ok(response)
}

/// Gives a response the document that [`response`] has written for it, if there is one.
pub(crate) fn insert_document(response: &mut Response<Body>) {
    if let Some(Written(document)) = response.extensions_mut().remove() {
        *response.body_mut() = document.into();
    }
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
    use rand::{RngExt, SeedableRng};
    use s3s::dto::{ListObjectsInput, ListObjectsOutput, Tagging};
    use s3s::service::S3ServiceBuilder;
    use s3s::xml::{Deserialize, Deserializer};
    use s3s::{S3, S3Request, S3Result};

    use super::*;
    use crate::request::supported::check_value;
    use crate::request::withheld::withhold;

    /// Repeats the prefix of a listing, and quotes an unknown encoding in an error.
    struct Echo;

    #[async_trait::async_trait]
    impl S3 for Echo {
        async fn list_objects(&self, request: S3Request<ListObjectsInput>) -> S3Result<S3Response<ListObjectsOutput>> {
            let ListObjectsInput { prefix, encoding_type, .. } = request.input;
            check_value("encoding-type", encoding_type.as_ref().map_or("", |encoding| encoding.as_str()))?;
            Ok(response(&ListObjectsOutput { prefix, ..Default::default() })?)
        }
    }

    #[tokio::test]
    async fn a_control_character_does_not_make_a_response_fail() {
        for (query, status, expected) in [
            ("prefix=a%01%0A%3C", 200, "<Prefix>a&#x1;\n&lt;</Prefix>"),
            ("encoding-type=a%01", 501, r"The value a\u{1} of"),
            ("max-keys=%01", 400, "<Code>InvalidArgument</Code>"),
        ] {
            let (mut head, ()) = hyper::Request::get(format!("/bucket?{query}")).body(()).unwrap().into_parts();
            let parameters = Parameters::of(&head.uri).unwrap();
            withhold(&mut head, &Target::at("/bucket".into()), &parameters).unwrap();
            let request = hyper::Request::from_parts(head, Body::empty());
            let mut response = S3ServiceBuilder::new(Echo).build().call(request).await.unwrap();
            insert_document(&mut response);
            escape_controls(response.body_mut());
            let document = String::from_utf8(response.body().bytes().unwrap().into()).unwrap();
            assert_eq!(response.status().as_u16(), status, "{document}");
            assert!(document.starts_with("<?xml") && document.contains(expected), "{document}");
        }
    }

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
            let parsed = Tagging::deserialize(&mut Deserializer::new(&simple)).unwrap();
            assert_eq!(parsed.tag_set[0].key, Some(meant), "round {round}: {written:?}");
        }
        for broken in ["<![CDATA[a", "<!--", "&#65", "&#xD800;", "&#;"] {
            assert_eq!(simplify(broken), None);
        }
    }
}
