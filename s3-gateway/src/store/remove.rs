//! Deletes objects, and then the implicit directories that have become empty.

use cairn_client::cluster::ClientError;
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Attributes, NodeKind};
use cairn_proto::protocol::publication::{Condition, Content, Publication};

use super::bucket::OpenBucket;
use super::conditions::Conditions;
use super::files::Files;
use super::key::Key;
use super::label::{EXPLICIT, IMPLICIT};
use super::metadata::Metadata;
use super::object::{Object, retry_contended};
use super::permissions::require_removal;
use crate::failure::{Result, if_present};

/// Deletes an object. A key that does not exist is no error, unless a condition needs it.
pub(crate) async fn delete(bucket: &OpenBucket, key: &Key, conditions: &Conditions) -> Result<()> {
    retry_contended(|| try_delete(bucket, key, conditions)).await
}

async fn try_delete(bucket: &OpenBucket, key: &Key, conditions: &Conditions) -> Result<()> {
    let (files, trail) = (&bucket.files, bucket.follow(&key.parents).await?);
    let Some(directory) = trail.end_of(&key.parents) else { return conditions.require(None) };
    let Some(mut entry) = files.lookup(directory.inode, &key.name).await? else { return conditions.require(None) };
    if key.is_directory || entry.kind != NodeKind::File || !conditions.is_empty() {
        let object = Object::of_entry(files, &entry, key).await?;
        conditions.require(object.as_ref())?;
        let Some(object) = object else { return Ok(()) };
        entry = object.attributes;
    }
    require_removal(files, directory, &entry).await?;
    let removed = if key.is_directory {
        // The data version of a directory changes with its entries, but the object that it stands for does not.
        files.remove_directory(directory.inode, key.name.clone()).await
    } else if !conditions.is_empty() || directory.mode & 0o1000 != 0 {
        files.remove(directory.inode, &key.name, &entry).await
    } else {
        // A file that is being written must not make an unconditional DELETE fail.
        files.unlink(directory.inode, key.name.clone()).await
    };
    match removed {
        Err(ClientError::Fs(FsError::NotEmpty)) => make_implicit(files, directory, &key.name, &entry).await?,
        // An entry of the other kind has taken the name, so the object is gone.
        Err(ClientError::Fs(FsError::IsDirectory | FsError::NotDirectory)) => {}
        removed => removed?,
    }
    prune(files, &trail.directories, &key.parents).await;
    Ok(())
}

/// Deletes the object `name/` from a directory that other objects still need.
async fn make_implicit(files: &Files, parent: &Attributes, name: &Name, directory: &Attributes) -> Result<()> {
    let publication = files.publication(parent.inode, name, Content::Directory, Condition::Labeled(EXPLICIT));
    if if_present(files.publish(Publication { label: IMPLICIT, ..publication }).await)?.is_some() {
        for (xattr, _) in Metadata::default().named() {
            if directory.xattrs.others {
                if_present(files.set_xattr(directory.inode, xattr, bytes::Bytes::new()).await)?;
            }
        }
        // The last entry may have been removed while the directory was still explicit.
        prune(files, &[*parent, *directory], std::slice::from_ref(name)).await;
    }
    Ok(())
}

/// Removes the empty implicit directories at the end of a trail. A directory that stays is listed as an object, so the
/// user can delete it.
pub(crate) async fn prune(files: &Files, directories: &[Attributes], names: &[Name]) {
    for (pair, name) in directories.windows(2).zip(names).rev() {
        match prune_one(files, &pair[0], name, &pair[1]).await {
            Ok(true) => {}
            Ok(false) => return,
            Err(error) => return tracing::debug!(%error, ?name, "an implicit directory was not removed"),
        }
    }
}

async fn prune_one(files: &Files, parent: &Attributes, name: &Name, directory: &Attributes) -> Result<bool> {
    let is_implicit = files.label(directory.inode).await?.is_some_and(|(_, label)| label == IMPLICIT);
    // A query is cheaper than a removal that fails.
    if !is_implicit || !files.is_empty(directory.inode).await? {
        return Ok(false);
    }
    require_removal(files, parent, directory).await?;
    files.remove_if(parent.inode, name.clone(), Condition::Labeled(IMPLICIT)).await?;
    Ok(true)
}
