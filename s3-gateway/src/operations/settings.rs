//! Implements the operations on tags, annotations and CORS rules. They need the permissions that extended attributes
//! need.

use bytes::Bytes;
use s3s::S3Request;
use s3s::dto::*;

use crate::cors::{self, CORS_XATTR};
use crate::failure::{Result, refuse};
use crate::limits::{BUCKET_TAGS, OBJECT_TAGS};
use crate::request::payload::Declared;
use crate::store::bucket::OpenBucket;
use crate::store::key::Key;
use crate::store::metadata::{TAGS_XATTR, decode_tags, encode_tags};
use crate::store::object::{describe, find, retry_contended};
use crate::store::permissions::{READ, require, require_xattr_change};

async fn set_on_bucket(bucket: &OpenBucket, name: &str, value: Bytes) -> Result<()> {
    require_xattr_change(&bucket.files, &bucket.root).await?;
    Ok(bucket.files.set_xattr(bucket.root.inode, name, value).await?)
}

async fn set_object_tags(bucket: &OpenBucket, key: &str, tags: Bytes) -> Result<()> {
    let key = Key::of_object(key)?;
    key.require_writable()?;
    retry_contended(|| async {
        let object = find(bucket, &key).await?;
        require_xattr_change(&bucket.files, &object.attributes).await?;
        Ok(bucket.files.set_xattr(object.attributes.inode, TAGS_XATTR, tags.clone()).await?)
    })
    .await
}

pub(super) async fn get_cors(_: S3Request<GetBucketCorsInput>, bucket: &OpenBucket) -> Result<GetBucketCorsOutput> {
    require(&bucket.files, &bucket.root, READ).await?;
    let rules = cors::rules(&bucket.files, &bucket.root).await?;
    if rules.is_empty() {
        refuse!(NoSuchCORSConfiguration, "The bucket has no CORS rules.");
    }
    Ok(GetBucketCorsOutput { cors_rules: Some(rules) })
}

pub(super) async fn put_cors(request: S3Request<PutBucketCorsInput>, bucket: &OpenBucket) -> Result<()> {
    Declared::of(&request)?.verify_document(&request)?;
    set_on_bucket(bucket, CORS_XATTR, cors::encode(request.input.cors_configuration.cors_rules)?).await
}

pub(super) async fn delete_cors(_: S3Request<DeleteBucketCorsInput>, bucket: &OpenBucket) -> Result<()> {
    set_on_bucket(bucket, CORS_XATTR, Bytes::new()).await
}

pub(super) async fn get_bucket_tags(
    _: S3Request<GetBucketTaggingInput>,
    bucket: &OpenBucket,
) -> Result<GetBucketTaggingOutput> {
    require(&bucket.files, &bucket.root, READ).await?;
    match bucket.files.xattr(&bucket.root, TAGS_XATTR).await? {
        Some(tags) => Ok(GetBucketTaggingOutput { tag_set: decode_tags(&tags) }),
        None => refuse!(NoSuchTagSet, "The bucket has no tags."),
    }
}

pub(super) async fn put_bucket_tags(request: S3Request<PutBucketTaggingInput>, bucket: &OpenBucket) -> Result<()> {
    Declared::of(&request)?.verify_document(&request)?;
    set_on_bucket(bucket, TAGS_XATTR, encode_tags(&request.input.tagging.tag_set, BUCKET_TAGS)?).await
}

pub(super) async fn delete_bucket_tags(_: S3Request<DeleteBucketTaggingInput>, bucket: &OpenBucket) -> Result<()> {
    set_on_bucket(bucket, TAGS_XATTR, Bytes::new()).await
}

pub(super) async fn get_object_tags(
    request: S3Request<GetObjectTaggingInput>,
    bucket: &OpenBucket,
) -> Result<GetObjectTaggingOutput> {
    let (key, bucket) = (Key::of_object(&request.input.key)?, bucket.with_snapshots());
    let (_, metadata) = retry_contended(|| describe(&bucket, &key)).await?;
    Ok(GetObjectTaggingOutput { tag_set: decode_tags(&metadata.tags), version_id: None })
}

/// No object has annotations. The AWS CLI asks for them when it copies an object in parts.
pub(super) async fn list_annotations(
    request: S3Request<ListObjectAnnotationsInput>,
    bucket: &OpenBucket,
) -> Result<ListObjectAnnotationsOutput> {
    let (input, key, bucket) = (&request.input, Key::of_object(&request.input.key)?, bucket.with_snapshots());
    retry_contended(|| describe(&bucket, &key)).await?;
    Ok(ListObjectAnnotationsOutput {
        bucket: Some(input.bucket.clone()),
        key: Some(input.key.clone()),
        annotations: Some(Vec::new()),
        annotation_count: Some(0),
        ..Default::default()
    })
}

pub(super) async fn put_object_tags(request: S3Request<PutObjectTaggingInput>, bucket: &OpenBucket) -> Result<()> {
    Declared::of(&request)?.verify_document(&request)?;
    set_object_tags(bucket, &request.input.key, encode_tags(&request.input.tagging.tag_set, OBJECT_TAGS)?).await
}

pub(super) async fn delete_object_tags(
    request: S3Request<DeleteObjectTaggingInput>,
    bucket: &OpenBucket,
) -> Result<()> {
    set_object_tags(bucket, &request.input.key, Bytes::new()).await
}
