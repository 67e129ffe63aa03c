//! Keeps multipart uploads in the file system, so that any gateway can continue them. An upload is a directory in a
//! [`Place`]. Its name is the upload's ID, its label is the key, and its files are the parts.

use std::future::ready;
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
use super::files::{Files, PRIVATE_MODE};
use super::key::{Key, name};
use super::metadata::Metadata;
use super::object::Object;
use super::permissions::owns;
use super::publish::DIRECTORIES_HAVE_NO_DATA;
use super::sources::Sources;
use super::staging::Staged;
use super::upload_places::{Place, depth_for_quotas, is_refusal};
use crate::checksum::{Algorithm, Scheme};
use crate::failure::{Result, contended, if_present, refuse};
use crate::limits::{ATTEMPTS, CALLS_AT_ONCE, PAGE_ENTRIES, PARTS};

/// A multipart upload. Its ID consists of the time of its start, a random number and the checksum scheme, as in
/// `01a4f0c2d9e8-<16 hexadecimal digits>-CRC32-COMPOSITE`. IDs therefore sort by age. The depth of the place
/// follows as a last field, unless it is zero.
pub(crate) struct Upload {
    pub(crate) id: String,
    pub(crate) key: String,
    pub(crate) scheme: Option<Scheme>,
    pub(crate) directory: Attributes,
    place: Place,
}

pub(crate) fn no_such_upload() -> S3Error {
    s3_error!(NoSuchUpload, "The upload does not exist. It was completed or aborted, or it has expired. Start again.")
}

/// Returns the checksum scheme and the depth of the place that an ID states, or `None` if it is no ID.
fn parse_id(id: &str) -> Option<(Option<Scheme>, usize)> {
    let scheme = |algorithm: &str, kind: &str| Scheme::new(Algorithm::named(algorithm).ok()?, Some(kind)).ok();
    Some(match id.split('-').collect::<Vec<_>>()[..] {
        [_, _] => (None, 0),
        [_, _, depth] => (None, depth.parse().ok()?),
        [_, _, algorithm, kind] => (Some(scheme(algorithm, kind)?), 0),
        [_, _, algorithm, kind, depth] => (Some(scheme(algorithm, kind)?), depth.parse().ok()?),
        _ => return None,
    })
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

/// Removes the empty places of a bucket.
pub(crate) async fn tidy(bucket: &OpenBucket) -> Result<()> {
    for place in Place::all(bucket).await? {
        place.tidy(&bucket.files).await?;
    }
    Ok(())
}

/// Returns all uploads of a bucket, in no particular order.
pub(crate) async fn all(bucket: &OpenBucket) -> Result<stream::BoxStream<'static, Result<Upload>>> {
    let is_own = |upload: &Upload| ready(parse_id(&upload.id).is_some_and(|(_, depth)| depth == upload.place.depth));
    Ok(all_below(bucket).await?.try_filter(is_own).boxed())
}

/// Returns all uploads that lie in a bucket. They include those of nested buckets, and those that a mount has moved.
pub(crate) async fn all_below(bucket: &OpenBucket) -> Result<stream::BoxStream<'static, Result<Upload>>> {
    let files = bucket.files.clone();
    let of_place = move |place: Place| {
        entries(&files, place.inode, Bytes::new()).filter_map(move |entry| {
            ready(match entry {
                Ok(entry) => Upload::decode(place, entry.name.as_bytes(), entry.attributes, &entry.label).map(Ok),
                // Any user of a mount can make a directory of this name, and close it to the gateway.
                Err(failure) if place.depth > 0 && is_refusal(&failure) => None,
                Err(failure) => Some(Err(failure)),
            })
        })
    };
    Ok(stream::iter(Place::all(bucket).await?).flat_map(of_place).boxed())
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
        let (mut bucket, parents) = (bucket.clone(), Key::parse(key)?.parents);
        for _ in 0..ATTEMPTS {
            let trail = bucket.follow(&parents).await?;
            for depth in depth_for_quotas(&bucket, &trail).await?..trail.directories.len() {
                let id = if depth == 0 { id.clone() } else { format!("{id}-{depth}") };
                let is_last = depth + 1 == trail.directories.len();
                match Self::create_in(&bucket.files, (&trail.directories[depth], depth), &id, key, metadata).await {
                    Ok(true) => return Ok(id),
                    Ok(false) => break,
                    Err(failure) if is_refusal(&failure) && !is_last => {}
                    Err(failure) => return Err(failure),
                }
            }
            bucket.refresh().await?;
        }
        Err(contended().into())
    }

    /// Returns `false` if another client has removed the place or its holder.
    async fn create_in(
        files: &Files,
        (holder, depth): (&Attributes, usize),
        id: &str,
        key: &str,
        metadata: &Metadata,
    ) -> Result<bool> {
        let Some(place) = Place::make(files, holder, depth).await? else { return Ok(false) };
        let publication = files.publication(place.inode, &name(id)?, Content::Directory, Condition::Absent);
        let (label, xattrs) = (Bytes::copy_from_slice(key.as_bytes()), metadata.xattrs());
        Ok(if_present(files.publish(Publication { mode: 0o700, label, xattrs, ..publication }).await)?.is_some())
    }

    fn decode(place: Place, id: &[u8], directory: Attributes, label: &[u8]) -> Option<Self> {
        let (id, key) = (str::from_utf8(id).ok()?, str::from_utf8(label).ok()?);
        let (scheme, _) = parse_id(id)?;
        let is_upload = directory.kind == NodeKind::Directory && !key.is_empty();
        is_upload.then(|| Self { id: id.to_owned(), key: key.to_owned(), scheme, directory, place })
    }

    /// Returns an upload of the user.
    pub(crate) async fn open(bucket: &OpenBucket, key: &str, id: &str) -> Result<Self> {
        let upload = Self::find(bucket, key, id).await?;
        upload.require(owns(&bucket.files.user, &upload.directory))?;
        Ok(upload)
    }

    /// Fails with `AccessDenied` unless the user is allowed to use the upload.
    pub(crate) fn require(&self, is_allowed: bool) -> Result<()> {
        if !is_allowed {
            refuse!(AccessDenied, "User {} has started this upload. Use a key of that user.", self.directory.uid);
        }
        Ok(())
    }

    /// Returns an upload of any user.
    pub(crate) async fn find(bucket: &OpenBucket, key: &str, id: &str) -> Result<Self> {
        let (_, depth) = parse_id(id).ok_or_else(no_such_upload)?;
        let upload = match Self::find_on_path(bucket, key, id, depth).await {
            Ok(Some(upload)) => Some(upload),
            // A mount may have renamed a directory on the path, or closed it to this user.
            _ if depth > 0 => all(bucket).await?.try_filter(|upload| ready(upload.id == id)).try_next().await?,
            result => result?,
        };
        Ok(upload.filter(|upload| upload.key == key).ok_or_else(no_such_upload)?)
    }

    async fn find_on_path(bucket: &OpenBucket, key: &str, id: &str, depth: usize) -> Result<Option<Self>> {
        let (files, Ok(name), Ok(key)) = (&bucket.files, name(id), Key::parse(key)) else { return Ok(None) };
        let Some(path) = key.parents.get(..depth) else { return Ok(None) };
        let Some(holder) = bucket.follow(path).await?.end_of(path).copied() else { return Ok(None) };
        let Some(place) = Place::find(files, holder.inode, depth).await? else { return Ok(None) };
        let Some(entry) = files.lookup(place.inode, &name).await? else { return Ok(None) };
        let Some((directory, label)) = files.label(entry.inode).await? else { return Ok(None) };
        Ok(Self::decode(place, id.as_bytes(), directory, &label))
    }

    /// Returns whether the user of a bucket has started the upload, or owns the bucket.
    pub(crate) fn may_be_aborted_in(&self, bucket: &OpenBucket) -> bool {
        owns(&bucket.files.user, &bucket.root) || owns(&bucket.files.user, &self.directory)
    }

    /// As in Amazon S3, an upload can begin under the key of a directory. It cannot get any data.
    pub(crate) fn require_file_key(&self) -> Result<()> {
        if self.key.ends_with('/') {
            refuse!(InvalidArgument, "{DIRECTORIES_HAVE_NO_DATA}");
        }
        Ok(())
    }

    pub(crate) async fn create_file(&self, files: &Files) -> Result<OpenFile> {
        self.require_file_key()?;
        Ok(if_present(files.create_file(self.directory.inode).await)?.ok_or_else(no_such_upload)?)
    }

    /// Adds a part, or replaces the part with the same number.
    pub(crate) async fn add_part(
        &self,
        files: &Files,
        name: &Name,
        data: &Staged,
        label: Bytes,
        sources: &Sources,
    ) -> Result<Object> {
        self.require_file_key()?;
        let publication = files.publication(self.directory.inode, name, data.content(), Condition::Any);
        let publication =
            Publication { mode: PRIVATE_MODE, label: label.clone(), xattrs: sources.xattrs(), ..publication };
        let published = if_present(files.publish(publication).await)?;
        Ok(Object::new(published.ok_or_else(no_such_upload)?, &label))
    }

    /// Returns the parts whose numbers are greater than `after`, in ascending order.
    pub(crate) fn parts(&self, files: &Files, after: u32) -> stream::BoxStream<'static, Result<(i32, Object)>> {
        let part = |entry: ScannedEntry| {
            let number = str::from_utf8(entry.name.as_bytes()).ok().and_then(|name| name.parse().ok());
            let number = number.filter(|number| part_name(*number).is_ok_and(|name| name == entry.name));
            let number = number.filter(|_| entry.attributes.kind == NodeKind::File);
            ready(Ok(number.map(|number| (number, Object::new(entry.attributes, &entry.label)))))
        };
        let from = format!("{:05}", after.min(PARTS) + 1);
        entries(files, self.directory.inode, from.into()).try_filter_map(part).boxed()
    }

    /// Removes the upload, and then its place if that has become empty.
    pub(crate) async fn end(&self, files: &Files) -> Result<()> {
        self.remove(files).await?;
        self.place.tidy(files).await
    }

    /// Removes all parts, and leaves the upload open.
    pub(crate) async fn remove_parts(&self, files: &Files) -> Result<()> {
        let directory = self.directory.inode;
        let unlink =
            |entry: ScannedEntry| async move { Ok(if_present(files.unlink(directory, entry.name).await).map(drop)?) };
        entries(files, directory, Bytes::new()).try_for_each_concurrent(CALLS_AT_ONCE, unlink).await
    }

    /// Removes the upload with its parts.
    pub(crate) async fn remove(&self, files: &Files) -> Result<()> {
        for _ in 0..ATTEMPTS {
            self.remove_parts(files).await?;
            match files.remove_directory(self.place.inode, name(&self.id)?).await {
                // Another part has arrived.
                Err(ClientError::Fs(FsError::NotEmpty)) => {}
                removed => return Ok(if_present(removed).map(drop)?),
            }
        }
        Err(contended().into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_states_its_scheme_and_its_depth() {
        let parsed = |id| parse_id(id).map(|(scheme, depth)| (scheme.is_some(), depth));
        assert_eq!([parsed("a-b"), parsed("a-b-3")], [Some((false, 0)), Some((false, 3))]);
        assert_eq!(
            [parsed("a-b-CRC32-COMPOSITE"), parsed("a-b-CRC32-COMPOSITE-3")],
            [Some((true, 0)), Some((true, 3))]
        );
        assert_eq!(["", "..", "a-b-c", "a-b-c-d", "a-b-CRC32-COMPOSITE-3-4"].map(parsed), [None; 5]);
    }
}
