//! Applies the lifecycle rules of one bucket once, as the access key that set them. Each deletion is conditional, so
//! gateways need no coordination.

use std::time::SystemTime;

use cairn_client::cluster::ClientError;
use cairn_proto::clock::Timestamp;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::NodeKind;
use cairn_runtime::boxed;
use cairn_runtime::telemetry::metric_names::{S3_EXPIRED, S3_EXPIRY_FAILURES};
use futures::{StreamExt, TryStreamExt, stream};
use s3s::{S3Error, S3ErrorCode};

use super::age::{self, last_change};
use super::rules::{Rule, first_expiry, prefixes};
use crate::accounts::{Bucket, Catalog, Lifecycle};
use crate::failure::{Failure, Result, refuse};
use crate::limits::{CALLS_AT_ONCE, PAGE_ENTRIES};
use crate::listing::{Listed, Selection, list_reachable};
use crate::store::bucket::OpenBucket;
use crate::store::files::Files;
use crate::store::key::Key;
use crate::store::metadata::TAGS_XATTR;
use crate::store::permissions::require_removal;
use crate::store::remove::prune;
use crate::store::uploads;

/// What a pass has done.
#[derive(Default)]
struct Tally {
    deleted: u64,
    denied: u64,
    failed: u64,
    /// The key and the error of the first thing that was denied or has failed.
    first_problem: Option<(String, S3Error)>,
}

impl Tally {
    /// Records whether something was deleted.
    fn add(&mut self, key: &str, outcome: Result<bool>) {
        let error = match outcome {
            Ok(is_deleted) => return self.deleted += u64::from(is_deleted),
            // Another client has changed or deleted it since it was examined.
            Err(Failure::Client(ClientError::Fs(FsError::NotFound | FsError::Stale))) => return,
            Err(failure) => S3Error::from(failure),
        };
        let is_denied = *error.code() == S3ErrorCode::AccessDenied;
        *(if is_denied { &mut self.denied } else { &mut self.failed }) += 1;
        count_failure(if is_denied { "denied" } else { "error" });
        self.first_problem.get_or_insert_with(|| (key.to_owned(), error));
    }
}

fn count_failure(reason: &'static str) {
    metrics::counter!(S3_EXPIRY_FAILURES, "reason" => reason).increment(1);
}

struct Pass<'a> {
    catalog: &'a dyn Catalog,
    bucket: &'a Bucket,
    lifecycle: &'a Lifecycle,
    rules: &'a [Rule],
    open: OpenBucket,
    /// The start of the pass by this machine's clock, in seconds since 1970. It only selects the candidates.
    now: i64,
}

/// Deletes what has expired, and logs the result. Returns `false` if an error calls for another attempt soon.
pub(crate) async fn apply(gateway: &Files, catalog: &dyn Catalog, bucket: &Bucket, lifecycle: &Lifecycle) -> bool {
    let mut tally = Tally::default();
    if let Err(failure) = run(gateway, catalog, bucket, lifecycle, &mut tally).await {
        tally.add("", Err(failure));
    }
    let Tally { deleted, denied, failed, first_problem } = tally;
    if let Some((key, error)) = first_problem {
        let (bucket, error) = (&bucket.name, error.message().unwrap_or_default());
        tracing::warn!(bucket, deleted, denied, failed, ?key, error, "lifecycle rules could not delete everything");
    }
    failed == 0
}

#[boxed]
async fn run(
    gateway: &Files,
    catalog: &dyn Catalog,
    bucket: &Bucket,
    lifecycle: &Lifecycle,
    tally: &mut Tally,
) -> Result<()> {
    let Some(rules) = &lifecycle.rules else {
        refuse!(NotImplemented, "A later release has stored the rules. Upgrade this gateway.");
    };
    let Some(user) = catalog.known_key(&lifecycle.key).await? else {
        count_failure("no_key");
        tracing::warn!(
            bucket = bucket.name,
            access_key = lifecycle.key,
            "lifecycle rules are not applied, because their access key was removed or exceeds this gateway's grant"
        );
        return Ok(());
    };
    let open = OpenBucket::open(&Files::new(gateway, user), catalog, &bucket.name).await?;
    if open.root.inode != bucket.directory {
        return Ok(());
    }
    let now = Timestamp::from_system(SystemTime::now()).seconds;
    let pass = Pass { catalog, bucket, lifecycle, rules, open, now };
    for prefix in prefixes(rules) {
        if let Err(failure) = pass.expire_objects(prefix, tally).await {
            tally.add(prefix, Err(failure));
        }
    }
    pass.expire_uploads(tally).await
}

impl Pass<'_> {
    /// Returns whether the rules, the permission and the access key still exist. A pass can take hours.
    async fn is_in_force(&self) -> Result<bool> {
        let current = self.catalog.bucket(&self.bucket.name, false).await?;
        let Some(current) = current.filter(|current| current.directory == self.bucket.directory) else {
            return Ok(false);
        };
        let settings = self.catalog.settings(&current).await?;
        let is_same = |now: &Lifecycle| std::ptr::eq(now, self.lifecycle) || now == self.lifecycle;
        Ok(settings.lifecycle.as_deref().is_some_and(is_same)
            && self.catalog.known_key(&self.lifecycle.key).await?.is_some())
    }

    /// Returns whether the time of an expiry has really come, counting from `since`. A clock may have jumped ahead.
    async fn has_come(&self, time: i64, since: Timestamp) -> Result<bool> {
        Ok(time <= self.catalog.steady_time(since).await?.seconds)
    }

    /// Opens the bucket again, because it may have been moved, or the key may have lost access to it during the pass.
    async fn reopen(&self) -> Result<Option<OpenBucket>> {
        if !self.is_in_force().await? {
            return Ok(None);
        }
        let open = OpenBucket::open(&self.open.files, self.catalog, &self.bucket.name).await?;
        Ok((open.root.inode == self.bucket.directory).then_some(open))
    }

    #[boxed]
    async fn expire_objects(&self, prefix: &str, tally: &mut Tally) -> Result<()> {
        let mut next = Some(String::new());
        while let Some(after) = next
            && let Some(open) = self.reopen().await?
        {
            let selection = Selection { prefix, delimiter: "", after: &after, limit: PAGE_ENTRIES };
            let page = list_reachable(&open, &selection).await?;
            let due: Vec<String> =
                page.objects.into_iter().filter(|listed| self.may_be_due(listed)).map(|listed| listed.key).collect();
            let attempt = |key: String| async move { (self.expire_object(&key).await, key) };
            let mut outcomes = stream::iter(due).map(attempt).buffer_unordered(CALLS_AT_ONCE);
            while let Some((outcome, key)) = outcomes.next().await {
                tally.add(&key, outcome);
            }
            next = page.next;
        }
        Ok(())
    }

    /// Evaluates everything but the tags and the renames of directories, which a listing lacks.
    fn may_be_due(&self, Listed { key, object }: &Listed) -> bool {
        let file = &object.attributes;
        let expiry = |rule: &Rule| rule.object_expiry(key, file.size, last_change(file), self.lifecycle.day_s);
        file.kind == NodeKind::File && self.rules.iter().filter_map(expiry).any(|time| time <= self.now)
    }

    /// Examines an object again, and deletes exactly that version if it has expired.
    #[boxed]
    async fn expire_object(&self, key: &str) -> Result<bool> {
        let Some(open) = self.reopen().await? else { return Ok(false) };
        let path = Key::parse(key)?;
        let (files, trail) = (&open.files, open.follow(&path.parents).await?);
        let Some(directory) = trail.end_of(&path.parents) else { return Ok(false) };
        // A bucket within this one has its own permission and its own rules.
        if trail.directories[1..].iter().any(|directory| self.catalog.is_bucket(directory.inode)) {
            return Ok(false);
        }
        let found = files.lookup(directory.inode, &path.name).await?;
        let Some(file) = found.filter(|found| found.kind == NodeKind::File) else { return Ok(false) };
        let tags = files.xattr(&file, TAGS_XATTR).await?.unwrap_or_default();
        let due = |start: Timestamp| {
            let expiry = first_expiry(self.rules, key, (file.size, start), &tags, self.lifecycle.day_s);
            expiry.filter(|(time, _)| *time <= self.now)
        };
        if due(last_change(&file)).is_none() {
            return Ok(false);
        }
        let start = age::start(&open, &path, &file).await?;
        let Some((time, rule)) = due(start) else { return Ok(false) };
        // A date also applies to new objects, whose timestamps may come from a wrong clock.
        let since = rule.date.and(self.bucket.revision).map_or(start, |(_, configured)| configured);
        if !self.has_come(time, since).await? {
            return Ok(false);
        }
        require_removal(files, directory, &file).await?;
        // The leader's response was about the key, which may have passed to another file in the meantime.
        let parent = open.follow(&path.parents).await?.end_of(&path.parents).map(|parent| parent.inode);
        let changed = files.lookup(directory.inode, &path.name).await?.map(|found| found.ctime);
        if (parent, changed) != (Some(directory.inode), Some(file.ctime)) {
            return Ok(false);
        }
        files.remove(directory.inode, &path.name, &file).await?;
        self.report("object", key, rule);
        prune(files, &trail.directories, &path.parents).await;
        Ok(true)
    }

    #[boxed]
    async fn expire_uploads(&self, tally: &mut Tally) -> Result<()> {
        if self.rules.iter().all(|rule| rule.upload_days.is_none()) {
            return Ok(());
        }
        let (mut all, before) = (uploads::all(&self.open).await?, tally.deleted);
        while let Some(upload) = all.try_next().await? {
            let expiry = |rule: &Rule| rule.upload_expiry(&upload.key, upload.directory.btime, self.lifecycle.day_s);
            let first = self.rules.iter().filter_map(|rule| Some((expiry(rule)?, rule))).min_by_key(|(time, _)| *time);
            if let Some((time, rule)) = first
                && time <= self.now
                && self.has_come(time, upload.directory.btime).await?
            {
                tally.add(&upload.key, self.expire_upload(&upload, rule).await);
            }
        }
        if tally.deleted > before { uploads::tidy(&self.open).await } else { Ok(()) }
    }

    async fn expire_upload(&self, upload: &uploads::Upload, rule: &Rule) -> Result<bool> {
        let Some(open) = self.reopen().await? else { return Ok(false) };
        if !upload.may_be_aborted_in(&open) {
            refuse!(AccessDenied, "User {} has started this upload.", upload.directory.uid);
        }
        upload.remove(&self.open.files).await?;
        self.report("upload", &upload.key, rule);
        Ok(true)
    }

    fn report(&self, kind: &'static str, key: &str, rule: &Rule) {
        metrics::counter!(S3_EXPIRED, "kind" => kind).increment(1);
        let (bucket, access_key) = (&self.bucket.name, &self.lifecycle.key);
        tracing::info!(bucket, kind, ?key, rule = ?rule.id, access_key, "deleted by a lifecycle rule");
    }
}
