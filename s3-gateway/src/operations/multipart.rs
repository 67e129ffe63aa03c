//! Implements CreateMultipartUpload, UploadPart, ListParts and AbortMultipartUpload.

use futures::{StreamExt, TryStreamExt};
use s3s::dto::{
    AbortMultipartUploadInput, CreateMultipartUploadInput, CreateMultipartUploadOutput, ListPartsInput,
    ListPartsOutput, Part, StorageClass, UploadPartInput, UploadPartOutput,
};
use s3s::{S3Request, S3Response};

use super::output::{initiator, owner, page_size};
use crate::accounts::Catalog;
use crate::checksum::{Algorithm, Scheme, with_checksum};
use crate::failure::{Result, refuse};
use crate::request::payload::{Declared, data};
use crate::request::xml;
use crate::store::bucket::OpenBucket;
use crate::store::conditions::Conditions;
use crate::store::files::Files;
use crate::store::key::Key;
use crate::store::label::Label;
use crate::store::metadata::Metadata;
use crate::store::object::Object;
use crate::store::publish::Destination;
use crate::store::sources::UPLOADED;
use crate::store::staging::Staged;
use crate::store::uploads::{Upload, part_name};

pub(super) async fn create(
    request: S3Request<CreateMultipartUploadInput>,
    files: &Files,
    catalog: &dyn Catalog,
) -> Result<S3Response<CreateMultipartUploadOutput>> {
    let bucket = &OpenBucket::open(files, catalog, &request.input.bucket).await?;
    let (input, metadata) = (request.input, Metadata::from_request(&request.headers)?);
    let key = Key::parse(&input.key)?;
    let scheme = match (&input.checksum_algorithm, input.checksum_type.as_ref().map(|kind| kind.as_str())) {
        (Some(algorithm), kind) => Some(Scheme::new(Algorithm::named(algorithm.as_str())?, kind)?),
        (None, Some(_)) => {
            refuse!(InvalidRequest, "A checksum type needs an algorithm. Send x-amz-checksum-algorithm.")
        }
        (None, None) => None,
    };
    Destination { bucket, key: &key, conditions: &Conditions::default(), sources: &UPLOADED }.check().await?;
    let mut response = xml::response(&CreateMultipartUploadOutput {
        upload_id: Some(Upload::create(bucket, &input.key, scheme, &metadata).await?),
        bucket: Some(input.bucket),
        key: Some(input.key),
        ..Default::default()
    })?;
    // These fields become headers.
    response.output.checksum_algorithm = scheme.map(|scheme| scheme.algorithm.to_dto());
    response.output.checksum_type = scheme.map(Scheme::kind);
    Ok(response)
}

pub(super) async fn upload_part(
    mut request: S3Request<UploadPartInput>,
    bucket: &OpenBucket,
) -> Result<UploadPartOutput> {
    let (name, mut declared) = (part_name(request.input.part_number)?, Declared::of(&request)?);
    let body = data(&request.headers, request.input.body.take())?;
    let upload = Upload::open(bucket, &request.input.key, &request.input.upload_id).await?;
    if let Some(scheme) = upload.scheme {
        declared.expect(scheme.algorithm)?;
    }
    let (staged, digests) = Staged::receive(body, declared.algorithm, upload.create_file(&bucket.files)).await?;
    declared.verify(&digests)?;
    let label = Label::new(digests);
    upload.add_part(&bucket.files, &name, &staged, label.encode(), &UPLOADED).await?;
    Ok(with_checksum!(label.checksum.as_ref(), UploadPartOutput { e_tag: label.e_tag(), ..Default::default() }))
}

pub(super) async fn list_parts(request: S3Request<ListPartsInput>, bucket: &OpenBucket) -> Result<ListPartsOutput> {
    let input = request.input;
    let (limit, after) = (page_size(input.max_parts)?, input.part_number_marker.unwrap_or(0).max(0));
    let upload = Upload::open(bucket, &input.key, &input.upload_id).await?;
    let mut parts: Vec<_> = upload.parts(&bucket.files, after as u32).take(limit + 1).try_collect().await?;
    let is_truncated = parts.len() > limit && limit > 0;
    parts.truncate(limit);
    Ok(ListPartsOutput {
        bucket: Some(input.bucket),
        key: Some(input.key),
        upload_id: Some(input.upload_id),
        initiator: Some(initiator(upload.directory.uid)),
        owner: Some(owner(upload.directory.uid)),
        storage_class: Some(StorageClass::from_static(StorageClass::STANDARD)),
        checksum_algorithm: upload.scheme.map(|scheme| scheme.algorithm.to_dto()),
        checksum_type: upload.scheme.map(Scheme::kind),
        max_parts: Some(limit as i32),
        is_truncated: Some(is_truncated),
        part_number_marker: Some(after),
        next_part_number_marker: parts.last().map(|(number, _)| *number),
        parts: Some(parts.iter().map(describe).collect()),
        ..Default::default()
    })
}

fn describe((number, part): &(i32, Object)) -> Part {
    let (part_number, size, e_tag) = (Some(*number), Some(part.size() as i64), part.label.e_tag());
    let last_modified = Some(part.modified().into());
    with_checksum!(part.label.checksum.as_ref(), Part { part_number, size, e_tag, last_modified })
}

pub(super) async fn abort(request: S3Request<AbortMultipartUploadInput>, bucket: &OpenBucket) -> Result<()> {
    let AbortMultipartUploadInput { key, upload_id, .. } = &request.input;
    let upload = Upload::find(bucket, key, upload_id).await?;
    upload.require(upload.may_be_aborted_in(bucket))?;
    upload.end(&bucket.files).await
}
