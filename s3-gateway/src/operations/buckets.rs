//! Implements the operations that create, list, describe and delete buckets.

use bytes::Bytes;
use cairn_client::cluster::ClientError;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::catalog::BucketCreation;
use cairn_proto::protocol::metadata::{Attributes, NodeKind};
use cairn_proto::protocol::publication::{Condition, Content, Publication};
use futures::TryStreamExt;
use s3s::dto::{
    self, CreateBucketInput, CreateBucketOutput, DeleteBucketInput, DeleteBucketOutput, GetBucketLocationInput,
    GetBucketLocationOutput, GetBucketVersioningInput, GetBucketVersioningOutput, HeadBucketInput, HeadBucketOutput,
    ListBucketsInput, ListBucketsOutput,
};
use s3s::{S3Error, S3Request, S3Response, s3_error};

use super::output::owner;
use crate::accounts::Catalog;
use crate::failure::{Result, contended, no_such_bucket, refuse};
use crate::limits::BUCKET_TAGS;
use crate::request::payload::Declared;
use crate::request::xml;
use crate::store::bucket::{self, OpenBucket, is_reachable};
use crate::store::files::Files;
use crate::store::key::{UPLOADS_DIRECTORY, name};
use crate::store::metadata::{TAGS_XATTR, encode_tags};
use crate::store::object::{date, retry_contended};
use crate::store::permissions::{SEARCH, WRITE, owns, require, require_removal, require_xattr_change};
use crate::store::remove::{remove_bare_directories, require_unprotected};
use crate::store::uploads;

/// The attribute with the region that was named when the bucket was created. It has no effect on the data.
const LOCATION_XATTR: &str = "user.s3.location";
/// A new bucket is private, unless a default ACL of the key's folder says otherwise.
const BUCKET_UMASK: u32 = 0o077;

pub(super) async fn create_bucket(
    request: S3Request<CreateBucketInput>,
    files: &Files,
    catalog: &dyn Catalog,
) -> Result<S3Response<CreateBucketOutput>> {
    Declared::md5_of(&request)?.verify_document(&request)?;
    let (bucket, configuration) = (request.input.bucket, request.input.create_bucket_configuration.unwrap_or_default());
    if configuration.bucket.is_some() || configuration.location.is_some() {
        refuse!(NotImplemented, "Directory buckets are not supported. Send only a LocationConstraint and tags.");
    }
    let region = configuration.location_constraint.as_ref().map_or("", |region| region.as_str());
    if !region.is_empty() && s3s::region::Region::new(region.into()).is_err() {
        refuse!(InvalidLocationConstraint, "{region:?} is not a region. Use lowercase letters, digits and hyphens.");
    }
    let tags = encode_tags(configuration.tags.as_deref().unwrap_or_default(), BUCKET_TAGS)?;
    let mut settings = vec![(LOCATION_XATTR, Bytes::from(region.to_owned())), (TAGS_XATTR, tags)];
    settings.retain(|(_, value)| !value.is_empty());
    match bucket::find(files, catalog, &bucket).await? {
        Some(existing) => require_own(files, existing).await?,
        None => add(files, catalog, &bucket, &settings).await?,
    }
    Ok(S3Response::new(CreateBucketOutput { location: Some(format!("/{bucket}")), bucket_arn: None }))
}

/// Creating a bucket again succeeds for its owner, and changes nothing.
async fn require_own(files: &Files, existing: Attributes) -> Result<()> {
    if !is_reachable(files, existing).await? {
        return Err(name_is_taken().into());
    }
    if !owns(&files.user, &existing) {
        refuse!(BucketAlreadyOwnedByYou, "The bucket exists, and this access key can already use it.");
    }
    Ok(())
}

fn name_is_taken() -> S3Error {
    s3_error!(
        BucketAlreadyExists,
        "Another bucket, or a file or directory in the access key's folder, has this name. Use another, or ask an \
         administrator to serve the directory."
    )
}

/// `settings` are the extended attributes that the bucket's directory gets.
async fn add(files: &Files, catalog: &dyn Catalog, bucket: &str, settings: &[(&'static str, Bytes)]) -> Result<()> {
    if files.user.creation == BucketCreation::Refused {
        refuse!(AccessDenied, "This access key may not create buckets. Ask an administrator to add the bucket.");
    }
    let Some(folder) = files.attributes(files.user.folder).await? else {
        refuse!(AccessDenied, "The folder of this access key has been removed. Create a new key.");
    };
    require(files, &folder, WRITE | SEARCH).await?;
    let name = name(bucket)?;
    let xattrs = Vec::from_iter(settings.iter().map(|(name, value)| (Bytes::from(*name), value.clone())));
    let publication = files.publication(folder.inode, &name, Content::Directory, Condition::Absent);
    let (directory, is_new) = match files.publish(Publication { umask: BUCKET_UMASK, xattrs, ..publication }).await {
        // The directory may be left from an earlier attempt, or from a concurrent one.
        Err(ClientError::Fs(FsError::Exists)) => {
            (files.lookup(folder.inode, &name).await?.ok_or_else(contended)?, false)
        }
        made => (made?, true),
    };
    if !is_new {
        let is_adoptable = may_adopt(files, &directory).await?;
        // A concurrent request may have created the bucket, and its client may have filled or tagged it.
        if let Some(existing) = bucket::find(files, catalog, bucket).await? {
            return require_own(files, existing).await;
        }
        if !is_adoptable {
            return Err(name_is_taken().into());
        }
        if !settings.is_empty() {
            require_xattr_change(files, &directory).await?;
        }
    }
    let refusal = match catalog.add_bucket(bucket, directory.inode, &files.user.id).await {
        Err(ClientError::Fs(FsError::Exists)) => name_is_taken(),
        Err(ClientError::Fs(FsError::NoSpace)) => {
            s3_error!(TooManyBuckets, "The cluster has too many buckets. Delete some.")
        }
        // The settings follow the catalog, which refuses a directory that another bucket has.
        Ok(()) if !is_new => {
            for (name, value) in settings {
                files.set_xattr(directory.inode, name, value.clone()).await?;
            }
            return Ok(());
        }
        added => return Ok(added?),
    };
    if is_new && let Err(error) = files.remove(folder.inode, &name, &directory).await {
        tracing::debug!(%error, bucket, "the directory of a refused bucket was not removed");
    }
    Err(refusal.into())
}

/// Returns whether CreateBucket may serve an existing directory. Only an administrator may decide to serve files that
/// already exist, and a key could also read those in the directory's snapshots.
async fn may_adopt(files: &Files, found: &Attributes) -> Result<bool> {
    Ok(found.kind == NodeKind::Directory
        && owns(&files.user, found)
        && files.is_empty(found.inode).await?
        && files.snapshots(found.inode).await?.is_empty())
}

/// Removes the bucket's directory, which removes the bucket in the same step. A concurrent PUT therefore either makes
/// this request fail, or fails itself.
pub(super) async fn delete_bucket(
    request: S3Request<DeleteBucketInput>,
    bucket: &OpenBucket,
) -> Result<DeleteBucketOutput> {
    let (files, root, name) = (&bucket.files, &bucket.root, name(&request.input.bucket)?);
    if files.user.creation == BucketCreation::Refused {
        refuse!(AccessDenied, "This access key may not create or delete buckets. Use `cairnctl s3 bucket remove`.");
    }
    let parent = files.attributes(files.parent(root.inode).await?).await?.ok_or_else(no_such_bucket)?;
    let entry = files.lookup(parent.inode, &name).await?;
    if root.inode == files.user.folder || entry.is_none_or(|entry| entry.inode != root.inode) {
        bucket.clone().refresh().await?;
        refuse!(
            AccessDenied,
            "The bucket is the key's folder, or its directory has another name. Use `cairnctl s3 bucket remove`."
        );
    }
    require_removal(files, &parent, root).await?;
    require_unprotected(bucket).await?;
    remove_bare_directories(bucket).await?;
    let not_empty =
        || s3_error!(BucketNotEmpty, "The bucket has objects, or files that only a mount shows. Delete them.");
    let (entries, end) = files.scan(root.inode, Bytes::new(), 2).await?;
    if !end || entries.iter().any(|entry| entry.name.as_bytes() != UPLOADS_DIRECTORY.as_bytes()) {
        return Err(not_empty().into());
    }
    if !entries.is_empty() {
        require(files, root, WRITE).await?;
        let mut all = uploads::all(bucket).await?;
        while let Some(upload) = all.try_next().await? {
            if upload.may_be_aborted_in(bucket) {
                upload.remove(files).await?;
            }
        }
        uploads::tidy(bucket).await?;
    }
    retry_contended(|| async {
        // The removal of the uploads has changed the directory's version.
        let now = files.attributes(root.inode).await?.filter(|now| now.links > 0).ok_or_else(no_such_bucket)?;
        match files.remove(parent.inode, &name, &now).await {
            Err(ClientError::Fs(FsError::NotEmpty)) => Err(not_empty().into()),
            removed => Ok(removed.map(|()| DeleteBucketOutput::default())?),
        }
    })
    .await
}

pub(super) async fn list_buckets(
    request: S3Request<ListBucketsInput>,
    files: &Files,
    catalog: &dyn Catalog,
) -> Result<S3Response<ListBucketsOutput>> {
    let input = request.input;
    let Ok(limit @ 1..) = input.max_buckets.map_or(Ok(usize::MAX), usize::try_from) else {
        refuse!(InvalidArgument, "max-buckets is not positive. Ask for at least one bucket.");
    };
    let [prefix, after] = [&input.prefix, &input.continuation_token].map(|text| text.as_deref().unwrap_or_default());
    let (mut listed, mut continuation_token) = (Vec::<dto::Bucket>::new(), None);
    for bucket in catalog.buckets().await? {
        if bucket.name.starts_with(prefix)
            && *bucket.name > *after
            && let Some(directory) = bucket::directory_of(files, &bucket).await?
            && is_reachable(files, directory).await?
        {
            if listed.len() == limit {
                continuation_token = listed.last().and_then(|last| last.name.clone());
                break;
            }
            let creation_date = Some(date(bucket.created).into());
            listed.push(dto::Bucket { name: Some(bucket.name), creation_date, bucket_region: None, bucket_arn: None });
        }
    }
    let (buckets, owner) = (Some(listed), Some(owner(files.user.uid)));
    xml::response(&ListBucketsOutput { buckets, continuation_token, owner, prefix: input.prefix })
}

async fn region(bucket: &OpenBucket) -> Result<Option<String>> {
    let stored = bucket.files.xattr(&bucket.root, LOCATION_XATTR).await?;
    let region = stored.and_then(|stored| String::from_utf8(stored.into()).ok());
    Ok(region.filter(|region| s3s::region::Region::new(region.as_str().into()).is_ok()))
}

pub(super) async fn head_bucket(_: S3Request<HeadBucketInput>, bucket: &OpenBucket) -> Result<HeadBucketOutput> {
    let bucket_region = Some(region(bucket).await?.unwrap_or_else(|| "us-east-1".to_owned()));
    Ok(HeadBucketOutput { bucket_region, ..Default::default() })
}

pub(super) async fn get_location(
    _: S3Request<GetBucketLocationInput>,
    bucket: &OpenBucket,
) -> Result<GetBucketLocationOutput> {
    Ok(GetBucketLocationOutput { location_constraint: region(bucket).await?.map(Into::into) })
}

/// A response without a status says that versioning has never been enabled.
pub(super) async fn get_versioning(
    _: S3Request<GetBucketVersioningInput>,
    _: &OpenBucket,
) -> Result<GetBucketVersioningOutput> {
    Ok(GetBucketVersioningOutput::default())
}
