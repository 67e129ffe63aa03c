//! Gives the `Filesystem` control over the kernel's caches for this mount. Each invalidation has taken effect by the
//! time the call returns. A single notification to the kernel cannot guarantee that, so this module adds the necessary
//! retries and waits.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant, SystemTime};

use async_trait::async_trait;
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::{Attributes, NodeKind};
use cairn_runtime::rate_options::Rates;
use cairn_runtime::telemetry::metric_names::MOUNT_NAME_WAITS;
use futures::FutureExt;
use parking_lot::RwLockReadGuard;

use super::attribute_changes::{ChangeInProgress, ChangeTracker};
use super::directory_dentries::DirectoryDentries;
use super::found_names::{FoundNames, Lookup, Rival};
use super::late_lookups::{PageLocks, Step};
use super::moved_directories::{FOLLOW_WITHIN, MovedDirectories};
use super::name_ttls::{Forget, Moment, Move, NameTtl, NameTtls, Place, Reader};
use super::notifier::{InvalidateResult, Notifier};
use super::own_lookup::{fetch_attributes, is_own_thread, look_up, walk_through};
use super::recent_replies::{RecentReplies, TAKES_EFFECT_WITHIN};
use super::sizes::{Settler, Size, Sizes};
use crate::fuse_adapter::callers::kernel_stack::{KernelStacks, Purpose};
use crate::fuse_adapter::callers::openers;
use crate::fuse_adapter::locking::background_requests::BackgroundRequests;
use crate::fuse_adapter::mounting::abilities::Agreement;
use crate::fuse_adapter::traffic::rate_limits::{Exemption, RateLimits, Resource};
use cairn_client::kernel::kernel_caches::{KernelCaches, Opener};
use cairn_client::kernel::kernel_timeouts::KernelWait;
use cairn_client::lifecycle::serving::Serving;

/// The maximum TTL of any response. After this time, the kernel's cached entry expires even without a notification.
pub(crate) const LONGEST_TTL: Duration = Duration::from_secs(1);
/// If a notification finds that the inode is not in the kernel's cache, the client repeats the notification after each
/// of these delays. The repetition is needed because a response that is still in flight may add the inode to the cache.
/// The kernel has normally processed such a response after these delays. If the client sent a response about the inode
/// very recently, it keeps repeating the notification after the last delay. It stops once that response is assumed to
/// have taken effect ([`RecentReplies`]).
const RETRY_DELAYS: [Duration; 3] = [Duration::from_millis(1), Duration::from_millis(4), Duration::from_millis(15)];
/// The maximum time between reading the state of the leases and recording a response in `recent_replies`. This time
/// must be less than the sum of `RETRY_DELAYS`.
const NOTED_WITHIN: Duration = Duration::from_millis(15);
/// This long after the last response with a TTL, the kernel has no valid directory entries or attributes.
pub(crate) const CACHES_EXPIRE_WITHIN: Duration = LONGEST_TTL.saturating_add(TAKES_EFFECT_WITHIN);
/// The assumed maximum difference between this machine's clock and the clocks that set the timestamps of inodes.
const CLOCK_ERROR_SECONDS: i64 = 3600;

/// The client's record of what the kernel caches for a mount.
#[derive(Debug, Default)]
pub(crate) struct Kernel {
    /// The notifier, which is unset until the file system is mounted.
    notifier: OnceLock<Arc<Notifier>>,
    /// The directory entries that the kernel may have cached. This field is unset if the kernel must not cache entries.
    names: OnceLock<Arc<NameTtls>>,
    /// The mount point, which is unset until the file system is mounted.
    mount_point: OnceLock<Arc<Path>>,
    /// The device number of the mount, if it is known.
    pub(crate) device: OnceLock<String>,
    pub(crate) directories: DirectoryDentries,
    pub(crate) moved: MovedDirectories,
    pub(crate) found: FoundNames,
    pub(crate) sizes: Sizes,
    pub(crate) page_locks: PageLocks,
    pub(crate) recent_replies: RecentReplies,
    pub(crate) releases: Arc<BackgroundRequests>,
    /// The rate limits, if the mount has any.
    pub(crate) limits: Option<Arc<RateLimits>>,
    changes: ChangeTracker,
    stacks: KernelStacks,
    /// The result of FUSE_INIT.
    pub(crate) agreement: OnceLock<Agreement>,
    /// The field of that name in the mount's abilities.
    pub(crate) skips_locks: AtomicBool,
    /// Whether responses get no TTL because a handover is being prepared.
    withholds_ttls: AtomicBool,
    /// The time at which this client took the mount over from another process, if it has done so.
    adopted: OnceLock<Timestamp>,
}

impl Kernel {
    pub(crate) fn new(rates: Rates) -> Self {
        Self { limits: RateLimits::new(rates), ..Self::default() }
    }

    /// Keeps the rate limits from blocking a resource, until the result is dropped.
    pub(crate) fn exempt(&self, resource: Resource) -> Option<Exemption> {
        self.limits.as_ref().map(|limits| limits.exempt(resource))
    }

    /// Sets the notifier. Once the notifier is set, the kernel may cache responses.
    pub(crate) fn mounted(&self, notifier: Notifier, mount_point: PathBuf) {
        self.mount_point.get_or_init(|| mount_point.into());
        let first = self.notifier.set(Arc::new(notifier));
        debug_assert!(first.is_ok(), "mounted once");
    }

    /// Records that the kernel may have inodes that another process has told it about.
    pub(crate) fn adopted(&self) {
        self.adopted.get_or_init(|| Timestamp::from_system(SystemTime::now()));
        self.found.adopted();
    }

    /// Returns the TTL for the attributes in the response to a LOOKUP. Other responses would have `ttl`.
    ///
    /// The kernel may have an outdated ACL of an inode from a previous client. No recall invalidates such an ACL. The
    /// kernel drops it whenever it renews expired attributes, except if a lookup finds the inode under a new name. The
    /// attributes in the response to a lookup of such an inode must therefore have no TTL.
    pub(crate) fn lookup_ttl(&self, attributes: &Attributes, ttl: Duration) -> Duration {
        if self.may_be_outdated(attributes) { Duration::ZERO } else { ttl }
    }

    /// Returns whether an inode may have changed since a previous client told the kernel about it.
    fn may_be_outdated(&self, attributes: &Attributes) -> bool {
        self.adopted.get().is_some_and(|adopted| spans(attributes.btime, attributes.ctime, *adopted))
    }

    /// Sets whether all responses about live files get a TTL of zero.
    pub(crate) fn withhold_ttls(&self, withholds: bool) {
        self.withholds_ttls.store(withholds, Ordering::SeqCst);
    }

    /// Allows the kernel to cache directory entries. Call this only if the kernel supports expiring them.
    pub(crate) fn can_forget_names(&self) {
        self.names.get_or_init(Arc::default);
    }

    /// Returns whether attributes may have a TTL.
    pub(crate) fn may_cache_attributes(&self) -> bool {
        self.notifier.get().is_some() && !self.withholds_ttls.load(Ordering::SeqCst)
    }

    /// Returns the TTL for attributes. `ttl` is the longest TTL that the leases allow, and the caller must have
    /// computed it no earlier than `since`. READ requests that arrive after that computation are covered by the lease.
    /// If the attributes would change the size of an open file, the kernel is made to discard the response.
    pub(crate) fn attribute_ttl(&self, attributes: &Attributes, ttl: Duration, since: Instant) -> Duration {
        let inode = attributes.inode;
        if attributes.kind == NodeKind::File && !self.sizes.lets_through(attributes) {
            self.invalidate_acls(inode);
            return Duration::ZERO;
        }
        let may_cache = !ttl.is_zero() && self.may_cache_attributes() && !self.must_see_requests(inode);
        if !may_cache {
            return Duration::ZERO;
        }
        self.recent_replies.note(inode);
        // A recall may have arrived since the leases were checked. The task that handles the recall retries its
        // invalidation a few times, and then checks `recent_replies` for responses that may still be in flight. It must
        // find this response there. If more than `NOTED_WITHIN` has passed, the response may have been recorded too
        // late, so it gets no TTL.
        if since.elapsed() > NOTED_WITHIN {
            return Duration::ZERO;
        }
        self.changes.grant(inode, ttl.min(LONGEST_TTL), since)
    }

    /// Returns what settles the kernel's size of a file. An adapter without a mount has no such size.
    pub(crate) fn settler(&self, size: Size, file: Attributes, serving: Arc<Serving>) -> Option<Settler> {
        let (notifier, mount_point) = self.notifier().zip(self.mount_point.get().cloned())?;
        let (own_names, skips_locks) = (self.sizes.own_names.clone(), self.skips_locks.load(Ordering::Relaxed));
        Some(Settler { size, file, serving, notifier, mount_point, own_names, skips_locks })
    }

    /// Begins a change of an inode's attributes. Call this before a request changes the attributes, and drop the result
    /// when the change has been made. In between, the kernel's cache has no valid attributes of the inode.
    pub(crate) fn begin_change(&self, inode: InodeId) -> ChangeInProgress {
        self.changes.begin(inode, || {
            if let Some(Err(error)) = self.notifier.get().map(|notifier| notifier.invalidate_attributes(inode)) {
                tracing::error!(%inode, %error, "cannot notify the kernel of an attribute change");
            }
        })
    }

    /// Returns the guard of [`NameTtls::answering`] for a LOOKUP.
    pub(crate) fn answering(&self) -> Option<RwLockReadGuard<'_, ()>> {
        self.names.get().map(|names| names.answering())
    }

    /// Returns the result of [`NameTtls::moment`].
    pub(crate) fn moment(&self) -> Moment {
        self.names.get().map(|names| names.moment()).unwrap_or_default()
    }

    /// Returns the TTL for a directory entry. `ttl` is the longest TTL that the leases allow, and the caller must have
    /// computed it after obtaining `moment`.
    pub(crate) fn name_ttl(
        &self,
        moment: Moment,
        place: (InodeId, &Name),
        stands_for: Option<InodeId>,
        reader: Reader,
        ttl: Duration,
    ) -> Duration {
        match self.names.get() {
            Some(names) if self.may_cache_attributes() => {
                names.grant(moment, place, stands_for, reader, ttl.min(LONGEST_TTL))
            }
            _ => Duration::ZERO,
        }
    }

    /// Works like `name_ttl` for the response to a thread's LOOKUP. `found` is None if the name does not exist.
    pub(crate) fn lookup_name_ttl(
        &self,
        moment: Moment,
        place: (InodeId, &Name),
        found: Option<&Attributes>,
        thread: u32,
        ttl: Duration,
    ) -> Duration {
        let file = found.filter(|found| found.kind == NodeKind::File);
        if file.is_some() { Step::FoundFile } else { Step::FoundOther }.record(thread);
        if file.is_some_and(|file| self.page_locks.may_be_held(file.inode)) {
            return Duration::ZERO;
        }
        self.name_ttl(moment, place, found.map(|found| found.inode), Reader::Thread(thread), ttl)
    }

    /// Returns whether the client may have to delay a request for the attributes of a directory, because entries in it
    /// are being invalidated or moved.
    pub(crate) fn must_see_requests(&self, directory: InodeId) -> bool {
        self.names.get().is_some_and(|names| names.is_forgetting(directory))
            || self.moved.awaits_request(directory)
            || self.found.is_watched(directory)
    }

    /// Returns the other name under which the call of a lookup may have found the same inode.
    pub(crate) fn rival(&self, lookup: &Lookup, found: &Attributes) -> Option<Rival> {
        let place = (lookup.place.0, &lookup.place.1);
        let cached = || self.names.get()?.other_name(found.inode, place, lookup.arrived);
        // Linux has one entry for a directory, and itself fails a rename that finds it under another parent. A refused
        // revalidation would unmount the file systems below the directory.
        let is_directory = found.kind == NodeKind::Directory;
        let matters = |source: &Place| !is_directory || (source.0 == place.0 && !self.moved.is_at(found.inode, place));
        if lookup.thread == 0 {
            let sources =
                self.found.unseen.sources((&lookup.place, lookup.arrived), found, cached()).into_iter().filter(matters);
            return Some(Vec::from_iter(sources)).filter(|sources| !sources.is_empty()).map(Rival::Unseen);
        }
        self.found.rival(lookup, found, cached).filter(|rival| match rival {
            Rival::At(source) => matters(source),
            _ => !is_directory,
        })
    }

    /// Starts to wait for the lock of an entry's directory, and returns whether it has been free. That shows that every
    /// rename which had found the entry has ended. Paths through the directory `delays` wait meanwhile.
    pub(crate) fn pass_lock(
        self: &Arc<Self>,
        inode: InodeId,
        entry: Place,
        delays: InodeId,
    ) -> impl Future<Output = bool> + use<> {
        let (kernel, skips_locks, begun) = (self.clone(), self.skips_locks.load(Ordering::Relaxed), Instant::now());
        self.found.unseen.begin_pass(delays);
        let pass = cairn_runtime::task::spawn(async move {
            let has_passed = match kernel.notifier() {
                Some(notifier) => {
                    notifier.pass_directory_lock(entry.0, skips_locks.then(|| entry.1.clone())).await.is_ok()
                }
                None => true,
            };
            match has_passed {
                true if skips_locks => kernel.found.unseen.was_unused(inode, &entry, begun),
                true => kernel.found.unseen.was_free(entry.0, begun),
                false => {}
            }
            kernel.found.unseen.end_pass(delays);
            has_passed
        });
        pass.map(|has_passed| has_passed.unwrap_or(false))
    }

    /// Makes every path through a directory request its attributes for a while.
    pub(crate) fn watch(&self, directory: InodeId) {
        let notified = || self.notifier.get().map(|notifier| notifier.invalidate_attributes(directory));
        self.found.watch(directory, Instant::now(), || matches!(notified(), Some(Ok(InvalidateResult::Known))));
    }

    /// Makes the kernel move the entries of the directories that a thread has found under a new parent. Call this
    /// before sending the parent's attributes to that thread.
    async fn follow_moves(&self, thread: u32, parent: InodeId) {
        let mut limit = std::pin::pin!(self.moved.time_limit());
        let due = self.moved.take_due(thread, parent, Instant::now());
        for directory in due.into_iter().filter(|_| !is_own_thread(thread)) {
            tokio::select! {
                () = self.follow(directory) => {}
                () = &mut limit => return KernelWait::OwnCall.timed_out(Some(directory)),
            }
        }
    }

    async fn follow(&self, directory: InodeId) {
        let (Some(notifier), Some(mount_point)) = (self.notifier(), self.mount_point.get()) else { return };
        while let Some(target) = self.moved.target(directory) {
            let (parent, mount_point) = (target.parent, mount_point.clone());
            match notifier.look_up(move || look_up(&mount_point, &target)).await {
                Err(error) if error.raw_os_error() == Some(libc::ESTALE) => tokio::time::sleep(RETRY_DELAYS[0]).await,
                Err(error) => return tracing::debug!(%directory, %error, "cannot look up a moved directory"),
                Ok(()) => self.moved.followed(directory, parent),
            }
        }
    }

    /// Makes the kernel fetch the attributes of an inode now, and returns whether it has done so.
    pub(crate) async fn renew_attributes(&self, inode: InodeId) -> bool {
        let (Some(notifier), Some(mount_point)) = (self.notifier(), self.mount_point.get().cloned()) else {
            return false;
        };
        let fetching = notifier.look_up(move || fetch_attributes(&mount_point, inode));
        let fetched = tokio::time::timeout(FOLLOW_WITHIN, fetching).await;
        matches!(fetched.inspect_err(|_| KernelWait::OwnCall.timed_out(Some(inode))), Ok(Ok(())))
    }

    /// Makes the kernel look up every cached directory entry again before it uses the entry.
    pub(crate) async fn invalidate_all_names(&self) {
        for directory in self.names.get().map(|names| names.directories()).unwrap_or_default() {
            self.invalidate_names(directory).await;
        }
    }

    /// Invalidates the entries of a directory, or `only` those with these names.
    async fn forget_names(&self, directory: InodeId, only: Option<&[Name]>) {
        let (Some(names), Some(notifier)) = (self.names.get(), self.notifier()) else { return };
        let forget = names.forget(directory, only);
        if forget == Forget::Nothing {
            return;
        }
        // From now on, the kernel requests the directory's attributes before resolving a path through the directory.
        // The client delays the response to that request until the entries are invalidated. If the directory is not in
        // the kernel's cache, none of the directory's entries are cached.
        or_wait("a directory", directory, notifier.invalidate_attributes(directory).map(drop)).await;
        if let Forget::Names(which, readers) = forget {
            expire(notifier, names.clone(), directory, which, readers);
        }
    }

    /// Waits until a thread may get the attributes of a directory, which let it use the cached entries. A thread that is
    /// about to change the directory never waits: it uses no more entries, and has the lock that the invalidation needs.
    pub(crate) async fn until_usable(&self, thread: u32, directory: InodeId) {
        let known = OnceLock::new();
        let usable = async {
            if let Some(names) = self.names.get()
                && !names.until_forgotten(directory).await
            {
                match known.get() {
                    // Without a result, the machine is so busy that the thread has not even gone to sleep.
                    Some(Purpose::Look) | None => self.waited_for_call(directory),
                    // If the client cannot recognize the thread with the lock, the next directory would stall, too.
                    Some(purpose) => self.waited_for_ttl(directory, *purpose == Purpose::Hidden),
                }
            }
            self.follow_moves(thread, directory).await;
            if thread == 0 {
                self.found.unseen.until_passed(directory).await;
            }
        };
        let has_lock = async {
            let purpose = self.stacks.purpose(thread).await;
            match known.get_or_init(|| purpose) {
                Purpose::Open => self.until_walk_is_separate(thread, directory).map(|()| true).await,
                purpose => *purpose == Purpose::Change,
            }
        };
        tokio::select! {
            biased;
            () = usable => {}
            true = has_lock => {}
        }
    }

    /// Waits until the path walk of `open` is known to be a function of its own. If no stack has shown that yet, the
    /// client itself walks through the directory, where its request is delayed and examined like that of `thread`.
    async fn until_walk_is_separate(&self, thread: u32, directory: InodeId) {
        let walk = async {
            if let (Some(notifier), Some(mount_point)) = (self.notifier(), self.mount_point.get().cloned())
                && !is_own_thread(thread)
                && let Err(error) = notifier.look_up(move || walk_through(&mount_point, directory)).await
            {
                tracing::debug!(%directory, %error, "cannot walk through a directory");
            }
            // An application's path walk can still show it.
            std::future::pending::<()>().await;
        };
        tokio::select! {
            biased;
            () = self.stacks.until_walk_is_separate() => {}
            () = walk => {}
        }
    }

    /// Records that only a TTL ends the wait of a request. The entries of the directory, or those `everywhere`, then
    /// get none for a while.
    pub(crate) fn waited_for_ttl(&self, directory: InodeId, everywhere: bool) {
        tracing::debug!(%directory, everywhere, "a request waits until directory entries expire");
        metrics::counter!(MOUNT_NAME_WAITS).increment(1);
        self.distrust((!everywhere).then_some(directory));
    }

    /// Records that a request has waited for a call, which was so slow that the directory's entries expired first. They
    /// get no TTL for a while, so that the next slow call delays no other.
    pub(crate) fn waited_for_call(&self, directory: InodeId) {
        KernelWait::Directory.timed_out(Some(directory));
        self.distrust(Some(directory));
    }

    fn distrust(&self, directory: Option<InodeId>) {
        if let Some(names) = self.names.get() {
            names.distrust(directory);
        }
    }

    /// Delays the paths through the directory `to` if a rename is about to move a cached entry there.
    pub(crate) fn begin_move(&self, from: (InodeId, &Name), to: InodeId) -> Option<Move> {
        let moving = self.names.get()?.begin_move(from, to)?;
        let notified = self.notifier.get()?.invalidate_attributes(to);
        notified.inspect_err(|error| tracing::error!(%error, "cannot notify the kernel of a rename")).ok()?;
        Some(moving)
    }

    /// Removes and returns the record of a cached entry that a rename is about to move, or that the response to a
    /// create replaces with an entry that has no TTL. The record of the replaced entry would otherwise make a rename
    /// of the new entry wait until that record expires.
    pub(crate) fn take_name(&self, place: (InodeId, &Name)) -> Option<NameTtl> {
        self.names.get()?.take(place)
    }

    /// Records that a rename is about to move a cached entry to a new name that is covered by a lease. The caller must
    /// have checked the lease after obtaining `moment`. Returns whether the entry may stay cached under the new name.
    pub(crate) fn keeps_moved_name(&self, moment: Moment, to: (InodeId, &Name), cached: NameTtl) -> bool {
        self.names.get().is_some_and(|names| names.put(moment, to, cached))
    }

    /// Invalidates a cached entry before a rename moves it out of the directory `from`. The entry must not stay cached
    /// under its new name.
    pub(crate) fn forget_moved_name(&self, cached: NameTtl, from: InodeId, to: (InodeId, &Name)) {
        let (Some(names), Some(notifier)) = (self.names.get(), self.notifier()) else { return };
        let readers = names.forget_moved(from, to, cached);
        // Invalidating the attributes of the target directory makes the kernel discard in-flight responses. The kernel
        // must then request the directory's attributes again before using the moved entry.
        if let Err(error) = notifier.invalidate_attributes(to.0) {
            tracing::error!(%error, "cannot notify the kernel of a rename");
        }
        expire(notifier, names.clone(), to.0, vec![to.1.clone()], readers);
    }

    /// Records that the kernel is about to be told that the name refers to an inode with these attributes.
    pub(crate) fn name_sent(&self, parent: InodeId, name: &Name, attributes: &Attributes) {
        if attributes.kind == NodeKind::Directory {
            self.directories.insert(parent, name, attributes.inode);
            self.moved.sent(attributes.inode, (parent, name), self.may_be_outdated(attributes));
        }
    }

    /// Does the same as `name_sent` for the response to a thread's LOOKUP.
    pub(crate) fn lookup_sent(&self, (parent, name): (InodeId, &Name), attributes: &Attributes, thread: u32) {
        self.name_sent(parent, name, attributes);
        self.found.sent(thread, (parent, name), attributes, Instant::now());
        if attributes.kind == NodeKind::Directory
            && self.moved.expect_retry(thread, attributes.inode, Instant::now())
            && let Some(Err(error)) = self.notifier.get().map(|notifier| notifier.invalidate_attributes(parent))
        {
            tracing::error!(%error, "cannot notify the kernel of a moved directory");
        }
    }

    pub(crate) fn notifier(&self) -> Option<Arc<Notifier>> {
        self.notifier.get().cloned()
    }

    /// Completes an invalidation of pages that began at `begun`, after the kernel has processed the notification.
    async fn pages_invalidated(
        &self,
        notifier: &Notifier,
        inode: InodeId,
        begun: Instant,
        result: io::Result<InvalidateResult>,
    ) -> io::Result<()> {
        match result? {
            // The kernel has no pages of the inode. The attributes must still be invalidated, because a response that
            // adds the inode to the kernel's cache may be in flight.
            InvalidateResult::Unknown => self.try_invalidate_attributes(notifier, inode).await,
            InvalidateResult::Known => {
                self.changes.invalidated(inode, begun);
                self.writebacks(Some(inode)).await;
                Ok(())
            }
        }
    }

    /// Returns a wait for the writebacks that the kernel has begun and does not wait for itself.
    fn writebacks(&self, of: Option<InodeId>) -> impl Future<Output = ()> + use<> {
        let requests = self.agreement.get().is_some_and(|agreed| agreed.copies_pages()).then(|| self.releases.clone());
        async move {
            if let Some(requests) = requests {
                requests.pass_writebacks(of).await;
            }
        }
    }

    async fn try_invalidate_attributes(&self, notifier: &Notifier, inode: InodeId) -> io::Result<()> {
        let mut pauses = RETRY_DELAYS.into_iter();
        let mut until = None;
        loop {
            let begun = Instant::now();
            if notifier.invalidate_attributes(inode)? == InvalidateResult::Known {
                self.changes.invalidated(inode, begun);
                return Ok(());
            }
            let pause = pauses.next().or_else(|| {
                let until = *until.get_or_insert_with(|| Instant::now() + self.recent_replies.left(inode));
                (Instant::now() < until).then_some(RETRY_DELAYS[RETRY_DELAYS.len() - 1])
            });
            let Some(pause) = pause else { return Ok(()) };
            tokio::time::sleep(pause).await;
        }
    }
}

/// Invalidates directory entries. This runs in a background task, because the invalidation waits for any call that is
/// changing the directory.
fn expire(notifier: Arc<Notifier>, names: Arc<NameTtls>, directory: InodeId, which: Vec<Name>, readers: Vec<u32>) {
    cairn_runtime::task::spawn(async move {
        names.until_written();
        or_wait("names", directory, notifier.expire_names(directory, which, readers).await).await;
        names.forgotten(directory);
    });
}

/// Returns whether an inode may have been created before a moment, and changed after it.
fn spans(created: Timestamp, changed: Timestamp, moment: Timestamp) -> bool {
    created.seconds <= moment.seconds + CLOCK_ERROR_SECONDS && changed.seconds >= moment.seconds - CLOCK_ERROR_SECONDS
}

/// If a notification has failed, waits until the TTLs of all earlier responses have expired.
async fn or_wait(what: &'static str, inode: InodeId, notified: io::Result<()>) {
    if let Err(error) = notified {
        tracing::error!(what, %inode, %error, "cannot send a notification to the kernel");
        tokio::time::sleep(LONGEST_TTL).await;
    }
}

#[async_trait]
impl KernelCaches for Kernel {
    async fn openers(&self, inodes: BTreeSet<InodeId>) -> Vec<Opener> {
        let Some(device) = self.device.get().cloned() else { return Vec::new() };
        cairn_runtime::blocking::run(move || openers::find(&device, &inodes)).await.unwrap_or_default()
    }

    fn recalled(&self, inode: InodeId) {
        if let Some(names) = self.names.get() {
            names.shared(inode, || self.moved.knows(inode), KernelStacks::are_hidden());
        }
    }

    async fn invalidate_attributes(&self, inode: InodeId) {
        let Some(notifier) = self.notifier() else { return };
        let notified = self.try_invalidate_attributes(&notifier, inode).await;
        or_wait("attributes", inode, notified).await;
    }

    fn invalidate_acls(&self, inode: InodeId) {
        if let Some(notifier) = self.notifier()
            && let Err(error) = notifier.invalidate_attributes(inode)
        {
            tracing::error!(%inode, %error, "cannot notify the kernel of an ACL change");
        }
    }

    async fn invalidate_names(&self, directory: InodeId) {
        self.forget_names(directory, None).await;
    }

    async fn invalidate_entries(&self, directory: InodeId, names: &[Name]) {
        self.forget_names(directory, Some(names)).await;
    }

    async fn invalidate_pages(&self, inode: InodeId) {
        let _exemption = self.exempt(Resource::Pages(inode));
        let Some(notifier) = self.notifier() else { return };
        let (begun, dropped) = (Instant::now(), self.sizes.when_dropped(inode, 0..u64::MAX));
        let result = notifier.invalidate_pages(inode).await.inspect(|_| dropped());
        or_wait("pages", inode, self.pages_invalidated(&notifier, inode, begun, result).await).await;
    }

    async fn invalidate_pages_unless_late(&self, inode: InodeId, latest_start: tokio::time::Instant) -> bool {
        let _exemption = self.exempt(Resource::Pages(inode));
        let Some(notifier) = self.notifier() else { return true };
        let (begun, dropped) = (Instant::now(), self.sizes.when_dropped(inode, 0..u64::MAX));
        let result = notifier.invalidate_pages_unless_late(inode, latest_start.into_std()).await;
        let Some(result) = result.transpose() else { return false };
        let notified = self.pages_invalidated(&notifier, inode, begun, result.inspect(|_| dropped())).await;
        notified.inspect_err(|error| tracing::error!(%inode, %error, "cannot invalidate the kernel's pages")).is_ok()
    }

    async fn invalidate_range(&self, inode: InodeId, offset: u64, length: u64) -> bool {
        let _exemption = self.exempt(Resource::Pages(inode));
        let Some(notifier) = self.notifier() else { return true };
        let dropped = self.sizes.when_dropped(inode, offset..if length == 0 { u64::MAX } else { offset + length });
        let notified = notifier.invalidate_pages_of(inode, offset.cast_signed(), length.cast_signed()).await;
        let is_notified = notified.map(|_| dropped()).is_ok();
        self.writebacks(Some(inode)).await;
        is_notified
    }

    async fn begin_to_invalidate_pages(&self, inode: InodeId, gone: Box<dyn FnOnce() + Send>) {
        let Some(notifier) = self.notifier() else { return gone() };
        let exemption = self.exempt(Resource::Pages(inode));
        let gone = move || {
            drop(exemption);
            gone();
        };
        if !self.agreement.get().is_some_and(|agreed| agreed.copies_pages()) {
            return notifier.begin_to_invalidate_pages(inode, gone).await;
        }
        let (runtime, stored) = (tokio::runtime::Handle::current(), self.writebacks(Some(inode)).map(|()| gone()));
        notifier.begin_to_invalidate_pages(inode, move || drop(cairn_runtime::task::spawn_on(&runtime, stored))).await;
    }

    async fn knows(&self, inode: InodeId) -> bool {
        let Some(notifier) = self.notifier() else { return false };
        !matches!(notifier.look_for(inode).await, Ok(InvalidateResult::Unknown))
    }

    async fn await_releases(&self, handles: &[u64]) {
        let _exemptions = Vec::from_iter(handles.iter().filter_map(|handle| self.exempt(Resource::Handle(*handle))));
        self.releases.pass(handles).await;
    }

    async fn await_writebacks(&self) {
        self.writebacks(None).await;
    }

    fn expected_directory(&self, parent: InodeId, name: &Name) -> Option<InodeId> {
        self.directories.get(parent, name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_older_inode_with_a_later_change_can_have_an_old_acl() {
        let at = |seconds: i64| Timestamp { seconds: 1_000_000 + seconds, nanos: 0 };
        let error = CLOCK_ERROR_SECONDS;
        assert!(spans(at(error), at(2 * error), at(0)) && !spans(at(error + 1), at(2 * error), at(0)));
        assert!(spans(at(-2 * error), at(-error), at(0)) && !spans(at(-2 * error), at(-error - 1), at(0)));
    }
}
