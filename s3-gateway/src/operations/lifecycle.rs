//! Implements the operations on lifecycle rules. The rules are in the catalog, where no user of a mount can forge them.

use cairn_client::cluster::ClientError;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::catalog::{LifecycleRules, MAX_LIFECYCLE_BYTES};
use s3s::dto::{
    DeleteBucketLifecycleInput, DeleteBucketLifecycleOutput, GetBucketLifecycleConfigurationInput,
    GetBucketLifecycleConfigurationOutput, PutBucketLifecycleConfigurationInput, PutBucketLifecycleConfigurationOutput,
};
use s3s::{S3Request, S3Response};

use crate::accounts::Catalog;
use crate::failure::{Result, no_such_bucket, refuse};
use crate::lifecycle::{document, rules};
use crate::request::payload::Declared;
use crate::request::xml::{self, Document};
use crate::store::bucket::OpenBucket;
use crate::store::files::Files;
use crate::store::permissions::{READ, require, require_xattr_change};

pub(super) async fn get(
    request: S3Request<GetBucketLifecycleConfigurationInput>,
    files: &Files,
    catalog: &dyn Catalog,
) -> Result<S3Response<GetBucketLifecycleConfigurationOutput>> {
    let open = OpenBucket::open(files, catalog, &request.input.bucket).await?;
    require(files, &open.root, READ).await?;
    // Another gateway may have stored the rules a moment ago.
    let bucket = catalog.bucket(&request.input.bucket, true).await?;
    let bucket = bucket.filter(|bucket| bucket.directory == open.root.inode).ok_or_else(no_such_bucket)?;
    let settings = catalog.settings(&bucket).await?;
    let Some(lifecycle) = &settings.lifecycle else {
        refuse!(NoSuchLifecycleConfiguration, "The bucket has no lifecycle rules.");
    };
    let Some(rules) = &lifecycle.rules else {
        refuse!(NotImplemented, "A later release has stored the rules. Upgrade this gateway.");
    };
    let rules = Some(rules.iter().map(document::describe).collect());
    xml::response(&GetBucketLifecycleConfigurationOutput { rules, ..Default::default() })
}

pub(super) async fn put(
    request: S3Request<PutBucketLifecycleConfigurationInput>,
    files: &Files,
    catalog: &dyn Catalog,
) -> Result<S3Response<PutBucketLifecycleConfigurationOutput>> {
    Declared::of(&request)?.verify_document(&request)?;
    if let Some(sent) = request.extensions.get::<Document>() {
        document::check_text(&String::from_utf8_lossy(&sent.simplified()?))?;
    }
    let rules = rules::encode(&document::parse(request.input.lifecycle_configuration.unwrap_or_default().rules)?);
    if rules.len() > MAX_LIFECYCLE_BYTES {
        refuse!(InvalidRequest, "The rules exceed {MAX_LIFECYCLE_BYTES} bytes when they are stored. Send fewer.");
    }
    store(files, catalog, &request.input.bucket, Some(LifecycleRules { key: files.user.id.clone(), rules })).await?;
    Ok(S3Response::new(PutBucketLifecycleConfigurationOutput::default()))
}

pub(super) async fn delete(
    request: S3Request<DeleteBucketLifecycleInput>,
    files: &Files,
    catalog: &dyn Catalog,
) -> Result<S3Response<DeleteBucketLifecycleOutput>> {
    store(files, catalog, &request.input.bucket, None).await?;
    Ok(S3Response::new(DeleteBucketLifecycleOutput::default()))
}

async fn store(files: &Files, catalog: &dyn Catalog, name: &str, lifecycle: Option<LifecycleRules>) -> Result<()> {
    let bucket = OpenBucket::open(files, catalog, name).await?;
    require_xattr_change(files, &bucket.root).await?;
    match catalog.set_lifecycle(bucket.root.inode, lifecycle).await {
        Err(ClientError::Fs(FsError::NotFound)) => Err(no_such_bucket().into()),
        Err(ClientError::Fs(FsError::NotPermitted)) => refuse!(
            AccessDenied,
            "Lifecycle rules also delete the files of mounts, so an administrator must first run `cairnctl s3 bucket \
             allow-expiry {name}`."
        ),
        stored => Ok(stored?),
    }
}
