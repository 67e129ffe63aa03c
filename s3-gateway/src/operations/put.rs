//! Implements PutObject.

use s3s::S3Request;
use s3s::dto::{PutObjectInput, PutObjectOutput};

use crate::checksum::with_checksum;
use crate::failure::Result;
use crate::request::payload::{Declared, data};
use crate::store::bucket::OpenBucket;
use crate::store::conditions::Conditions;
use crate::store::key::Key;
use crate::store::metadata::Metadata;
use crate::store::publish::Destination;
use crate::store::sources::UPLOADED;
use crate::store::upload::store;

/// The size from which a body is worth the queries that show whether its conditions can hold, in bytes.
const CHECKED_EARLY_BYTES: i64 = 64 << 10;

pub(super) async fn put_object(mut request: S3Request<PutObjectInput>, bucket: &OpenBucket) -> Result<PutObjectOutput> {
    let (key, conditions) = (Key::parse(&request.input.key)?, Conditions::from_headers(&request.headers, "")?);
    let (declared, metadata) = (Declared::of(&request)?, Metadata::from_request(&request.headers)?);
    let body = data(&request.headers, request.input.body.take())?;
    let destination = Destination { bucket, key: &key, conditions: &conditions, sources: &UPLOADED };
    if request.input.content_length.is_none_or(|length| length >= CHECKED_EARLY_BYTES) {
        destination.check().await?;
    }
    let label = store(&destination, body, declared.algorithm, &metadata, |digests| declared.verify(digests)).await?;
    let (checksum, e_tag) = (label.checksum.as_ref(), label.e_tag());
    let checksum_type = checksum.map(|checksum| checksum.scheme().kind());
    Ok(with_checksum!(checksum, PutObjectOutput { e_tag, checksum_type, ..Default::default() }))
}
