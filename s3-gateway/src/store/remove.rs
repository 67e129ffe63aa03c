//! Deletes objects, and then the transient directories that have become empty. A directory with settings always stays.

use bytes::Bytes;
use cairn_client::cluster::ClientError;
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Attributes, NodeKind};
use cairn_proto::protocol::publication::{Condition, Content, Publication};
use cairn_runtime::boxed;
use hyper::StatusCode;

use super::bucket::{OpenBucket, Trail};
use super::conditions::Conditions;
use super::files::Files;
use super::key::{Key, UPLOADS_DIRECTORY, is_snapshots, snapshots_are_read_only};
use super::label::{DELETED, EXPLICIT, IMPLICIT, is_transient};
use super::metadata::Metadata;
use super::object::{Object, retry_contended};
use super::permissions::{READ, SEARCH, permits, require_removal};
use super::protection::Candidate;
use crate::failure::{Failure, Result, contended, custom, if_present};
use crate::limits::PAGE_ENTRIES;

/// Deletes an object. A key that does not exist is no error, unless a condition needs it.
pub(crate) async fn delete(bucket: &OpenBucket, key: &Key, conditions: &Conditions) -> Result<()> {
    retry_contended(|| try_delete(bucket, key, conditions)).await
}

async fn try_delete(bucket: &OpenBucket, key: &Key, conditions: &Conditions) -> Result<()> {
    let (files, trail) = (&bucket.files, bucket.follow(&key.parents).await?);
    let absent = || match key.names().nth(trail.directories.len() - 1) {
        Some(missing) if is_snapshots(missing) => Err(snapshots_are_read_only().into()),
        _ => conditions.require(None),
    };
    let Some(directory) = trail.end_of(&key.parents) else { return absent() };
    let Some(mut entry) = files.lookup(directory.inode, &key.name).await? else { return absent() };
    if key.is_directory || entry.kind != NodeKind::File || !conditions.is_empty() {
        let object = Object::of_entry(files, &entry, key).await?;
        conditions.require(object.as_ref())?;
        let Some(object) = object else { return Ok(()) };
        entry = object.attributes;
    }
    require_removal(files, directory, &entry).await?;
    if key.is_directory {
        return delete_directory(files, &trail, key, &entry).await;
    }
    let removed = if !conditions.is_empty() || directory.mode & 0o1000 != 0 {
        files.remove(directory.inode, &key.name, &entry).await
    } else {
        // A file that is being written must not make an unconditional DELETE fail.
        files.unlink(directory.inode, key.name.clone()).await
    };
    match removed {
        // A directory has taken the name, so the object is gone.
        Err(ClientError::Fs(FsError::IsDirectory)) => {}
        removed => removed?,
    }
    prune_for(files, &trail.directories, &key.parents, entry.uid).await;
    Ok(())
}

/// Deletes the object `name/`. If other objects still need the directory, it goes with the last of them.
#[boxed]
async fn delete_directory(files: &Files, trail: &Trail, key: &Key, entry: &Attributes) -> Result<()> {
    let (parent, (directory, label)) = (trail.deepest(), files.label(entry.inode).await?.ok_or_else(contended)?);
    if files.is_empty(directory.inode).await? {
        let candidate = Candidate { directory: &directory, parent, is_top: key.parents.is_empty() };
        if let Some(setting) = candidate.setting(files).await? {
            return Err(protected(setting));
        }
        // The data version of a directory changes with its entries, but the object that it stands for does not.
        match files.remove_if(parent.inode, key.name.clone(), Condition::Labeled(label.clone())).await {
            Err(ClientError::Fs(FsError::NotEmpty)) => {}
            Err(ClientError::Fs(FsError::NotPermitted)) if !has_flags(files, [parent, &directory]).await? => {
                return Err(protected("settings of its own"));
            }
            removed => {
                removed?;
                prune_for(files, &trail.directories, &key.parents, directory.uid).await;
                return Ok(());
            }
        }
    }
    for (xattr, _) in Metadata::default().named() {
        if files.xattr(&directory, xattr).await?.is_some() {
            files.set_xattr(directory.inode, xattr, Bytes::new()).await?;
        }
    }
    let publication = files.publication(parent.inode, &key.name, Content::Directory, Condition::Labeled(label));
    let directory = files.publish(Publication { label: DELETED, ..publication }).await?;
    // The last entry may have been removed in the meantime.
    let names: Vec<Name> = key.names().cloned().collect();
    prune(files, &[&trail.directories[..], &[directory]].concat(), &names).await;
    Ok(())
}

/// Refuses to remove a bucket that has a quota or snapshots. A key could otherwise shed them by creating it again.
#[boxed]
pub(crate) async fn require_unprotected(bucket: &OpenBucket) -> Result<()> {
    let (files, inode) = (&bucket.files, bucket.root.inode);
    if if_present(files.usage(inode).await)?.is_some_and(|usage| usage.quota.is_set()) {
        return Err(protected("a quota"));
    }
    if if_present(files.own_snapshots(inode).await)?.is_some_and(|snapshots| !snapshots.is_empty()) {
        return Err(protected("snapshots"));
    }
    Ok(())
}

/// Removes the directories of a bucket that holds nothing else, because some clients never delete their keys. Removes
/// none if one of them was uploaded, or if there are more than [`PAGE_ENTRIES`].
#[boxed]
pub(crate) async fn remove_bare_directories(bucket: &OpenBucket) -> Result<()> {
    let (files, mut unread, mut found) = (&bucket.files, vec![bucket.root], Vec::new());
    while let Some(parent) = unread.pop() {
        let is_top = parent.inode == bucket.root.inode;
        if !permits(files, &parent, READ | SEARCH).await? {
            return Ok(());
        }
        let (entries, is_last) = files.scan(parent.inode, Bytes::new(), PAGE_ENTRIES + 1).await?;
        for entry in entries {
            if is_top && entry.name.as_bytes() == UPLOADS_DIRECTORY.as_bytes() {
                continue;
            }
            let is_bare = entry.attributes.kind == NodeKind::Directory && entry.label != EXPLICIT;
            if !is_bare || !is_last || found.len() == PAGE_ENTRIES {
                return Ok(());
            }
            unread.push(entry.attributes);
            found.push((parent, entry, is_top));
        }
    }
    for (parent, entry, is_top) in &found {
        require_removal(files, parent, &entry.attributes).await?;
        let candidate = Candidate { directory: &entry.attributes, parent, is_top: *is_top };
        if candidate.setting(files).await?.is_some() {
            return Ok(());
        }
    }
    for (parent, entry, _) in found.into_iter().rev() {
        match files.remove_if(parent.inode, entry.name, Condition::Labeled(entry.label)).await {
            Err(ClientError::Fs(FsError::NotEmpty | FsError::Stale)) => break,
            Err(ClientError::Fs(FsError::NotPermitted)) if !has_flags(files, [&parent, &entry.attributes]).await? => {
                break;
            }
            Err(ClientError::Fs(FsError::NotFound)) => {}
            removed => removed?,
        }
    }
    Ok(())
}

/// Tells a refusal because of `chattr` from one because of a setting. The cluster reports both in the same way.
async fn has_flags(files: &Files, [parent, directory]: [&Attributes; 2]) -> Result<bool> {
    Ok(files.flags(None, parent.inode).await?.any() || files.flags(None, directory.inode).await?.any())
}

fn protected(setting: &str) -> Failure {
    let message = format!("The directory has {setting}, so S3 does not remove it. Use `rmdir` on a mount.");
    custom("DirectoryProtected", StatusCode::CONFLICT, message).into()
}

/// Removes the empty transient directories at the end of a trail. A directory that stays is listed as an object.
pub(crate) async fn prune(files: &Files, directories: &[Attributes], names: &[Name]) {
    prune_for(files, directories, names, files.user.uid).await;
}

/// Works like [`prune`] after the removal of an entry with this owner.
async fn prune_for(files: &Files, directories: &[Attributes], names: &[Name], mut owner: u32) {
    for depth in (0..names.len().min(directories.len().saturating_sub(1))).rev() {
        let (name, parent, directory) = (&names[depth], &directories[depth], &directories[depth + 1]);
        match prune_one(files, name, &Candidate { directory, parent, is_top: depth == 0 }, owner).await {
            Ok(true) => owner = directory.uid,
            Ok(false) => return,
            Err(error) => return tracing::debug!(%error, ?name, "a transient directory was not removed"),
        }
    }
}

#[boxed]
async fn prune_one(files: &Files, name: &Name, candidate: &Candidate<'_>, owner: u32) -> Result<bool> {
    let Some((directory, label)) = files.label(candidate.directory.inode).await? else { return Ok(false) };
    // A query is cheaper than a removal that fails.
    if !is_transient(&label) || !files.is_empty(directory.inode).await? {
        return Ok(false);
    }
    let candidate = Candidate { directory: &directory, parent: candidate.parent, is_top: candidate.is_top };
    require_removal(files, candidate.parent, &directory).await?;
    if (label == IMPLICIT && !candidate.is_as_made(files, owner).await?) || candidate.setting(files).await?.is_some() {
        return Ok(false);
    }
    files.remove_if(candidate.parent.inode, name.clone(), Condition::Labeled(label)).await?;
    Ok(true)
}
