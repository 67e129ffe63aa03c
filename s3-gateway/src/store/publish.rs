//! Gives staged data its key. The cluster checks the condition and replaces the old object in one step, so of several
//! conditional writers, on gateways or on mounts, only one succeeds.

use bytes::Bytes;
use cairn_client::api::OpenFile;
use cairn_client::cluster::ClientError;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Attributes, NodeKind};
use cairn_proto::protocol::publication::{Condition, Content, Publication};
use hyper::StatusCode;
use s3s::{S3Error, S3ErrorCode};

use super::binding::label_with_headers;
use super::bucket::{OpenBucket, Trail};
use super::conditions::{Conditions, precondition_failed};
use super::files::unchanged;
use super::key::Key;
use super::label::{EXPLICIT, IMPLICIT};
use super::metadata::Metadata;
use super::object::Object;
use super::permissions::{SEARCH, WRITE, is_limited_to_own, require, require_removal, require_xattr_change};
use super::remove::{BareTree, prune};
use super::sources::Sources;
use crate::failure::{Failure, Result, contended, custom, if_present};
use crate::limits::ATTEMPTS;

pub(crate) const DIRECTORIES_HAVE_NO_DATA: &str =
    "A key that ends with a slash is a directory, which has no data. Remove the slash.";

/// Where a new object goes, and on which conditions.
pub(crate) struct Destination<'a> {
    pub(crate) bucket: &'a OpenBucket,
    pub(crate) key: &'a Key,
    pub(crate) conditions: &'a Conditions,
    /// What the object is a copy of.
    pub(crate) sources: &'a Sources,
}

impl Destination<'_> {
    /// Refuses a request that cannot succeed, before its data is transferred.
    pub(crate) async fn check(&self) -> Result<()> {
        let trail = self.follow(self.bucket).await?;
        match trail.end_of(&self.key.parents) {
            Some(directory) if !self.conditions.is_empty() => match self.examine(directory).await {
                Err(failure) if is_race(&failure) => Ok(()),
                result => result.map(drop),
            },
            _ => Ok(()),
        }
    }

    /// Creates the unnamed file for the data. Missing directories are not made yet, so a failed upload leaves none.
    /// They will inherit from the same directory as the file does.
    pub(crate) async fn create_file(&self) -> Result<OpenFile> {
        let mut bucket = self.bucket.clone();
        for _ in 0..ATTEMPTS {
            let trail = self.follow(&bucket).await?;
            if let Some(file) = if_present(bucket.files.create_file(trail.deepest().inode).await)? {
                return Ok(file);
            }
            bucket.refresh().await?;
        }
        Err(contended().into())
    }

    /// Publishes an object, and returns its attributes.
    pub(crate) async fn publish(
        &self,
        content: Content,
        xattrs: Vec<(Bytes, Bytes)>,
        label: Bytes,
    ) -> Result<Attributes> {
        let (mut bucket, label) = (self.bucket.clone(), label_with_headers(label, &xattrs));
        for _ in 0..ATTEMPTS {
            let mut trail = self.follow(&bucket).await?;
            let existing = trail.directories.len();
            let attempt = async {
                let directory = self.make_directories(&mut trail).await?;
                let condition = self.condition(&directory).await?;
                let publication = bucket.files.publication(directory.inode, &self.key.name, content.clone(), condition);
                let publication = Publication { xattrs: xattrs.clone(), label: label.clone(), ..publication };
                let published = self.sources.publish(&bucket.files, &trail, publication).await;
                if matches!(published, Err(Failure::Client(ClientError::Fs(FsError::IsDirectory | FsError::Exists))))
                    && let Some(bare) = self.directories_in_the_way(&directory).await?
                {
                    // The next attempt finds the name free.
                    return Err(if bare.remove(&bucket.files, true).await? { contended() } else { clash() }.into());
                }
                published
            };
            let failure: Failure = match attempt.await {
                Ok(attributes) => return Ok(attributes),
                Err(failure) => failure,
            };
            if trail.directories.len() > existing {
                prune(&bucket.files, &trail.directories, &self.key.parents).await;
            }
            match failure {
                Failure::Client(ClientError::Fs(FsError::NotDirectory)) => return Err(clash().into()),
                Failure::Client(ClientError::Fs(FsError::Exists)) if self.leaves_absence_to_cluster() => {
                    return Err(precondition_failed().into());
                }
                failure if is_race(&failure) => bucket.refresh().await?,
                failure => return Err(failure),
            }
        }
        Err(contended().into())
    }

    /// Publishes an object whose key ends with a slash.
    pub(crate) async fn publish_directory(&self, metadata: &Metadata) -> Result<Attributes> {
        let directory = self.publish(Content::Directory, metadata.xattrs(), EXPLICIT).await?;
        // A directory that already existed keeps the attributes that were not given.
        for (name, _) in metadata.named().into_iter().filter(|(_, value)| value.is_empty()) {
            if self.bucket.files.xattr(&directory, name).await?.is_some() {
                self.bucket.files.set_xattr(directory.inode, name, Bytes::new()).await?;
            }
        }
        Ok(directory)
    }

    async fn follow(&self, bucket: &OpenBucket) -> Result<Trail> {
        self.key.require_writable()?;
        let trail = bucket.follow(&self.key.parents).await?;
        if trail.is_blocked {
            return Err(clash().into());
        }
        require(&bucket.files, trail.deepest(), WRITE | SEARCH).await?;
        if trail.end_of(&self.key.parents).is_none() {
            self.conditions.require(None)?;
        }
        Ok(trail)
    }

    /// Completes a trail, and returns the directory of the object.
    async fn make_directories(&self, trail: &mut Trail) -> Result<Attributes> {
        let files = &self.bucket.files;
        for name in &self.key.parents[trail.directories.len() - 1..] {
            let parent = trail.deepest().inode;
            let publication = files.publication(parent, name, Content::Directory, Condition::Absent);
            let directory = match files.publish(Publication { label: IMPLICIT, ..publication }).await {
                Err(ClientError::Fs(FsError::Exists)) => files.lookup(parent, name).await?.ok_or_else(contended)?,
                made => made?,
            };
            if directory.kind != NodeKind::Directory {
                return Err(clash().into());
            }
            trail.directories.push(directory);
            require(files, &directory, WRITE | SEARCH).await?;
        }
        Ok(*trail.deepest())
    }

    /// Returns the directories that a file would replace. Fails if its name belongs to a directory that must stay.
    async fn directories_in_the_way(&self, parent: &Attributes) -> Result<Option<BareTree>> {
        let entry = self.bucket.files.lookup(parent.inode, &self.key.name).await?;
        let Some(entry) = entry.filter(|entry| entry.kind == NodeKind::Directory && !self.key.is_directory) else {
            return Ok(None);
        };
        Ok(Some(BareTree::at(self.bucket, parent, &self.key.name, &entry).await?.ok_or_else(clash)?))
    }

    fn leaves_absence_to_cluster(&self) -> bool {
        !self.key.is_directory && self.conditions.requires_only_absence()
    }

    /// Returns the condition for the cluster. The common cases need no look at the old object.
    async fn condition(&self, directory: &Attributes) -> Result<Condition> {
        if self.leaves_absence_to_cluster() {
            Ok(Condition::Absent)
        } else if self.conditions.is_empty()
            && !self.key.is_directory
            && !is_limited_to_own(&self.bucket.files.user, directory)
        {
            Ok(Condition::Any)
        } else {
            self.examine(directory).await
        }
    }

    /// Checks the old object, and returns the condition that it is still the same.
    async fn examine(&self, directory: &Attributes) -> Result<Condition> {
        let files = &self.bucket.files;
        let Some(entry) = files.lookup(directory.inode, &self.key.name).await? else {
            return self.conditions.require(None).map(|()| Condition::Absent);
        };
        if self.key.is_directory && entry.kind != NodeKind::Directory {
            return Err(clash().into());
        }
        if !self.key.is_directory && entry.kind == NodeKind::Directory {
            self.directories_in_the_way(directory).await?;
            return self.conditions.require(None).map(|()| Condition::Absent);
        }
        require_removal(files, directory, &entry).await?;
        if self.key.is_directory {
            require_xattr_change(files, &entry).await?;
            // Only the label distinguishes a directory that is an object from one that is not.
            let (_, label) = files.label(entry.inode).await?.ok_or_else(contended)?;
            self.conditions.require(Object::of_entry(files, &entry, self.key).await?.as_ref())?;
            return Ok(Condition::Labeled(label));
        }
        let object = Object::of_entry(files, &entry, self.key).await?;
        self.conditions.require(object.as_ref())?;
        Ok(unchanged(object.as_ref().map_or(&entry, |object| &object.attributes)))
    }
}

/// Returns whether another client has changed the entry or removed a directory since it was looked up.
fn is_race(failure: &Failure) -> bool {
    use FsError::{Exists, IsDirectory, NotFound, Stale};
    matches!(failure, Failure::Client(ClientError::Fs(NotFound | Stale | Exists | IsDirectory)))
        || failure.has_code(&S3ErrorCode::SlowDown)
}

fn clash() -> S3Error {
    let message = "A key is a path, so the same name cannot be both an object and a prefix, as in `a` and `a/b`. \
                   Delete the other one, or use another key. A directory that has a setting needs `rmdir` on a mount.";
    custom("PathConflict", StatusCode::CONFLICT, message.into())
}
