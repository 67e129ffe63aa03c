//! Keeps the size that the kernel has of an open file right for reads through the page cache.
//!
//! Linux takes a size from almost any response, but discards a response that another event has overtaken, and never
//! says which it has done. The client therefore sets the size itself, and makes Linux discard every response that would
//! change it. [`state`] decides what is needed, and [`steps`] does it.

#[cfg(test)]
mod model;
pub(crate) mod own_names;
mod state;
mod steps;

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::Attributes;
use cairn_runtime::page_cache::page_bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use self::own_names::OwnNames;
pub(crate) use self::state::{Effect, Goal, Seen};
use self::state::{KernelSize, Step};
pub(crate) use self::steps::{Settler, Unsettled};

/// The files that are open, and those that are being truncated.
#[derive(Debug, Default)]
pub(crate) struct Sizes {
    files: Mutex<HashMap<InodeId, Size>>,
    pub(crate) own_names: Arc<OwnNames>,
}

/// The state of one file, for which tasks can wait.
#[derive(Clone, Debug)]
pub(crate) struct Size(Arc<(Mutex<KernelSize>, Notify)>);

/// What the kernel has when a file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Opened {
    /// No other client is using the file, so the kernel has its attributes.
    Alone,
    /// The kernel may have any attributes.
    Shared,
    /// The response brings the attributes.
    Created,
}

/// The turn of a response that sets or raises the size. No step is taken until this value is dropped.
#[derive(Debug)]
pub(crate) struct Turn(Size);

/// A write past the pages that has the file's lock. Drop it when the response has its turn.
#[derive(Debug)]
pub(crate) struct Writer(Size);

impl Sizes {
    pub(crate) fn get(&self, inode: InodeId) -> Option<Size> {
        self.files.lock().get(&inode).cloned()
    }

    /// Returns the state of a file that a previous client may have opened, or that is about to be truncated.
    pub(crate) fn get_or_unknown(&self, inode: InodeId, newest: impl FnOnce() -> Option<Attributes>) -> Size {
        self.get(inode).unwrap_or_else(|| {
            let mut state = KernelSize::unknown();
            newest().into_iter().for_each(|file| state.add_padding(rest_of_page(file.size)));
            self.files.lock().entry(inode).or_insert_with(|| Size::new(state)).clone()
        })
    }

    /// Records that the kernel is about to get a handle.
    pub(crate) fn opened(&self, file: &Attributes, how: Opened, keeps_pages: bool) {
        let mut files = self.files.lock();
        if let Some(size) = files.get(&file.inode) {
            if how == Opened::Created {
                size.update(|state| state.may_get(file.size));
            }
            return;
        }
        let mut state = if how == Opened::Shared { KernelSize::unknown() } else { KernelSize::known(Seen::of(file)) };
        if keeps_pages {
            state.add_padding(rest_of_page(file.size));
        }
        files.insert(file.inode, Size::new(state));
    }

    /// Forgets a file unless it is open or being truncated. `is_forgotten` means that the kernel has dropped the inode.
    pub(crate) fn prune(&self, inode: InodeId, is_forgotten: bool, is_open: impl FnOnce() -> bool) {
        let mut files = self.files.lock();
        let Some(size) = files.get(&inode).filter(|_| !is_open()) else { return };
        let is_needed = size.update(|state| {
            state.closed();
            state.is_being_set()
        });
        if is_forgotten || !is_needed {
            files.remove(&inode);
        }
    }

    /// Returns whether the kernel may apply a response with these attributes. Otherwise it must discard the response.
    pub(crate) fn lets_through(&self, file: &Attributes) -> bool {
        self.get(file.inode).is_none_or(|size| size.0.0.lock().lets_through(Seen::of(file)))
    }

    /// Returns what to call when the kernel has dropped the pages that it has of a range now.
    pub(crate) fn when_dropped(&self, inode: InodeId, range: Range<u64>) -> impl FnOnce() + Send + use<> {
        let dropping = self.get(inode).map(|size| size.when_dropped(range));
        move || dropping.into_iter().for_each(|dropped| dropped())
    }
}

impl Size {
    fn new(state: KernelSize) -> Self {
        Self(Arc::new((Mutex::new(state), Notify::new())))
    }

    fn update<T>(&self, change: impl FnOnce(&mut KernelSize) -> T) -> T {
        let result = change(&mut self.0.0.lock());
        self.0.1.notify_waiters();
        result
    }

    /// Waits until `attempt` has a result. It may change the state only then.
    async fn until<T>(&self, mut attempt: impl FnMut(&mut KernelSize) -> Option<T>) -> T {
        loop {
            let changed = self.0.1.notified();
            let result = attempt(&mut self.0.0.lock());
            match result {
                Some(result) => return self.update(|_| result),
                None => changed.await,
            }
        }
    }

    fn when_dropped(self, range: Range<u64>) -> impl FnOnce() + Send + use<> {
        let page = page_bytes() as u64;
        let pages = range.start / page * page..range.end.checked_next_multiple_of(page).unwrap_or(u64::MAX);
        let paddings = self.0.0.lock().paddings();
        move || self.update(|state| state.dropped(&pages, paddings))
    }

    /// Records a request that a thread sends only between its changes of the file.
    pub(crate) fn continues(&self, thread: u32) {
        self.update(|state| state.continues(thread));
    }

    /// Records the arrival of a request that has the file's lock, and is not a WRITE.
    pub(crate) fn locks(&self) {
        self.update(|state| state.unlocked(state.mark()));
    }

    /// Records the arrival of a WRITE whose bytes Linux has copied into the pages.
    pub(crate) fn writes_through_pages(&self, range: &Range<u64>) {
        self.update(|state| {
            state.writes(range.start);
            state.replaced(range);
        });
    }

    /// Records the arrival of a WRITE that bypasses the pages, and has the file's lock.
    pub(crate) fn writes_past_pages(&self, offset: u64) -> Writer {
        self.update(|state| {
            state.writes(offset);
            state.writers += 1;
        });
        Writer(self.clone())
    }

    /// Records the arrival of a READ that fills pages. Whatever they contained is gone.
    pub(crate) fn fills(&self, range: &Range<u64>) {
        self.update(|state| state.replaced(range));
    }

    /// Returns whether a short READ may be answered now, and then records its padding.
    pub(crate) fn pads(&self, padding: Range<u64>) -> bool {
        self.update(|state| state.pads(padding))
    }

    /// Returns whether the client is making the kernel apply attributes. The end of an asynchronous direct read makes
    /// Linux discard them, so such a read must then wait.
    pub(crate) fn is_showing(&self) -> bool {
        self.0.0.lock().is_showing
    }

    pub(crate) async fn until_shown(&self) {
        self.until(|state| (!state.is_showing).then_some(())).await;
    }

    /// Returns whether a goal needs no step. `newest` returns the newest attributes that the client has seen.
    pub(crate) fn is_settled(&self, goal: Goal, newest: impl FnOnce() -> Attributes) -> bool {
        let state = self.0.0.lock();
        state.step(goal, Seen::of(&newest())) == Step::Done
    }

    /// Records a response that needs no turn, because the kernel itself keeps its pages consistent with it.
    pub(crate) fn answers(&self, effect: Effect, thread: u32) {
        self.update(|state| state.answers(effect, thread));
    }

    /// Returns a turn at once, for a truncation. Linux writes no page back until it has the response, so none can be
    /// dropped before.
    pub(crate) fn turn_now(&self) -> Turn {
        self.update(|state| state.promises(0));
        Turn(self.clone())
    }

    /// Returns the turn of a response that brings this size, if that needs no wait. `newest` returns the file's size.
    pub(crate) fn try_turn(&self, size: u64, newest: impl FnOnce() -> u64) -> Option<Turn> {
        self.update(|state| (state.admits(size) && !state.overshoots(size, newest)).then(|| self.promise(state, size)))
    }

    fn promise(&self, state: &mut KernelSize, size: u64) -> Turn {
        state.promises(size);
        Turn(self.clone())
    }
}

impl Turn {
    /// Records the response. Call this before sending it.
    pub(crate) fn answer(&self, effect: Effect, thread: u32) {
        self.0.answers(effect, thread);
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.0.update(KernelSize::ends_turn);
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.0.update(|state| state.writers -= 1);
    }
}

fn rest_of_page(size: u64) -> Range<u64> {
    size..size.next_multiple_of(page_bytes() as u64)
}
