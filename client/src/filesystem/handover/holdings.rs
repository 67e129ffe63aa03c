//! Makes a resumed session's registrations, locks and leases match what applications have open. The predecessor may
//! have stopped in the middle of any request, so the cluster's record is the starting point.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::lock_spans::{self, LockSpan};
use cairn_proto::protocol::locks::{LockOwner, LockRange, LockRequest};
use cairn_proto::protocol::metadata::{MetadataRequest, Mutation, MutationResult, OpenMode};
use cairn_proto::protocol::resumption::Holding;
use cairn_proto::tunables::tunables;
use cairn_proto::typed;

use crate::cluster::ClientError;
use crate::filesystem::Filesystem;
use crate::handover::SavedLocks;
use crate::open_files::OpenReference;

/// The delay before a release that has failed is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// What the cluster has recorded for the session.
#[derive(Debug, Default)]
pub(crate) struct Holdings(BTreeMap<InodeId, Holding>);

impl Holdings {
    /// Reads the holdings from the leader.
    pub(crate) async fn fetch(core: &Filesystem) -> Result<Self, ClientError> {
        let (backend, mut all, mut after) = (&core.shared.backend, BTreeMap::new(), None);
        loop {
            let message = typed!(MetadataRequest::Holdings { session: backend.session(), after });
            match backend.metadata().request(RequestId::random(), "list the session's open files", message).await {
                Ok(page) if page.is_empty() => return Ok(Self(all)),
                Ok(page) => {
                    after = page.last().map(|last| last.inode);
                    all.extend(page.into_iter().map(|holding| (holding.inode, holding)));
                }
                Err(error @ ClientError::TimedOut { .. }) => {
                    tracing::warn!(%error, "the recovery waits for the leader")
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Records the registrations in the state of their files. When the returned references are dropped, the
    /// registrations that no handle uses become idle and are released.
    pub(crate) fn adopt_registrations(&self, core: &Filesystem) -> Vec<OpenReference> {
        let registered = self
            .0
            .values()
            .flat_map(|holding| counts(holding).filter(|(_, count)| *count > 0).map(|(mode, _)| (holding.inode, mode)));
        let adopt = |(inode, mode)| {
            let reference = core.shared.files.reference(inode, mode);
            reference.file().lock().registration(mode).confirm();
            reference
        };
        registered.map(adopt).collect()
    }

    /// Returns whether the pages that applications have modified through a mapping may still be written back. That is
    /// so if no other client has changed the file, or if the session has had the file open for writing all the time.
    pub(crate) fn covers_mapping(&self, inode: InodeId) -> bool {
        self.0.get(&inode).is_some_and(|holding| !holding.is_broken && (holding.is_exclusive || holding.writers > 0))
    }

    /// Returns whether another client has changed or locked a file on which the session has a claim.
    pub(crate) fn is_broken(&self, inode: InodeId) -> bool {
        self.0.get(&inode).is_some_and(|holding| holding.is_broken)
    }

    /// Returns the files on which the cluster has recorded locks of the session.
    pub(crate) fn locked(&self) -> impl Iterator<Item = InodeId> {
        self.0.values().filter(|holding| !holding.locks.is_empty()).map(|holding| holding.inode)
    }

    /// Makes the cluster's locks on a file equal to those of the applications, and returns them. Returns `None` if a
    /// lock cannot be restored. The session then has no locks on the file.
    pub(crate) async fn restore_locks(
        &self,
        core: &Filesystem,
        inode: InodeId,
        saved: &[SavedLocks],
    ) -> Result<Option<Vec<SavedLocks>>, ClientError> {
        let holding = self.0.get(&inode);
        let mut recorded: BTreeMap<LockOwner, Vec<LockSpan>> = BTreeMap::new();
        for lock in holding.iter().flat_map(|holding| &holding.locks) {
            recorded.entry(lock.owner).or_default().push(LockSpan {
                range: lock.range,
                write: lock.write,
                pid: lock.pid,
            });
        }
        let mut wanted: BTreeMap<LockOwner, Vec<LockSpan>> = BTreeMap::new();
        for locks in saved {
            let spans: Vec<LockSpan> =
                locks.spans.iter().map(|&(range, write, pid)| LockSpan { range, write, pid }).collect();
            // Without a lease or a claim, the cluster has granted all locks. One is missing only after an unlock.
            let known = recorded.get(&locks.owner).map_or(&[][..], Vec::as_slice);
            let is_exclusive = holding.is_some_and(|holding| holding.is_exclusive);
            wanted.insert(locks.owner, if is_exclusive { spans } else { without(known, &without(known, &spans)) });
        }
        let mut is_restored = true;
        for (owner, known) in &recorded {
            for surplus in without(known, wanted.get(owner).map_or(&[], Vec::as_slice)) {
                submit(core, Mutation::Unlock { inode, owners: vec![*owner], range: surplus.range }).await?;
            }
        }
        for (owner, spans) in &wanted {
            let is_known = |span: &LockSpan| recorded.get(owner).is_some_and(|known| known.contains(span));
            for &LockSpan { range, write, pid } in spans.iter().filter(|span| !is_known(span)).collect::<Vec<_>>() {
                let lock = LockRequest { inode, owner: *owner, range, write, pid };
                is_restored = is_restored && submit(core, Mutation::SetLock { lock, ticket: 0, behind: false }).await?;
            }
        }
        if !is_restored {
            let owners: BTreeSet<LockOwner> = recorded.into_keys().chain(wanted.into_keys()).collect();
            for owner in owners {
                let range = LockRange::WHOLE;
                submit(core, Mutation::Unlock { inode, owners: vec![owner], range }).await?;
            }
            return Ok(None);
        }
        let restored = saved.iter().map(|locks| {
            let spans = wanted[&locks.owner].iter().map(|span| (span.range, span.write, span.pid)).collect();
            SavedLocks { spans, ..locks.clone() }
        });
        Ok(Some(restored.collect()))
    }

    /// Releases the predecessor's exclusive leases and claims, and its duplicate registrations. The journal must not
    /// contain the predecessor's buffered changes any more, because nothing protects their replay afterwards.
    pub(crate) async fn release(&self, core: &Filesystem) -> Result<(), ClientError> {
        let is_in_use = |inode| core.shared.files.get(inode).is_some_and(|file| file.lock().exclusive_lease.is_held());
        let exclusive = self.0.values().filter(|holding| holding.is_exclusive && !is_in_use(holding.inode));
        let inodes: Vec<InodeId> = exclusive.map(|holding| holding.inode).collect();
        // After a conflict, the cluster needs a release even if no claim is left.
        for inodes in inodes.chunks(tunables().leases_per_message).chain(inodes.is_empty().then_some(&[][..])) {
            // Nothing recalls a claim, so it would keep other clients from the file's locks for as long as the session.
            while !submit(core, Mutation::GiveUpExclusive { inodes: inodes.to_vec() }).await? {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
        let mut duplicates = Vec::new();
        for holding in self.0.values() {
            duplicates.extend(counts(holding).flat_map(|(mode, count)| (1..count).map(move |_| (holding.inode, mode))));
        }
        for opens in duplicates.chunks(tunables().release_batch) {
            submit(core, Mutation::Release { opens: opens.to_vec() }).await?;
        }
        Ok(())
    }
}

fn counts(holding: &Holding) -> impl Iterator<Item = (OpenMode, u32)> {
    [(OpenMode::Read, holding.readers), (OpenMode::Write, holding.writers)].into_iter()
}

/// Returns the parts of `spans` that lie outside of all `ranges`.
fn without(spans: &[LockSpan], ranges: &[LockSpan]) -> Vec<LockSpan> {
    if spans == ranges {
        return Vec::new();
    }
    ranges.iter().fold(spans.to_vec(), |left, other| lock_spans::replace(&left, other.range, None))
}

/// Returns whether the cluster has accepted a mutation. Fails only if the session has ended.
async fn submit(core: &Filesystem, mutation: Mutation) -> Result<bool, ClientError> {
    match core.router.submit(RequestId::random(), mutation).await {
        Err(error) if core.has_lost_its_session() => Err(error),
        result => Ok(result == Ok(MutationResult::Done)),
    }
}
