//! Implements PutObject.

use futures::TryStreamExt;
use s3s::S3Request;
use s3s::dto::{PutObjectInput, PutObjectOutput};

use crate::checksum::{Digester, with_checksum};
use crate::failure::{Result, refuse};
use crate::request::payload::{Declared, data};
use crate::store::bucket::OpenBucket;
use crate::store::conditions::Conditions;
use crate::store::key::Key;
use crate::store::label::Label;
use crate::store::metadata::Metadata;
use crate::store::publish::{DIRECTORIES_HAVE_NO_DATA, Destination};
use crate::store::staging::Staged;

/// The size from which a body is worth the queries that show whether its conditions can hold, in bytes.
const CHECKED_EARLY_BYTES: i64 = 64 << 10;

pub(super) async fn put_object(mut request: S3Request<PutObjectInput>, bucket: &OpenBucket) -> Result<PutObjectOutput> {
    let (key, conditions) = (Key::parse(&request.input.key)?, Conditions::from_headers(&request.headers, "")?);
    let (declared, metadata) = (Declared::of(&request)?, Metadata::from_request(&request.headers)?);
    let mut body = data(&request.headers, request.input.body.take())?;
    let destination = Destination { bucket, key: &key, conditions: &conditions };
    if request.input.content_length.is_none_or(|length| length >= CHECKED_EARLY_BYTES) {
        destination.check().await?;
    }
    let label = if key.is_directory {
        while let Some(piece) = body.try_next().await? {
            if !piece.is_empty() {
                refuse!(InvalidArgument, "{DIRECTORIES_HAVE_NO_DATA}");
            }
        }
        let digests = Digester::new(declared.algorithm).finish();
        declared.verify(&digests)?;
        destination.publish_directory(&metadata).await?;
        Label::new(digests)
    } else {
        let (staged, digests) = Staged::receive(body, declared.algorithm, destination.create_file()).await?;
        declared.verify(&digests)?;
        let label = Label::new(digests);
        destination.publish(staged.content(), metadata.xattrs(), label.encode()).await?;
        label
    };
    let (checksum, e_tag) = (label.checksum.as_ref(), label.e_tag());
    let checksum_type = checksum.map(|checksum| checksum.scheme().kind());
    Ok(with_checksum!(checksum, PutObjectOutput { e_tag, checksum_type, ..Default::default() }))
}
