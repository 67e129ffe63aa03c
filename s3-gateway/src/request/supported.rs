//! Lists the operations that the gateway supports, with the headers and query parameters that each one obeys. Anything
//! else is refused with status 501, so that no client can rely on a feature that does not exist.

use hyper::HeaderMap;

use super::signature::{Parameters, text};
use crate::failure::{Result, refuse};
use crate::store::metadata::USER_PREFIX;

type Names = &'static [&'static str];

/// What an operation obeys.
pub(super) struct Supported {
    pub(super) name: &'static str,
    parameters: Names,
    headers: &'static [Names],
    /// Whether the body is an XML document.
    pub(super) has_document: bool,
}

/// Headers that belong to the signature or describe the client. `x-amz-te` offers a coding that a server need not use.
const EVERYWHERE: Names = &["x-amz-content-sha256", "x-amz-date", "x-amz-user-agent", "x-amz-api-version", "x-amz-te"];
/// The standard headers that change what a request means. All others are checked only if they begin with `x-amz-`.
const STANDARD: Names =
    &["if-match", "if-none-match", "if-modified-since", "if-unmodified-since", "if-range", "range", "content-range"];
const CHECKSUMS: Names = &[
    "x-amz-checksum-crc32",
    "x-amz-checksum-crc32c",
    "x-amz-checksum-crc64nvme",
    "x-amz-checksum-sha1",
    "x-amz-checksum-sha256",
    "x-amz-sdk-checksum-algorithm",
];
const DATA: Names = &["x-amz-trailer", "x-amz-decoded-content-length", "x-amz-checksum-algorithm"];
const NEW_OBJECT: Names =
    &[USER_PREFIX, "x-amz-tagging", "x-amz-acl", "x-amz-storage-class", "x-amz-checksum-algorithm"];
const ON_WRITE: Names = &["if-match", "if-none-match"];
const ON_READ: Names = &["if-match", "if-none-match", "if-modified-since", "if-unmodified-since"];
const RANGES: Names = &["range", "if-range", "x-amz-checksum-mode"];
const SOURCE: Names = &[
    "x-amz-copy-source",
    "x-amz-copy-source-if-match",
    "x-amz-copy-source-if-none-match",
    "x-amz-copy-source-if-modified-since",
    "x-amz-copy-source-if-unmodified-since",
];
/// No object is locked, so there is never a retention to bypass.
const BYPASS: Names = &["x-amz-bypass-governance-retention"];
/// No object is archived, so none has the restore status for which this header asks.
const LISTING: Names = &["x-amz-optional-object-attributes"];
const READ_PARAMETERS: Names = &[
    "partNumber",
    "versionId",
    "response-cache-control",
    "response-content-disposition",
    "response-content-encoding",
    "response-content-language",
    "response-content-type",
    "response-expires",
];

/// Headers and parameters that are supported only with certain values.
const VALUES: &[(&str, Names)] = &[
    ("x-amz-acl", &["private"]),
    ("x-amz-storage-class", &["STANDARD"]),
    ("x-amz-bucket-object-lock-enabled", &["false", "False"]),
    ("x-amz-optional-object-attributes", &["RestoreStatus"]),
    ("x-amz-checksum-mode", &["ENABLED", "enabled"]),
    ("x-amz-metadata-directive", &["COPY", "REPLACE"]),
    ("x-amz-tagging-directive", &["COPY", "REPLACE"]),
    ("versionId", &["null"]),
    ("version-id-marker", &["null"]),
    ("encoding-type", &["url"]),
];

const fn plain(name: &'static str, parameters: Names, headers: &'static [Names]) -> Supported {
    Supported { name, parameters, headers, has_document: false }
}

const fn document(name: &'static str, parameters: Names, headers: &'static [Names]) -> Supported {
    Supported { name, parameters, headers, has_document: true }
}

const OPERATIONS: &[Supported] = &[
    plain("GetObject", READ_PARAMETERS, &[ON_READ, RANGES]),
    plain("HeadObject", READ_PARAMETERS, &[ON_READ, RANGES]),
    plain("PutObject", &[], &[CHECKSUMS, DATA, NEW_OBJECT, ON_WRITE]),
    plain("CopyObject", &[], &[SOURCE, NEW_OBJECT, ON_WRITE, &["x-amz-metadata-directive", "x-amz-tagging-directive"]]),
    plain(
        "DeleteObject",
        &["versionId"],
        &[BYPASS, &["if-match", "x-amz-if-match-size", "x-amz-if-match-last-modified-time"]],
    ),
    document("DeleteObjects", &["delete"], &[CHECKSUMS, BYPASS]),
    plain(
        "GetObjectAttributes",
        &["attributes", "versionId"],
        &[&["x-amz-object-attributes", "x-amz-max-parts", "x-amz-part-number-marker"]],
    ),
    plain("ListObjects", &["prefix", "delimiter", "marker", "max-keys", "encoding-type"], &[LISTING]),
    plain(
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
        &[LISTING],
    ),
    plain(
        "ListObjectVersions",
        &["versions", "prefix", "delimiter", "key-marker", "version-id-marker", "max-keys", "encoding-type"],
        &[LISTING],
    ),
    plain("CreateMultipartUpload", &["uploads"], &[NEW_OBJECT, &["x-amz-checksum-type"]]),
    plain("UploadPart", &["uploadId", "partNumber"], &[CHECKSUMS, DATA]),
    plain("UploadPartCopy", &["uploadId", "partNumber"], &[SOURCE, &["x-amz-copy-source-range"]]),
    document(
        "CompleteMultipartUpload",
        &["uploadId"],
        &[CHECKSUMS, ON_WRITE, &["x-amz-checksum-type", "x-amz-mp-object-size"]],
    ),
    plain("AbortMultipartUpload", &["uploadId"], &[]),
    plain("ListParts", &["uploadId", "max-parts", "part-number-marker"], &[]),
    plain(
        "ListMultipartUploads",
        &["uploads", "prefix", "delimiter", "key-marker", "upload-id-marker", "max-uploads", "encoding-type"],
        &[],
    ),
    plain("ListBuckets", &["prefix", "max-buckets", "continuation-token"], &[]),
    document("CreateBucket", &[], &[&["x-amz-acl", "x-amz-bucket-object-lock-enabled"]]),
    plain("HeadBucket", &[], &[]),
    plain("DeleteBucket", &[], &[]),
    plain("GetBucketLocation", &["location"], &[]),
    plain("GetBucketVersioning", &["versioning"], &[]),
    plain("GetBucketCors", &["cors"], &[]),
    document("PutBucketCors", &["cors"], &[CHECKSUMS]),
    plain("DeleteBucketCors", &["cors"], &[]),
    plain("GetBucketTagging", &["tagging"], &[]),
    document("PutBucketTagging", &["tagging"], &[CHECKSUMS]),
    plain("DeleteBucketTagging", &["tagging"], &[]),
    plain("GetObjectTagging", &["tagging", "versionId"], &[]),
    document("PutObjectTagging", &["tagging", "versionId"], &[CHECKSUMS]),
    plain("DeleteObjectTagging", &["tagging", "versionId"], &[]),
    plain("GetBucketAcl", &["acl"], &[]),
    document("PutBucketAcl", &["acl"], &[CHECKSUMS, &["x-amz-acl"]]),
    plain("GetObjectAcl", &["acl", "versionId"], &[]),
    document("PutObjectAcl", &["acl", "versionId"], &[CHECKSUMS, &["x-amz-acl"]]),
];

const REMEDY: &str = "Cairn's docs/s3-compatibility.md lists the alternatives.";

impl Supported {
    pub(super) fn find(operation: &str) -> Result<&'static Self> {
        match OPERATIONS.iter().find(|supported| supported.name == operation) {
            Some(supported) => Ok(supported),
            None => refuse!(NotImplemented, "{operation} is not supported. {REMEDY}"),
        }
    }

    /// Fails unless the operation obeys all of the request.
    pub(super) fn check(&self, headers: &HeaderMap, parameters: &Parameters) -> Result<()> {
        for name in headers
            .keys()
            .map(|name| name.as_str())
            .filter(|name| name.starts_with("x-amz-") || STANDARD.contains(name))
        {
            let listed = if name.starts_with(USER_PREFIX) { USER_PREFIX } else { name };
            if !EVERYWHERE.contains(&listed) && !self.headers.iter().any(|names| names.contains(&listed)) {
                refuse!(NotImplemented, "{} does not support the header {name}. {REMEDY}", self.name);
            }
            check_value(name, text(headers, name))?;
        }
        // Some clients repeat the name of the operation in `x-id`.
        for (name, value) in parameters.0.iter().filter(|(name, _)| *name != "x-id") {
            if !self.parameters.contains(&name.as_str()) {
                refuse!(NotImplemented, "{} does not support the parameter {name}. {REMEDY}", self.name);
            }
            check_value(name, value)?;
        }
        Ok(())
    }
}

pub(crate) fn check_value(name: &str, value: &str) -> Result<()> {
    match VALUES.iter().find(|(restricted, _)| *restricted == name) {
        Some((_, values)) if !value.is_empty() && !values.contains(&value) => {
            refuse!(NotImplemented, "The value {value} of {name} is not supported. Use {}.", values[0])
        }
        _ => Ok(()),
    }
}
