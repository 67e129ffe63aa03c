//! Keeps multipart uploads in the file system, so that any gateway can continue them. An upload is a directory in the
//! bucket's [`UPLOADS_DIRECTORY`]. Its name is the upload's ID, its label is the key, and its files are the parts.

use std::time::SystemTime;

use bytes::Bytes;
use cairn_client::api::OpenFile;
use cairn_client::cluster::ClientError;
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Attributes, NodeKind};
use cairn_proto::protocol::publication::{Condition, Content, Publication, ScannedEntry};
use futures::{Stream, StreamExt, TryStreamExt, stream};
use s3s::{S3Error, s3_error};

use super::bucket::OpenBucket;
use super::files::Files;
use super::key::{UPLOADS_DIRECTORY, name};
use super::metadata::Metadata;
use super::object::Object;
use super::permissions::owns;
use super::staging::Staged;
use crate::checksum::{Algorithm, Scheme};
use crate::failure::{Result, contended, if_present, refuse};
use crate::limits::{ATTEMPTS, CALLS_AT_ONCE, PAGE_ENTRIES, PARTS};

/// A multipart upload. Its ID consists of the time of its start, a random number and the checksum scheme, as in
/// `01a4f0c2d9e8-<16 hexadecimal digits>-CRC32-COMPOSITE`. IDs therefore sort by age.
pub(crate) struct Upload {
    pub(crate) id: String,
    pub(crate) key: String,
    pub(crate) scheme: Option<Scheme>,
    pub(crate) directory: Attributes,
    /// The bucket's directory of uploads.
    parent: InodeId,
}

pub(crate) fn no_such_upload() -> S3Error {
    s3_error!(NoSuchUpload, "The upload does not exist. It was completed or aborted, or it has expired. Start again.")
}

pub(crate) fn part_name(number: i32) -> Result<Name> {
    if !(1..=PARTS as i32).contains(&number) {
        refuse!(InvalidArgument, "The part number is {number}. Use 1 to {PARTS}.");
    }
    name(&format!("{number:05}"))
}

/// Returns the entries of a directory from a name on, one page at a time. A removed directory has no entries.
fn entries(files: &Files, directory: InodeId, from: Bytes) -> impl Stream<Item = Result<ScannedEntry>> + Send + use<> {
    let pages = stream::try_unfold((files.clone(), Some(from)), move |(files, from)| async move {
        let Some(from) = from else { return Result::<_>::Ok(None) };
        let (page, end) = if_present(files.scan(directory, from, PAGE_ENTRIES).await)?.unwrap_or((Vec::new(), true));
        let next = page.last().filter(|_| !end).map(|last| [last.name.as_bytes(), b"\0"].concat().into());
        Ok(Some((stream::iter(page).map(Ok), (files, next))))
    });
    pages.try_flatten()
}

async fn uploads_directory(bucket: &OpenBucket) -> Result<Option<InodeId>> {
    let found = bucket.files.lookup(bucket.root.inode, &name(UPLOADS_DIRECTORY)?).await?;
    Ok(found.filter(|found| found.kind == NodeKind::Directory).map(|found| found.inode))
}

/// Returns the directory of uploads, and makes it if necessary. It belongs to the owner of the bucket if the gateway's
/// grant allows that, because the first user who uploads should not control the uploads of others.
async fn make_uploads_directory(bucket: &OpenBucket) -> Result<Option<InodeId>> {
    if let Some(directory) = uploads_directory(bucket).await? {
        return Ok(Some(directory));
    }
    let (files, root) = (&bucket.files, &bucket.root);
    let own = files.publication(root.inode, &name(UPLOADS_DIRECTORY)?, Content::Directory, Condition::Absent);
    let made = match files.publish(Publication { uid: root.uid, gid: root.gid, ..own.clone() }).await {
        Err(ClientError::Refused { .. } | ClientError::Fs(FsError::NotPermitted | FsError::AccessDenied)) => {
            files.publish(own).await
        }
        made => made,
    };
    match made {
        Err(ClientError::Fs(FsError::Exists)) => uploads_directory(bucket).await,
        made => Ok(if_present(made)?.map(|directory| directory.inode)),
    }
}

/// Removes the directory of uploads if it is empty, so that mounts see it only while it is in use.
pub(crate) async fn tidy(bucket: &OpenBucket) -> Result<()> {
    if let Some(directory) = uploads_directory(bucket).await?
        && bucket.files.is_empty(directory).await?
    {
        match bucket.files.remove_directory(bucket.root.inode, name(UPLOADS_DIRECTORY)?).await {
            Err(ClientError::Fs(FsError::NotEmpty | FsError::NotFound | FsError::Stale)) => {}
            removed => removed?,
        }
    }
    Ok(())
}

/// Returns all uploads of a bucket, in the order of their IDs.
pub(crate) async fn all(bucket: &OpenBucket) -> Result<stream::BoxStream<'static, Result<Upload>>> {
    let Some(parent) = uploads_directory(bucket).await? else { return Ok(stream::empty().boxed()) };
    let decode = move |entry: ScannedEntry| {
        std::future::ready(Ok(Upload::decode(parent, entry.name.as_bytes(), entry.attributes, &entry.label)))
    };
    Ok(entries(&bucket.files, parent, Bytes::new()).try_filter_map(decode).boxed())
}

impl Upload {
    pub(crate) async fn create(
        bucket: &OpenBucket,
        key: &str,
        scheme: Option<Scheme>,
        metadata: &Metadata,
    ) -> Result<String> {
        let milliseconds = Timestamp::from_system(SystemTime::now()).as_nanos() / 1_000_000;
        let mut id = format!("{milliseconds:012x}-{:016x}", rand::random::<u64>());
        if let Some(scheme) = scheme {
            id = format!("{id}-{}-{}", scheme.algorithm.name(), scheme.kind().as_str());
        }
        let mut bucket = bucket.clone();
        for _ in 0..ATTEMPTS {
            if let Some(parent) = make_uploads_directory(&bucket).await? {
                let publication = bucket.files.publication(parent, &name(&id)?, Content::Directory, Condition::Absent);
                let (label, xattrs) = (Bytes::copy_from_slice(key.as_bytes()), metadata.xattrs());
                let publication = Publication { mode: 0o700, label, xattrs, ..publication };
                if if_present(bucket.files.publish(publication).await)?.is_some() {
                    return Ok(id);
                }
            }
            bucket.refresh().await?;
        }
        Err(contended().into())
    }

    fn decode(parent: InodeId, id: &[u8], directory: Attributes, label: &[u8]) -> Option<Self> {
        let (id, key) = (str::from_utf8(id).ok()?, str::from_utf8(label).ok()?);
        let scheme = match id.split('-').collect::<Vec<_>>()[..] {
            [_, _] => None,
            [_, _, algorithm, kind] => Some(Scheme::new(Algorithm::named(algorithm).ok()?, Some(kind)).ok()?),
            _ => return None,
        };
        let is_upload = directory.kind == NodeKind::Directory && !key.is_empty();
        is_upload.then(|| Self { id: id.to_owned(), key: key.to_owned(), scheme, directory, parent })
    }

    /// Returns an upload of the user.
    pub(crate) async fn open(bucket: &OpenBucket, key: &str, id: &str) -> Result<Self> {
        let upload = Self::find(bucket, key, id).await?;
        if !owns(&bucket.files.user, &upload.directory) {
            refuse!(AccessDenied, "User {} has started this upload. Use a key of that user.", upload.directory.uid);
        }
        Ok(upload)
    }

    /// Returns an upload of any user.
    pub(crate) async fn find(bucket: &OpenBucket, key: &str, id: &str) -> Result<Self> {
        let name = name(id).map_err(|_| no_such_upload())?;
        let parent = uploads_directory(bucket).await?.ok_or_else(no_such_upload)?;
        let entry = bucket.files.lookup(parent, &name).await?.ok_or_else(no_such_upload)?;
        let (directory, label) = bucket.files.label(entry.inode).await?.ok_or_else(no_such_upload)?;
        let upload = Self::decode(parent, id.as_bytes(), directory, &label);
        Ok(upload.filter(|upload| upload.key == key).ok_or_else(no_such_upload)?)
    }

    pub(crate) async fn create_file(&self, files: &Files) -> Result<OpenFile> {
        Ok(if_present(files.create_file(self.directory.inode).await)?.ok_or_else(no_such_upload)?)
    }

    /// Adds a part, or replaces the part with the same number.
    pub(crate) async fn add_part(&self, files: &Files, name: &Name, data: &Staged, label: Bytes) -> Result<Object> {
        let publication = files.publication(self.directory.inode, name, data.content(), Condition::Any);
        let published = if_present(files.publish(Publication { label: label.clone(), ..publication }).await)?;
        Ok(Object::new(published.ok_or_else(no_such_upload)?, &label))
    }

    /// Returns the parts whose numbers are greater than `after`, in ascending order.
    pub(crate) fn parts(&self, files: &Files, after: u32) -> stream::BoxStream<'static, Result<(i32, Object)>> {
        let part = |entry: ScannedEntry| {
            let number = str::from_utf8(entry.name.as_bytes()).ok().and_then(|name| name.parse().ok());
            let number = number.filter(|number| part_name(*number).is_ok_and(|name| name == entry.name));
            let number = number.filter(|_| entry.attributes.kind == NodeKind::File);
            std::future::ready(Ok(number.map(|number| (number, Object::new(entry.attributes, &entry.label)))))
        };
        let from = format!("{:05}", after.min(PARTS) + 1);
        entries(files, self.directory.inode, from.into()).try_filter_map(part).boxed()
    }

    /// Removes the upload with its parts.
    pub(crate) async fn remove(&self, files: &Files) -> Result<()> {
        let directory = self.directory.inode;
        for _ in 0..ATTEMPTS {
            let unlink = |entry: ScannedEntry| async move {
                Ok(if_present(files.unlink(directory, entry.name).await).map(drop)?)
            };
            entries(files, directory, Bytes::new()).try_for_each_concurrent(CALLS_AT_ONCE, unlink).await?;
            match files.remove_directory(self.parent, name(&self.id)?).await {
                // Another part has arrived.
                Err(ClientError::Fs(FsError::NotEmpty)) => {}
                removed => return Ok(if_present(removed).map(drop)?),
            }
        }
        Err(contended().into())
    }
}
