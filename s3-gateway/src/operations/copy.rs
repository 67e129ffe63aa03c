//! Implements CopyObject and UploadPartCopy. A copy shares the blocks of its source. Its data is read only if the
//! client asks for a checksum that the source does not have.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use cairn_client::api::OpenFile;
use cairn_proto::protocol::metadata::{AttributeChanges, TimeChange};
use hyper::HeaderMap;
use s3s::dto::{
    CopyObjectInput, CopyObjectOutput, CopyObjectResult, CopyPartResult, CopySource, UploadPartCopyInput,
    UploadPartCopyOutput,
};
use s3s::{S3Request, S3Response};

use super::etag;
use crate::accounts::Catalog;
use crate::checksum::{Algorithm, Checksum, Digester, with_checksum};
use crate::failure::{Result, refuse};
use crate::request::signature::text;
use crate::request::supported::check_value;
use crate::store::binding::marked;
use crate::store::bucket::OpenBucket;
use crate::store::conditions::Conditions;
use crate::store::files::Files;
use crate::store::key::Key;
use crate::store::label::Label;
use crate::store::metadata::Metadata;
use crate::store::object::{Object, Reader, describe, retry_contended};
use crate::store::part_table;
use crate::store::permissions::{owns, require_xattr_change};
use crate::store::publish::{DIRECTORIES_HAVE_NO_DATA, Destination};
use crate::store::sources::Sources;
use crate::store::staging::Staged;
use crate::store::uploads::{Upload, part_name};

/// The object that a request copies.
struct Source {
    bucket: OpenBucket,
    key: Key,
    conditions: Conditions,
    was_opened: AtomicBool,
}

impl Source {
    async fn new(source: &CopySource, headers: &HeaderMap, files: &Files, catalog: &dyn Catalog) -> Result<Self> {
        let CopySource::Bucket { bucket, key, version_id } = source else {
            refuse!(NotImplemented, "Access points are not supported. Name the source as bucket/key.");
        };
        check_value("versionId", version_id.as_deref().unwrap_or_default())?;
        let (key, conditions) = (Key::of_object(key)?, Conditions::from_headers(headers, "x-amz-copy-source-")?);
        let bucket = OpenBucket::open(files, catalog, bucket).await?.with_snapshots();
        Ok(Self { bucket, key, conditions, was_opened: AtomicBool::new(false) })
    }

    async fn describe(&self) -> Result<(Object, Metadata)> {
        let (object, metadata) = describe(&self.bucket, &self.key).await?;
        self.conditions.require(Some(&object))?;
        Ok((object, metadata))
    }

    /// Returns whether a key names the same directory entry, which may lie in a bucket within another bucket.
    async fn is_at(&self, bucket: &OpenBucket, key: &Key) -> Result<bool> {
        if (&self.key.name, self.key.is_directory) != (&key.name, key.is_directory) {
            return Ok(false);
        }
        let (from, to) = (self.bucket.follow(&self.key.parents).await?, bucket.follow(&key.parents).await?);
        let ends = from.end_of(&self.key.parents).zip(to.end_of(&key.parents));
        Ok(ends.is_some_and(|(from, to)| from.inode == to.inode))
    }

    /// Opens an object that has data. After a failed attempt, the reader holds a version, which replaces `object`.
    async fn open(&self, object: &mut Object) -> Result<Option<Reader>> {
        if object.size() == 0 {
            return Ok(None);
        }
        let mut reader = Reader::open(&self.bucket.files, &object.attributes).await?;
        let may_advance = object.label.is_derived_from(&object.attributes);
        if self.was_opened.swap(true, Ordering::Relaxed)
            && let Some(later) = reader.keep_readable(&(0..object.size()), may_advance).await?
        {
            self.conditions.require(Some(&later))?;
            *object = later;
        }
        Ok(Some(reader))
    }

    /// Changes the metadata of the file in place, so that it keeps its owner, its permissions and its links.
    async fn update(&self, mut object: Object, mut metadata: Metadata, wanted: Option<Algorithm>) -> Result<Object> {
        let (files, file) = (&self.bucket.files, object.attributes);
        if !owns(&files.user, &file) {
            require_xattr_change(files, &file).await?;
        }
        let mut checksum = checksum_of_whole(&object);
        if let Some(algorithm) = missing(wanted, checksum.as_ref()) {
            checksum = Reader::open(files, &file).await?.digest(0..file.size, algorithm).await?.checksum;
            object.label.checksum.clone_from(&checksum);
        }
        metadata.headers = marked(&metadata.headers, &file, checksum);
        for (name, value) in metadata.named() {
            files.set_xattr(file.inode, name, value.clone()).await?;
        }
        let touch = AttributeChanges { mtime: Some(TimeChange::Now), ..AttributeChanges::default() };
        Ok(Object { attributes: files.set_attributes(file.inode, touch).await?, ..object })
    }
}

/// A composite checksum has no meaning without the parts.
fn checksum_of_whole(object: &Object) -> Option<Checksum> {
    object.label.checksum.clone().filter(|checksum| !checksum.scheme().is_composite)
}

/// Returns the algorithm of the checksum that has to be computed.
fn missing(wanted: Option<Algorithm>, known: Option<&Checksum>) -> Option<Algorithm> {
    wanted.filter(|wanted| known.is_none_or(|known| known.algorithm != *wanted))
}

/// Copies a range, and returns its label, which is empty if nothing is known about the data.
async fn copy_range(
    (object, reader, range): (&Object, Option<Reader>, Range<u64>),
    algorithm: Option<Algorithm>,
    create: impl Future<Output = Result<OpenFile>>,
) -> Result<(Staged, Bytes)> {
    let is_whole = range == (0..object.size());
    let checksum = checksum_of_whole(object).filter(|_| is_whole);
    let Some(reader) = reader.filter(|_| !range.is_empty()) else {
        let algorithm = algorithm.or(checksum.map(|known| known.algorithm));
        return Ok((Staged::Inline(Bytes::new()), Label::new(Digester::new(algorithm).finish()).encode()));
    };
    let staged = Staged::copy(&reader, range.clone(), create).await?;
    let label = match missing(algorithm, checksum.as_ref()) {
        Some(algorithm) => Label::new(reader.digest(range, algorithm).await?).encode(),
        None if is_whole => Label { etag: object.label.etag.clone(), checksum, multipart: None }.encode(),
        None => Bytes::new(),
    };
    Ok((staged, label))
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
    key.require_writable()?;
    let copy = retry_contended(|| async {
        let (mut object, old) = source.describe().await?;
        let is_onto_itself = source.is_at(&bucket, &key).await?;
        if is_onto_itself && !new_headers && !new_tags && algorithm.is_none() {
            refuse!(InvalidRequest, "This copy of an object onto itself changes nothing. Use the directive REPLACE.");
        }
        let metadata = Metadata {
            headers: if new_headers { sent.headers.clone() } else { old.headers },
            tags: if new_tags { sent.tags.clone() } else { old.tags },
        };
        let sources = Sources::of(&source.bucket, &source.key, &object.attributes).await?;
        let destination = Destination { bucket: &bucket, key: &key, conditions: &conditions, sources: &sources };
        if key.is_directory {
            if object.size() > 0 {
                refuse!(InvalidArgument, "{DIRECTORIES_HAVE_NO_DATA}");
            }
            return Ok(Object::new(destination.publish_directory(&metadata).await?, b""));
        }
        if is_onto_itself {
            conditions.require(Some(&object))?;
            return source.update(object, metadata, algorithm).await;
        }
        destination.check().await?;
        let reader = source.open(&mut object).await?;
        let (staged, label) =
            copy_range((&object, reader, 0..object.size()), algorithm, destination.create_file()).await?;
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
        let (mut object, _) = source.describe().await?;
        let sources = Sources::of(&source.bucket, &source.key, &object.attributes).await?;
        let reader = source.open(&mut object).await?;
        let range =
            input.copy_source_range.as_deref().map_or(Ok(0..object.size()), |text| range_in(text, object.size()))?;
        let algorithm = upload.scheme.map(|scheme| scheme.algorithm);
        let (staged, mut label) =
            copy_range((&object, reader, range.clone()), algorithm, upload.create_file(files)).await?;
        if label.is_empty()
            && let Some(number) = part_table::number_of(&source.bucket.files, &object, &range).await?
        {
            label = Label { etag: etag::of_shared_part(&object.label.etag, number), ..Label::default() }.encode();
        }
        upload.add_part(files, &name, &staged, label, &sources).await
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
