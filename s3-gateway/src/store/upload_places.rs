//! Decides where the multipart uploads of a bucket lie, and finds them again. They lie in the bucket's own directory,
//! unless the quotas or the gateway's grant differ further down on the path of the key.

use cairn_client::cluster::ClientError;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Attributes, NodeKind, Query};
use cairn_proto::protocol::publication::{Condition, Content, Publication, UPLOADS_DIRECTORY};
use cairn_proto::protocol::quotas::TightestLimits;
use cairn_proto::typed;

use super::bucket::{OpenBucket, Trail};
use super::files::Files;
use super::key::name;
use crate::failure::{Failure, Result, if_present};

/// A directory with the name [`UPLOADS_DIRECTORY`].
#[derive(Clone, Copy)]
pub(super) struct Place {
    pub(super) inode: InodeId,
    /// The directory that contains it.
    holder: InodeId,
    /// The number of levels that the holder lies below the bucket's directory.
    pub(super) depth: usize,
}

/// Returns whether the gateway's grant has ruled out a call.
pub(super) fn is_refusal(failure: &Failure) -> bool {
    use FsError::{AccessDenied, NotPermitted};
    matches!(failure, Failure::Client(ClientError::Refused { .. } | ClientError::Fs(NotPermitted | AccessDenied)))
}

/// Returns the depth of the outermost directory on a trail to which all quotas of the trail's end apply.
pub(super) async fn depth_for_quotas(bucket: &OpenBucket, trail: &Trail) -> Result<usize> {
    for (depth, directory) in trail.directories.iter().enumerate().skip(1).rev() {
        let Some(usage) = if_present(bucket.files.usage_of(directory.inode).await)? else { continue };
        if usage.quota.is_set() {
            return Ok(depth);
        }
        if usage.tightest == TightestLimits::default() {
            break;
        }
    }
    Ok(0)
}

impl Place {
    pub(super) async fn find(files: &Files, holder: InodeId, depth: usize) -> Result<Option<Self>> {
        let found = files.lookup(holder, &name(UPLOADS_DIRECTORY)?).await?;
        Ok(found.filter(|found| found.kind == NodeKind::Directory).map(|found| Self {
            inode: found.inode,
            holder,
            depth,
        }))
    }

    /// Returns all places in a bucket that the gateway's grant lets it reach.
    pub(super) async fn all(bucket: &OpenBucket) -> Result<Vec<Self>> {
        let mut places = Vec::from_iter(Self::find(&bucket.files, bucket.root.inode, 0).await?);
        let mut position = Some(0);
        while let Some(from) = position {
            let holders = typed!(Query::UploadHolders { directory: bucket.root.inode, from });
            let Some((found, next)) = if_present(bucket.files.query(None, holders).await)? else { break };
            for (holder, depth) in found {
                match Self::find(&bucket.files, holder, depth as usize).await {
                    Err(failure) if is_refusal(&failure) => {}
                    place => places.extend(place?),
                }
            }
            position = next;
        }
        Ok(places)
    }

    /// Returns the place in a directory, and makes it if necessary. It belongs to the owner of that directory if the
    /// gateway's grant allows that, because the first user who uploads should not control the uploads of others.
    pub(super) async fn make(files: &Files, holder: &Attributes, depth: usize) -> Result<Option<Self>> {
        if let Some(place) = Self::find(files, holder.inode, depth).await? {
            return Ok(Some(place));
        }
        let own = files.publication(holder.inode, &name(UPLOADS_DIRECTORY)?, Content::Directory, Condition::Absent);
        let made = match files.publish(Publication { uid: holder.uid, gid: holder.gid, ..own.clone() }).await {
            Err(error) if is_refusal(&error.clone().into()) => files.publish(own).await,
            made => made,
        };
        match made {
            Err(ClientError::Fs(FsError::Exists)) => Self::find(files, holder.inode, depth).await,
            made => Ok(if_present(made)?.map(|made| Self { inode: made.inode, holder: holder.inode, depth })),
        }
    }

    /// Removes the place if it is empty, so that mounts see it only while it is in use. A place that the grant protects
    /// is left to the gateway that has made it.
    pub(super) async fn tidy(&self, files: &Files) -> Result<()> {
        let removal = async {
            if files.is_empty(self.inode).await? {
                files.remove_directory(self.holder, name(UPLOADS_DIRECTORY)?).await?;
            }
            Result::<()>::Ok(())
        };
        match removal.await {
            Err(Failure::Client(ClientError::Fs(FsError::NotEmpty | FsError::NotFound | FsError::Stale))) => Ok(()),
            Err(failure) if is_refusal(&failure) => Ok(()),
            removed => removed,
        }
    }
}
