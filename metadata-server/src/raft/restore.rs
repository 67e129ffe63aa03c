//! When all metadata servers are lost, a new one begins with a backup: an empty data folder gets its records, and a group
//! with this server as the only member. The identity of the folder is written last, so an interrupted restore leaves none
//! that a server would start with.

use std::io::{self, Read};
use std::net::SocketAddr;
use std::path::Path;

use cairn_common::backup_file::BackupReader;
use cairn_common::durable_file;
use cairn_common::identity::AccessList;
use cairn_common::ids::{ClusterId, Incarnation};
use cairn_common::protocol::admin::MetadataMember;
use cairn_common::protocol::backups::BackupHead;
use openraft::storage::RaftLogStorage;
use openraft::vote::RaftLeaderId;
use rocksdb::Cache;

use super::log::RaftLog;
use super::node_identity::{self, IdentityError};
use super::recovery::alone;
use super::state_store::{self, Applied, StateStore};
use super::types::{LeaderId, LogId, StoredMembership, Vote};
use super::{NodeIdentity, lineage};
use crate::namespace::{self, feature_level};
use crate::storage::engine::Changes;
use crate::storage::{RocksEngine, StorageError, Transaction};

/// There while a folder is being filled: what is in it then may be removed.
const RESTORING_FILE: &str = "RESTORING";
/// What a restore makes before the identity.
const PARTS: [&str; 4] = ["state", "log", "snapshots", state_store::CREATED_FILE];
/// Block cache, in bytes.
const CACHE_BYTES: usize = 64 << 20;

/// Why a backup is not restored.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The data folder is not for this.
    #[error(transparent)]
    Folder(#[from] IdentityError),
    /// The backup cannot be read, or is damaged.
    #[error("the backup cannot be used: {0}")]
    Backup(io::Error),
    /// It is another cluster's.
    #[error("the backup is of cluster {backup}, and the certificate of this server is for cluster {own}")]
    Cluster {
        /// The backup's.
        backup: ClusterId,
        /// The certificate's.
        own: ClusterId,
    },
    /// The access list would undo restrictions that the backup has.
    #[error("the access list is older than the backup: take it from a server that ran until the end, or leave it out")]
    OlderAccessList,
    /// The state cannot be written, or contradicts itself.
    #[error("the metadata cannot be written: {0}")]
    State(#[from] StorageError),
    /// A file operation failed.
    #[error("the data folder cannot be written: {0}")]
    Io(#[from] io::Error),
}

/// Fills the data folder of a server with this name and address, which is to be started next. Answers what the backup is of.
/// `access_list` is the newest one that a server has kept.
pub async fn restore(
    data: &Path,
    backup: impl Read,
    access_list: Option<&AccessList>,
    cluster: ClusterId,
    name: String,
    address: SocketAddr,
) -> Result<BackupHead, RestoreError> {
    let (mut backup, head) = BackupReader::new(backup).map_err(RestoreError::Backup)?;
    if head.cluster != cluster {
        return Err(RestoreError::Cluster { backup: head.cluster, own: cluster });
    }
    make_room(data)?;
    let engine = StateStore::open(data, RocksEngine::opener(Cache::new_lru_cache(CACHE_BYTES)))?.engine();
    // The access list shows whether the cluster was restored or recovered since this backup was made.
    let of_backup = lineage::of(head.position.0);
    let latest = access_list.map_or(0, |list| list.version().lineage).max(of_backup);
    let (term, index) = (lineage::first_term_after(latest), head.position.1 + 1);
    let last = Some(LogId { leader_id: LeaderId::new(term, 0).to_committed(), index });
    let mut applied = Applied { last, membership: StoredMembership::default(), time: head.made };
    while let Some(records) = backup.records().map_err(RestoreError::Backup)? {
        let changes: Changes = records.into_iter().map(|(key, value)| (key, Some(value))).collect();
        engine.commit(changes, &applied.mark()?)?;
    }
    let view = engine.view();
    feature_level::check_state(&*view)?;
    let mut tx = Transaction::new(&*view);
    if let Some(list) = access_list {
        if list.version().changes < namespace::access::revocation_count(&*view)? {
            return Err(RestoreError::OlderAccessList);
        }
        namespace::restored::update_access(&mut tx, head.made, list)?;
    }
    let node = namespace::restored::begin_anew(&mut tx, head.made, latest - of_backup + 1)?;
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

/// Makes sure that the folder has nothing but what an interrupted restore left, and removes that.
fn make_room(data: &Path) -> Result<(), RestoreError> {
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
