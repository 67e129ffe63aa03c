//! The caches of this mount's kernel, as the core needs them: an invalidation that has returned holds. What a single
//! notification cannot promise is made up for here.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use cairn_common::ids::InodeId;
use cairn_common::name::Name;
use cairn_common::protocol::metadata::{Attributes, NodeKind};
use cairn_common::telemetry::metric_names::MOUNT_NAME_WAITS;
use parking_lot::RwLockReadGuard;

use super::attribute_changes::{ChangeInProgress, ChangeTracker};
use super::directory_dentries::DirectoryDentries;
use super::name_ttls::{Forget, Moment, NameTtl, NameTtls, Reader};
use super::notifier::{InvalidateResult, Notifier};
use super::recent_replies::RecentReplies;
use super::release_barrier::ReleaseBarrier;
use crate::kernel_caches::KernelCaches;

/// No answer gives the kernel longer than this: after it, it has forgotten by itself.
pub(super) const LONGEST_TTL: Duration = Duration::from_secs(1);
/// When the kernel does not know an inode it is notified again after these pauses: an answer that was on its way, and
/// would be cached, has been read by then. If one was given just now, after the last as often as that may take
/// ([`RecentReplies`]).
const AGAIN_AFTER: [Duration; 3] = [Duration::from_millis(1), Duration::from_millis(4), Duration::from_millis(15)];
/// Less than all of them: longest time from a look at the leases to the note that the kernel gets an answer.
const NOTED_WITHIN: Duration = Duration::from_millis(15);

/// The kernel's side of a mount.
#[derive(Debug, Default)]
pub(super) struct Kernel {
    /// None until it is mounted.
    notifier: OnceLock<Arc<Notifier>>,
    /// None: it may cache no name.
    names: OnceLock<Arc<NameTtls>>,
    pub(super) directories: DirectoryDentries,
    pub(super) recent_replies: RecentReplies,
    pub(super) releases: Arc<ReleaseBarrier>,
    changes: ChangeTracker,
}

impl Kernel {
    /// From here on answers may be cached.
    pub(super) fn mounted(&self, notifier: Notifier) {
        let first = self.notifier.set(Arc::new(notifier));
        debug_assert!(first.is_ok(), "mounted once");
    }

    /// A cached name can be expired: from here on it may cache some.
    pub(super) fn can_forget_names(&self) {
        self.names.get_or_init(Arc::default);
    }

    /// Whether attributes may have a TTL.
    pub(super) fn may_cache_attributes(&self) -> bool {
        self.notifier.get().is_some()
    }

    /// The TTL that attributes get, of the `ttl` that leases allow. To be read after the leases, which were read no
    /// earlier than `since`: READs that come from there on come under the lease.
    pub(super) fn attribute_ttl(&self, inode: InodeId, ttl: Duration, since: Instant) -> Duration {
        let may_cache = !ttl.is_zero() && self.may_cache_attributes() && !self.is_forgetting_names(inode);
        if !may_cache {
            return Duration::ZERO;
        }
        self.recent_replies.note(inode);
        // A recall that has come meanwhile still finds the note when it has paused for the last time.
        if since.elapsed() > NOTED_WITHIN {
            return Duration::ZERO;
        }
        self.changes.grant(inode, ttl.min(LONGEST_TTL), since)
    }

    /// Call this before a request changes the attributes of an inode, and drop the result when the change has been
    /// made. In between, the kernel has no valid attributes of the inode.
    pub(super) fn begin_change(&self, inode: InodeId) -> ChangeInProgress {
        self.changes.begin(inode, || {
            if let Some(Err(error)) = self.notifier.get().map(|notifier| notifier.invalidate_attributes(inode)) {
                tracing::error!(%inode, %error, "the kernel could not be notified of a change of attributes");
            }
        })
    }

    /// To be held from before the answer to a LOOKUP is decided until it is written.
    pub(super) fn answering(&self) -> Option<RwLockReadGuard<'_, ()>> {
        self.names.get().map(|names| names.answering())
    }

    /// To be read before the leases that allow a name to be cached.
    pub(super) fn moment(&self) -> Moment {
        self.names.get().map(|names| names.moment()).unwrap_or_default()
    }

    /// The TTL that a name gets, of the `ttl` that leases have allowed since `moment`.
    pub(super) fn name_ttl(
        &self,
        moment: Moment,
        place: (InodeId, &Name),
        stands_for: Option<InodeId>,
        reader: Reader,
        ttl: Duration,
    ) -> Duration {
        match self.names.get() {
            Some(names) if self.notifier.get().is_some() => {
                names.grant(moment, place, stands_for, reader, ttl.min(LONGEST_TTL))
            }
            _ => Duration::ZERO,
        }
    }

    /// Whether it is still to forget names in a directory.
    pub(super) fn is_forgetting_names(&self, directory: InodeId) -> bool {
        self.names.get().is_some_and(|names| names.is_forgetting(directory))
    }

    /// Until it has forgotten them, if there are any: before it gets attributes of the directory.
    pub(super) async fn names_forgotten(&self, directory: InodeId) {
        if let Some(names) = self.names.get()
            && !names.until_forgotten(directory).await
        {
            tracing::debug!(%directory, "names were waited for that a change held: they get no TTL for a while");
            metrics::counter!(MOUNT_NAME_WAITS).increment(1);
        }
    }

    /// What it may have cached of a name that a rename is about to move.
    pub(super) fn take_name(&self, place: (InodeId, &Name)) -> Option<NameTtl> {
        self.names.get()?.take(place)
    }

    /// A rename is about to move a cached name to this place, which leases have allowed since `moment`. Answers whether
    /// it may stay cached there.
    pub(super) fn keeps_moved_name(&self, moment: Moment, to: (InodeId, &Name), cached: NameTtl) -> bool {
        self.names.get().is_some_and(|names| names.put(moment, to, cached))
    }

    /// A rename is about to move a cached name from the directory `from` to a place where it may not stay cached.
    pub(super) fn forget_moved_name(&self, cached: NameTtl, from: InodeId, to: (InodeId, &Name)) {
        let (Some(names), Some(notifier)) = (self.names.get(), self.notifier()) else { return };
        let readers = names.forget_moved(from, to.0, cached);
        // Answers that are on their way count for nothing: it requests attributes before it uses the name.
        if let Err(error) = notifier.invalidate_attributes(to.0) {
            tracing::error!(%error, "the kernel could not be notified of a rename");
        }
        self.forget_names(notifier, names, to.0, vec![to.1.clone()], readers);
    }

    /// Has it forget names, which waits for whoever changes their directory.
    fn forget_names(
        &self,
        notifier: Arc<Notifier>,
        names: &Arc<NameTtls>,
        directory: InodeId,
        which: Vec<Name>,
        readers: Vec<u32>,
    ) {
        let names = names.clone();
        tokio::spawn(async move {
            names.until_written();
            or_wait("names", directory, notifier.expire_names(directory, which, readers).await).await;
            names.forgotten(directory);
        });
    }

    /// It is about to get the answer that the name stands for an inode with these attributes.
    pub(super) fn name_sent(&self, parent: InodeId, name: &Name, attributes: &Attributes) {
        if attributes.kind == NodeKind::Directory {
            self.directories.insert(parent, name, attributes.inode);
        }
    }

    fn notifier(&self) -> Option<Arc<Notifier>> {
        self.notifier.get().cloned()
    }

    async fn try_invalidate_pages(&self, notifier: &Notifier, inode: InodeId) -> io::Result<()> {
        let begun = Instant::now();
        match notifier.invalidate_pages(inode).await? {
            // Without pages, but an answer that brings it may be on its way.
            InvalidateResult::Unknown => self.try_invalidate_attributes(notifier, inode).await,
            InvalidateResult::Known => {
                self.changes.invalidated(inode, begun);
                Ok(())
            }
        }
    }

    async fn try_invalidate_attributes(&self, notifier: &Notifier, inode: InodeId) -> io::Result<()> {
        let mut pauses = AGAIN_AFTER.into_iter();
        let mut until = None;
        loop {
            let begun = Instant::now();
            if notifier.invalidate_attributes(inode)? == InvalidateResult::Known {
                self.changes.invalidated(inode, begun);
                return Ok(());
            }
            let pause = pauses.next().or_else(|| {
                let until = *until.get_or_insert_with(|| Instant::now() + self.recent_replies.left(inode));
                (Instant::now() < until).then_some(AGAIN_AFTER[AGAIN_AFTER.len() - 1])
            });
            let Some(pause) = pause else { return Ok(()) };
            tokio::time::sleep(pause).await;
        }
    }
}

/// After a failed notification, waits until the TTLs of all earlier answers are over.
async fn or_wait(what: &'static str, inode: InodeId, notified: io::Result<()>) {
    if let Err(error) = notified {
        tracing::error!(what, %inode, %error, "the kernel could not be notified");
        tokio::time::sleep(LONGEST_TTL).await;
    }
}

#[async_trait]
impl KernelCaches for Kernel {
    async fn invalidate_attributes(&self, inode: InodeId) {
        let Some(notifier) = self.notifier() else { return };
        let notified = self.try_invalidate_attributes(&notifier, inode).await;
        or_wait("attributes", inode, notified).await;
    }

    fn invalidate_acls(&self, inode: InodeId) {
        if let Some(notifier) = self.notifier()
            && let Err(error) = notifier.invalidate_attributes(inode)
        {
            tracing::error!(%inode, %error, "the kernel could not be notified of an access control list");
        }
    }

    async fn invalidate_names(&self, directory: InodeId) {
        let (Some(names), Some(notifier)) = (self.names.get(), self.notifier()) else { return };
        let forget = names.forget(directory);
        if forget == Forget::Nothing {
            return;
        }
        // From here on it requests attributes before it goes through the directory, and is answered when the
        // names are forgotten. Does it not know the directory, it knows no name in it.
        if let Err(error) = notifier.invalidate_attributes(directory) {
            or_wait("a directory", directory, Err(error)).await;
        }
        if let Forget::Names(which, readers) = forget {
            self.forget_names(notifier, names, directory, which, readers);
        }
    }

    async fn invalidate_pages(&self, inode: InodeId) {
        let Some(notifier) = self.notifier() else { return };
        let notified = self.try_invalidate_pages(&notifier, inode).await;
        or_wait("pages", inode, notified).await;
    }

    async fn invalidate_range(&self, inode: InodeId, offset: u64, length: u64) -> bool {
        let Some(notifier) = self.notifier() else { return true };
        notifier.invalidate_pages_of(inode, offset.cast_signed(), length.cast_signed()).await.is_ok()
    }

    async fn begin_to_invalidate_pages(&self, inode: InodeId, gone: Box<dyn FnOnce() + Send>) {
        match self.notifier() {
            Some(notifier) => notifier.begin_to_invalidate_pages(inode, gone).await,
            None => gone(),
        }
    }

    async fn knows(&self, inode: InodeId) -> bool {
        let Some(notifier) = self.notifier() else { return false };
        !matches!(notifier.look_for(inode).await, Ok(InvalidateResult::Unknown))
    }

    async fn await_releases(&self, handles: &[u64]) {
        self.releases.pass(handles).await;
    }

    fn expected_directory(&self, parent: InodeId, name: &Name) -> Option<InodeId> {
        self.directories.get(parent, name)
    }
}
