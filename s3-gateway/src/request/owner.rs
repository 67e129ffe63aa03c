//! Checks the owners that a request expects its buckets to have. The ID of an owner is the numeric user ID.

use hyper::http::request::Parts;
use s3s::dto::CopySource;

use super::host::Target;
use super::signature::{Signer, text};
use crate::accounts::Catalog;
use crate::failure::{Result, refuse};
use crate::store::bucket;
use crate::store::files::Files;

pub(crate) async fn check(head: &Parts, target: &Target, files: &Files, catalog: &dyn Catalog) -> Result<()> {
    let source = match CopySource::parse(text(&head.headers, "x-amz-copy-source")) {
        Ok(CopySource::Bucket { bucket, .. }) => Some(bucket),
        _ => None,
    };
    let buckets = [target.bucket.as_deref(), source.as_deref()];
    for (header, name) in ["x-amz-expected-bucket-owner", "x-amz-source-expected-bucket-owner"].into_iter().zip(buckets)
    {
        let Some(expected) = head.headers.get(header).filter(|expected| !expected.is_empty()) else { continue };
        // The response must not tell everybody which buckets exist, and who owns them.
        if head.extensions.get::<Signer>().is_none() {
            refuse!(AccessDenied, "The header {header} needs a signature. Use an access key.");
        }
        if let Some(name) = name
            && let Some(directory) = bucket::find(files, catalog, name).await?
            && expected.as_bytes() != directory.uid.to_string().as_bytes()
        {
            refuse!(AccessDenied, "{header} is not the owner of {name}. Send the user ID of the bucket's directory.");
        }
    }
    Ok(())
}
