//! The kernel caches of a simulated mount. The kernel serves names and attributes without calling the client, until
//! they are invalidated or their TTL expires. Pages are not modeled, because the programs read with O_DIRECT. In some
//! runs, no invalidation of pages ever returns, as when a page stays locked.
//!
//! The response to a request that began before an invalidation is not cached. Linux achieves this with attribute
//! versions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use cairn_client::kernel::kernel_caches::KernelCaches;
use cairn_proto::clock::Clock;
use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::Attributes;
use parking_lot::Mutex;

use crate::clock::MachineClock;

/// The longest TTL that the FUSE adapter gives the kernel.
const LONGEST_TTL: Duration = Duration::from_secs(1);

/// The kernel of one mount.
#[derive(Default)]
pub(crate) struct SimKernel {
    state: Mutex<State>,
    /// Planted bug: entries stay cached for this long beyond their TTL.
    longer: Duration,
    /// Whether invalidations of pages never return.
    has_locked_pages: bool,
    /// Whether the adapter gives no TTLs, because a handover is near.
    gets_no_ttls: AtomicBool,
}

#[derive(Default)]
struct State {
    /// The number of invalidations so far.
    told: u64,
    names_told: u64,
    attributes_told: BTreeMap<InodeId, u64>,
    names: BTreeMap<(InodeId, Name), Belief<Option<InodeId>>>,
    attributes: BTreeMap<InodeId, Belief<Attributes>>,
}

struct Belief<T> {
    value: T,
    until: Duration,
}

/// The number of invalidations at the start of a request.
#[derive(Clone, Copy)]
pub(crate) struct Asked(u64);

impl SimKernel {
    pub(crate) fn new(longer: Duration, has_locked_pages: bool) -> Arc<Self> {
        Arc::new(Self { longer, has_locked_pages, ..Self::default() })
    }

    async fn wait_for_pages(&self) {
        if self.has_locked_pages {
            std::future::pending::<()>().await;
        }
    }

    pub(crate) fn allow_ttls(&self, are_allowed: bool) {
        self.gets_no_ttls.store(!are_allowed, Ordering::Relaxed);
    }

    pub(crate) fn ask(&self) -> Asked {
        Asked(self.state.lock().told)
    }

    /// Returns the cached entry for a name. `Some(None)` is a negative entry.
    pub(crate) fn name(&self, parent: InodeId, name: &Name) -> Option<Option<InodeId>> {
        let now = MachineClock.monotonic();
        let state = self.state.lock();
        let belief = state.names.get(&(parent, name.clone())).filter(|belief| now < belief.until)?;
        Some(belief.value)
    }

    /// Returns an inode's cached attributes.
    pub(crate) fn attributes_of(&self, inode: InodeId) -> Option<Attributes> {
        let now = MachineClock.monotonic();
        let state = self.state.lock();
        state.attributes.get(&inode).filter(|belief| now < belief.until).map(|belief| belief.value)
    }

    fn until(&self, ttl: Duration) -> Option<Duration> {
        let has_ttl = !ttl.is_zero() && !self.gets_no_ttls.load(Ordering::Relaxed);
        has_ttl.then(|| MachineClock.monotonic() + ttl.min(LONGEST_TTL) + self.longer)
    }

    /// Caches a name for the given TTL.
    pub(crate) fn tell_name(&self, asked: Asked, parent: InodeId, name: Name, value: Option<InodeId>, ttl: Duration) {
        let Some(until) = self.until(ttl) else { return };
        let mut state = self.state.lock();
        if state.names_told <= asked.0 {
            state.names.insert((parent, name), Belief { value, until });
        }
    }

    /// Caches attributes for the given TTL.
    pub(crate) fn tell_attributes(&self, asked: Asked, value: Attributes, ttl: Duration) {
        let Some(until) = self.until(ttl) else { return };
        let mut state = self.state.lock();
        if state.attributes_told.get(&value.inode).is_none_or(|told| *told <= asked.0) {
            state.attributes.insert(value.inode, Belief { value, until });
        }
    }

    /// Handles a local change of a name. Drops the cached name, and the attributes of its inode and of the directory.
    pub(crate) fn changed(&self, parent: InodeId, name: &Name) {
        self.state.lock().changed(parent, name);
    }

    /// Handles a local rename. The kernel moves the cached entry to the new name, and the FUSE adapter invalidates it
    /// there unless a lease covers it.
    pub(crate) fn renamed(
        &self,
        from: (InodeId, Name),
        to: (InodeId, Name),
        is_covered: impl Fn(Option<InodeId>) -> bool,
    ) {
        let mut state = self.state.lock();
        let moved = state.changed(from.0, &from.1);
        state.changed(to.0, &to.1);
        if let Some(moved) = moved.filter(|moved| is_covered(moved.value)) {
            state.names.insert(to, moved);
        }
    }

    /// Handles a local change of a file.
    pub(crate) fn changed_file(&self, inode: InodeId) {
        self.state.lock().attributes.remove(&inode);
    }
}

impl State {
    fn changed(&mut self, parent: InodeId, name: &Name) -> Option<Belief<Option<InodeId>>> {
        let stood_for = self.names.remove(&(parent, name.clone()));
        let inode = stood_for.as_ref().and_then(|belief| belief.value);
        for inode in inode.into_iter().chain([parent]) {
            self.attributes.remove(&inode);
        }
        stood_for
    }

    fn forget_names(&mut self, directory: InodeId, is_affected: impl Fn(&Name) -> bool) {
        self.told += 1;
        self.names_told = self.told;
        self.names.retain(|(parent, name), _| *parent != directory || !is_affected(name));
    }
}

#[async_trait]
impl KernelCaches for SimKernel {
    async fn invalidate_attributes(&self, inode: InodeId) {
        let mut state = self.state.lock();
        state.told += 1;
        let told = state.told;
        state.attributes_told.insert(inode, told);
        state.attributes.remove(&inode);
    }

    /// Simulated programs never read ACLs.
    fn invalidate_acls(&self, _inode: InodeId) {}

    async fn invalidate_names(&self, directory: InodeId) {
        self.state.lock().forget_names(directory, |_| true);
    }

    async fn invalidate_entries(&self, directory: InodeId, names: &[Name]) {
        self.state.lock().forget_names(directory, |name| names.contains(name));
    }

    async fn invalidate_pages(&self, inode: InodeId) {
        self.invalidate_attributes(inode).await;
        self.wait_for_pages().await;
    }

    async fn invalidate_range(&self, _inode: InodeId, _offset: u64, _length: u64) -> bool {
        self.wait_for_pages().await;
        true
    }

    async fn begin_to_invalidate_pages(&self, inode: InodeId, gone: Box<dyn FnOnce() + Send>) {
        self.invalidate_attributes(inode).await;
        if !self.has_locked_pages {
            gone();
        }
    }

    async fn knows(&self, _inode: InodeId) -> bool {
        false
    }

    /// The simulated kernel never marks a directory as removed on its own.
    fn expected_directory(&self, _parent: InodeId, _name: &Name) -> Option<InodeId> {
        None
    }
}
