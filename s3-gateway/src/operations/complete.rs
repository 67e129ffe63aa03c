//! Implements CompleteMultipartUpload. The object shares the blocks of its parts, so no data is transferred.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_client::api::OpenFile;
use cairn_client::cluster::ClientError;
use cairn_proto::charge;
use cairn_proto::protocol::FsError;
use futures::future::{BoxFuture, try_join_all};
use futures::{FutureExt, TryFutureExt, TryStreamExt};
use s3s::dto::{CompleteMultipartUploadInput, CompleteMultipartUploadOutput, CompletedPart};
use s3s::{S3ErrorCode, S3Request, S3Response};

use super::completions::{Identity, Running};
use super::etag;
use crate::accounts::Catalog;
use crate::checksum::{Checksum, Scheme, with_checksum};
use crate::control_characters::is_forbidden;
use crate::failure::{Failure, Result, contended, refuse};
use crate::limits::{CALLS_AT_ONCE, PART_MIN_BYTES};
use crate::request::location::Location;
use crate::request::payload::{Declared, checksum_in};
use crate::request::xml;
use crate::store::bucket::OpenBucket;
use crate::store::conditions::Conditions;
use crate::store::files::Files;
use crate::store::key::Key;
use crate::store::label::{Label, Multipart};
use crate::store::metadata::Metadata;
use crate::store::object::{self, Object, retry_contended};
use crate::store::part_table;
use crate::store::permissions::{READ, permits, require};
use crate::store::publish::Destination;
use crate::store::sources::Sources;
use crate::store::staging::Staged;
use crate::store::uploads::Upload;

/// How often an object is published again after its parts were removed. They count until the gateways that have
/// received them have released them, which takes about two seconds.
const ROOM_ATTEMPTS: usize = 40;
/// The pause between two such attempts.
const ROOM_PAUSE: Duration = Duration::from_millis(250);

/// A request to complete an upload.
struct Completion {
    input: CompleteMultipartUploadInput,
    /// The parts, in ascending order.
    listed: Vec<CompletedPart>,
    /// The checksum that the client expects for the object.
    expected: Option<Checksum>,
    bucket: OpenBucket,
    key: Key,
    conditions: Conditions,
}

pub(super) async fn complete(
    mut request: S3Request<CompleteMultipartUploadInput>,
    files: &Files,
    catalog: &dyn Catalog,
) -> Result<S3Response<CompleteMultipartUploadOutput>> {
    let bucket = OpenBucket::open(files, catalog, &request.input.bucket).await?;
    Declared::md5_of(&request)?.verify_document(&request)?;
    let listed = in_order(request.input.multipart_upload.take().and_then(|upload| upload.parts).unwrap_or_default())?;
    let (input, expected) = (request.input, checksum_in(&request.headers)?);
    let (key, conditions) = (Key::parse(&input.key)?, Conditions::from_headers(&request.headers, "")?);
    let names = (input.bucket.clone(), input.key.clone(), request.extensions.remove().unwrap_or_default());
    let completion = Completion { input, listed, expected, bucket, key, conditions };
    let mut running = Running::start_or_join(completion.identity(), completion.perform().boxed());
    let is_prompt = running.is_prompt().await;
    let result = async move { running.result().await.map(|label| output(names, &label)) };
    if is_prompt {
        return xml::response(&result.await?);
    }
    // `s3s` writes a late result itself, and would break off at a control character. The location still has the key.
    let result = result.map_ok(|mut output| {
        output.key.take_if(|key| key.contains(is_forbidden));
        output
    });
    Ok(S3Response::new(CompleteMultipartUploadOutput { future: Some(Box::pin(result)), ..Default::default() }))
}

fn output(
    (bucket, key, Location(location)): (String, String, Location),
    label: &Label,
) -> CompleteMultipartUploadOutput {
    let checksum = label.checksum.as_ref();
    with_checksum!(
        checksum,
        CompleteMultipartUploadOutput {
            location: Some(location),
            bucket: Some(bucket),
            key: Some(key),
            e_tag: label.e_tag(),
            checksum_type: checksum.map(|checksum| checksum.scheme().kind()),
            ..Default::default()
        }
    )
}

fn in_order(parts: Vec<CompletedPart>) -> Result<Vec<CompletedPart>> {
    if parts.is_empty() || parts.iter().any(|part| part.part_number.is_none() || part.e_tag.is_none()) {
        refuse!(
            MalformedXML,
            "The list of parts is incomplete. Send at least one part, each with its number and its ETag."
        );
    }
    if !parts.is_sorted_by(|earlier, later| earlier.part_number < later.part_number) {
        refuse!(InvalidPartOrder, "The parts are not in ascending order. Sort them, and list each number once.");
    }
    Ok(parts)
}

impl Completion {
    fn identity(&self) -> Identity {
        let user = &self.bucket.files.user;
        let request = (user.uid, user.gid, &user.groups, &self.input, &self.listed, &self.expected);
        blake3::hash(format!("{request:?}").as_bytes()).into()
    }

    /// Returns the label of the object, and the removal of the parts.
    async fn perform(self) -> Result<(Label, BoxFuture<'static, ()>)> {
        // Parts that are left from an earlier success must not be published again.
        let label = match self.earlier_result().await {
            Some(label) => label,
            None => match retry_contended(|| self.run()).await {
                Ok(label) => label,
                // Another gateway may have succeeded in the meantime.
                Err(failure) => self.earlier_result().await.ok_or(failure)?,
            },
        };
        Ok((label, self.remove_parts().boxed()))
    }

    /// The object exists, so the request has succeeded. Parts that are left expire later.
    async fn remove_parts(self) {
        let id = &self.input.upload_id;
        let removal = async { Upload::open(&self.bucket, &self.input.key, id).await?.end(&self.bucket.files).await };
        if let Err(error) = removal.await
            && !error.has_code(&S3ErrorCode::NoSuchUpload)
        {
            tracing::warn!(%error, id, "the parts of a completed upload could not be removed");
        }
    }

    async fn run(&self) -> Result<Label> {
        let (bucket, files) = (&self.bucket, &self.bucket.files);
        let upload = Upload::open(bucket, &self.input.key, &self.input.upload_id).await?;
        upload.require_file_key()?;
        let parts = self.parts(&upload).await?;
        let (checksum, table) = self.checksum(upload.scheme, &parts)?;
        let sources = sources_of(files, &parts).await?;
        let destination = Destination { bucket, key: &self.key, conditions: &self.conditions, sources: &sources };
        destination.check().await?;
        let file = destination.create_file().await?;
        assemble(files, &file, &upload, &parts).await?;
        let mut xattrs = Metadata::of(files, &upload.directory).await?.xattrs();
        let pages = part_table::encode(&table);
        let stored = xattrs.iter().map(|(name, value)| charge::of_xattr(name, value.len()));
        let stored = stored.chain(pages.iter().map(|(name, value)| charge::of_xattr(name.as_bytes(), value.len())));
        let attribute_bytes: u64 = stored.sum();
        let mut pages = pages.into_iter();
        xattrs.extend(pages.next().map(|(name, value)| (name.into(), value)));
        for (name, value) in pages {
            files.set_xattr(file.inode, &name, value).await?;
        }
        let multipart = Some(Multipart { upload: upload.id.clone(), parts: table.len() as u32 });
        let (label, staged) = (Label { etag: self.etag(), checksum, multipart }, Staged::File(file));
        let mut result = destination.publish(staged.content(), xattrs.clone(), label.encode()).await;
        if exceeds_quota(&result) && self.fits_instead_of_parts(&upload, attribute_bytes, parts.len()).await? {
            // From here on, a failure loses the parts, so the conditions are checked once more.
            destination.check().await?;
            if let Err(error) = upload.remove_parts(files).await {
                tracing::warn!(%error, id = upload.id, "the parts of an upload could not make room for its object");
            }
            for _ in 0..ROOM_ATTEMPTS {
                result = destination.publish(staged.content(), xattrs.clone(), label.encode()).await;
                if !exceeds_quota(&result) {
                    break;
                }
                tokio::time::sleep(ROOM_PAUSE).await;
            }
        }
        result.map(|_| label)
    }

    /// Returns whether the quotas have room for the object once the parts are gone. The data needs no more than the
    /// parts do, but the attributes and the missing directories are new.
    async fn fits_instead_of_parts(&self, upload: &Upload, attribute_bytes: u64, parts: usize) -> Result<bool> {
        let (files, trail) = (&self.bucket.files, self.bucket.follow(&self.key.parents).await?);
        let limits = files.usage_of(trail.deepest().inode).await?.tightest;
        let of_parts = files.usage_of(upload.directory.inode).await?.tightest;
        let new_inodes = (self.key.parents.len() + 2 - trail.directories.len()) as u64;
        Ok(limits.bytes.map(|bytes| bytes.limit) == of_parts.bytes.map(|bytes| bytes.limit)
            && limits.bytes.is_none_or(|bytes| bytes.used.saturating_add(attribute_bytes) <= bytes.limit)
            && limits.inodes.is_none_or(|inodes| inodes.used + new_inodes <= inodes.limit.saturating_add(parts as u64)))
    }

    /// Returns the label of the object if this completion has already succeeded, and the client has missed the
    /// response.
    async fn earlier_result(&self) -> Option<Label> {
        let Self { bucket, key, .. } = self;
        let Object { label, attributes } = object::find(bucket, key).await.ok()?;
        let is_same = label.multipart.as_ref()?.upload == self.input.upload_id && label.etag == self.etag();
        (is_same && permits(&bucket.files, &attributes, READ).await.ok()?).then_some(label)
    }

    fn etag(&self) -> String {
        etag::of_upload(&Vec::from_iter(self.listed.iter().filter_map(|part| Some(part.e_tag.as_ref()?.value()))))
    }

    /// Returns the stored parts that the request lists.
    async fn parts(&self, upload: &Upload) -> Result<Vec<Object>> {
        let files = &self.bucket.files;
        let mut stored: BTreeMap<i32, Object> = upload.parts(files, 0).try_collect().await?;
        let mut parts: Vec<Object> = Vec::new();
        for listed in &self.listed {
            let number = listed.part_number.unwrap_or_default();
            let Some(part) = stored.remove(&number).filter(|part| is_listed_as(part, listed)) else {
                refuse!(InvalidPart, "Part {number} is missing, or has another ETag or checksum. Upload it again.");
            };
            // A user of a mount could have moved any file into the upload.
            require(files, &part.attributes, READ).await?;
            parts.push(part);
        }
        if parts.iter().rev().skip(1).any(|part| part.size() < PART_MIN_BYTES) {
            refuse!(EntityTooSmall, "A part other than the last one is smaller than 5 MiB. Upload larger parts.");
        }
        let size = parts.iter().fold(0_u64, |size, part| size.saturating_add(part.size()));
        if self.input.mpu_object_size.is_some_and(|expected| u64::try_from(expected) != Ok(size)) {
            refuse!(
                InvalidRequest,
                "The parts have {size} bytes, unlike x-amz-mp-object-size. Check the list of parts."
            );
        }
        Ok(parts)
    }

    /// Returns the checksum of the object, and the size and the checksum of each part.
    fn checksum(&self, scheme: Option<Scheme>, parts: &[Object]) -> Result<(Option<Checksum>, part_table::Entries)> {
        let kind = self.input.checksum_type.as_ref().map(|kind| kind.as_str());
        let scheme = match (scheme, &self.expected) {
            (Some(scheme), _) => scheme,
            (None, Some(expected))
                if kind.is_none()
                    && Scheme::new(expected.algorithm, Some(expected.scheme().kind().as_str())).is_ok() =>
            {
                expected.scheme()
            }
            (None, Some(expected)) => Scheme::new(expected.algorithm, kind)?,
            (None, None) => return Ok((None, parts.iter().map(|part| (part.size(), Vec::new())).collect())),
        };
        if kind.is_some_and(|kind| kind != scheme.kind().as_str()) {
            refuse!(
                BadDigest,
                "The upload was created with the checksum type {}. Send that type.",
                scheme.kind().as_str()
            );
        }
        let entry = |part: &Object| {
            let checksum = part.label.checksum.as_ref().filter(|checksum| checksum.algorithm == scheme.algorithm);
            Some((part.size(), checksum?.bytes()?))
        };
        let Some(table) = parts.iter().map(entry).collect::<Option<Vec<_>>>() else {
            refuse!(InvalidPart, "A part has no {} checksum. Upload it again with one.", scheme.algorithm.name());
        };
        let checksum = scheme.combine(table.iter().map(|(size, checksum)| (*size, &checksum[..])));
        // Clients may omit the number of parts.
        let values = [checksum.value.as_str(), checksum.value.split('-').next().unwrap_or_default()];
        if self
            .expected
            .as_ref()
            .is_some_and(|sent| sent.algorithm != scheme.algorithm || !values.contains(&sent.value.as_str()))
        {
            refuse!(BadDigest, "The parts do not have the checksum that the request states. Check the list of parts.");
        }
        Ok((Some(checksum), table))
    }
}

fn exceeds_quota<T>(result: &Result<T>) -> bool {
    matches!(result, Err(Failure::Client(ClientError::Fs(FsError::QuotaExceeded))))
}

fn is_listed_as(part: &Object, listed: &CompletedPart) -> bool {
    let stored = Checksum::to_dto(part.label.checksum.as_ref());
    let checksums = [
        (&listed.checksum_crc32, stored.checksum_crc32),
        (&listed.checksum_crc32c, stored.checksum_crc32c),
        (&listed.checksum_crc64nvme, stored.checksum_crc64nvme),
        (&listed.checksum_sha1, stored.checksum_sha1),
        (&listed.checksum_sha256, stored.checksum_sha256),
        (&listed.checksum_sha512, stored.checksum_sha512),
        (&listed.checksum_md5, stored.checksum_md5),
        (&listed.checksum_xxhash64, stored.checksum_xxhash64),
        (&listed.checksum_xxhash3, stored.checksum_xxhash3),
        (&listed.checksum_xxhash128, stored.checksum_xxhash128),
    ];
    listed.e_tag.as_ref().is_some_and(|etag| etag.value() == part.label.etag)
        && checksums.iter().all(|(sent, stored)| sent.as_deref().unwrap_or_default().is_empty() || *sent == stored)
}

async fn sources_of(files: &Files, parts: &[Object]) -> Result<Sources> {
    let mut all = Sources::default();
    for batch in parts.chunks(CALLS_AT_ONCE) {
        for sources in try_join_all(batch.iter().map(|part| Sources::of_part(files, &part.attributes))).await? {
            all.extend(sources);
        }
    }
    Ok(all)
}

/// Makes the file share the blocks of all parts. Fails with [`contended`] if a part has changed in the meantime.
async fn assemble(files: &Files, file: &OpenFile, upload: &Upload, parts: &[Object]) -> Result<()> {
    let mut offset = 0_u64;
    for batch in parts.chunks(CALLS_AT_ONCE) {
        let mut sources = Vec::new();
        for part in batch {
            sources.push((offset, part.attributes.inode, part.size()));
            offset = offset.saturating_add(part.size());
        }
        file.share_files(sources).await?;
    }
    // Versions only increase, so an unchanged version proves that the copy has this version.
    let stored: Vec<(i32, Object)> = upload.parts(files, 0).try_collect().await?;
    let version = |part: &Object| (part.attributes.inode, part.attributes.data_version.0);
    let versions: BTreeSet<_> = stored.iter().map(|(_, part)| version(part)).collect();
    if parts.iter().all(|part| versions.contains(&version(part))) { Ok(()) } else { Err(contended().into()) }
}
