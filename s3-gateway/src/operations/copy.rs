//! Implements CopyObject and UploadPartCopy. A copy shares the blocks of its source. Its data is read only if the
//! client asks for a checksum that the source does not have.

use std::ops::Range;

use bytes::Bytes;
use cairn_client::api::OpenFile;
use hyper::HeaderMap;
use s3s::dto::{
    CopyObjectInput, CopyObjectOutput, CopyObjectResult, CopyPartResult, CopySource, UploadPartCopyInput,
    UploadPartCopyOutput,
};
use s3s::{S3Request, S3Response};

use crate::accounts::Catalog;
use crate::checksum::{Algorithm, Digester, with_checksum};
use crate::failure::{Result, refuse};
use crate::request::signature::text;
use crate::request::supported::check_value;
use crate::store::bucket::OpenBucket;
use crate::store::conditions::Conditions;
use crate::store::files::Files;
use crate::store::key::Key;
use crate::store::label::Label;
use crate::store::metadata::Metadata;
use crate::store::object::{Object, Reader, describe, retry_contended};
use crate::store::publish::{DIRECTORIES_HAVE_NO_DATA, Destination};
use crate::store::staging::Staged;
use crate::store::uploads::{Upload, part_name};

/// The object that a request copies.
struct Source {
    bucket: OpenBucket,
    key: Key,
    conditions: Conditions,
}

impl Source {
    async fn new(source: &CopySource, headers: &HeaderMap, files: &Files, catalog: &dyn Catalog) -> Result<Self> {
        let CopySource::Bucket { bucket, key, version_id } = source else {
            refuse!(NotImplemented, "Access points are not supported. Name the source as bucket/key.");
        };
        check_value("versionId", version_id.as_deref().unwrap_or_default())?;
        let (key, conditions) = (Key::parse(key)?, Conditions::from_headers(headers, "x-amz-copy-source-")?);
        Ok(Self { bucket: OpenBucket::open(files, catalog, bucket).await?, key, conditions })
    }

    async fn describe(&self) -> Result<(Object, Metadata)> {
        let (object, metadata) = describe(&self.bucket, &self.key).await?;
        self.conditions.require(Some(&object))?;
        Ok((object, metadata))
    }

    /// Copies a range, and returns its label, which is empty if nothing is known about the data.
    async fn copy(
        &self,
        (object, range): (&Object, Range<u64>),
        algorithm: Option<Algorithm>,
        create: impl Future<Output = Result<OpenFile>>,
    ) -> Result<(Staged, Bytes)> {
        let is_whole = range == (0..object.size());
        // A composite checksum has no meaning without the parts.
        let checksum = object.label.checksum.clone().filter(|checksum| is_whole && !checksum.scheme().is_composite);
        let missing = algorithm.filter(|wanted| checksum.as_ref().is_none_or(|known| known.algorithm != *wanted));
        let algorithm = algorithm.or(checksum.as_ref().map(|known| known.algorithm));
        if range.is_empty() {
            return Ok((Staged::Inline(Bytes::new()), Label::new(Digester::new(algorithm).finish()).encode()));
        }
        let reader = Reader::open(&self.bucket.files, &object.attributes).await?;
        let staged = Staged::copy(&reader, range.clone(), create).await?;
        let label = match missing {
            Some(algorithm) => Label::new(reader.digest(range, algorithm).await?).encode(),
            None if is_whole => Label { etag: object.label.etag.clone(), checksum, multipart: None }.encode(),
            None => Bytes::new(),
        };
        Ok((staged, label))
    }
}

pub(super) async fn copy_object(
    request: S3Request<CopyObjectInput>,
    files: &Files,
    catalog: &dyn Catalog,
) -> Result<S3Response<CopyObjectOutput>> {
    let S3Request { input, headers, .. } = &request;
    let bucket = OpenBucket::open(files, catalog, &input.bucket).await?;
    let source = Source::new(&input.copy_source, headers, files, catalog).await?;
    let (key, conditions, sent) =
        (Key::parse(&input.key)?, Conditions::from_headers(headers, "")?, Metadata::from_request(headers)?);
    let algorithm = input.checksum_algorithm.as_ref().map(|name| Algorithm::named(name.as_str())).transpose()?;
    let [new_headers, new_tags] =
        ["x-amz-metadata-directive", "x-amz-tagging-directive"].map(|name| text(headers, name) == "REPLACE");
    let is_onto_itself = source.bucket.root.inode == bucket.root.inode && source.key == key;
    let destination = Destination { bucket: &bucket, key: &key, conditions: &conditions };
    let copy = retry_contended(|| async {
        let (object, old) = source.describe().await?;
        if is_onto_itself && !new_headers && !new_tags && algorithm.is_none() {
            refuse!(InvalidRequest, "This copy of an object onto itself changes nothing. Use the directive REPLACE.");
        }
        let metadata = Metadata {
            headers: if new_headers { sent.headers.clone() } else { old.headers },
            tags: if new_tags { sent.tags.clone() } else { old.tags },
        };
        if key.is_directory {
            if object.size() > 0 {
                refuse!(InvalidArgument, "{DIRECTORIES_HAVE_NO_DATA}");
            }
            return Ok(Object::new(destination.publish_directory(&metadata).await?, b""));
        }
        destination.check().await?;
        let (staged, label) = source.copy((&object, 0..object.size()), algorithm, destination.create_file()).await?;
        Ok(Object::new(destination.publish(staged.content(), metadata.xattrs(), label.clone()).await?, &label))
    })
    .await?;
    let (checksum, e_tag, last_modified) =
        (copy.label.checksum.as_ref(), copy.label.e_tag(), Some(copy.modified().into()));
    let checksum_type = checksum.map(|checksum| checksum.scheme().kind());
    let copy_object_result = Some(with_checksum!(checksum, CopyObjectResult { e_tag, last_modified, checksum_type }));
    Ok(S3Response::new(CopyObjectOutput { copy_object_result, ..Default::default() }))
}

pub(super) async fn upload_part_copy(
    request: S3Request<UploadPartCopyInput>,
    files: &Files,
    catalog: &dyn Catalog,
) -> Result<S3Response<UploadPartCopyOutput>> {
    let S3Request { input, headers, .. } = &request;
    let bucket = OpenBucket::open(files, catalog, &input.bucket).await?;
    let (name, upload) = (part_name(input.part_number)?, Upload::open(&bucket, &input.key, &input.upload_id).await?);
    let source = Source::new(&input.copy_source, headers, files, catalog).await?;
    let part = retry_contended(|| async {
        let (object, _) = source.describe().await?;
        let range =
            input.copy_source_range.as_deref().map_or(Ok(0..object.size()), |text| range_in(text, object.size()))?;
        let algorithm = upload.scheme.map(|scheme| scheme.algorithm);
        let (staged, label) = source.copy((&object, range), algorithm, upload.create_file(files)).await?;
        upload.add_part(files, &name, &staged, label).await
    })
    .await?;
    let (e_tag, last_modified) = (part.label.e_tag(), Some(part.modified().into()));
    let copy_part_result = Some(with_checksum!(part.label.checksum.as_ref(), CopyPartResult { e_tag, last_modified }));
    Ok(S3Response::new(UploadPartCopyOutput { copy_part_result, ..Default::default() }))
}

fn range_in(text: &str, size: u64) -> Result<Range<u64>> {
    match s3s::dto::Range::parse(text) {
        Ok(s3s::dto::Range::Int { first, last: Some(last) }) if last < size => Ok(first..last + 1),
        Ok(s3s::dto::Range::Int { last: Some(_), .. }) => {
            refuse!(InvalidRange, "The range {text} exceeds the source, which has {size} bytes. Ask for less.")
        }
        _ => refuse!(InvalidArgument, "{text:?} is not a range to copy. Use the form bytes=first-last."),
    }
}
