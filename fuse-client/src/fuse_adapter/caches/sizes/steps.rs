//! Takes the steps that bring the kernel's size of a file to where a request needs it.

use std::mem::DropGuard;
use std::ops::Range;
use std::path::Path;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cairn_client::kernel::kernel_timeouts::KernelWait;
use cairn_client::lifecycle::serving::Serving;
use cairn_proto::protocol::metadata::Attributes;
use cairn_runtime::backoff::Backoff;
use futures::future::{FutureExt, OptionFuture};
use tokio::time::{sleep, timeout};

use super::own_names::OwnNames;
use super::state::{Goal, KernelSize, Seen, Sent, Step};
use super::{Size, Turn};
use crate::fuse_adapter::caches::notifier::Notifier;
use crate::fuse_adapter::caches::recent_replies::TAKES_EFFECT_WITHIN;

/// The pauses between two own calls. The first also gives the cheaper evidence time to arrive.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(100));
/// The pauses between looks at an own call that is unlikely to wait for a page.
const PATIENT_PAUSES: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(100));
/// The number of own calls after which a step has failed. Their pauses add up to about a second.
const ATTEMPTS: u32 = 16;
/// That number if only the mode or the owner is outdated, because a busy writer would otherwise stall every `stat`.
const ATTEMPTS_FOR_RIGHTS: u32 = 3;
/// The time limit of a step that makes own calls. They wait for the cluster if the root's attributes have expired.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the client waits for evidence that a write has raised the size, before it lowers the size.
const RISE_TIMEOUT: Duration = Duration::from_millis(20);
/// The longest time that a response waits for its turn. A page can stay locked for as long as an outage lasts.
const TURN_TIMEOUT: Duration = Duration::from_secs(1);

/// Why the kernel's size could not be set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unsettled {
    /// The mount point is covered or detached, or the client may not search it.
    Unreachable,
    /// The kernel ignores all attributes, as it does while a write extends the file.
    Ignored,
    TimedOut,
}

/// Settles the size of one file.
#[derive(Clone)]
pub(crate) struct Settler {
    pub(crate) size: Size,
    /// The attributes from which the request has started.
    pub(crate) file: Attributes,
    pub(crate) serving: Arc<Serving>,
    pub(crate) notifier: Arc<Notifier>,
    pub(crate) mount_point: Arc<Path>,
    pub(crate) own_names: Arc<OwnNames>,
    /// Whether the kernel lacks a way to wait for the file's lock, so that a delay must replace it.
    pub(crate) skips_locks: bool,
}

/// Keeps responses from raising a size that has just been lowered.
pub(crate) struct Showing(Size, Option<Sent>);

impl Drop for Showing {
    fn drop(&mut self) {
        self.0.update(|state| state.is_showing = false);
    }
}

impl Settler {
    /// Call this while the state is locked, so that the result includes every response that the state has.
    fn newest(&self) -> Attributes {
        self.serving.core().last_attributes(self.file.inode).unwrap_or(self.file)
    }

    /// Takes steps until a goal is reached. The result is the guard of the last step, if that has lowered the size.
    pub(crate) async fn settle(&self, goal: Goal) -> Result<Option<Showing>, Unsettled> {
        let looking = || DropGuard::new(&self.size, |size| size.update(|state| state.is_looking = false));
        loop {
            let step = self.size.until(|state| {
                let step = state.step(goal, Seen::of(&self.newest()));
                match step {
                    Step::Wait => return None,
                    Step::Peek | Step::Prove => state.is_looking = true,
                    Step::Store(size) => state.stores(size),
                    Step::Show => state.is_showing = true,
                    Step::Done | Step::Drop(_) => {}
                }
                Some(step)
            });
            match step.await {
                Step::Done | Step::Wait => return Ok(None),
                Step::Peek => {
                    let _looking = looking();
                    self.in_time(self.learn()).await?;
                }
                Step::Prove => {
                    let _looking = looking();
                    self.in_time(self.prove(|state| !state.has_late_set())).await?;
                }
                Step::Drop(padding) => self.drop_padding(padding).await,
                Step::Store(size) => self.store(size),
                Step::Show => {
                    let mut showing = Showing(self.size.clone(), None);
                    // A late write can leave the upper bound too high. That matters only for padding.
                    if let Some(sent) = self.in_time(self.show(goal)).await?
                        && !self.size.0.0.lock().is_low(goal, Seen::of(&self.newest()))
                    {
                        showing.1 = Some(sent);
                        return Ok(Some(showing));
                    }
                }
            }
        }
    }

    /// Returns whether a short READ may be answered although a late write could still raise the size beyond its end.
    ///
    /// Such a write may have done so already, and wait for the READ's page with the file's lock. The client cannot tell
    /// it from one whose thread has not run yet, so it drops the page again at once.
    pub(crate) fn pads_beside_write(&self, showing: &Showing, padding: Range<u64>) -> bool {
        let may =
            self.size.update(|state| showing.1.is_some_and(|sent| state.pads_beside_write(sent, padding.clone())));
        if may {
            let this = self.clone();
            cairn_runtime::task::spawn(async move { this.drop_padding(padding).await });
        }
        may
    }

    /// Records that a response is sent although its goal was not reached, and that the kernel need not discard it.
    pub(crate) fn give_up(&self) {
        self.size.update(|state| state.may_get(self.file.size));
    }

    /// Waits for the turn of a response that raises the size to `end`.
    pub(crate) async fn turn(&self, end: u64) -> Turn {
        self.size.update(|state| state.waiting.push(end));
        let leave = |size: &Size| size.update(|state| _ = state.waiting.extract_if(.., |it| *it == end).next());
        let _waiting = DropGuard::new(&self.size, leave);
        let admitted = async {
            loop {
                let next = self.size.until(|state| match state.admits(end) {
                    true => Some(Ok(self.size.promise(state, end))),
                    false => state.padding_below(end).filter(|_| !state.is_showing).map(Err),
                });
                match next.await {
                    Ok(turn) => return turn,
                    Err(padding) => self.drop_padding(padding).await,
                }
            }
        };
        let turn = timeout(TURN_TIMEOUT, admitted).await.unwrap_or_else(|_| self.late_turn());
        // Linux 7.3 drops the last page before a write raises the size. It could wait for a short READ of that page, and
        // then raise the size under the reader. A write that finds the size raised already does neither.
        if self.size.0.0.lock().overshoots(end, || self.newest().size) {
            let raise = async {
                self.prove(|state| !state.is_storing()).await?;
                self.size.update(|state| state.stores(end));
                self.store(end);
                self.prove(|state| !state.is_storing()).await
            };
            if timeout(TURN_TIMEOUT, raise).await != Ok(Ok(())) {
                KernelWait::WrittenPages.timed_out(Some(self.file.inode));
            }
        }
        turn
    }

    /// Waits for the turn of a response that sets the attributes without truncating. Also returns the size for it.
    pub(crate) async fn turn_to_set(&self) -> (Turn, u64) {
        let admitted = self.size.until(|state| {
            let size = state.admits_setting(self.newest().size)?;
            Some((self.size.promise(state, size), size))
        });
        timeout(TURN_TIMEOUT, admitted).await.unwrap_or_else(|_| (self.late_turn(), self.newest().size))
    }

    fn late_turn(&self) -> Turn {
        KernelWait::WrittenPages.timed_out(Some(self.file.inode));
        self.size.turn_now()
    }

    async fn in_time<T>(&self, step: impl Future<Output = Result<T, Unsettled>>) -> Result<T, Unsettled> {
        let result = timeout(STEP_TIMEOUT, step).await.unwrap_or(Err(Unsettled::TimedOut));
        result.inspect_err(|reason| {
            let state = self.size.0.0.lock().clone();
            tracing::debug!(inode = %self.file.inode, ?reason, ?state, "cannot set the kernel's size of a file");
            KernelWait::Size.timed_out(Some(self.file.inode));
        })
    }

    /// Returns when this padding is gone. A new READ of its page shows that, even if the notification now waits for it.
    async fn drop_padding(&self, padding: Range<u64>) {
        let dropped = self.size.clone().when_dropped(padding.clone());
        let (offset, length) = (padding.start.cast_signed(), (padding.end - padding.start).cast_signed());
        let is_gone = |state: &mut KernelSize| state.padding_below(padding.start + 1).is_none().then_some(());
        tokio::select! {
            () = self.size.until(is_gone) => {}
            result = self.notifier.invalidate_pages_of(self.file.inode, offset, length) => {
                if let Err(error) = result {
                    tracing::error!(inode = %self.file.inode, %error, "cannot invalidate the kernel's pages");
                }
                dropped();
            }
        }
    }

    /// Starts the notification. It may wait for a page, but only after it has raised the size.
    fn store(&self, size: u64) {
        let this = self.clone();
        cairn_runtime::task::spawn(async move {
            if let Err(error) = this.notifier.raise_size(this.file.inode, size).await {
                tracing::debug!(inode = %this.file.inode, %error, "cannot tell the kernel the size of a file");
            }
            this.size.update(|state| state.stored(size));
        });
    }

    /// Reads the kernel's attributes. If the client cannot reach its mount, the size counts as not too large, because
    /// the last page of every file that was shared or handed over would otherwise be unreadable.
    async fn learn(&self) -> Result<(), Unsettled> {
        let mark = self.size.0.0.lock().mark();
        match self.peek().await {
            Ok(kernel) => self.size.update(|state| state.peeked(mark, kernel)),
            Err(_) => self.size.update(|state| state.limit(self.newest().size)),
        }
        Ok(())
    }

    /// Starts to wait for the file's lock, which shows that the calls so far have ended.
    fn pass_lock(&self) {
        let this = self.clone();
        let start = |state: &mut KernelSize| (!std::mem::replace(&mut state.is_passing, true)).then(|| state.mark());
        let Some(mark) = start(&mut self.size.0.0.lock()) else { return };
        cairn_runtime::task::spawn(async move {
            let passed = match this.skips_locks {
                true => sleep(TAKES_EFFECT_WITHIN).map(Ok).await,
                false => this.notifier.pass_lock(this.file.inode).await,
            };
            this.size.update(|state| {
                state.is_passing = false;
                passed.into_iter().for_each(|()| state.unlocked(mark));
            });
        });
    }

    /// Collects evidence until `is_done`. The file's lock is not free if its holder waits for a READ or for this
    /// request, but the kernel's attributes then show that a response has been applied.
    async fn prove(&self, is_done: impl Fn(&KernelSize) -> bool) -> Result<(), Unsettled> {
        let look = async {
            let (mut pauses, mut reason) = (PAUSES, Unsettled::Ignored);
            for _ in 0..ATTEMPTS {
                self.pass_lock();
                sleep(pauses.next_delay()).await;
                let mark = self.size.0.0.lock().mark();
                match self.peek().await {
                    Ok(kernel) => self.size.update(|state| state.saw(mark, kernel)),
                    Err(failure) => reason = failure,
                }
            }
            Err(reason)
        };
        tokio::select! {
            biased;
            () = self.size.until(|state| is_done(state).then_some(())) => Ok(()),
            failure = look => failure,
        }
    }

    /// Makes the kernel apply the newest attributes. Returns those, or `None` if a SETATTR
    /// has come between.
    async fn show(&self, goal: Goal) -> Result<Option<Sent>, Unsettled> {
        let (mut pauses, is_high) = (PAUSES, self.size.0.0.lock().is_high(Seen::of(&self.newest())));
        // A look that comes before the call's thread has run makes Linux discard the response, so the looks slow down.
        let mut looks = if goal == Goal::Padding { PAUSES } else { PATIENT_PAUSES };
        for _ in 0..if is_high { ATTEMPTS } else { ATTEMPTS_FOR_RIGHTS } {
            if timeout(RISE_TIMEOUT, self.prove(|state| state.is_still() || state.is_being_set())).await.is_err() {
                KernelWait::Size.timed_out(Some(self.file.inode));
            }
            self.prove(|state| state.may_show() || state.is_being_set()).await?;
            if self.size.0.0.lock().is_being_set() {
                return Ok(None);
            }
            let sent = Arc::new(OnceLock::<Sent>::new());
            let mut applying = pin!(self.apply(sent.clone()));
            let check = |kernel: Seen| {
                let sent = *sent.get()?;
                self.size
                    .update(|state| state.shown(sent, kernel) && !state.lacks_rights(goal, sent.file))
                    .then_some(sent)
            };
            let is_overtaken = || sent.get().is_some_and(|sent| self.size.0.0.lock().has_overtaken(*sent));
            // The call waits for the pages of READs that wait for this step, but only after it has lowered the size.
            let shown = loop {
                let peek = async {
                    sleep(looks.next_delay()).await;
                    OptionFuture::from(sent.get().map(|_| self.peek())).await
                };
                tokio::select! {
                    biased;
                    kernel = &mut applying => break check(kernel?),
                    kernel = peek => match kernel.transpose()?.and_then(check) {
                        None if !is_overtaken() => {}
                        shown => break shown,
                    },
                }
            };
            if shown.is_some() {
                if self.size.0.0.lock().has_late_rise() {
                    self.pass_lock();
                }
                return Ok(shown);
            }
            sleep(pauses.next_delay()).await;
        }
        Err(Unsettled::Ignored)
    }

    /// Starts an own call that brings the newest attributes, and continues even if the result is dropped. `sent` gets
    /// those attributes, unless a response has come between.
    fn apply(&self, sent: Arc<OnceLock<Sent>>) -> impl Future<Output = Result<Seen, Unsettled>> {
        let (this, caller) = (self.clone(), self.clone());
        let answer = move || {
            this.size.update(|state| {
                let newest = this.newest();
                if !(state.is_showing && state.may_show()) {
                    return this.discarded(newest);
                }
                Attributes { size: sent.get_or_init(|| state.shows(Seen::of(&newest))).file.size, ..newest }
            })
        };
        self.size.update(|state| state.trims += 1);
        let call = cairn_runtime::task::spawn(async move {
            let _trimming = DropGuard::new(&caller.size, |size| size.update(|state| state.trims -= 1));
            caller.look_up(answer).await
        });
        async move { call.await.unwrap_or(Err(Unsettled::Unreachable)) }
    }

    /// Returns the attributes that the kernel has. This waits for no page.
    async fn peek(&self) -> Result<Seen, Unsettled> {
        let this = self.clone();
        self.look_up(move || this.discarded(this.file)).await
    }

    /// Makes the kernel discard the response that is about to have these attributes.
    fn discarded(&self, attributes: Attributes) -> Attributes {
        if let Err(error) = self.notifier.invalidate_attributes(attributes.inode) {
            tracing::error!(inode = %attributes.inode, %error, "cannot notify the kernel");
        }
        attributes
    }

    async fn look_up(&self, answer: impl FnOnce() -> Attributes + Send + 'static) -> Result<Seen, Unsettled> {
        let found = self.own_names.look_up((&self.notifier, &self.mount_point), answer).await;
        tracing::trace!(inode = %self.file.inode, ?found, "an own lookup has ended");
        found.map_err(|error| {
            tracing::debug!(inode = %self.file.inode, %error, "the client cannot reach a file through its mount point");
            Unsettled::Unreachable
        })
    }
}
