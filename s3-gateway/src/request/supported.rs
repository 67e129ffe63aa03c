//! Lists the operations that the gateway supports, with the headers and query parameters that each one obeys. Any other
//! request for a feature is refused with status 501, so that no client can rely on a feature that does not exist.
//! `cluster-tests/programs/s3/model.py` compares these tables with the API that the AWS SDKs know.

use hyper::HeaderMap;
use hyper::header::HeaderName;

use super::signature::Parameters;
use crate::failure::{Result, refuse};
use crate::store::metadata::USER_PREFIX;

type Names = &'static [&'static str];

/// What an operation obeys.
pub(super) struct Supported {
    pub(super) name: &'static str,
    parameters: Names,
    headers: &'static [Names],
}

/// Headers that belong to the signature or describe the client. `x-amz-te` offers a coding that a server need not use.
const EVERYWHERE: Names = &["x-amz-content-sha256", "x-amz-date", "x-amz-user-agent", "x-amz-api-version", "x-amz-te"];
/// Headers that the operations either obey, or in which they have no meaning, or that ask for what is true anyway. For
/// example, no object is locked, archived or annotated, and no request costs money.
const HARMLESS: Names = &[
    USER_PREFIX,
    "x-amz-acl",
    "x-amz-storage-class",
    "x-amz-tagging",
    "x-amz-metadata-directive",
    "x-amz-tagging-directive",
    "x-amz-object-annotation-directive",
    "x-amz-checksum-mode",
    "x-amz-checksum-type",
    "x-amz-checksum-algorithm",
    "x-amz-sdk-checksum-algorithm",
    "x-amz-expected-bucket-owner",
    "x-amz-source-expected-bucket-owner",
    "x-amz-request-payer",
    "x-amz-bypass-governance-retention",
    "x-amz-optional-object-attributes",
    "x-amz-bucket-object-lock-enabled",
    "x-amz-bucket-namespace",
    "x-amz-object-lock-event-hold",
    "x-amz-object-lock-legal-hold",
    "x-amz-object-ownership",
    "x-amz-server-side-encryption-bucket-key-enabled",
];
/// Parameters that select data, so that an operation that ignored them would act on other data.
const SELECTORS: Names =
    &["uploadId", "partNumber", "versionId", "list-type", "marker", "key-marker", "start-after", "continuation-token"];
/// The standard headers that change what a request means. All others are checked only if they begin with `x-amz-`.
const STANDARD: Names =
    &["if-match", "if-none-match", "if-modified-since", "if-unmodified-since", "if-range", "range", "content-range"];
const CHECKSUMS: Names = &[
    "x-amz-checksum-crc32",
    "x-amz-checksum-crc32c",
    "x-amz-checksum-crc64nvme",
    "x-amz-checksum-sha1",
    "x-amz-checksum-sha256",
    "x-amz-checksum-sha512",
    "x-amz-checksum-md5",
    "x-amz-checksum-xxhash64",
    "x-amz-checksum-xxhash3",
    "x-amz-checksum-xxhash128",
    "x-amz-trailer",
    "x-amz-decoded-content-length",
];
const ON_WRITE: Names = &["if-match", "if-none-match"];
const ON_READ: Names = &["if-match", "if-none-match", "if-modified-since", "if-unmodified-since"];
const RANGES: Names = &["range", "if-range"];
const SOURCE: Names = &[
    "x-amz-copy-source",
    "x-amz-copy-source-if-match",
    "x-amz-copy-source-if-none-match",
    "x-amz-copy-source-if-modified-since",
    "x-amz-copy-source-if-unmodified-since",
];
const READ_PARAMETERS: Names = &["partNumber", "versionId"];

/// Headers and parameters that are supported only with certain values.
const VALUES: &[(&str, Names)] = &[
    ("x-amz-acl", &["private", "bucket-owner-full-control", "bucket-owner-read"]),
    ("x-amz-object-ownership", &["ObjectWriter"]),
    ("x-amz-bucket-namespace", &["global"]),
    ("x-amz-object-lock-event-hold", &["OFF"]),
    ("x-amz-object-lock-legal-hold", &["OFF"]),
    ("x-amz-server-side-encryption-bucket-key-enabled", &["false", "False"]),
    ("x-amz-storage-class", &["STANDARD"]),
    ("x-amz-bucket-object-lock-enabled", &["false", "False"]),
    ("x-amz-optional-object-attributes", &["RestoreStatus"]),
    ("x-amz-checksum-mode", &["ENABLED", "enabled"]),
    ("x-amz-metadata-directive", &["COPY", "REPLACE"]),
    ("x-amz-tagging-directive", &["COPY", "REPLACE"]),
    ("x-amz-object-annotation-directive", &["COPY", "EXCLUDE"]),
    ("versionId", &["null"]),
    ("version-id-marker", &["null"]),
    ("encoding-type", &["url"]),
];

const fn call(name: &'static str, parameters: Names, headers: &'static [Names]) -> Supported {
    Supported { name, parameters, headers }
}

/// The request around a form. Its fields are checked as the headers of a PutObject.
pub(super) const POST_OBJECT: Supported = call("PostObject", &[], &[]);

const OPERATIONS: &[Supported] = &[
    call("GetObject", READ_PARAMETERS, &[ON_READ, RANGES]),
    call("HeadObject", READ_PARAMETERS, &[ON_READ, RANGES]),
    call("PutObject", &[], &[CHECKSUMS, ON_WRITE]),
    call("CopyObject", &[], &[SOURCE, ON_WRITE]),
    call("DeleteObject", &["versionId"], &[&["if-match", "x-amz-if-match-size", "x-amz-if-match-last-modified-time"]]),
    call("DeleteObjects", &["delete"], &[CHECKSUMS]),
    call(
        "GetObjectAttributes",
        &["attributes", "versionId"],
        &[&["x-amz-object-attributes", "x-amz-max-parts", "x-amz-part-number-marker"]],
    ),
    call("ListObjects", &["prefix", "delimiter", "marker", "max-keys", "encoding-type"], &[]),
    call(
        "ListObjectsV2",
        &[
            "list-type",
            "prefix",
            "delimiter",
            "start-after",
            "continuation-token",
            "max-keys",
            "encoding-type",
            "fetch-owner",
        ],
        &[],
    ),
    call(
        "ListObjectVersions",
        &["versions", "prefix", "delimiter", "key-marker", "version-id-marker", "max-keys", "encoding-type"],
        &[],
    ),
    call("CreateMultipartUpload", &["uploads"], &[]),
    call("UploadPart", &["uploadId", "partNumber"], &[CHECKSUMS]),
    call("UploadPartCopy", &["uploadId", "partNumber"], &[SOURCE, &["x-amz-copy-source-range"]]),
    call("CompleteMultipartUpload", &["uploadId"], &[CHECKSUMS, ON_WRITE, &["x-amz-mp-object-size"]]),
    call("AbortMultipartUpload", &["uploadId"], &[]),
    call("ListParts", &["uploadId", "max-parts", "part-number-marker"], &[]),
    call(
        "ListMultipartUploads",
        &["uploads", "prefix", "delimiter", "key-marker", "upload-id-marker", "max-uploads", "encoding-type"],
        &[],
    ),
    call("ListBuckets", &["prefix", "max-buckets", "continuation-token"], &[]),
    call("CreateBucket", &[], &[CHECKSUMS]),
    call("HeadBucket", &[], &[]),
    call("DeleteBucket", &[], &[]),
    call("GetBucketLocation", &["location"], &[]),
    call("GetBucketVersioning", &["versioning"], &[]),
    call("GetBucketCors", &["cors"], &[]),
    call("PutBucketCors", &["cors"], &[CHECKSUMS]),
    call("DeleteBucketCors", &["cors"], &[]),
    call("GetBucketLifecycleConfiguration", &["lifecycle"], &[]),
    call(
        "PutBucketLifecycleConfiguration",
        &["lifecycle"],
        &[CHECKSUMS, &["x-amz-transition-default-minimum-object-size"]],
    ),
    call("DeleteBucketLifecycle", &["lifecycle"], &[]),
    call("GetBucketTagging", &["tagging"], &[]),
    call("PutBucketTagging", &["tagging"], &[CHECKSUMS]),
    call("DeleteBucketTagging", &["tagging"], &[]),
    call("GetObjectTagging", &["tagging", "versionId"], &[]),
    call("PutObjectTagging", &["tagging", "versionId"], &[CHECKSUMS]),
    call("DeleteObjectTagging", &["tagging", "versionId"], &[]),
    call(
        "ListObjectAnnotations",
        &["annotation", "annotation-prefix", "continuation-token", "max-annotation-results", "versionId"],
        &[],
    ),
    call("GetBucketAcl", &["acl"], &[]),
    call("PutBucketAcl", &["acl"], &[CHECKSUMS]),
    call("GetObjectAcl", &["acl", "versionId"], &[]),
    call("PutObjectAcl", &["acl", "versionId"], &[CHECKSUMS]),
];

const REMEDY: &str = "Cairn's docs/s3-compatibility.md lists the alternatives.";

impl Supported {
    pub(super) fn find(operation: &str) -> Result<&'static Self> {
        match OPERATIONS.iter().find(|supported| supported.name == operation) {
            Some(supported) => Ok(supported),
            None => refuse!(NotImplemented, "{operation} is not supported. {REMEDY}"),
        }
    }

    /// Fails if the request asks for something that the operation would not do.
    pub(super) fn check(&self, headers: &HeaderMap, parameters: &Parameters) -> Result<()> {
        for (name, value) in headers.iter().map(|(name, value)| (name.as_str(), value)) {
            let asks_for_something = (name.starts_with("x-amz-") && !value.is_empty()) || STANDARD.contains(&name);
            if !asks_for_something || self.accepts(name) {
                check_value(name, &String::from_utf8_lossy(value.as_bytes()))?;
            } else if name.starts_with("x-amz-server-side-encryption") {
                refuse!(
                    NotImplemented,
                    "The gateway does not encrypt objects, so it refuses the header {name}. Turn the option off (in \
                     OpenTofu, set `encrypt = false`), or ask the administrator for `--ignore-header {name}`."
                );
            } else {
                refuse!(NotImplemented, "{} does not support the header {name}. {REMEDY}", self.name);
            }
        }
        for (name, value) in &parameters.0 {
            if self.parameters.contains(&name.as_str()) {
                check_value(name, value)?;
            } else if !is_harmless_parameter(self.name, name, value) {
                refuse!(NotImplemented, "{} does not support the parameter {name}. {REMEDY}", self.name);
            }
        }
        Ok(())
    }

    fn accepts(&self, header: &str) -> bool {
        let listed = if header.starts_with(USER_PREFIX) { USER_PREFIX } else { header };
        [EVERYWHERE, HARMLESS].iter().chain(self.headers).any(|names| names.contains(&listed))
    }
}

/// Applications add parameters of their own to URLs. But a word without a value selects an operation, so that
/// `DELETE /bucket?newFeature` must not delete the bucket. In downloads, web pages use such words to bypass caches.
fn is_harmless_parameter(operation: &str, name: &str, value: &str) -> bool {
    let is_download = ["GetObject", "HeadObject"].contains(&operation);
    let is_word =
        !is_download && name.starts_with(|first: char| first.is_ascii_alphabetic()) && !name.starts_with("x-");
    let selects = SELECTORS.contains(&name) || (is_word && value.is_empty() && !name.starts_with("response-"));
    // MinIO's clients ask for a stream of notifications in this way, and must not get a listing instead.
    let listens = operation == "ListObjects" && name == "events";
    !selects && !listens && !name.to_ascii_lowercase().starts_with("x-amz-")
}

/// Parses a value of `--ignore-header`. No header can be ignored on which the data or the outcome of a call depends.
pub(crate) fn ignorable_header(text: &str) -> Result<HeaderName, String> {
    let header = HeaderName::try_from(text).ok().filter(|name| name.as_str().starts_with("x-amz-"));
    let header = header.ok_or("give the name of a header that begins with x-amz-")?;
    let name = header.as_str();
    let is_restricted = VALUES.iter().any(|(restricted, _)| *restricted == name)
        && !["x-amz-metadata-directive", "x-amz-tagging-directive"].contains(&name);
    let is_obeyed = !is_restricted && OPERATIONS.iter().any(|operation| operation.accepts(name));
    if is_obeyed || ["x-amz-write-offset-bytes", "x-amz-rename-source"].contains(&name) {
        return Err("a request without this header would have another meaning; remove the flag".into());
    }
    Ok(header)
}

pub(crate) fn check_value(name: &str, value: &str) -> Result<()> {
    match VALUES.iter().find(|(restricted, _)| *restricted == name) {
        Some((_, values)) if !value.is_empty() && !values.contains(&value) => {
            refuse!(NotImplemented, "The value {value} of {name} is not supported. Use {}.", values[0])
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_for_notifications_is_not_a_listing() {
        let check = |name: &str| {
            let parameters = Parameters([(name.to_owned(), "s3:ObjectCreated:*".to_owned())].into());
            Supported::find("ListObjects").unwrap().check(&HeaderMap::new(), &parameters)
        };
        assert!(check("events").unwrap_err().has_code(&s3s::S3ErrorCode::NotImplemented));
        assert!(check("other").is_ok());
    }

    #[test]
    fn only_headers_that_do_not_decide_about_data_can_be_ignored() {
        for name in ["X-Amz-Server-Side-Encryption", "x-amz-acl", "x-amz-storage-class", "x-amz-of-the-future"] {
            assert!(ignorable_header(name).is_ok(), "{name}");
        }
        let decisive = "copy-source copy-source-range write-offset-bytes metadata-directive checksum-crc32 meta-a date";
        for name in decisive.split(' ').map(|name| format!("x-amz-{name}")).chain(["if-match".into(), "x-amz- ".into()])
        {
            assert!(ignorable_header(&name).is_err(), "{name}");
        }
    }
}
