//! Defines what the gateway needs to know about access keys and buckets. Inode numbers are the numbers that the
//! gateway's session uses.

use std::sync::Arc;

use async_trait::async_trait;
use cairn_client::cluster::ClientError;
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::catalog::{
    AnonymousReads, BucketCreation, BucketSettings, LifecycleRules, SettingsRevision,
};

use crate::lifecycle::rules::{self, Rule};

/// An access key, and the user on whose behalf its requests run.
#[derive(Clone, PartialEq, Eq)]
pub struct AccessKey {
    /// The ID, which is empty for a user without an access key.
    pub id: String,
    /// The secret with which requests are signed.
    pub secret: String,
    /// The user ID.
    pub uid: u32,
    /// The group ID of new files.
    pub gid: u32,
    /// The supplementary groups.
    pub groups: Vec<u32>,
    /// The key can use the buckets at and below this directory. Its new buckets are created in this directory.
    pub folder: InodeId,
    /// Whether all changes are refused.
    pub read_only: bool,
    /// Whether the key may create buckets.
    pub creation: BucketCreation,
    /// Whether this is the user of a request without a signature, who never sees snapshots.
    pub is_anonymous: bool,
}

impl AccessKey {
    /// Returns a user without an access key, who can reach all buckets.
    pub fn of_user(uid: u32, gid: u32, groups: Vec<u32>) -> Self {
        let (id, secret, creation) = (String::new(), String::new(), BucketCreation::Refused);
        Self { id, secret, uid, gid, groups, folder: InodeId::ROOT, read_only: false, creation, is_anonymous: false }
    }
}

/// A name under which a directory is served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bucket {
    /// The name in requests.
    pub name: String,
    /// The directory.
    pub directory: InodeId,
    /// When the bucket was added.
    pub created: Timestamp,
    /// The revision of the bucket's settings, if it has any.
    pub revision: Option<SettingsRevision>,
}

/// The settings of a bucket.
#[derive(Debug, Default)]
pub struct Settings {
    /// What requests without a signature may read through this gateway.
    pub(crate) anonymous: Option<AnonymousReads>,
    pub(crate) lifecycle: Option<Arc<Lifecycle>>,
}

/// The lifecycle rules of a bucket that allows expiry.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Lifecycle {
    /// The ID of the access key that set the rules.
    pub(crate) key: String,
    /// The length of a day, in seconds.
    pub(crate) day_s: u32,
    /// The rules, unless this release cannot read them.
    pub(crate) rules: Option<Vec<Rule>>,
}

impl From<BucketSettings> for Settings {
    fn from(BucketSettings { anonymous, day_s, lifecycle }: BucketSettings) -> Self {
        let decode = |(stored, day_s): (LifecycleRules, u32)| {
            Arc::new(Lifecycle { rules: rules::decode(&stored.rules), key: stored.key, day_s })
        };
        Self { anonymous, lifecycle: lifecycle.zip(day_s).map(decode) }
    }
}

/// The access keys and buckets of the cluster. Every request looks up one key and usually one bucket.
#[async_trait]
pub trait Catalog: Send + Sync + 'static {
    /// Returns the access key with this ID.
    async fn key(&self, id: &str) -> Result<Option<Arc<AccessKey>>, ClientError>;

    /// Returns the bucket with this name. The result may come from a cache unless `fresh` is set. The gateway sets it
    /// after a cached result was `None` or named a directory that no longer exists.
    async fn bucket(&self, name: &str, fresh: bool) -> Result<Option<Bucket>, ClientError>;

    /// Returns all buckets, sorted by name. The result is not cached.
    async fn buckets(&self) -> Result<Vec<Bucket>, ClientError>;

    /// Works like [`Self::key`], but a key that was created a moment ago may be missing.
    async fn known_key(&self, id: &str) -> Result<Option<Arc<AccessKey>>, ClientError>;

    /// Returns the buckets that had settings when the cluster was last asked.
    fn configured_buckets(&self) -> Vec<Bucket>;

    /// Returns the one of those buckets that has this name.
    fn configured_bucket(&self, name: &str) -> Option<Bucket>;

    /// Returns whether a directory was a bucket when the cluster was last asked.
    fn is_bucket(&self, directory: InodeId) -> bool;

    /// Returns the settings of a bucket. They are at least as new as `bucket`.
    async fn settings(&self, bucket: &Bucket) -> Result<Arc<Settings>, ClientError>;

    /// Returns `since` plus the time that has really passed after it, but at most the cluster's time.
    async fn steady_time(&self, since: Timestamp) -> Result<Timestamp, ClientError>;

    /// Adds an empty directory as a bucket, for the access key with the ID `key`. Fails with `Exists` if the name is in
    /// use. Removing the directory removes the bucket.
    async fn add_bucket(&self, name: &str, directory: InodeId, key: &str) -> Result<(), ClientError>;

    /// Replaces or removes the lifecycle rules of a bucket. Fails with `NotPermitted` unless it allows expiry.
    async fn set_lifecycle(&self, directory: InodeId, lifecycle: Option<LifecycleRules>) -> Result<(), ClientError>;
}
