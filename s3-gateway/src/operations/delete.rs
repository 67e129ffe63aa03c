//! Implements DeleteObject and DeleteObjects.

use futures::{StreamExt, stream};
use s3s::dto::{self, DeleteObjectInput, DeleteObjectsInput, DeleteObjectsOutput, ObjectIdentifier};
use s3s::{S3Error, S3Request};

use crate::failure::{Result, refuse};
use crate::limits::{CALLS_AT_ONCE, PAGE_ENTRIES};
use crate::request::payload::Declared;
use crate::request::supported::check_value;
use crate::store::bucket::OpenBucket;
use crate::store::conditions::{Conditions, seconds};
use crate::store::key::Key;
use crate::store::remove::delete;

pub(super) async fn delete_object(request: S3Request<DeleteObjectInput>, bucket: &OpenBucket) -> Result<()> {
    let input = request.input;
    let (modified_at, size) = (input.if_match_last_modified_time.map(seconds), input.if_match_size);
    let conditions = Conditions { modified_at, size, ..Conditions::from_headers(&request.headers, "")? };
    delete_key(bucket, &input.key, &conditions).await
}

async fn delete_key(bucket: &OpenBucket, key: &str, conditions: &Conditions) -> Result<()> {
    match Key::parse(key) {
        Ok(key) => delete(bucket, &key, conditions).await,
        // No object has a key that is not a path.
        Err(_) => conditions.require(None),
    }
}

pub(super) async fn delete_objects(
    request: S3Request<DeleteObjectsInput>,
    bucket: &OpenBucket,
) -> Result<DeleteObjectsOutput> {
    Declared::of(&request)?.verify_document(&request)?;
    let dto::Delete { objects, quiet } = request.input.delete;
    if objects.len() > PAGE_ENTRIES {
        refuse!(MalformedXML, "The request has {} keys. Send at most {PAGE_ENTRIES}.", objects.len());
    }
    let attempt = |object: ObjectIdentifier| async move { (delete_listed(bucket, &object).await, object) };
    let mut outcomes = stream::iter(objects).map(attempt).buffered(CALLS_AT_ONCE);
    let (mut deleted, mut errors) = (Vec::new(), Vec::new());
    while let Some((outcome, object)) = outcomes.next().await {
        let (key, version_id) = (Some(object.key), object.version_id);
        match outcome.map_err(S3Error::from) {
            Ok(()) if quiet == Some(true) => {}
            Ok(()) => deleted.push(dto::DeletedObject { key, version_id, ..Default::default() }),
            Err(error) => {
                let (code, message) = (Some(error.code().as_str().to_owned()), error.message().map(str::to_owned));
                errors.push(dto::Error { code, message, key, version_id });
            }
        }
    }
    Ok(DeleteObjectsOutput { deleted: Some(deleted), errors: Some(errors), ..Default::default() })
}

async fn delete_listed(bucket: &OpenBucket, object: &ObjectIdentifier) -> Result<()> {
    check_value("versionId", object.version_id.as_deref().unwrap_or_default())?;
    let conditions = Conditions {
        if_match: object.e_tag.as_ref().map(|etag| etag.value().to_owned()),
        modified_at: object.last_modified_time.clone().map(seconds),
        size: object.size,
        ..Conditions::default()
    };
    delete_key(bucket, &object.key, &conditions).await
}
