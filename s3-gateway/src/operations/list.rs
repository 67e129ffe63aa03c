//! Implements ListObjects, ListObjectsV2 and ListObjectVersions. Every object has the single version `null`.

use data_encoding::BASE64URL_NOPAD;
use futures::{StreamExt, TryStreamExt, stream};
use s3s::S3Request;
use s3s::dto::{
    self, ListObjectVersionsInput, ListObjectVersionsOutput, ListObjectsInput, ListObjectsOutput, ListObjectsV2Input,
    ListObjectsV2Output, ObjectStorageClass, ObjectVersion, ObjectVersionStorageClass,
};

use super::output::{KeyEncoding, owner, page_size};
use crate::failure::{Result, refuse};
use crate::limits::CALLS_AT_ONCE;
use crate::listing::{Listed, Page, Selection, list};
use crate::store::bucket::OpenBucket;
use crate::store::files::Files;
use crate::store::object::Object;
use crate::store::permissions::{READ, permits_if_present};

const NULL_VERSION: &str = "null";

async fn page(bucket: &OpenBucket, [prefix, delimiter, after]: [&Option<String>; 3], limit: usize) -> Result<Page> {
    let [prefix, delimiter, after] = [prefix, delimiter, after].map(|text| text.as_deref().unwrap_or_default());
    let bucket = bucket.with_snapshots();
    let mut page = list(&bucket, &Selection { prefix, delimiter, after, limit }).await?;
    let objects = stream::iter(page.objects).map(|listed| without_secrets(&bucket.files, listed));
    page.objects = objects.buffered(CALLS_AT_ONCE).try_collect().await?;
    Ok(page)
}

/// Hides the MD5 of a file that the user may not read. It would confirm a guess of the data.
async fn without_secrets(files: &Files, mut listed: Listed) -> Result<Listed> {
    if !permits_if_present(files, &listed.object.attributes, READ).await? {
        listed.object = Object::new(listed.object.attributes, b"");
    }
    Ok(listed)
}

fn describe(Listed { key, object }: Listed, encoding: KeyEncoding, with_owner: bool) -> dto::Object {
    let scheme = object.label.checksum.as_ref().map(|checksum| checksum.scheme());
    dto::Object {
        key: encoding.key(key),
        size: Some(object.size() as i64),
        last_modified: Some(object.modified().into()),
        e_tag: object.label.e_tag(),
        owner: with_owner.then(|| owner(object.attributes.uid)),
        storage_class: Some(ObjectStorageClass::from_static(ObjectStorageClass::STANDARD)),
        checksum_algorithm: scheme.map(|scheme| vec![scheme.algorithm.to_dto()]),
        checksum_type: scheme.map(|scheme| scheme.kind()),
        restore_status: None,
    }
}

pub(super) async fn list_objects(
    request: S3Request<ListObjectsInput>,
    bucket: &OpenBucket,
) -> Result<ListObjectsOutput> {
    let input = request.input;
    let (limit, encoding) = (page_size(input.max_keys)?, KeyEncoding::new(input.encoding_type.as_ref()));
    let page = page(bucket, [&input.prefix, &input.delimiter, &input.marker], limit).await?;
    Ok(ListObjectsOutput {
        name: Some(input.bucket),
        // boto3 does not decode this field, and a line feed means the same whether it is decoded or not.
        prefix: Some(encoding.lines(&input.prefix.unwrap_or_default())),
        delimiter: encoding.argument(input.delimiter),
        marker: encoding.key(input.marker.unwrap_or_default()),
        max_keys: Some(limit as i32),
        is_truncated: Some(page.next.is_some()),
        next_marker: encoding.argument(page.next),
        contents: Some(page.objects.into_iter().map(|listed| describe(listed, encoding, true)).collect()),
        common_prefixes: encoding.prefixes(page.prefixes),
        encoding_type: input.encoding_type,
        ..Default::default()
    })
}

pub(super) async fn list_objects_v2(
    request: S3Request<ListObjectsV2Input>,
    bucket: &OpenBucket,
) -> Result<ListObjectsV2Output> {
    let input = request.input;
    let (limit, encoding) = (page_size(input.max_keys)?, KeyEncoding::new(input.encoding_type.as_ref()));
    let after = match input.continuation_token.as_deref() {
        None | Some("") => input.start_after.clone(),
        Some(token) => match BASE64URL_NOPAD.decode(token.as_bytes()).map(String::from_utf8) {
            Ok(Ok(key)) => Some(key),
            _ => refuse!(InvalidArgument, "The continuation token is not valid. Send the token of the previous page."),
        },
    };
    let page = page(bucket, [&input.prefix, &input.delimiter, &after], limit).await?;
    let with_owner = input.fetch_owner == Some(true);
    Ok(ListObjectsV2Output {
        name: Some(input.bucket),
        prefix: encoding.key(input.prefix.unwrap_or_default()),
        delimiter: encoding.argument(input.delimiter),
        start_after: encoding.argument(input.start_after),
        continuation_token: input.continuation_token,
        max_keys: Some(limit as i32),
        key_count: Some((page.objects.len() + page.prefixes.len()) as i32),
        is_truncated: Some(page.next.is_some()),
        next_continuation_token: page.next.map(|key| BASE64URL_NOPAD.encode(key.as_bytes())),
        contents: Some(page.objects.into_iter().map(|listed| describe(listed, encoding, with_owner)).collect()),
        common_prefixes: encoding.prefixes(page.prefixes),
        encoding_type: input.encoding_type,
        ..Default::default()
    })
}

pub(super) async fn list_object_versions(
    request: S3Request<ListObjectVersionsInput>,
    bucket: &OpenBucket,
) -> Result<ListObjectVersionsOutput> {
    let input = request.input;
    let (limit, encoding) = (page_size(input.max_keys)?, KeyEncoding::new(input.encoding_type.as_ref()));
    let page = page(bucket, [&input.prefix, &input.delimiter, &input.key_marker], limit).await?;
    let version = |object: dto::Object| ObjectVersion {
        key: object.key,
        size: object.size,
        last_modified: object.last_modified,
        e_tag: object.e_tag,
        owner: object.owner,
        storage_class: Some(ObjectVersionStorageClass::from_static(ObjectVersionStorageClass::STANDARD)),
        checksum_algorithm: object.checksum_algorithm,
        checksum_type: object.checksum_type,
        restore_status: None,
        is_latest: Some(true),
        version_id: Some(NULL_VERSION.to_owned()),
    };
    Ok(ListObjectVersionsOutput {
        name: Some(input.bucket),
        prefix: encoding.key(input.prefix.unwrap_or_default()),
        delimiter: encoding.argument(input.delimiter),
        key_marker: encoding.key(input.key_marker.unwrap_or_default()),
        version_id_marker: Some(input.version_id_marker.unwrap_or_default()),
        max_keys: Some(limit as i32),
        is_truncated: Some(page.next.is_some()),
        next_version_id_marker: page.next.as_ref().map(|_| NULL_VERSION.to_owned()),
        next_key_marker: encoding.argument(page.next),
        versions: Some(page.objects.into_iter().map(|listed| version(describe(listed, encoding, true))).collect()),
        common_prefixes: encoding.prefixes(page.prefixes),
        encoding_type: input.encoding_type,
        ..Default::default()
    })
}
