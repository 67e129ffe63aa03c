//! Deletes objects, and then the directories that have become empty. A directory with settings always stays.

use bytes::Bytes;
use cairn_client::cluster::ClientError;
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Attributes, NodeKind};
use cairn_proto::protocol::publication::{Condition, Content, Publication, ScannedEntry};
use cairn_runtime::boxed;
use futures::{StreamExt, TryStreamExt, stream};
use hyper::StatusCode;

use super::bucket::{OpenBucket, Trail};
use super::conditions::Conditions;
use super::files::Files;
use super::key::{Key, UPLOADS_DIRECTORY, is_snapshots, snapshots_are_read_only};
use super::label::{DELETED, is_transient};
use super::metadata::Metadata;
use super::object::{Object, is_always_object, retry_contended};
use super::permissions::{READ, SEARCH, permits, require_removal};
use super::protection::Candidate;
use super::upload_places::is_refusal;
use crate::failure::{Failure, Result, contended, custom, if_present};
use crate::limits::{CALLS_AT_ONCE, PAGE_ENTRIES};

type LabelFilter = fn(&[u8]) -> bool;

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
    prune_if(files, &trail.directories, &key.parents, is_unrequested).await;
    Ok(())
}

/// Deletes the object `name/`. If other objects still need the directory, it goes with the last of them.
#[boxed]
async fn delete_directory(files: &Files, trail: &Trail, key: &Key, entry: &Attributes) -> Result<()> {
    let (directory, label) = files.label(entry.inode).await?.ok_or_else(contended)?;
    let candidate = Candidate { directory, label, parent: *trail.deepest(), is_top: key.parents.is_empty() };
    if files.is_empty(directory.inode).await? {
        match remove_empty(files, &key.name, candidate.clone(), false).await {
            Ok(None) => {
                prune_if(files, &trail.directories, &key.parents, is_unrequested).await;
                return Ok(());
            }
            Ok(Some(setting)) => return Err(protected(setting)),
            Err(Failure::Client(ClientError::Fs(FsError::NotEmpty))) => {}
            Err(failure) => return Err(failure),
        }
    }
    for (xattr, _) in Metadata::default().named() {
        if files.xattr(&directory, xattr).await?.is_some() {
            files.set_xattr(directory.inode, xattr, Bytes::new()).await?;
        }
    }
    let directory = label_as_deleted(files, &key.name, &candidate).await?;
    // The last entry may have been removed in the meantime.
    let names: Vec<Name> = key.names().cloned().collect();
    prune_if(files, &[&trail.directories[..], &[directory]].concat(), &names, is_unrequested).await;
    Ok(())
}

/// Returns whether a directory with this label was made by a mount or for its entries, and not uploaded as an object.
fn is_unrequested(label: &[u8]) -> bool {
    label.is_empty() || is_transient(label)
}

async fn label_as_deleted(files: &Files, name: &Name, candidate: &Candidate) -> Result<Attributes> {
    let condition = Condition::Labeled(candidate.label.clone());
    let publication = files.publication(candidate.parent.inode, name, Content::Directory, condition);
    match files.publish(Publication { label: DELETED, ..publication }).await {
        // A file has taken the name.
        Err(ClientError::Fs(FsError::NotDirectory)) => Err(contended().into()),
        labeled => Ok(labeled?),
    }
}

/// Removes an empty directory, or names the setting because of which it stays.
#[boxed]
async fn remove_empty(
    files: &Files,
    name: &Name,
    mut candidate: Candidate,
    must_be_plain: bool,
) -> Result<Option<&'static str>> {
    loop {
        require_removal(files, &candidate.parent, &candidate.directory).await?;
        if must_be_plain && !candidate.is_plain(files).await? {
            return Ok(Some("an owner or attributes of its own"));
        }
        if let Some(setting) = candidate.setting(files).await? {
            return Ok(Some(setting));
        }
        if !candidate.label.is_empty() {
            break;
        }
        // Any change ends this label, so the removal fails unless the directory is still as the next round finds it.
        match label_as_deleted(files, name, &candidate).await {
            Ok(directory) => candidate = Candidate { directory, label: DELETED, ..candidate },
            // A full cluster or the gateway's grant may allow only the removal.
            Err(Failure::Client(ClientError::NoSpace { .. } | ClientError::Fs(FsError::NoSpace))) => break,
            Err(failure) if is_refusal(&failure) => break,
            Err(failure) => return Err(failure),
        }
    }
    // The data version of a directory changes with its entries, but the object that it stands for does not.
    let Candidate { directory, label, parent, .. } = candidate;
    match files.remove_if(parent.inode, name.clone(), Condition::Labeled(label)).await {
        Err(ClientError::Fs(FsError::NotPermitted)) if !has_flags(files, [&parent, &directory]).await? => {
            Ok(Some("settings of its own"))
        }
        removed => Ok(removed.map(|()| None)?),
    }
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

/// Removes the directories of a bucket that holds nothing else, because some clients never delete their keys.
#[boxed]
pub(crate) async fn remove_bare_directories(bucket: &OpenBucket) -> Result<()> {
    let Some(bare) = BareTree::below(bucket, bucket.root, Vec::new()).await? else { return Ok(()) };
    match bare.remove(&bucket.files, false).await {
        Err(Failure::Client(ClientError::Fs(FsError::Stale))) => Ok(()),
        removed => removed.map(drop),
    }
}

/// Up to [`PAGE_ENTRIES`] directories that hold nothing else, have no setting, and were not uploaded. They are grouped
/// by depth, so that those of one level can be removed concurrently.
pub(super) struct BareTree(Vec<Vec<(Name, Candidate)>>);

impl BareTree {
    /// Returns a directory with those below it, if they are bare and may go without a request for their keys.
    pub(super) async fn at(
        bucket: &OpenBucket,
        parent: &Attributes,
        name: &Name,
        entry: &Attributes,
    ) -> Result<Option<Self>> {
        let (directory, label) = bucket.files.label(entry.inode).await?.ok_or_else(contended)?;
        if !is_unrequested(&label) {
            return Ok(None);
        }
        let top = Candidate { directory, label, parent: *parent, is_top: parent.inode == bucket.root.inode };
        let Some(bare) = Self::below(bucket, directory, vec![vec![(name.clone(), top)]]).await? else {
            return Ok(None);
        };
        for level in &bare.0 {
            for (_, candidate) in level {
                if !candidate.is_plain(&bucket.files).await? {
                    return Ok(None);
                }
            }
        }
        Ok(Some(bare))
    }

    #[boxed]
    async fn below(
        bucket: &OpenBucket,
        top: Attributes,
        mut levels: Vec<Vec<(Name, Candidate)>>,
    ) -> Result<Option<Self>> {
        let (files, mut unread, mut count) = (&bucket.files, vec![top], levels.len());
        while !unread.is_empty() {
            let mut level = Vec::new();
            for parent in unread {
                let is_top = parent.inode == bucket.root.inode;
                if !permits(files, &parent, READ | SEARCH).await? {
                    return Ok(None);
                }
                let (entries, is_last) = files.scan(parent.inode, Bytes::new(), PAGE_ENTRIES + 1).await?;
                for ScannedEntry { name, attributes: directory, label } in entries {
                    if is_top && name.as_bytes() == UPLOADS_DIRECTORY.as_bytes() {
                        continue;
                    }
                    let is_bare = directory.kind == NodeKind::Directory && is_unrequested(&label);
                    if !is_bare || !is_last || count == PAGE_ENTRIES {
                        return Ok(None);
                    }
                    count += 1;
                    level.push((name, Candidate { directory, label, parent, is_top }));
                }
            }
            unread = level.iter().map(|(_, candidate)| candidate.directory).collect();
            levels.push(level);
        }
        let check = |(_, candidate): (Name, Candidate)| async move {
            require_removal(files, &candidate.parent, &candidate.directory).await?;
            candidate.setting(files).await
        };
        let settings: Vec<_> = stream::iter(levels.concat()).map(check).buffered(CALLS_AT_ONCE).try_collect().await?;
        Ok(settings.iter().all(Option::is_none).then_some(Self(levels)))
    }

    /// Returns `false` if a directory has got an entry, or has a setting that only the cluster sees.
    #[boxed]
    pub(super) async fn remove(self, files: &Files, must_be_plain: bool) -> Result<bool> {
        let remove = |(name, candidate): (Name, Candidate)| async move {
            match remove_empty(files, &name, candidate, must_be_plain).await {
                Err(Failure::Client(ClientError::Fs(FsError::NotFound))) => Ok(true),
                Err(Failure::Client(ClientError::Fs(FsError::NotEmpty))) => Ok(false),
                removed => removed.map(|setting| setting.is_none()),
            }
        };
        for level in self.0.into_iter().rev() {
            let removed: Vec<bool> = stream::iter(level).map(remove).buffered(CALLS_AT_ONCE).try_collect().await?;
            if removed.contains(&false) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Tells a refusal because of `chattr` from one because of a setting. The cluster reports both in the same way.
async fn has_flags(files: &Files, [parent, directory]: [&Attributes; 2]) -> Result<bool> {
    Ok(files.flags(None, parent.inode).await?.any() || files.flags(None, directory.inode).await?.any())
}

fn protected(setting: &str) -> Failure {
    let message = format!("The directory has {setting}, so S3 does not remove it. Use `rmdir` on a mount.");
    custom("DirectoryProtected", StatusCode::CONFLICT, message).into()
}

/// Removes the empty directories at the end of a trail that uploads have made for their objects.
pub(crate) async fn prune(files: &Files, directories: &[Attributes], names: &[Name]) {
    prune_if(files, directories, names, is_transient).await;
}

/// Removes the empty directories at the end of a trail that have certain labels. One that stays is listed as an object.
#[boxed]
async fn prune_if(files: &Files, directories: &[Attributes], names: &[Name], may_go: LabelFilter) {
    for depth in (0..names.len().min(directories.len().saturating_sub(1))).rev() {
        let (name, parent) = (&names[depth], directories[depth]);
        let removal = async {
            let Some((directory, label)) = files.label(directories[depth + 1].inode).await? else { return Ok(false) };
            // A query is cheaper than a removal that fails.
            if !may_go(&label) || is_always_object(files, &label) || !files.is_empty(directory.inode).await? {
                return Ok(false);
            }
            let must_be_plain = label != DELETED;
            let candidate = Candidate { directory, label, parent, is_top: depth == 0 };
            Result::<_>::Ok(remove_empty(files, name, candidate, must_be_plain).await?.is_none())
        };
        match removal.await {
            Ok(true) => {}
            Ok(false) => return,
            Err(error) => return tracing::debug!(%error, ?name, "an emptied directory was not removed"),
        }
    }
}
