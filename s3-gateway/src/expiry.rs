//! Removes the multipart uploads that clients have abandoned, and applies lifecycle rules at intervals. Every gateway
//! does this, and they need no coordination.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::InodeId;
use futures::TryStreamExt;
use tokio::time::Instant;

use crate::accounts::{Bucket, Catalog, Lifecycle};
use crate::failure::Result;
use crate::lifecycle::pass;
use crate::store::bucket::{OpenBucket, directory_of};
use crate::store::files::Files;
use crate::store::uploads;

const SHORTEST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(60 * 60);
/// How often the gateway looks for lifecycle rules whose turn has come.
const TICK: Duration = Duration::from_millis(500);
/// The time for which new rules wait, so that a mistake can still be withdrawn.
const FIRST_DELAY: Duration = Duration::from_secs(60);
/// The pause after a pass that has failed.
const RETRY_DELAY: Duration = Duration::from_secs(10 * 60);
/// The number of passes over a bucket in a day.
const PASSES_PER_DAY: u32 = 4;

/// Applies lifecycle rules, and removes uploads that have had no new part for the time `idle`. Never returns.
pub(crate) async fn run(files: Files, catalog: &dyn Catalog, idle: Duration) {
    futures::join!(apply_rules(&files, catalog), remove_idle_uploads(&files, catalog, idle));
}

/// Returns the pause between two passes, or `most` if that is shorter.
fn pause(lifecycle: &Lifecycle, most: Duration) -> Duration {
    (Duration::from_secs(lifecycle.day_s.into()) / PASSES_PER_DAY).min(most)
}

async fn apply_rules(files: &Files, catalog: &dyn Catalog) {
    let mut turns: HashMap<InodeId, (Arc<Lifecycle>, Instant)> = HashMap::new();
    loop {
        let mut earlier = std::mem::take(&mut turns);
        for bucket in catalog.configured_buckets() {
            // The catalog logs its own failures.
            let settings = catalog.settings(&bucket).await.unwrap_or_default();
            let Some(lifecycle) = settings.lifecycle.clone() else { continue };
            // Storing the same rules again does not postpone their turn.
            let known = earlier.remove(&bucket.directory).filter(|(known, _)| *known == lifecycle);
            let mut turn = known.map_or_else(|| Instant::now() + pause(&lifecycle, FIRST_DELAY), |(_, turn)| turn);
            if turn <= Instant::now() {
                let is_done = pass::apply(files, catalog, &bucket, &lifecycle).await;
                turn = Instant::now() + pause(&lifecycle, if is_done { Duration::MAX } else { RETRY_DELAY });
            }
            turns.insert(bucket.directory, (lifecycle, turn));
        }
        tokio::time::sleep(TICK).await;
    }
}

async fn remove_idle_uploads(files: &Files, catalog: &dyn Catalog, idle: Duration) {
    loop {
        match catalog.buckets().await {
            Ok(buckets) => {
                for bucket in buckets {
                    if let Err(error) = expire(files, catalog, &bucket, idle).await {
                        tracing::warn!(bucket = bucket.name, %error, "idle multipart uploads could not be removed");
                    }
                }
            }
            Err(error) => tracing::warn!(%error, "the buckets could not be listed to remove idle multipart uploads"),
        }
        tokio::time::sleep((idle / 4).clamp(SHORTEST_PAUSE, LONGEST_PAUSE)).await;
    }
}

async fn expire(files: &Files, catalog: &dyn Catalog, bucket: &Bucket, idle: Duration) -> Result<()> {
    let Some(root) = directory_of(files, bucket).await? else { return Ok(()) };
    let open = OpenBucket { files: files.clone(), root };
    let (mut all, mut outcome) = (uploads::all_below(&open).await?, Ok(()));
    while let Some(upload) = all.try_next().await? {
        let (changed, now) = (upload.directory.mtime, Timestamp::from_system(SystemTime::now()));
        // This machine's clock only saves the request for most uploads.
        if changed.plus(idle) < now && changed.plus(idle) < catalog.steady_time(changed).await? {
            tracing::info!(bucket = bucket.name, key = upload.key, id = upload.id, "removing an idle multipart upload");
            // An upload that cannot be removed must not keep the later ones.
            outcome = outcome.and(upload.remove(files).await);
        }
    }
    outcome.and(uploads::tidy(&open).await)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shortened_day_shortens_every_pause() {
        let pauses = |day_s| {
            let lifecycle = Lifecycle { key: String::new(), day_s, rules: None };
            [FIRST_DELAY, RETRY_DELAY, Duration::MAX].map(|most| pause(&lifecycle, most).as_secs())
        };
        assert_eq!([86_400, 8].map(pauses), [[60, 600, 21_600], [2, 2, 2]]);
    }
}
