//! Computes the header `x-amz-expiration`, which tells when a lifecycle rule will delete an object.

use cairn_proto::clock::Timestamp;
use cairn_proto::limits::ATTEMPT_TIMEOUT;
use cairn_proto::protocol::catalog::DAY_SECONDS;
use cairn_proto::protocol::snapshots::SNAPSHOTS_DIRECTORY;
use cairn_runtime::boxed;
use hyper::HeaderMap;
use hyper::header::{ETAG, HeaderValue};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use s3s::S3Error;
use s3s::dto::{self, TimestampFormat};
use s3s::path::S3Path;

use super::age;
use super::rules::first_expiry;
use crate::accounts::Catalog;
use crate::failure::Result;
use crate::store::bucket::OpenBucket;
use crate::store::files::Files;
use crate::store::key::Key;
use crate::store::metadata::TAGS_XATTR;
use crate::store::object::{date, find};

/// The operations whose responses have the header. The headers of CompleteMultipartUpload may precede its object.
const OPERATIONS: [&str; 4] = ["GetObject", "HeadObject", "PutObject", "CopyObject"];
/// The characters of a rule's ID that are encoded as in a URL.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// The object that a request reads or writes.
pub(crate) struct Subject {
    files: Files,
    bucket: Box<str>,
    key: Box<str>,
}

impl Subject {
    pub(crate) fn of(files: &Files, operation: &str, path: &S3Path) -> Option<Self> {
        let S3Path::Object { bucket, key } = path else { return None };
        let can_expire = !key.ends_with('/') && !key.split('/').any(|name| name == SNAPSHOTS_DIRECTORY);
        (can_expire && OPERATIONS.contains(&operation) && !files.user.is_anonymous).then(|| Self {
            files: files.clone(),
            bucket: bucket.clone(),
            key: key.clone(),
        })
    }

    /// Adds the header if a rule applies. The operation has already succeeded, so a failure only omits the header.
    pub(crate) async fn add_expiration(&self, catalog: &dyn Catalog, headers: &mut HeaderMap) {
        match self.expiration(catalog, headers.get(ETAG).cloned()).await {
            Ok(Some(value)) => drop(headers.insert("x-amz-expiration", value)),
            Ok(None) => {}
            Err(error) => tracing::debug!(%error, "the expiry of an object was not determined"),
        }
    }

    #[boxed]
    async fn expiration(&self, catalog: &dyn Catalog, etag: Option<HeaderValue>) -> Result<Option<HeaderValue>> {
        // The response must not wait for the leader if the bucket has no rules.
        let Some(bucket) = catalog.configured_bucket(&self.bucket) else { return Ok(None) };
        let settings = catalog.settings(&bucket).await?;
        let Some(lifecycle) = &settings.lifecycle else { return Ok(None) };
        let Some(rules) = &lifecycle.rules else { return Ok(None) };
        if !rules.iter().any(|rule| rule.expires_objects() && self.key.starts_with(rule.prefix()))
            || catalog.known_key(&lifecycle.key).await?.is_none()
        {
            return Ok(None);
        }
        let open = OpenBucket::open(&self.files, catalog, &self.bucket).await?;
        let key = Key::parse(&self.key)?;
        let (trail, object) = (open.follow(&key.parents).await?, find(&open, &key).await?);
        if etag.is_some_and(|etag| etag != format!("\"{}\"", object.label.etag)) {
            // The response is about another version.
            return Ok(None);
        }
        let tags = self.files.xattr(&object.attributes, TAGS_XATTR).await?.unwrap_or_default();
        let file = &object.attributes;
        // Test suites that shorten the day expect the date that real days would give.
        let from = |start: Timestamp| first_expiry(rules, &self.key, (file.size, start), &tags, DAY_SECONDS);
        let mut expiry = from(age::last_change(file));
        if expiry != from(age::latest_start(&trail, file)) {
            let start = tokio::time::timeout(ATTEMPT_TIMEOUT, age::start(&open, &key, file)).await;
            expiry = from(start.map_err(S3Error::internal_error)??);
        }
        let Some((seconds, rule)) = expiry else { return Ok(None) };
        let mut value = b"expiry-date=\"".to_vec();
        let time = dto::Timestamp::from(date(Timestamp { seconds, nanos: 0 }));
        time.format(TimestampFormat::HttpDate, &mut value).map_err(S3Error::internal_error)?;
        value.extend(format!("\", rule-id=\"{}\"", utf8_percent_encode(&rule.id, ENCODED)).bytes());
        Ok(Some(HeaderValue::try_from(value).map_err(S3Error::internal_error)?))
    }
}
