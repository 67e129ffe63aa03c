//! Defines the labels that the gateway stores with files and directories. The cluster ends a file's label when the data
//! changes, so a label holds everything that is true only for the uploaded data.

use bytes::Bytes;
use cairn_proto::protocol::metadata::{Attributes, NodeKind};
use cairn_proto::protocol::publication::{DELETED_LABEL, IMPLICIT_LABEL};
use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};

use super::snapshots::untagged;
use crate::checksum::{Checksum, Digests};

/// The label of a directory that exists only because a key leads through it.
pub(crate) const IMPLICIT: Bytes = Bytes::from_static(IMPLICIT_LABEL);
/// The label of a directory that is about to be removed, or whose own key was deleted while it had entries.
pub(crate) const DELETED: Bytes = Bytes::from_static(DELETED_LABEL);
/// The label of a directory that was uploaded as an object, under a key that ends with a slash.
pub(crate) const EXPLICIT: Bytes = Bytes::from_static(b"explicit");
/// The MD5 of no data.
const EMPTY_MD5: &str = "d41d8cd98f00b204e9800998ecf8427e";

/// Returns whether a directory with this label is one that S3 has made, and that exists only for its entries.
pub(crate) fn is_transient(label: &[u8]) -> bool {
    label == IMPLICIT_LABEL || label == DELETED_LABEL
}

/// What is known about the data of an object. It is stored as JSON, so later versions can add fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Label {
    /// The ETag, without quotation marks.
    pub(crate) etag: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) checksum: Option<Checksum>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) multipart: Option<Multipart>,
}

/// The multipart upload from which an object was assembled.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Multipart {
    /// The ID of the upload, by which a repeated completion is recognized.
    pub(crate) upload: String,
    pub(crate) parts: u32,
}

impl Label {
    pub(crate) fn new(digests: Digests) -> Self {
        Self { etag: HEXLOWER.encode(&digests.md5), checksum: digests.checksum, multipart: None }
    }

    /// Decodes a stored label, if it is the label of an object.
    pub(crate) fn decode(stored: &[u8]) -> Option<Self> {
        let is_plain =
            |etag: &str| etag.len() <= 64 && etag.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-');
        serde_json::from_slice(stored).ok().filter(|label: &Self| !label.etag.is_empty() && is_plain(&label.etag))
    }

    /// Describes any file or directory. A file without a label gets an ETag that changes with its data. The suffix `-1`
    /// tells clients that this ETag is not an MD5.
    pub(crate) fn of(attributes: &Attributes, stored: &[u8]) -> Self {
        if attributes.kind == NodeKind::Directory {
            return Self { etag: EMPTY_MD5.to_owned(), ..Self::default() };
        }
        Self::decode(stored).unwrap_or_else(|| {
            let identity = [untagged(attributes.inode).0, attributes.data_version.0].map(u64::to_be_bytes);
            let hash = blake3::hash(identity.as_flattened());
            Self { etag: format!("{}-1", HEXLOWER.encode(&hash.as_bytes()[..16])), ..Self::default() }
        })
    }

    /// Returns whether this is the label that [`Self::of`] derives for a file without a stored label.
    pub(crate) fn is_derived_from(&self, attributes: &Attributes) -> bool {
        self.etag == Self::of(attributes, b"").etag
    }

    pub(crate) fn encode(&self) -> Bytes {
        serde_json::to_vec(self).expect("a label has only strings and numbers").into()
    }

    pub(crate) fn e_tag(&self) -> Option<s3s::dto::ETag> {
        Some(s3s::dto::ETag::Strong(self.etag.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checksum::Algorithm;

    #[test]
    fn the_stored_form_never_changes() {
        let stored = br#"{"etag":"0a-2","checksum":{"algorithm":"crc64nvme","value":"AA=="},"#;
        let stored = [&stored[..], br#""multipart":{"upload":"u","parts":2}}"#].concat();
        let checksum = Some(Checksum::new(Algorithm::Crc64Nvme, &[0]));
        let label =
            Label { etag: "0a-2".into(), checksum, multipart: Some(Multipart { upload: "u".into(), parts: 2 }) };
        assert_eq!(label.encode(), stored[..]);
        assert_eq!(Label::decode(&stored), Some(label));
    }

    #[test]
    fn labels_of_other_programs_are_ignored() {
        for stored in ["", "implicit", r#"{"etag":""}"#, r#"{"etag":"<a>"}"#] {
            assert_eq!(Label::decode(stored.as_bytes()), None, "{stored}");
        }
    }
}
