//! Uploads from HTML forms. A form that meets its signed policy becomes a PutObject of the key that has signed it, so
//! both have the same permissions and limits. `s3s` never sees a form, because it may keep the whole file in memory.

mod policy;
mod reader;
mod success;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::time::SystemTime;

use cairn_runtime::boxed;
use hyper::header::{CONTENT_TYPE, HeaderName, HeaderValue, TRANSFER_ENCODING};
use hyper::http::request::Parts;
use hyper::{HeaderMap, Method};
use s3s::dto::Tagging;
use s3s::xml::{Deserialize, Deserializer};
use s3s_sigv4::{AmzDate, CredentialV4};

use self::policy::Policy;
use self::reader::{Fields, FormReader};
use self::success::Success;
use super::body::{Decoder, WatchedBody};
use super::host::Target;
use super::location::Location;
use super::signature::{Parameters, Signer, text};
use super::signing::{self, ALGORITHM, Version4, encode_path};
use super::supported::POST_OBJECT;
use super::xml::Document;
use crate::accounts::Catalog;
use crate::failure::{Result, refuse};
use crate::limits::{FORM_BYTES, KEY_BYTES, OBJECT_TAGS};
use crate::store::metadata::{CONTENT_HEADERS, encode_tags};

const FILENAME: &str = "${filename}";

/// The PutObject for which a form stands. The body of the request then yields only the file.
pub(crate) struct Form {
    pub(crate) signer: Signer,
    pub(crate) target: Target,
    pub(crate) headers: HeaderMap,
    pub(crate) success: Success,
}

pub(crate) fn is_upload(head: &Parts, target: &Target, query: &Parameters) -> bool {
    let is_form = |kind: &HeaderValue| kind.as_bytes().to_ascii_lowercase().starts_with(b"multipart/form-data");
    head.method == Method::POST
        && target.is_bucket()
        && !query.has("delete")
        && head.headers.get(CONTENT_TYPE).is_some_and(is_form)
}

impl Form {
    /// Reads the fields before the file, and checks them against the policy.
    #[boxed]
    pub(crate) async fn read(
        head: &Parts,
        target: &Target,
        query: &Parameters,
        body: &WatchedBody,
        catalog: &dyn Catalog,
        is_tls: bool,
    ) -> Result<Self> {
        POST_OBJECT.check(&head.headers, query)?;
        let mut reader = FormReader::new(text(&head.headers, "content-type"))?;
        while reader.filename.is_none() {
            let Some(piece) = body.next_piece().await? else {
                reader.finish()?;
                refuse!(IncorrectNumberOfFilesInPostRequest, "The form has no file. Send it in the field `file`.");
            };
            reader.feed(piece, &mut VecDeque::new())?;
        }
        let mut fields = std::mem::take(&mut reader.fields);
        let (signer, policy) = verify(&fields, catalog).await?;
        let bucket = target.bucket.clone().unwrap_or_default();
        complete(&mut fields, &bucket, reader.filename.as_deref().unwrap_or_default())?;
        policy.check(&fields, SystemTime::now().into())?;
        reader.sizes = policy.sizes;
        let length: u64 = text(&head.headers, "content-length").parse().unwrap_or(0);
        reader.check_size(length.saturating_sub(FORM_BYTES as u64))?;
        body.decode_with(reader)?;

        let key = encode_path(&fields["key"]);
        let Location(url) = Location::of(head, is_tls);
        let success = Success::new(&fields, format!("{}/{key}", url.trim_end_matches('/')));
        Ok(Self { signer, target: Target::at(format!("/{bucket}/{key}")), headers: headers(fields)?, success })
    }
}

/// Verifies the signature of the policy.
async fn verify(fields: &Fields, catalog: &dyn Catalog) -> Result<(Signer, Policy)> {
    let field = |name: &str| fields.get(name).map_or("", String::as_str);
    let policy = field("policy");
    let (signer, matches) = match (policy, field("x-amz-signature"), field("signature")) {
        ("", "", "") => {
            refuse!(AccessDenied, "The form is not signed. Put a policy and its signature before the file.")
        }
        ("", ..) | (_, "", "") => {
            refuse!(InvalidArgument, "The form lacks its policy or its signature. Put both before the file.")
        }
        (_, "", signature) => {
            let signer = Signer::claimed(catalog, field("awsaccesskeyid")).await?;
            let matches = signing::version_2_signs(&signer.key.secret, policy, signature);
            (signer, matches)
        }
        (_, signature, "") if field("x-amz-algorithm") == ALGORITHM => {
            let credential = CredentialV4::parse(field("x-amz-credential")).ok();
            // The key of a form depends only on the day in its credential.
            let day = credential.as_ref().and_then(|one| AmzDate::parse(&format!("{}T000000Z", one.date)).ok());
            let Some((credential, day)) = credential.zip(day) else {
                refuse!(InvalidRequest, "The credential is malformed. Use the form ID/DATE/REGION/s3/aws4_request.");
            };
            signing::check_service(&credential)?;
            let signer = Signer::claimed(catalog, credential.access_key_id).await?;
            let matches = Version4::new(&signer.key.secret, day, credential.aws_region).signs(policy, signature);
            (signer, matches)
        }
        _ => refuse!(
            InvalidArgument,
            "The form must have one signature. For version 4, set x-amz-algorithm to {ALGORITHM}."
        ),
    };
    if !matches {
        return Err(signing::mismatch().into());
    }
    Ok((signer, Policy::parse(policy)?))
}

/// Inserts the name of the file and the bucket, to which the conditions also apply.
fn complete(fields: &mut Fields, bucket: &str, filename: &str) -> Result<()> {
    if fields.get("key").is_none_or(String::is_empty) {
        refuse!(InvalidArgument, "The form has no key. Put the field `key` before the file.");
    }
    for value in fields.values_mut().filter(|value| value.contains(FILENAME)) {
        if !(1..=KEY_BYTES).contains(&filename.len()) {
            refuse!(InvalidArgument, "The form uses {FILENAME}. Send a file whose name has 1 to {KEY_BYTES} bytes.");
        }
        *value = value.replace(FILENAME, filename);
    }
    if fields["key"].len() > KEY_BYTES {
        refuse!(KeyTooLongError, "The key has {} bytes. Use at most {KEY_BYTES}.", fields["key"].len());
    }
    if fields.insert("bucket".into(), bucket.into()).is_some_and(|named| named != bucket) {
        refuse!(AccessDenied, "The field `bucket` names another bucket than the URL does. Correct one of them.");
    }
    Ok(())
}

/// Returns the headers of the PutObject. Fields that belong to the application are left out.
fn headers(fields: Fields) -> Result<HeaderMap> {
    // The length of the file is not known in advance.
    let mut headers = HeaderMap::from_iter([(TRANSFER_ENCODING, HeaderValue::from_static("chunked"))]);
    for (name, value) in fields {
        let (header, value) = match name.as_str() {
            "x-amz-algorithm" | "x-amz-credential" | "x-amz-date" | "x-amz-signature" => continue,
            "x-amz-copy-source" => refuse!(NotImplemented, "A form cannot copy an object. Use CopyObject."),
            "acl" => ("x-amz-acl", value.into_bytes()),
            "tagging" if !value.is_empty() => ("x-amz-tagging", tags(value)?),
            "content-md5" | "if-match" | "if-none-match" if !value.is_empty() => (name.as_str(), value.into_bytes()),
            other if other.starts_with("x-amz-") || CONTENT_HEADERS.contains(&other) => (other, value.into_bytes()),
            _ => continue,
        };
        let (Ok(header), Ok(value)) = (HeaderName::try_from(header), HeaderValue::from_bytes(value.trim_ascii()))
        else {
            refuse!(InvalidArgument, "The field {name} cannot be a header. Remove its line breaks and control codes.");
        };
        if headers.insert(header, value).is_some() {
            refuse!(InvalidArgument, "The field {name} repeats another field. Send one of them.");
        }
    }
    Ok(headers)
}

/// Converts tags from XML into the form of a header.
fn tags(document: String) -> Result<Vec<u8>> {
    let document = Document(document.into()).simplified()?;
    let mut parser = Deserializer::new(&document);
    match Tagging::deserialize(&mut parser).and_then(|tagging| parser.expect_eof().map(|()| tagging)) {
        Ok(tagging) => Ok(encode_tags(&tagging.tag_set, OBJECT_TAGS)?.into()),
        Err(_) => refuse!(MalformedXML, "The field `tagging` is malformed. Use the XML of PutObjectTagging."),
    }
}
