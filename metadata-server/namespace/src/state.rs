//! The state that one command reads and changes: a transaction, together with the command's time and commit sequence.
//! All changes pass through this type, so that versioned records always carry the commit sequence, and so that their
//! old versions are preserved for snapshots.

use std::rc::Rc;

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{CommitSequence, InodeId, SessionId};
use cairn_proto::name_rules;
use cairn_proto::tunables::tunables;

use super::affected_inodes::AffectedInodes;
use super::command::SourceExtents;
use super::fault::{Fault, corrupt};
use super::keys::{self, Counter};
use super::migrate::rules::{FIRST_FORMAT, Rule};
use super::read;
use super::records::{self, Cluster, Inode, Number, Record, UsageRow, Versioned};
use super::snapshots::coverage::{Coverage, Searches};
use super::snapshots::history;
use super::trash::exclusion::ExclusionSearches;
use super::usage::charges::Charges;
use super::usage::rows::{self, Stage};
use crate::storage::{ReadView, StorageError, Transaction};

/// The context of the command that is being applied.
pub(crate) struct State<'t, 'base> {
    tx: &'t mut Transaction<'base>,
    /// The time of the current operation. Only in a batch can it be earlier than `command_time`.
    pub(crate) time: Timestamp,
    /// The command's time.
    pub(crate) command_time: Timestamp,
    /// The command's commit sequence.
    pub(crate) sequence: CommitSequence,
    /// The number of extents that the command may still remove. Any further extents are left to garbage collection.
    pub(crate) removals_left: usize,
    /// The inodes that the command changes or returns.
    pub(crate) affected: AffectedInodes,
    /// The changes of usage, which [`Self::finish`] stores.
    pub(crate) charges: Charges,
    /// Whether the current operation is part of a batch, which means that a client has already acknowledged it.
    pub(crate) is_in_batch: bool,
    /// The session whose mutation is being performed.
    pub(crate) sender: Option<SessionId>,
    /// The sender of the current unlink, if it has stored all its writes to the file.
    pub(crate) idle_writer: Option<SessionId>,
    /// The extents that the leader has found for the command's copy out of a snapshot.
    pub(crate) source_extents: Option<Rc<SourceExtents>>,
    /// The cached result of [`Self::usage_stage`].
    usage_stage: Option<Stage>,
    /// The cluster record, cached on first use.
    cluster: Option<Cluster>,
    /// The cached result of [`Self::newest_backup`].
    newest_backup: Option<CommitSequence>,
    /// Whether the command has written a versioned record, and has therefore used its sequence number.
    is_numbered: bool,
    /// The searches for the snapshots that contain an inode.
    searches: Searches,
    /// For some directories, whether they lie in a subtree that bypasses the trash.
    exclusions: ExclusionSearches,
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
            command_time: time,
            sequence: CommitSequence(last + 1),
            removals_left: max_removals,
            affected: AffectedInodes::default(),
            charges: Charges::default(),
            is_in_batch: false,
            sender: None,
            idle_writer: None,
            source_extents: None,
            usage_stage: None,
            cluster: None,
            newest_backup: None,
            is_numbered: false,
            searches: Searches::new(CommitSequence(last + 1)),
            exclusions: ExclusionSearches::default(),
        })
    }

    /// Ends the command.
    pub(crate) fn finish(mut self) -> Result<(), StorageError> {
        if self.searches.abandoned > 0 {
            let before = read::counter(self.view(), Counter::AbandonedSearches, 0)?;
            self.set_counter(Counter::AbandonedSearches, before + self.searches.abandoned);
        }
        self.charges.settle(self.tx)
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
            command_time: self.command_time,
            sequence: self.sequence,
            removals_left: self.removals_left,
            affected: AffectedInodes::default(),
            charges: Charges::default(),
            is_in_batch: self.is_in_batch,
            sender: self.sender,
            idle_writer: None,
            source_extents: self.source_extents.clone(),
            usage_stage: self.usage_stage,
            cluster: self.cluster,
            newest_backup: self.newest_backup,
            is_numbered: self.is_numbered,
            searches: std::mem::take(&mut self.searches),
            exclusions: std::mem::take(&mut self.exclusions),
        };
        let result = work(&mut state);
        let (cluster, newest_backup, is_numbered) = (state.cluster, state.newest_backup, state.is_numbered);
        self.searches = state.searches;
        self.exclusions = state.exclusions;
        let (charges, usage_stage) = (state.charges, state.usage_stage);
        if result.is_ok() {
            self.tx.keep(savepoint);
            self.charges.absorb(charges);
            self.usage_stage = usage_stage;
            (self.cluster, self.newest_backup, self.is_numbered) = (cluster, newest_backup, is_numbered);
        } else {
            self.tx.roll_back(savepoint);
            self.exclusions.forget();
            self.searches.forget();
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

    /// Returns the format of the state.
    pub(crate) fn format(&mut self) -> Result<u32, StorageError> {
        Ok(self.cluster()?.map_or(FIRST_FORMAT, |cluster| cluster.feature_level))
    }

    /// Returns whether this command follows a rule, which it does unless an earlier release has logged it.
    pub(crate) fn follows(&mut self, rule: Rule) -> Result<bool, StorageError> {
        Ok(self.format()? >= rule.level())
    }

    /// Returns the retention time of the trash, or `None` if removals can ignore the trash.
    pub(crate) fn trash_keep_s(&mut self) -> Result<Option<u64>, StorageError> {
        Ok(self.cluster()?.and_then(|cluster| cluster.trash_keep_s))
    }

    /// Returns the cached exclusions from the trash together with the view.
    pub(crate) fn exclusions_and_view(&mut self) -> (&mut ExclusionSearches, &dyn ReadView) {
        (&mut self.exclusions, &*self.tx)
    }

    /// Must be called when a directory gets another name or another parent.
    pub(crate) fn forget_exclusions(&mut self) {
        self.exclusions.forget();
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

    /// Returns the changes of usage together with the view.
    pub(crate) fn charges_and_view(&mut self) -> (&mut Charges, &dyn ReadView) {
        (&mut self.charges, &*self.tx)
    }

    pub(crate) fn put<R: Record>(&mut self, key: Vec<u8>, record: &R) {
        self.tx.put(key, records::encode(record));
    }

    /// See [`Transaction::put_new`].
    pub(crate) fn put_new<R: Record>(&mut self, key: Vec<u8>, record: &R) {
        self.tx.put_new(key, records::encode(record));
    }

    /// Deletes an unversioned record.
    pub(crate) fn delete(&mut self, key: Vec<u8>) {
        assert!(!keys::is_versioned(&key), "snapshots would lose the record {key:02x?}; use delete_versioned");
        self.tx.delete(key);
    }

    /// Returns the command's commit sequence, and ensures that the next command gets a higher one.
    pub(crate) fn use_sequence(&mut self) -> CommitSequence {
        if !std::mem::replace(&mut self.is_numbered, true) {
            self.set_counter(Counter::CommitSequence, self.sequence.0);
        }
        self.sequence
    }

    pub(crate) fn put_versioned<R: Versioned>(&mut self, key: Vec<u8>, record: &R) -> Result<(), StorageError> {
        history::preserve(self.tx, &mut self.searches, &key)?;
        self.put_as_of(key, self.sequence, record);
        Ok(())
    }

    /// Stores a versioned record as if the command `sequence` had written it. The old value is not preserved, so every
    /// snapshot that shares the record sees the change.
    pub(crate) fn put_as_of<R: Versioned>(&mut self, key: Vec<u8>, sequence: CommitSequence, record: &R) {
        self.tx.put(key, records::encode_versioned(sequence, record));
        self.use_sequence();
    }

    pub(crate) fn delete_versioned(&mut self, key: Vec<u8>) -> Result<(), StorageError> {
        if history::preserve(self.tx, &mut self.searches, &key)? {
            self.use_sequence();
        }
        self.tx.delete(key);
        Ok(())
    }

    /// Stores an inode, and charges any change of its size or its directory.
    pub(crate) fn put_inode(&mut self, id: InodeId, inode: &Inode) -> Result<(), StorageError> {
        self.affected.changed.insert(id);
        if inode.charged_to.is_some() {
            self.charges.replace(self.tx, id, read::inode(self.tx, id)?.as_ref(), Some(inode))?;
        }
        self.put_versioned(keys::inode(id), inode)
    }

    /// Stores an inode whose only change is its access time. No client needs to be notified of a new access time, so
    /// the inode does not count as changed by the command. It does not count as a new version either, because reading
    /// files must not make snapshots grow.
    pub(crate) fn put_access_time(
        &mut self,
        id: InodeId,
        written: CommitSequence,
        inode: &Inode,
    ) -> Result<(), StorageError> {
        let sequence = if self.follows(Rule::Snapshots)? { written } else { self.sequence };
        self.put_as_of(keys::inode(id), sequence, inode);
        Ok(())
    }

    pub(crate) fn delete_inode(&mut self, id: InodeId, inode: &Inode) -> Result<(), StorageError> {
        self.affected.changed.insert(id);
        self.charges.replace(self.tx, id, Some(inode), None)?;
        self.delete_versioned(keys::inode(id))
    }

    /// Returns the directories whose snapshots may contain an inode. The command remembers the result. An operation
    /// must call this before it removes a name of the inode, because the search follows the names.
    pub(crate) fn coverage(&mut self, id: InodeId) -> Result<Coverage, StorageError> {
        self.searches.coverage(self.tx, id)
    }

    /// Returns the cost of removing one extent of a file, in the unit of `removals_left`. Each old version counts too.
    pub(crate) fn removal_cost(&mut self, id: InodeId) -> Result<usize, StorageError> {
        let is_weighed = self.follows(Rule::BoundedSnapshotWork)?;
        Ok(1 + self.coverage(id)?.len() * if is_weighed { tunables().old_version_cost } else { 1 })
    }

    /// Records for snapshots that an inode loses a name in the directory `from`, and may get one in `to`.
    pub(crate) fn record_departure(
        &mut self,
        id: InodeId,
        from: InodeId,
        to: Option<InodeId>,
    ) -> Result<(), StorageError> {
        if history::record_departure(self.tx, &mut self.searches, id, from, to)? {
            self.use_sequence();
        }
        Ok(())
    }

    /// Must be called after a directory has moved to another parent.
    pub(crate) fn directory_has_moved(&mut self) {
        self.searches.forget();
    }

    /// Returns how far the usage of directories has been counted.
    pub(crate) fn usage_stage(&mut self) -> Result<Stage, StorageError> {
        let stage = self.usage_stage.map_or_else(|| rows::stage(self.tx), Ok)?;
        self.usage_stage = Some(stage);
        Ok(stage)
    }

    pub(crate) fn set_usage_stage(&mut self, stage: Stage) {
        self.set_counter(Counter::UsageStage, stage as u64);
        self.usage_stage = Some(stage);
    }

    /// Replaces the usage record of a directory. Totals change only through `charges`.
    pub(crate) fn replace_usage(
        &mut self,
        directory: InodeId,
        before: Option<UsageRow>,
        after: Option<UsageRow>,
    ) -> Result<(), StorageError> {
        rows::replace(self.tx, directory, before, after)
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
