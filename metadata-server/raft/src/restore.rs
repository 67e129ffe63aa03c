//! Restores a backup after all metadata servers are lost. The restore fills an empty data directory with the records of
//! the backup and creates a group whose only member is this server. The identity is written last, so a server cannot
//! start from an interrupted restore.

use std::io::{self, Read};
use std::net::SocketAddr;
use std::path::Path;

use cairn_admin::backup_file::BackupReader;
use cairn_proto::ids::{ClusterId, Incarnation};
use cairn_proto::protocol::admin::MetadataMember;
use cairn_proto::protocol::backups::BackupHead;
use cairn_runtime::durable_file;
use openraft::storage::RaftLogStorage;
use openraft::vote::RaftLeaderId;

use super::log::RaftLog;
use super::node_identity::{self, IdentityError};
use super::recovery::alone;
use super::state_store::{self, Applied, StateStore};
use super::types::{LeaderId, LogId, StoredMembership, Vote};
use super::{NodeIdentity, lineage};
use crate::rocksdb_engine::RocksEngine;
use cairn_meta_namespace::migrate;
use cairn_meta_namespace::storage::engine::Changes;
use cairn_meta_namespace::storage::{StorageError, Transaction};

/// The name of a marker file that exists while a restore fills the data directory. The marker shows that the
/// directory's contents may be removed.
const RESTORING_FILE: &str = "RESTORING";
/// The files and directories that a restore creates before it writes the identity file.
const PARTS: [&str; 4] = ["state", "log", "snapshots", state_store::CREATED_FILE];

/// The reason why a backup cannot be restored.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The data directory cannot be used for a restore.
    #[error(transparent)]
    Folder(#[from] IdentityError),
    /// The backup cannot be read, or is damaged.
    #[error("cannot use the backup: {0}")]
    Backup(io::Error),
    /// The backup belongs to another cluster.
    #[error("the backup belongs to cluster {backup}, but this server's certificate is for cluster {own}")]
    Cluster {
        /// The cluster of the backup.
        backup: ClusterId,
        /// The cluster in the server's certificate.
        own: ClusterId,
    },
    /// The state cannot be written or is inconsistent.
    #[error("cannot write the metadata: {0}")]
    State(#[from] StorageError),
    /// A file operation failed.
    #[error("cannot write to the data directory: {0}")]
    Io(#[from] io::Error),
}

/// Fills the data directory for a server with this name and address, and returns the header of the backup. The server
/// can then be started, and serves nobody until it has the access lists of the chunk servers.
pub async fn restore(
    data: &Path,
    backup: impl Read,
    cluster: ClusterId,
    name: String,
    address: SocketAddr,
) -> Result<BackupHead, RestoreError> {
    let (mut backup, head) = BackupReader::new(backup).map_err(RestoreError::Backup)?;
    if head.cluster != cluster {
        return Err(RestoreError::Cluster { backup: head.cluster, own: cluster });
    }
    prepare_directory(data)?;
    let engine = StateStore::open(data, RocksEngine::offline_opener())?.engine();
    // If the cluster was restored or recovered since this backup, the leader learns that from the chunk servers.
    let of_backup = lineage::of(head.position.0);
    let (term, index) = (lineage::first_term_after(of_backup), head.position.1 + 1);
    let last = Some(LogId { leader_id: LeaderId::new(term, 0).to_committed(), index });
    let mut applied = Applied { last, membership: StoredMembership::default(), time: head.made };
    while let Some(records) = backup.records().map_err(RestoreError::Backup)? {
        let changes: Changes = records.into_iter().map(|(key, value)| (key, Some(value))).collect();
        engine.commit(changes, &applied.mark()?)?;
    }
    let view = engine.view();
    migrate::check_state(&*view)?;
    let mut tx = Transaction::new(&*view);
    let node = cairn_meta_namespace::restored::start_new_group(&mut tx, head.made, of_backup)?;
    let changes = tx.into_changes();
    let incarnation = Incarnation::random();
    applied.membership = StoredMembership::new(last, alone(MetadataMember { node, incarnation, name, address })?);
    engine.commit(changes, &applied.mark()?)?;
    engine.flush()?;
    RaftLog::open(&data.join("log"))?.save_vote(&Vote::new(term, node.0)).await?;
    state_store::mark_created(data)?;
    node_identity::write(data, &NodeIdentity { cluster, node, incarnation }, &[])?;
    durable_file::remove(&data.join(RESTORING_FILE)).map_err(io::Error::other)?;
    Ok(head)
}

/// Removes the remains of an interrupted restore, checks that the directory is empty, and writes the marker file.
fn prepare_directory(data: &Path) -> Result<(), RestoreError> {
    let marker = data.join(RESTORING_FILE);
    if marker.exists() && matches!(node_identity::load(data), Err(IdentityError::NotFormatted { .. })) {
        for part in PARTS.map(|part| data.join(part)) {
            let removed = if part.is_dir() { std::fs::remove_dir_all(&part) } else { std::fs::remove_file(&part) };
            removed.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })?;
        }
        durable_file::remove(&marker).map_err(io::Error::other)?;
    }
    node_identity::check_empty(data)?;
    Ok(durable_file::write(&marker, b"").map_err(io::Error::other)?)
}
