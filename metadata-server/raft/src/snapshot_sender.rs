//! Sends a snapshot to a member, file by file, in pieces of at most 1 MiB that each carry a hash. The files of the
//! snapshot are kept until the transfer ends, even if a newer snapshot is taken in the meantime. A file is not
//! sent if the receiver still has the same contents from an earlier transfer.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_proto::typed;
use openraft::StorageError;
use openraft::errors::StreamingError;
use openraft::raft::SnapshotResponse;
use openraft::type_config::TypeConfigExt;
use uuid::Uuid;

use super::link::{Link, restored};
use super::metrics;
use super::records::Recorded;
use super::snapshot_directory::hash_file;
use super::state_machine::SnapshotOf;
use super::types::{TypeConfig, Vote};
use super::wire::{RaftRequest, SNAPSHOT_PIECE_BYTES};

/// The timeout for sending one piece.
const PIECE_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of a request for which the receiver has to read or sync whole files.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(120);

type Failure = StreamingError<TypeConfig>;

struct SourceFile {
    path: PathBuf,
    name: String,
    bytes: u64,
}

/// Sends the snapshot and asks the receiver to install it.
pub(super) async fn send(
    link: &Link,
    vote: Vote,
    snapshot: SnapshotOf,
) -> Result<SnapshotResponse<TypeConfig>, Failure> {
    let directory = snapshot.snapshot.database();
    let files = blocking(move || list(&directory)).await?;
    let total: u64 = files.iter().map(|file| file.bytes).sum();
    let transfer = Uuid::new_v4().as_u128();
    let begin = typed!(RaftRequest::SnapshotBegin {
        transfer,
        meta: snapshot.meta.record(),
        files: files.iter().map(|file| (file.name.clone(), file.bytes)).collect(),
    });
    link.ask(begin, Vec::new(), PIECE_TIMEOUT).await?;
    let target = &link.target.name;
    tracing::info!(%target, meta = %snapshot.meta, files = files.len(), bytes = total, "sending a snapshot");
    let candidates = candidates(link, transfer).await?;
    for (number, file) in (0..).zip(files) {
        if candidates.contains(&number) && reuse(link, transfer, number, file.path.clone()).await? {
            continue;
        }
        let bytes = file.bytes;
        let open = file.path.clone();
        let source = Arc::new(blocking(move || File::open(open)).await?);
        let mut offset = 0;
        while offset < bytes {
            let length = (bytes - offset).min(SNAPSHOT_PIECE_BYTES as u64) as usize;
            let from = source.clone();
            let (piece, hash) = blocking(move || {
                let mut piece = vec![0; length];
                from.read_exact_at(&mut piece, offset)?;
                let hash = *blake3::hash(&piece).as_bytes();
                Ok((Bytes::from(piece), hash))
            })
            .await?;
            let message = typed!(RaftRequest::SnapshotPiece { transfer, file: number, offset, hash });
            link.ask(message, vec![piece], PIECE_TIMEOUT).await?;
            offset += length as u64;
        }
    }
    let install = typed!(RaftRequest::SnapshotInstall { transfer, vote: vote.record() });
    let answer = link.ask(install, Vec::new(), INSTALL_TIMEOUT).await?;
    metrics::snapshot("sent");
    Ok(restored(answer)?)
}

/// Returns the files that the receiver may already have.
async fn candidates(link: &Link, transfer: u128) -> Result<BTreeSet<u32>, Failure> {
    let files = link.ask(typed!(RaftRequest::SnapshotCandidates { transfer }), Vec::new(), PIECE_TIMEOUT).await?;
    Ok(files.into_iter().collect())
}

/// Asks the receiver to use its own copy of a file. Returns false if that copy has other contents.
async fn reuse(link: &Link, transfer: u128, file: u32, path: PathBuf) -> Result<bool, Failure> {
    let hash = blocking(move || hash_file(&File::open(path)?)).await?;
    Ok(link.ask(typed!(RaftRequest::SnapshotReuse { transfer, file, hash }), Vec::new(), INSTALL_TIMEOUT).await?)
}

fn list(directory: &Path) -> io::Result<Vec<SourceFile>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        files.push(SourceFile { path: entry.path(), name, bytes: entry.metadata()?.len() });
    }
    files.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(files)
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> Result<T, Failure> {
    let result = cairn_runtime::blocking::run(work).await.map_err(io::Error::other).and_then(|result| result);
    result.map_err(|error| {
        let error = StorageError::<TypeConfig>::read_snapshot(None, TypeConfig::err_from_error(&error));
        StreamingError::StorageError(error)
    })
}
