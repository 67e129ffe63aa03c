//! Defines what the gateway needs to know about access keys and buckets. Inode numbers are the numbers that the
//! gateway's session uses.

use std::sync::Arc;

use async_trait::async_trait;
use cairn_client::cluster::ClientError;
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::InodeId;

/// An access key, and the user on whose behalf its requests run.
#[derive(Clone, PartialEq, Eq)]
pub struct AccessKey {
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

    /// Adds a bucket. Fails with `Exists` if the name is in use. Removing the directory removes the bucket.
    async fn add_bucket(&self, name: &str, directory: InodeId) -> Result<(), ClientError>;
}
