//! Keeps a copy from being more readable than its sources. The gateway finds out who may read them, and the cluster
//! takes the permissions of all other users away when it publishes the copy.

use bytes::Bytes;
use cairn_client::cluster::ClientError;
use cairn_proto::permissions::Permissions;
use cairn_proto::posix_acl::{AclEntry, AclKind, PosixAcl};
use cairn_proto::protocol::metadata::Attributes;
use cairn_proto::protocol::publication::{Content, Publication};
use s3s::S3Error;
use serde::{Deserialize, Serialize};

use super::bucket::{OpenBucket, Trail};
use super::files::Files;
use super::key::Key;
use crate::failure::{Result, contended, refuse};

/// The attribute in which a copied part keeps its sources until its upload is completed.
const SOURCES_XATTR: &str = "user.s3.sources";
/// The bits with which a mode lets the group and all others read.
const READ_BY_ALL: u32 = 0o044;

/// The permissions that keep users away from the data of a new object. Those that admit everybody are left out.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Sources {
    objects: Vec<Permissions>,
    /// The directories above the objects, in the form that [`passage`] returns.
    directories: Vec<Permissions>,
}

/// The sources of data that a client has sent.
pub(crate) static UPLOADED: Sources = Sources { objects: Vec::new(), directories: Vec::new() };

impl Sources {
    /// Describes one object. The bucket's own directory does not count: every new bucket is private, and users share
    /// an object by copying it into another bucket.
    pub(crate) async fn of(bucket: &OpenBucket, key: &Key, object: &Attributes) -> Result<Self> {
        let (files, trail, mut sources) = (&bucket.files, bucket.follow(&key.parents).await?, Self::default());
        trail.end_of(&key.parents).ok_or_else(contended)?;
        add(&mut sources.objects, [permissions(files, object).await?]);
        for directory in &trail.directories {
            if files.origin(directory.inode).map_or(directory.inode, |(_, live)| live) != bucket.root.inode {
                add(&mut sources.directories, [passage(files, directory).await?]);
            }
        }
        Ok(sources)
    }

    /// Returns the attributes with which a part remembers its sources.
    pub(crate) fn xattrs(&self) -> Vec<(Bytes, Bytes)> {
        if self.objects.is_empty() && self.directories.is_empty() {
            return Vec::new();
        }
        vec![(SOURCES_XATTR.into(), serde_json::to_vec(self).expect("permissions have only numbers").into())]
    }

    pub(crate) async fn of_part(files: &Files, part: &Attributes) -> Result<Self> {
        let Some(stored) = files.xattr(part, SOURCES_XATTR).await? else { return Ok(Self::default()) };
        match serde_json::from_slice(&stored) {
            Ok(sources) => Ok(sources),
            Err(_) => refuse!(InvalidPart, "The attribute {SOURCES_XATTR} of a part was changed. Copy the part again."),
        }
    }

    pub(crate) fn extend(&mut self, other: Self) {
        add(&mut self.objects, other.objects);
        add(&mut self.directories, other.directories);
    }

    /// Publishes an object at the end of a trail.
    pub(super) async fn publish(&self, files: &Files, trail: &Trail, mut new: Publication) -> Result<Attributes> {
        if new.content == Content::Directory {
            new.mode = self.objects.iter().fold(new.mode, |mode, source| mode & (source.mode | 0o700));
            return Ok(files.publish(new).await?);
        }
        Ok(files.publish_file(new, files.user.groups.clone(), self.readers(files, trail).await?).await?)
    }

    /// Returns permissions that admit only users who can read all sources, or `None` if everybody can.
    async fn readers(&self, files: &Files, destination: &Trail) -> Result<Option<Permissions>> {
        let mut directories: Vec<&Permissions> = self.directories.iter().collect();
        // A directory that also guards the destination need not change the copy.
        for directory in &destination.directories {
            if directories.is_empty() {
                break;
            }
            let guard = passage(files, directory).await?;
            directories.retain(|source| **source != guard);
        }
        let mut all = self.objects.iter().chain(directories);
        let Some(mut readers) = all.next().cloned() else { return Ok(None) };
        for other in all {
            // The owner of one source may be unable to read another one. The user who copies can read them all.
            if readers.uid != other.uid {
                readers.uid = files.user.uid;
            }
            readers = readers.limited_by(other).map_err(ClientError::Fs)?;
        }
        Ok(Some(readers))
    }
}

fn add(known: &mut Vec<Permissions>, more: impl IntoIterator<Item = Permissions>) {
    for one in more {
        if (one.acl.is_some() || one.mode & READ_BY_ALL != READ_BY_ALL) && !known.contains(&one) {
            known.push(one);
        }
    }
}

async fn permissions(files: &Files, inode: &Attributes) -> Result<Permissions> {
    Ok(Permissions::of(inode, files.xattr(inode, AclKind::Access.xattr_name()).await?))
}

/// Returns permissions that let exactly those users read who may search a directory.
async fn passage(files: &Files, directory: &Attributes) -> Result<Permissions> {
    let swapped = |bits: u32| (bits & 0o111) << 2 | bits & 0o222 | (bits & 0o444) >> 2;
    let Permissions { uid, gid, mode, acl } = permissions(files, directory).await?;
    let acl = PosixAcl::from_xattr(&acl.unwrap_or_default()).map_err(S3Error::internal_error)?;
    let entry = |entry: &AclEntry| AclEntry { permissions: swapped(entry.permissions.into()) as u8, ..*entry };
    let acl = acl.map(|acl| PosixAcl::new(acl.entries().iter().map(entry).collect()));
    let acl = acl.transpose().map_err(S3Error::internal_error)?.map(|acl| acl.to_xattr());
    Ok(Permissions { uid, gid, mode: swapped(mode), acl })
}
