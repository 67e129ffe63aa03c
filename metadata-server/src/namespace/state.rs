//! The state that one command reads and changes: a transaction, together with the command's time and commit sequence.
//! All changes pass through this type, so that versioned records always carry the commit sequence.

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{CommitSequence, InodeId};
use cairn_proto::name_rules;

use super::affected_inodes::AffectedInodes;
use super::fault::{Fault, corrupt};
use super::feature_level::Features;
use super::keys::{self, Counter};
use super::read;
use super::records::{self, Cluster, Inode, Number, Record, Versioned};
use crate::storage::{ReadView, StorageError, Transaction};

/// The context of the command that is being applied.
pub(crate) struct State<'t, 'base> {
    tx: &'t mut Transaction<'base>,
    /// The command's time.
    pub(crate) time: Timestamp,
    /// The command's commit sequence.
    pub(crate) sequence: CommitSequence,
    /// The number of extents that the command may still remove. Any further extents are left to garbage collection.
    pub(crate) removals_left: usize,
    /// The inodes that the command changes or returns.
    pub(crate) affected: AffectedInodes,
    /// The cluster record, cached on first use.
    cluster: Option<Cluster>,
    /// The cached result of [`Self::newest_backup`].
    newest_backup: Option<CommitSequence>,
    /// Whether the command has written a versioned record, and has therefore used its sequence number.
    is_numbered: bool,
}

impl<'t, 'base> State<'t, 'base> {
    pub(crate) fn new(
        tx: &'t mut Transaction<'base>,
        time: Timestamp,
        max_removals: usize,
    ) -> Result<Self, StorageError> {
        let last = read::counter(tx, Counter::CommitSequence, 0)?;
        Ok(Self {
            tx,
            time,
            sequence: CommitSequence(last + 1),
            removals_left: max_removals,
            affected: AffectedInodes::default(),
            cluster: None,
            newest_backup: None,
            is_numbered: false,
        })
    }

    /// Returns the new ctime of an inode that this command changes. `before` is the inode's previous ctime. Clients use
    /// the ctime to order the updates of an inode, so the ctime must never decrease. This holds even if cluster time
    /// ran ahead and was then set back.
    pub(crate) fn changed_at(&self, before: Timestamp) -> Timestamp {
        name_rules::changed_at(self.time, before)
    }

    /// Runs `work` and keeps its changes only if it succeeds.
    pub(crate) fn atomically<T>(
        &mut self,
        work: impl FnOnce(&mut State<'_, '_>) -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        let savepoint = self.tx.savepoint();
        let mut state = State {
            tx: &mut *self.tx,
            time: self.time,
            sequence: self.sequence,
            removals_left: self.removals_left,
            affected: AffectedInodes::default(),
            cluster: self.cluster,
            newest_backup: self.newest_backup,
            is_numbered: self.is_numbered,
        };
        let result = work(&mut state);
        let (cluster, newest_backup, is_numbered) = (state.cluster, state.newest_backup, state.is_numbered);
        if result.is_ok() {
            self.tx.keep(savepoint);
            (self.cluster, self.newest_backup, self.is_numbered) = (cluster, newest_backup, is_numbered);
        } else {
            self.tx.roll_back(savepoint);
        }
        result
    }

    /// Returns the cluster record, or `None` before the cluster is initialized.
    pub(crate) fn cluster(&mut self) -> Result<Option<Cluster>, StorageError> {
        if self.cluster.is_none() {
            self.cluster = read::plain(self.view(), &keys::cluster())?;
        }
        Ok(self.cluster)
    }

    pub(crate) fn put_cluster(&mut self, cluster: Cluster) {
        self.put(keys::cluster(), &cluster);
        self.cluster = Some(cluster);
    }

    /// Returns the features that this command may use. The first call reads the cluster record, so a command that does
    /// not depend on a feature does not pay for that read.
    pub(crate) fn features(&mut self) -> Result<Features, StorageError> {
        self.cluster().map(Features::of)
    }

    /// Returns the commit sequence of the last command whose writes may be in a backup, or 0 if there are no backups.
    pub(crate) fn newest_backup(&mut self) -> Result<CommitSequence, StorageError> {
        let newest = match self.newest_backup {
            Some(newest) => newest,
            None => CommitSequence(read::counter(self.view(), Counter::NewestBackup, 0)?),
        };
        self.newest_backup = Some(newest);
        Ok(newest)
    }

    pub(crate) fn set_newest_backup(&mut self, newest: CommitSequence) {
        self.set_counter(Counter::NewestBackup, newest.0);
        self.newest_backup = Some(newest);
    }

    /// Returns a view that includes the changes of this command.
    pub(crate) fn view(&self) -> &dyn ReadView {
        self.tx
    }

    pub(crate) fn put<R: Record>(&mut self, key: Vec<u8>, record: &R) {
        self.tx.put(key, records::encode(record));
    }

    pub(crate) fn put_versioned<R: Versioned>(&mut self, key: Vec<u8>, record: &R) {
        self.tx.put(key, records::encode_versioned(self.sequence, record));
        if !std::mem::replace(&mut self.is_numbered, true) {
            self.set_counter(Counter::CommitSequence, self.sequence.0);
        }
    }

    /// Stores a versioned record as if the earlier command `sequence` had written it.
    pub(crate) fn put_as_of<R: Versioned>(&mut self, key: Vec<u8>, sequence: CommitSequence, record: &R) {
        self.tx.put(key, records::encode_versioned(sequence, record));
    }

    pub(crate) fn delete(&mut self, key: Vec<u8>) {
        self.tx.delete(key);
    }

    pub(crate) fn put_inode(&mut self, id: InodeId, inode: &Inode) {
        self.affected.changed.insert(id);
        self.put_versioned(keys::inode(id), inode);
    }

    /// Stores an inode whose only change is its access time. No client needs to be notified of a new access time, so
    /// the inode does not count as changed by the command.
    pub(crate) fn put_access_time(&mut self, id: InodeId, inode: &Inode) {
        self.put_versioned(keys::inode(id), inode);
    }

    pub(crate) fn delete_inode(&mut self, id: InodeId) {
        self.affected.changed.insert(id);
        self.delete(keys::inode(id));
    }

    /// Sets a counter.
    pub(crate) fn set_counter(&mut self, counter: Counter, value: u64) {
        self.put(keys::counter(counter), &Number(value));
    }

    /// Increments a counter and returns the new value, which can serve as an unused ID.
    pub(crate) fn next(&mut self, counter: Counter, initial: u64) -> Result<u64, StorageError> {
        let next = read::counter(self.view(), counter, initial)?
            .checked_add(1)
            .ok_or_else(|| corrupt(format!("the counter {counter:?} would overflow")))?;
        self.put(keys::counter(counter), &Number(next));
        Ok(next)
    }

    /// Decrements a counter.
    pub(crate) fn count_down(&mut self, counter: Counter) -> Result<(), StorageError> {
        let next = read::counter(self.view(), counter, 0)?
            .checked_sub(1)
            .ok_or_else(|| corrupt(format!("the counter {counter:?} would become negative")))?;
        self.put(keys::counter(counter), &Number(next));
        Ok(())
    }
}
