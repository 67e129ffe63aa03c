//! Removes the multipart uploads that clients have abandoned. Every gateway does this, and they need no coordination.

use std::time::{Duration, SystemTime};

use cairn_proto::clock::Timestamp;
use futures::TryStreamExt;

use crate::accounts::{Bucket, Catalog};
use crate::failure::Result;
use crate::store::bucket::{OpenBucket, directory_of};
use crate::store::files::Files;
use crate::store::uploads;

const SHORTEST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(60 * 60);

/// Removes uploads that have had no new part for the time `idle`.
pub(crate) async fn run(files: Files, catalog: &dyn Catalog, idle: Duration) {
    loop {
        match catalog.buckets().await {
            Ok(buckets) => {
                for bucket in buckets {
                    if let Err(error) = expire(&files, &bucket, idle).await {
                        tracing::warn!(bucket = bucket.name, %error, "idle multipart uploads could not be removed");
                    }
                }
            }
            Err(error) => tracing::warn!(%error, "the buckets could not be listed to remove idle multipart uploads"),
        }
        tokio::time::sleep((idle / 4).clamp(SHORTEST_PAUSE, LONGEST_PAUSE)).await;
    }
}

async fn expire(files: &Files, bucket: &Bucket, idle: Duration) -> Result<()> {
    let Some(root) = directory_of(files, bucket).await? else { return Ok(()) };
    let open = OpenBucket { files: files.clone(), root };
    let (mut all, mut outcome) = (uploads::all(&open).await?, Ok(()));
    while let Some(upload) = all.try_next().await? {
        if upload.directory.mtime.plus(idle) < Timestamp::from_system(SystemTime::now()) {
            tracing::info!(bucket = bucket.name, key = upload.key, id = upload.id, "removing an idle multipart upload");
            // An upload that cannot be removed must not keep the later ones.
            outcome = outcome.and(upload.remove(files).await);
        }
    }
    outcome.and(uploads::tidy(&open).await)
}
