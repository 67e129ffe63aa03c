//! Performs mutations locally in delegated directories, and appends those mutations to the operation log.

use cairn_proto::protocol::metadata::{ChangeEffects, LoggedOperation, Mutation, MutationResult, OpenMode, TakenFor};
use cairn_runtime::boxed;

use super::Delegations;
use super::order::Waiting;
use crate::calls::context::user;
use crate::calls::renamed_inodes;
use crate::lease::{Circumstances, InUse, MutationScope};
use crate::snapshots::is_reserved;

/// Indicates that the state of a file that the mutation affects may be changing, through the response to a flush or
/// through an open. The caller can retry shortly.
struct Unsettled;

impl Delegations {
    /// Performs a mutation locally if this client is allowed to. Returns `None` if the cluster must perform it. Call
    /// [`Self::store_log_if_full`] first.
    #[boxed]
    pub(crate) async fn perform_locally(&self, mutation: &Mutation, expected: &[TakenFor]) -> Option<MutationResult> {
        if !self.performs_mutations_locally() {
            return None;
        }
        if matches!(mutation, Mutation::Create { .. }) {
            self.new_files().finish_if_many();
        }
        let made = loop {
            match self.try_perform_locally(mutation, expected) {
                Ok(made) => break made,
                Err(Unsettled) => tokio::task::yield_now().await,
            }
        };
        let (result, effects) = made?;
        self.cache.update_open_files(&effects, None);
        renamed_inodes::record(mutation, &effects.changed);
        // A reply with the attributes from before the mutation may still be on its way to the kernel. Invalidating the
        // attributes makes the kernel discard that reply.
        let cached = self.shared.leases.lock().kernel_cached_among(&effects.changed, self.shared.leases.time().now);
        let kernel = self.shared.kernel();
        for inode in cached {
            kernel.invalidate_attributes(inode).await;
        }
        Some(result)
    }

    fn try_perform_locally(
        &self,
        mutation: &Mutation,
        expected: &[TakenFor],
    ) -> Result<Option<(MutationResult, ChangeEffects)>, Unsettled> {
        let (settlements, references) = (self.log.lock().settlements(), self.shared.files.references_taken());
        let Some(in_use) = self.files_concerned(mutation) else { return Ok(None) };
        let mut cache = self.shared.leases.lock();
        let time = self.shared.leases.time();
        let mut log = self.log.lock();
        // The state of the files was read before these locks were taken. If a flush has completed in between, that
        // state is outdated and the caller must retry.
        let is_outdated = !in_use.is_empty() && log.settlements() != settlements;
        // An application may also have opened the file under its lease, and the cluster would not learn of that reader.
        let may_miss_reader = matches!(mutation, Mutation::Unlink { .. } | Mutation::Rename { .. })
            && self.shared.files.references_taken() != references;
        if is_outdated || may_miss_reader || log.is_unsettled(|| MutationScope::of(mutation, &cache).inodes) {
            return Err(Unsettled);
        }
        let now = self.shared.leases.clock().time_of(mutation);
        let place = mutation.inode().and_then(|inode| log.held.place_of(inode));
        let (touches, result, effects, made, added) = match mutation {
            // The release of an open file can always be logged, because it cannot fail and other clients cannot observe
            // when it happens.
            Mutation::Release { opens } => {
                let touches: Vec<_> = opens.iter().map(|(inode, _)| *inode).collect();
                (touches, MutationResult::Done, ChangeEffects::default(), None, 0)
            }
            _ if log.is_full() => return Ok(None),
            _ => {
                let (number, room) = (log.next_number(), log.room());
                let given = Circumstances { now, leases: &time, number, in_use: &in_use, expected, room };
                let Some(change) = cache.make(&mut log.held, mutation, &given) else { return Ok(None) };
                log.held.mark_used();
                for (directory, _) in mutation.entries() {
                    log.swept_conflicts(time.now).served(directory);
                }
                (change.effects.changed.clone(), change.result, change.effects, change.made, change.added)
            }
        };
        if made.is_some() {
            log.take_number();
        }
        // If the operation is lost, its user must learn of that.
        let user = if let Mutation::Create { uid, .. } = mutation { Some(*uid) } else { user() };
        let is_stored = match mutation {
            Mutation::Unlink { .. } => expected.iter().any(|file| touches.contains(&file.inode)),
            // A local rename has checked what is expected, and replaces no directory.
            Mutation::Rename { new_parent, new_name, .. } => {
                expected.iter().any(|file| (file.parent, &file.name) == (*new_parent, new_name))
            }
            _ => false,
        };
        let inode = made.or(is_stored.then_some(LoggedOperation::ALL_STORED));
        let operation = LoggedOperation { time: now, inode, user, mutation: mutation.clone() };
        let (number, first) = log.append(Waiting { place, added, ..Waiting::new(operation, touches) });
        if matches!(mutation, Mutation::Create { open: Some(OpenMode::Write), .. }) {
            log.new_files.extend(made.map(|file| (file, number)));
        }
        // Pin the inodes, so that the cache does not evict changes that the cluster has not stored yet.
        first.into_iter().for_each(|inode| cache.pin(inode));
        cache.evict();
        Ok(Some((result, effects)))
    }

    /// Finds the files that a mutation may affect, and returns the state of each one that is in use. Returns `None` if
    /// only the cluster can perform the mutation correctly.
    fn files_concerned(&self, mutation: &Mutation) -> Option<Vec<InUse>> {
        // Only the cluster knows whether an entry of this name would hide snapshots or the trash.
        if let Mutation::Create { name, .. } | Mutation::Link { name, .. } | Mutation::Rename { new_name: name, .. } =
            mutation
            && is_reserved(name.as_bytes())
        {
            return None;
        }
        let (inodes, removed) = {
            let cache = self.shared.leases.lock();
            match mutation {
                Mutation::Link { inode, .. } | Mutation::SetAttributes { inode, .. } => (vec![*inode], None),
                Mutation::Unlink { parent, name } => {
                    let unlinked = cache.guess(*parent, name);
                    (unlinked.into_iter().collect(), unlinked)
                }
                Mutation::Rename { parent, name, new_parent, new_name, .. } => {
                    let replaced = cache.guess(*new_parent, new_name);
                    (cache.guess(*parent, name).into_iter().chain(replaced).collect(), replaced)
                }
                _ => (Vec::new(), None),
            }
        };
        let mut in_use = Vec::new();
        for inode in inodes {
            let Some(file) = self.shared.files.get(inode) else { continue };
            let mut inner = file.lock();
            let is_registered =
                [OpenMode::Read, OpenMode::Write].iter().any(|it| inner.registration(*it).is_registered());
            // Two cases are left to the cluster. If a removed file has a reader that is not registered, the cluster
            // must learn that the file is open. If the mutation sets attributes and the file has buffered changes, the
            // buffered changes must be stored first.
            let has_unregistered_reader = inner.registration(OpenMode::Read).is_missing();
            let waits = matches!(mutation, Mutation::SetAttributes { .. }) && !inner.buffer.is_clean();
            if (removed == Some(inode) && has_unregistered_reader) || waits {
                return None;
            }
            in_use.extend(inner.known.certain().map(|attributes| InUse { attributes, is_registered }));
        }
        Some(in_use)
    }
}
