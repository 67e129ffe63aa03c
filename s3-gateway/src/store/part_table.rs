//! Stores the size and the checksum of each part with a completed object, for requests that name a part. The table is
//! split over several extended attributes. It counts only while the object's label says that it has parts.

use std::ops::Range;

use bytes::{BufMut, Bytes};

use super::files::Files;
use super::object::Object;
use crate::checksum::Checksum;
use crate::failure::{Result, refuse};

/// The number of parts in one attribute. With SHA-512, such an attribute has 36,000 bytes.
const PARTS_PER_XATTR: usize = 500;

/// The size and the checksum of each part. The checksums are empty if the object has none.
pub(crate) type Entries = Vec<(u64, Vec<u8>)>;

/// A part of a completed object.
pub(crate) struct PartEntry {
    pub(crate) size: u64,
    pub(crate) checksum: Option<Checksum>,
}

fn xattr_name(index: usize) -> String {
    format!("user.s3.parts.{index}")
}

/// Returns the attributes for these sizes and checksums. An entry is the size (8 bytes, big-endian) and the checksum.
pub(crate) fn encode(parts: &[(u64, Vec<u8>)]) -> Vec<(String, Bytes)> {
    let page = |(index, parts): (usize, &[(u64, Vec<u8>)])| {
        let mut value = Vec::new();
        for (size, checksum) in parts {
            value.put_u64(*size);
            value.put_slice(checksum);
        }
        (xattr_name(index), value.into())
    };
    parts.chunks(PARTS_PER_XATTR).enumerate().map(page).collect()
}

/// Returns the number of the part that has exactly this range of an object, if there is one.
pub(crate) async fn number_of(files: &Files, object: &Object, range: &Range<u64>) -> Result<Option<usize>> {
    let parts = match read(files, object).await {
        Err(failure) if failure.has_code(&s3s::S3ErrorCode::InvalidPart) => None,
        parts => parts?,
    };
    let mut end = 0;
    let index = parts.unwrap_or_default().iter().position(|part| {
        end += part.size;
        (end - part.size..end) == *range
    });
    Ok(index.map(|index| index + 1))
}

/// Returns the parts of an object, or `None` if it was not uploaded in parts.
pub(crate) async fn read(files: &Files, object: &Object) -> Result<Option<Vec<PartEntry>>> {
    let Some(multipart) = &object.label.multipart else { return Ok(None) };
    let algorithm = object.label.checksum.as_ref().map(|checksum| checksum.algorithm);
    let (count, mut parts) = (multipart.parts.min(crate::limits::PARTS) as usize, Vec::new());
    for index in 0..count.div_ceil(PARTS_PER_XATTR) {
        let page = files.xattr(&object.attributes, &xattr_name(index)).await?.unwrap_or_default();
        let entries = page.chunks_exact(8 + algorithm.map_or(0, |algorithm| algorithm.length()));
        parts.extend(entries.filter_map(<[u8]>::split_first_chunk).map(|(size, checksum)| PartEntry {
            size: u64::from_be_bytes(*size),
            checksum: algorithm.map(|algorithm| Checksum::new(algorithm, checksum)),
        }));
    }
    let total = parts.iter().try_fold(0_u64, |total, part| total.checked_add(part.size));
    if parts.len() != count || total != Some(object.size()) {
        refuse!(
            InvalidPart,
            "The attributes user.s3.parts.* of this file were changed. Request ranges instead of parts."
        );
    }
    Ok(Some(parts))
}
