//! Binds the headers that describe an object's data to that data. A write on a mount keeps the extended attributes, so
//! clients would otherwise trust a time or a checksum that they have stored for other data.

use bytes::Bytes;
use cairn_proto::protocol::metadata::{Attributes, NodeKind};
use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};

use super::files::Files;
use super::label::Label;
use super::metadata::{HEADERS_XATTR, USER_PREFIX};
use super::snapshots::untagged;
use crate::checksum::Checksum;
use crate::failure::Result;

/// The user metadata in which common clients keep the time or the hash of a file.
const FINGERPRINTS: [&str; 8] =
    ["file-mtime", "mc-attrs", "md5", "md5chksum", "mtime", "s3b-last-modified", "s3cmd-attrs", "sha256"];
/// The beginning of the line with a [`Mark`].
const MARK_PREFIX: &[u8] = b"cairn-data: ";

/// The stored form of an object's label.
#[derive(Serialize, Deserialize)]
struct Uploaded {
    #[serde(flatten)]
    label: Label,
    /// The hash of the uploaded headers. Version 0.3.0 did not store it.
    headers: Option<String>,
}

/// Names the data for which the headers were replaced in place. A file's label cannot be changed.
#[derive(Serialize, Deserialize)]
struct Mark {
    inode: u64,
    version: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    checksum: Option<Checksum>,
}

fn hash(headers: &[u8]) -> String {
    HEXLOWER.encode(&blake3::hash(headers).as_bytes()[..8])
}

/// Adds to the label of an object which headers are published with it.
pub(super) fn label_with_headers(label: Bytes, xattrs: &[(Bytes, Bytes)]) -> Bytes {
    let Some(label) = Label::decode(&label) else { return label };
    let headers = xattrs.iter().find(|(name, _)| name == HEADERS_XATTR).map_or(&[][..], |(_, value)| &value[..]);
    let uploaded = Uploaded { label, headers: Some(hash(headers)) };
    serde_json::to_vec(&uploaded).expect("a label has only strings and numbers").into()
}

/// Returns the stored form of headers and of a checksum that hold for the present data of a file.
pub(crate) fn marked(headers: &[u8], file: &Attributes, checksum: Option<Checksum>) -> Bytes {
    if headers.is_empty() && checksum.is_none() {
        return Bytes::new();
    }
    let mark = Mark { inode: file.inode.0, version: file.data_version.0, checksum };
    let mark = serde_json::to_vec(&mark).expect("a mark has only strings and numbers");
    let separator: &[u8] = if headers.is_empty() || headers.ends_with(b"\n") { b"" } else { b"\n" };
    [headers, separator, MARK_PREFIX, &mark, b"\n"].concat().into()
}

/// Returns the stored headers that still hold for a file, and adds a checksum that was stored with them to `label`.
pub(super) async fn current(files: &Files, file: &Attributes, label: &mut Label, stored: &[u8]) -> Result<Bytes> {
    let mark = lines(stored).find_map(|line| serde_json::from_slice::<Mark>(line.strip_prefix(MARK_PREFIX)?).ok());
    let is_outdated: fn(&str) -> bool = match mark.filter(|mark| mark.inode == untagged(file.inode).0) {
        Some(mark) if mark.version == file.data_version.0 => {
            let is_new = |checksum: &Checksum| checksum.bytes().is_some() && label.checksum.as_ref() != Some(checksum);
            if let Some(checksum) = mark.checksum.filter(is_new) {
                // The table of the parts has checksums of the old algorithm.
                (label.checksum, label.multipart) = (Some(checksum), None);
            }
            |_| false
        }
        Some(_) => describes_data,
        None if file.kind != NodeKind::File || !label.is_derived_from(file) => |_| false,
        None if !lines(stored).any(|line| describes_data(&name_in(line))) => |_| false,
        None if were_uploaded(files, file, stored).await? => describes_data,
        // A user of a mount has stored the headers, or has copied them with the file. The data may have changed since.
        None => is_fingerprint,
    };
    let kept = lines(stored).filter(|line| !line.starts_with(MARK_PREFIX) && !is_outdated(&name_in(line)));
    Ok(kept.collect::<Vec<_>>().concat().into())
}

/// Returns whether these headers were uploaded with earlier data of this file.
async fn were_uploaded(files: &Files, file: &Attributes, headers: &[u8]) -> Result<bool> {
    let stored = files.stored_label(file).await?.unwrap_or_default();
    // The stored form begins with the data version.
    let uploaded = stored.get(size_of::<u64>()..).and_then(|label| serde_json::from_slice::<Uploaded>(label).ok());
    Ok(uploaded.is_some_and(|uploaded| uploaded.headers.is_none_or(|known| known == hash(headers))))
}

fn lines(stored: &[u8]) -> impl Iterator<Item = &[u8]> {
    stored.split_inclusive(|byte| *byte == b'\n')
}

fn name_in(line: &[u8]) -> String {
    String::from_utf8_lossy(line.split(|byte| *byte == b':').next().unwrap_or_default()).to_ascii_lowercase()
}

fn describes_data(name: &str) -> bool {
    name.starts_with(USER_PREFIX) || name == "content-encoding"
}

fn is_fingerprint(name: &str) -> bool {
    name.strip_prefix(USER_PREFIX).is_some_and(|name| FINGERPRINTS.contains(&name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_with_and_without_the_hash_of_the_headers_can_be_read() {
        let label = Label { etag: "0a".into(), ..Label::default() };
        let stored = label_with_headers(label.encode(), &[]);
        assert_eq!(stored, br#"{"etag":"0a","headers":"af1349b9f5f9a1a6"}"#[..]);
        assert_eq!(serde_json::from_slice::<Uploaded>(&label.encode()).unwrap().headers, None);
        assert_eq!(Label::decode(&stored), Some(label));
        assert_eq!(label_with_headers("explicit".into(), &[]), "explicit");
    }
}
