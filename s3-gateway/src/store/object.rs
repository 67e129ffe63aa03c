//! Finds objects and reads them. A reader sees the data of one version, or fails.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use cairn_client::api::{OpenFile, OpenSnapshotFile};
use cairn_proto::clock::Timestamp;
use cairn_proto::limits::FILE_MAX_BYTES;
use cairn_proto::protocol::metadata::{Attributes, NodeKind};

use super::binding;
use super::bucket::OpenBucket;
use super::files::Files;
use super::key::Key;
use super::label::{DELETED, EXPLICIT, Label};
use super::layout::Layout;
use super::metadata::{HEADERS_XATTR, Metadata, TAGS_XATTR};
use super::permissions::{READ, require};
use crate::checksum::{Algorithm, Digester, Digests};
use crate::failure::{Result, contended, if_present, no_such_key};
use crate::limits::{ATTEMPTS, PIECE_BYTES};

/// The last second of the year 9999. Later times have no form in HTTP.
const LAST_SECOND: i64 = 253_402_300_799;

/// One version of a file, or a directory that counts as an object.
#[derive(Clone)]
pub(crate) struct Object {
    pub(crate) attributes: Attributes,
    pub(crate) label: Label,
}

impl Object {
    pub(crate) fn new(attributes: Attributes, label: &[u8]) -> Self {
        Self { label: Label::of(&attributes, label), attributes }
    }

    /// Returns the object that a directory entry stands for. A directory is an object if it was uploaded as one, or is
    /// empty. Symbolic links and special files are not objects.
    pub(crate) async fn of_entry(files: &Files, entry: &Attributes, key: &Key) -> Result<Option<Self>> {
        if entry.kind != if key.is_directory { NodeKind::Directory } else { NodeKind::File } {
            return Ok(None);
        }
        // A caller that gets this error looks up the name again.
        let (attributes, label) = files.label(entry.inode).await?.ok_or_else(contended)?;
        let is_object = !key.is_directory || is_always_object(files, &label) || files.is_empty(entry.inode).await?;
        Ok(is_object.then(|| Self::new(attributes, &label)))
    }

    pub(crate) fn size(&self) -> u64 {
        if self.attributes.kind == NodeKind::File { self.attributes.size } else { 0 }
    }

    /// Returns the time of the last change. The entries of a directory are other objects, so they do not change it.
    pub(crate) fn modified(&self) -> time::OffsetDateTime {
        date(if self.attributes.kind == NodeKind::File { self.attributes.mtime } else { self.attributes.btime })
    }
}

/// Returns whether a directory with this label is an object even while it has entries.
pub(crate) fn is_always_object(files: &Files, label: &[u8]) -> bool {
    label == EXPLICIT || (files.wants_directories && label != DELETED)
}

/// Converts a time, which users of a mount can set to any value. Headers have only whole seconds.
pub(crate) fn date(time: Timestamp) -> time::OffsetDateTime {
    time::OffsetDateTime::UNIX_EPOCH + time::Duration::seconds(time.seconds.clamp(0, LAST_SECOND))
}

/// Runs a call again if the object was replaced or changed while the call was reading it.
pub(crate) async fn retry_contended<T, F: Future<Output = Result<T>>>(mut call: impl FnMut() -> F) -> Result<T> {
    use cairn_client::cluster::ClientError::Fs;
    use cairn_proto::protocol::FsError::{NotFound, Stale};
    for _ in 0..ATTEMPTS {
        match call().await {
            Err(crate::failure::Failure::Client(Fs(Stale | NotFound))) => {}
            Err(failure) if failure.has_code(&s3s::S3ErrorCode::SlowDown) => {}
            result => return result,
        }
    }
    Err(contended().into())
}

/// Returns the directory entry of a key, which may be of any kind.
pub(crate) async fn entry(bucket: &OpenBucket, key: &Key) -> Result<Attributes> {
    let trail = bucket.follow(&key.parents).await?;
    let directory = trail.end_of(&key.parents).ok_or_else(no_such_key)?;
    Ok(bucket.files.lookup(directory.inode, &key.name).await?.ok_or_else(no_such_key)?)
}

/// Returns the object with this key, without checking the object's own permissions.
pub(crate) async fn find(bucket: &OpenBucket, key: &Key) -> Result<Object> {
    Ok(Object::of_entry(&bucket.files, &entry(bucket, key).await?, key).await?.ok_or_else(no_such_key)?)
}

/// Returns an object that the user may read, with the metadata that holds for its data.
pub(crate) async fn describe(bucket: &OpenBucket, key: &Key) -> Result<(Object, Metadata)> {
    let (files, entry) = (&bucket.files, entry(bucket, key).await?);
    files.prefetch(&entry, &[HEADERS_XATTR, TAGS_XATTR]).await?;
    let (object, metadata) = futures::join!(Object::of_entry(files, &entry, key), Metadata::of(files, &entry));
    let mut object = object?.ok_or_else(no_such_key)?;
    require(files, &object.attributes, READ).await?;
    let Metadata { headers, tags } = metadata?;
    let headers = binding::current(files, &object.attributes, &mut object.label, &headers).await?;
    Ok((object, Metadata { headers, tags }))
}

/// Removes the first piece from a range, and returns it. Pieces are aligned, so that they do not straddle blocks.
pub(crate) fn take_piece(range: &mut Range<u64>) -> Range<u64> {
    let start = range.start;
    range.start += (range.end - start).min(PIECE_BYTES as u64 - start % PIECE_BYTES as u64);
    start..range.start
}

enum Source {
    Live(OpenFile),
    Snapshot(OpenSnapshotFile),
}

/// Reads one version of a file. Once the file's data has changed, every call fails with [`contended`], except for the
/// reads that [`Self::keep_readable`] has prepared.
pub(crate) struct Reader {
    files: Files,
    source: Source,
    version: Attributes,
    layout: Option<Layout>,
    has_changed: AtomicBool,
}

impl Reader {
    pub(crate) async fn open(files: &Files, version: &Attributes) -> Result<Self> {
        let opened = match files.origin(version.inode) {
            Some((snapshot, inode)) => OpenSnapshotFile::open(files, snapshot, inode).await.map(Source::Snapshot),
            None => files.open(version.inode, false).await.map(Source::Live),
        };
        let source = if_present(opened)?.ok_or_else(contended)?;
        Ok(Self { files: files.clone(), source, version: *version, layout: None, has_changed: AtomicBool::new(false) })
    }

    /// Keeps a range readable while the file changes. If the file has changed already and `may_advance` is set, the
    /// reader continues with the present version and returns it, so that a busy writer cannot make it start forever.
    pub(crate) async fn keep_readable(&mut self, range: &Range<u64>, may_advance: bool) -> Result<Option<Object>> {
        let Source::Live(file) = &self.source else { return Ok(None) };
        let end = if range.end == self.version.size { FILE_MAX_BYTES } else { range.end };
        let layout = Layout::fetch(&self.files, file.inode, range.start..end).await?;
        let has_advanced = layout.version != self.version.data_version;
        if has_advanced && !may_advance {
            return Err(contended().into());
        }
        self.version = Attributes { size: layout.size, data_version: layout.version, ..self.version };
        self.layout = Some(layout);
        Ok(has_advanced.then(|| Object::new(self.version, b"")))
    }

    pub(crate) fn is_kept_readable(&self) -> bool {
        self.layout.is_some()
    }

    /// Reads the beginning of a range, and removes it from the range.
    pub(crate) async fn next_piece(&self, range: &mut Range<u64>) -> Result<Bytes> {
        self.read(take_piece(range)).await
    }

    /// Reads a range that [`take_piece`] has returned.
    pub(crate) async fn read(&self, piece: Range<u64>) -> Result<Bytes> {
        let length = piece.end - piece.start;
        if !self.has_changed.load(Ordering::Relaxed) {
            let data = match &self.source {
                Source::Live(file) => file.read(piece.start, length as u32).await?,
                Source::Snapshot(file) => file.read(piece.start, length as u32).await?,
            };
            if data.len() as u64 == length && self.is_unchanged().await? {
                return Ok(data.into());
            }
            self.has_changed.store(true, Ordering::Relaxed);
        }
        match (&self.source, &self.layout) {
            (Source::Live(file), Some(layout)) => Box::pin(layout.read(&self.files, file, piece)).await,
            _ => Err(contended().into()),
        }
    }

    /// Makes another file share the blocks of a range.
    pub(crate) async fn share_with(&self, target: &OpenFile, mut offset: u64, mut range: Range<u64>) -> Result<()> {
        while !range.is_empty() {
            let length = range.end - range.start;
            let sharing = match &self.source {
                Source::Live(file) => target.share(offset, (file, range.start), length),
                Source::Snapshot(file) => {
                    let (snapshot, inode) = file.origin();
                    target.share_from_snapshot(offset, (snapshot, inode, range.start), length)
                }
            };
            match sharing.await? {
                0 => break,
                done => (offset, range.start) = (offset + done, range.start + done),
            }
        }
        if range.is_empty() && self.is_unchanged().await? { Ok(()) } else { Err(contended().into()) }
    }

    /// Reads a range in order to hash it.
    pub(crate) async fn digest(&self, mut range: Range<u64>, algorithm: Algorithm) -> Result<Digests> {
        let mut digester = Digester::new(Some(algorithm));
        while !range.is_empty() {
            let piece = self.next_piece(&mut range).await?;
            digester = digester.update_apart(vec![piece]).await?;
        }
        Ok(digester.finish())
    }

    /// Versions only increase, so an unchanged version proves that all earlier reads saw this version.
    async fn is_unchanged(&self) -> Result<bool> {
        let Source::Live(file) = &self.source else { return Ok(true) };
        let now = self.files.attributes(file.inode).await?;
        Ok(now.is_some_and(|now| now.data_version == self.version.data_version))
    }
}
