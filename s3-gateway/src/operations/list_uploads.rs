//! Implements ListMultipartUploads. Uploads are not stored in the order of keys, so each page reads all uploads of the
//! bucket, and keeps the first ones.

use std::collections::BTreeMap;

use futures::TryStreamExt;
use s3s::S3Request;
use s3s::dto::{ListMultipartUploadsInput, ListMultipartUploadsOutput, MultipartUpload, StorageClass};

use super::output::{KeyEncoding, initiator, owner, page_size};
use crate::failure::Result;
use crate::listing::Selection;
use crate::store::bucket::OpenBucket;
use crate::store::object::date;
use crate::store::permissions::{READ, owns, permits};
use crate::store::uploads::{self, Upload};

pub(super) async fn list_uploads(
    request: S3Request<ListMultipartUploadsInput>,
    bucket: &OpenBucket,
) -> Result<ListMultipartUploadsOutput> {
    let input = request.input;
    let (limit, encoding) = (page_size(input.max_uploads)?, KeyEncoding::new(input.encoding_type.as_ref()));
    let [prefix, delimiter, after, after_id] =
        [&input.prefix, &input.delimiter, &input.key_marker, &input.upload_id_marker]
            .map(|text| text.as_deref().unwrap_or_default());
    let selection = Selection { prefix, delimiter, after, limit };
    // The keys of other users may lie in directories that this user cannot list.
    let user = &bucket.files.user;
    let sees_all = owns(user, &bucket.root) && permits(&bucket.files, &bucket.root, READ).await?;
    // The entries are sorted by key and ID. A common prefix has no ID and no upload.
    let mut first: BTreeMap<(String, String), Option<Upload>> = BTreeMap::new();
    let mut all = uploads::all(bucket).await?;
    while let Some(upload) = all.try_next().await? {
        if !upload.key.starts_with(prefix) || !(sees_all || owns(user, &upload.directory)) {
            continue;
        }
        match selection.common_prefix(&upload.key) {
            Some(common) if common > after => drop(first.insert((common.to_owned(), String::new()), None)),
            None if *upload.key > *after || (upload.key == after && !after_id.is_empty() && *upload.id > *after_id) => {
                first.insert((upload.key.clone(), upload.id.clone()), Some(upload));
            }
            _ => {}
        }
        if first.len() > limit + 1 {
            first.pop_last();
        }
    }
    let is_truncated = first.len() > limit && first.pop_last().is_some() && limit > 0;
    let (next_key, next_id) = first.keys().next_back().filter(|_| is_truncated).cloned().unzip();
    let (mut listed, mut prefixes) = (Vec::new(), Vec::new());
    for ((key, _), upload) in first {
        match upload {
            Some(upload) => listed.push(describe(upload, encoding)),
            None => prefixes.push(key),
        }
    }
    Ok(ListMultipartUploadsOutput {
        bucket: Some(input.bucket),
        prefix: encoding.argument(input.prefix),
        delimiter: encoding.argument(input.delimiter),
        key_marker: encoding.key(input.key_marker.unwrap_or_default()),
        upload_id_marker: Some(input.upload_id_marker.unwrap_or_default()),
        max_uploads: Some(limit as i32),
        is_truncated: Some(is_truncated),
        next_key_marker: encoding.argument(next_key),
        next_upload_id_marker: next_id,
        uploads: Some(listed),
        common_prefixes: encoding.prefixes(prefixes),
        encoding_type: input.encoding_type,
        ..Default::default()
    })
}

fn describe(upload: Upload, encoding: KeyEncoding) -> MultipartUpload {
    MultipartUpload {
        key: encoding.key(upload.key),
        upload_id: Some(upload.id),
        initiated: Some(date(upload.directory.btime).into()),
        initiator: Some(initiator(upload.directory.uid)),
        owner: Some(owner(upload.directory.uid)),
        storage_class: Some(StorageClass::from_static(StorageClass::STANDARD)),
        checksum_algorithm: upload.scheme.map(|scheme| scheme.algorithm.to_dto()),
        checksum_type: upload.scheme.map(|scheme| scheme.kind()),
    }
}
