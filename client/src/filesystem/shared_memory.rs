//! The cluster gives a file that is used as shared memory to one mount at a time ([`cairn_proto::shared_memory`]). This
//! module turns its refusal into what the program handles correctly, and logs the reason.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::locks::{HeldLock, LockOwner, LockRequest};
use cairn_proto::protocol::metadata::{MetadataRequest, Query};
use cairn_proto::shared_memory::{SQLITE_READERS, SQLITE_WAL_READERS, guarded_bytes, is_on};
use cairn_proto::typed;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::reads::Reader;
use super::router::Router;
use super::shared::Shared;
use crate::cluster::ClientError;
use crate::lock_table::Using;

/// The shortest time between two warnings about one file.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// The first bytes of a SQLite database that is not encrypted.
const SQLITE_MAGIC: &[u8] = b"SQLite format 3\0";
/// The offset of the byte in a database that is 2 in WAL mode.
const SQLITE_READ_VERSION: u32 = 19;

component! {
    /// Recognizes the lock requests of programs that need shared memory.
    pub(super) struct SharedMemory {
        shared: Arc<Shared>,
        router: Arc<Router>,
        reader: Arc<Reader>,
    } with {
        /// The times of the recent warnings.
        warned: Mutex<HashMap<InodeId, Instant>> = Mutex::default(),
    }
}

impl SharedMemory {
    /// Returns the request to send in place of `lock`. SQLite applies its busy timeout only to the lock on the database,
    /// and reports a broken "locking protocol" if the `-shm` file is refused later. The reader's lock on the pending byte
    /// keeps the mode from changing meanwhile.
    pub(super) async fn mark_wal_reader(&self, request: RequestId, owned: &Using, lock: LockRequest) -> LockRequest {
        let is_new_reader = is_on(&lock, SQLITE_READERS) && !lock.write && !owned.holds_any(lock.range);
        let Some(file) = is_new_reader.then(|| self.shared.files.get(lock.inode)).flatten() else { return lock };
        // SQLite's own read reports an error, and the lock on the `-shm` file protects the data in any case.
        match self.reader.read_file(request, &file, 0, SQLITE_READ_VERSION + 1, None).await {
            Ok((header, _))
                if header.starts_with(SQLITE_MAGIC) && header.get(SQLITE_READ_VERSION as usize) == Some(&2) =>
            {
                LockRequest { range: SQLITE_WAL_READERS, ..lock }
            }
            _ => lock,
        }
    }

    /// Returns a conflicting lock among those that the cluster knows, and whether this client holds it. The caller may stop
    /// waiting.
    pub(super) async fn ask_for_conflict(
        &self,
        request: RequestId,
        lock: LockRequest,
    ) -> Result<Option<(HeldLock, bool)>, ClientError> {
        let session = self.shared.backend.session();
        let held = self.router.ask(request, typed!(Query::LockInTheWay { session, lock })).await?;
        if held.is_some_and(|held| held.owner == LockOwner::OTHER_MOUNT) {
            self.warn_of_other_mount(request, lock.inode);
        }
        Ok(held.map(|held| (held, held.session == session)))
    }

    /// Fails if a request for a read lock would wait for another mount's shared memory. Its program expects to join a
    /// running process, and would not reset the memory after the wait.
    pub(super) async fn refuse_to_join(&self, request: RequestId, lock: LockRequest) -> Result<(), ClientError> {
        if lock.write || guarded_bytes(&lock).is_none() || self.shared.locks.blocks(&lock) {
            return Ok(());
        }
        match self.ask_for_conflict(request, lock).await? {
            Some((held, _)) if held.owner == LockOwner::OTHER_MOUNT => Err(FsError::Locked.into()),
            _ => Ok(()),
        }
    }

    /// Logs that another mount keeps an application from a file, unless the log has said so recently.
    pub(super) fn warn_of_other_mount(&self, request: RequestId, inode: InodeId) {
        {
            let mut warned = self.warned.lock();
            warned.retain(|_, at| at.elapsed() < WARNING_INTERVAL);
            if warned.contains_key(&inode) {
                return;
            }
            warned.insert(inode, Instant::now());
        }
        let backend = self.shared.backend.clone();
        cairn_runtime::task::spawn_on(&self.shared.runtime, async move {
            let (session, top) = (backend.session(), InodeId::ROOT);
            let message = typed!(MetadataRequest::FileFates { session, top, inodes: vec![inode] });
            let fates = backend.metadata().request(request, "ask for the path of a file", message).await;
            let path = fates.ok().and_then(|mut fates| fates.pop()?.path).unwrap_or_default();
            tracing::warn!(
                path = ?String::from_utf8_lossy(&path),
                %inode,
                "another mount is using this database. SQLite in WAL mode and LMDB need shared memory, so programs on \
                 this mount wait or get a \"busy\" error until that mount has closed it. `cairnctl locks` shows the \
                 mount"
            );
        });
    }
}
