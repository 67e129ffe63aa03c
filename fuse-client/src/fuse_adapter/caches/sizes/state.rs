//! What the client knows about the size that the kernel has of one file. This module performs no I/O.
//!
//! A read through the page cache ends at that size, and shows the zeros with which Linux pads a short READ if that size
//! is too large. The client cannot see when a thread applies a response, so it keeps a lower and an upper bound. They
//! move together only on evidence. Two rules follow:
//!
//! - A read continues only when the lower bound has reached the file's size.
//! - The upper bound never exceeds the start of a page's padding.

use std::ops::Range;

use cairn_proto::clock::Timestamp;
use cairn_proto::protocol::metadata::Attributes;

/// The upper bound of a size about which nothing is known.
const UNKNOWN: u64 = u64::MAX;

/// What a request needs before its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Goal {
    /// The response shows this size to an application, or precedes a check of permissions.
    Stat(u64),
    /// The response has this size, and precedes a read through the pages or a seek to the end.
    Read(u64),
    /// The response to a READ is short.
    Padding,
}

/// What must happen next to reach a [`Goal`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Done,
    /// Another task is changing the state.
    Wait,
    /// Read the kernel's attributes, of which nothing is known.
    Peek,
    /// Find out whether the response to a SETATTR has been applied.
    Prove,
    /// Drop the pages of this range.
    Drop(Range<u64>),
    /// Raise the size with a notification.
    Store(u64),
    /// Make the kernel apply the file's attributes, which is the only way to lower the size.
    Show,
}

/// A response that a thread applies at an unknown time, while it has the file's lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// The size becomes at least `end`. An asynchronous write may leave it as it is, and is not `sure`.
    Raises { end: u64, is_sure: bool },
    /// The same for a buffered write through the pages. The file had the size `former`.
    Extends { former: u64, end: u64 },
    /// The kernel takes these attributes, whatever it has learned meanwhile.
    Sets(Seen),
}

/// The attributes that matter here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Seen {
    pub(crate) size: u64,
    pub(super) ctime: Timestamp,
    /// The mode, the owner and the group, by which the kernel checks permissions.
    pub(super) rights: (u32, u32, u32),
}

impl Seen {
    pub(crate) fn of(file: &Attributes) -> Self {
        Self { size: file.size, ctime: file.ctime, rights: (file.mode & 0o7777, file.uid, file.gid) }
    }
}

/// The number of effects so far. Evidence applies only to the effects that preceded its search.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Mark(u64);

/// The response to an own lookup.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sent {
    pub(super) file: Seen,
    mark: Mark,
    /// The upper bound that it leaves.
    high: u64,
}

impl Sent {
    /// The owner is left out, because the client may see it through another user namespace.
    fn is_applied(self, kernel: Seen) -> bool {
        (kernel.size, kernel.ctime, kernel.rights.0) == (self.file.size, self.file.ctime, self.file.rights.0)
    }
}

/// An effect that may not have been applied yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Late {
    /// The lower and the upper bound that it leaves.
    bounds: (u64, u64),
    /// 0 if the thread is unknown.
    thread: u32,
    mark: Mark,
}

/// The knowledge about one file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct KernelSize {
    low: u64,
    high: u64,
    /// The end of the buffered writes that continue from `low`. Until such a write returns, a read may end before it.
    extended: u64,
    /// What the kernel is known to use for permission checks.
    rights: Option<(u32, u32, u32)>,
    rise: Option<Late>,
    /// Whether the kernel can have the size of `rise` for another reason, so that its size is no evidence.
    is_masked: bool,
    /// The end of the last write that was answered.
    last_end: u64,
    set: Option<(Late, Timestamp)>,
    /// The size of a notification that may not have been applied yet, and the last SETATTR before it.
    store: Option<(u64, Mark)>,
    mark: Mark,
    last_set: Mark,
    /// The bytes of pages that may be padding, and the number of READs that have added to them.
    padding: Range<u64>,
    paddings: u64,
    /// The responses that have been promised their turn, and those that wait for it.
    promised: u32,
    pub(super) waiting: Vec<u64>,
    /// The writes past the pages that have the file's lock, and have yet to take their turn.
    pub(super) writers: u32,
    /// The largest size that a promised response brings.
    expected: u64,
    /// Whether a task is taking [`Step::Show`], is taking a step that only looks, or is waiting for the file's lock.
    pub(super) is_showing: bool,
    pub(super) is_looking: bool,
    pub(super) is_passing: bool,
    /// The client's own calls that may still be dropping pages. Linux zeroes the bytes beyond the size that they bring.
    pub(super) trims: u32,
}

impl KernelSize {
    /// The kernel has these attributes.
    pub(super) fn known(file: Seen) -> Self {
        Self { low: file.size, high: file.size, rights: Some(file.rights), ..Self::default() }
    }

    pub(super) fn unknown() -> Self {
        Self { high: UNKNOWN, ..Self::default() }
    }

    /// Returns whether the state matters even while the file is closed.
    pub(super) fn is_being_set(&self) -> bool {
        self.set.is_some() || self.promised > 0
    }

    pub(super) fn has_late_set(&self) -> bool {
        self.set.is_some()
    }

    pub(super) fn is_storing(&self) -> bool {
        self.store.is_some()
    }

    pub(super) fn has_late_rise(&self) -> bool {
        self.rise.is_some()
    }

    pub(super) fn mark(&self) -> Mark {
        self.mark
    }

    /// `now` are the newest attributes that the client has seen.
    pub(super) fn step(&self, goal: Goal, now: Seen) -> Step {
        let must_show = self.is_high(now) || self.lacks_rights(goal, now);
        match () {
            () if !must_show && !self.is_low(goal, now) => Step::Done,
            () if self.promised > 0 || self.is_showing || self.is_looking => Step::Wait,
            () if self.set.is_some() => Step::Prove,
            () if self.high == UNKNOWN => Step::Peek,
            // An own call that has not returned may wait for a short READ, which must therefore go first.
            () if self.trims > 0 && goal != Goal::Padding => Step::Wait,
            () if must_show => Step::Show,
            () if self.store.is_some() => Step::Wait,
            () => self.padding_below(now.size).map_or(Step::Store(now.size), Step::Drop),
        }
    }

    pub(super) fn is_high(&self, now: Seen) -> bool {
        self.high > now.size
    }

    pub(super) fn is_low(&self, goal: Goal, now: Seen) -> bool {
        match goal {
            Goal::Stat(size) => self.low < size.min(now.size),
            Goal::Read(size) => self.low.max(self.extended) < size.min(now.size),
            Goal::Padding => false,
        }
    }

    /// Returns whether the kernel may apply a response, which it may if that cannot change its size. Linux ignores a
    /// response during an extending write.
    pub(super) fn lets_through(&mut self, file: Seen) -> bool {
        let is_same = file.size == self.high && (file.size == self.low || file.size == self.extended);
        self.rights = self.rights.filter(|rights| !is_same || *rights == file.rights);
        is_same
    }

    /// Ends [`Step::Peek`], which has begun at `mark`.
    pub(super) fn peeked(&mut self, mark: Mark, kernel: Seen) {
        if self.last_set <= mark {
            (self.low, self.rights) = (self.low.max(kernel.size), Some(kernel.rights));
            self.limit(kernel.size);
        }
    }

    /// Records that only a late response can take the kernel's size beyond this one.
    pub(super) fn limit(&mut self, size: u64) {
        self.high = size.max(self.low).max(self.rise.map_or(0, |rise| rise.bounds.1));
    }

    /// Records a response that the kernel may or may not apply, at any time.
    pub(super) fn may_get(&mut self, size: u64) {
        (self.low, self.high, self.extended) = (self.low.min(size), self.high.max(size), 0);
    }

    /// Returns whether a response that brings this size may have its turn.
    pub(super) fn admits(&self, size: u64) -> bool {
        !self.is_showing && (size <= self.low || (self.trims == 0 && self.padding_below(size).is_none()))
    }

    /// Returns the size for a response that sets the attributes without truncating, if it may have its turn. Such a
    /// response must not raise the size, because Linux would zero the cached bytes from its former size on.
    pub(super) fn admits_setting(&self, newest: u64) -> Option<u64> {
        (!self.is_showing && self.store.is_none()).then(|| newest.min(self.high))
    }

    /// Returns whether a write takes the size beyond the end of a file whose last page has readers. That happens to an
    /// append after another client's truncation, because Linux counts from its own size.
    pub(super) fn overshoots(&self, end: u64, newest: impl FnOnce() -> u64) -> bool {
        self.paddings > 0 && end > newest()
    }

    /// Gives a response its turn. No short READ may now end before the size that it brings.
    pub(super) fn promises(&mut self, size: u64) {
        (self.promised, self.expected) = (self.promised + 1, self.expected.max(size));
    }

    pub(super) fn ends_turn(&mut self) {
        self.promised -= 1;
        if self.promised == 0 {
            self.expected = 0;
        }
    }

    /// Records a response that is about to be sent.
    pub(super) fn answers(&mut self, effect: Effect, thread: u32) {
        self.mark.0 += 1;
        let (mark, (low, high)) = (self.mark, self.rise.map_or((0, 0), |earlier| earlier.bounds));
        let (bounds, thread) = match effect {
            Effect::Sets(file) => {
                let bounds = (file.size, self.store.map_or(file.size, |(size, _)| size.max(file.size)));
                (self.set, self.last_set) = (Some((Late { bounds, thread, mark }, file.ctime)), mark);
                self.rights = Some(file.rights);
                return self.may_get(file.size);
            }
            Effect::Raises { end, is_sure: false } => ((low, high.max(end)), 0),
            Effect::Raises { end, .. } | Effect::Extends { end, .. } => ((low.max(end), high.max(end)), thread),
        };
        if let Effect::Raises { end, .. } | Effect::Extends { end, .. } = effect {
            self.last_end = end;
        }
        if let Effect::Extends { former, end } = effect
            && former <= self.low.max(self.extended)
        {
            self.extended = self.extended.max(end);
        }
        self.is_masked = self.high >= bounds.1;
        (self.rise, self.high) = (Some(Late { bounds, thread, mark }), self.high.max(bounds.1));
    }

    /// Records that a thread has begun another system call, or has returned to its application.
    pub(super) fn continues(&mut self, thread: u32) {
        self.applied(|late| thread != 0 && late.thread == thread, |late| thread != 0 && late.thread == thread);
    }

    /// Records that the file's lock has been free since `mark`.
    pub(super) fn unlocked(&mut self, mark: Mark) {
        self.applied(|set| set.mark <= mark, |rise| rise.mark <= mark);
    }

    /// Records a WRITE under the file's lock. If it continues the last one, it may be a part of the same system call.
    pub(super) fn writes(&mut self, offset: u64) {
        let is_new_call = offset != self.last_end;
        self.applied(|_| true, |_| is_new_call);
    }

    /// Records that no descriptor of the file is left.
    pub(super) fn closed(&mut self) {
        self.applied(|_| false, |_| true);
    }

    /// Records attributes that the kernel has had at some moment after `mark`.
    pub(super) fn saw(&mut self, mark: Mark, Seen { size, ctime, .. }: Seen) {
        let is_set = self.set.is_some_and(|(set, at)| ctime >= at && (set.bounds.0..=set.bounds.1).contains(&size));
        let has_risen = !self.is_masked && self.rise.is_some_and(|rise| size >= rise.bounds.1);
        self.applied(|set| set.mark <= mark && is_set, |rise| rise.mark <= mark && has_risen);
        if let Some((stored, _)) = self.store.filter(|(stored, _)| size >= *stored) {
            self.stored(stored);
        }
    }

    fn applied(&mut self, is_set: impl FnOnce(&Late) -> bool, has_risen: impl FnOnce(&Late) -> bool) {
        if let Some((set, _)) = self.set.take_if(|(set, _)| is_set(set)) {
            let others = self.rise.map_or(0, |rise| rise.bounds.1);
            (self.low, self.high) = (set.bounds.0, set.bounds.1.max(others));
        }
        if let Some(rise) = self.rise.take_if(|rise| self.set.is_none() && has_risen(rise)) {
            self.low = self.low.max(rise.bounds.0);
        }
    }

    /// Begins [`Step::Store`].
    pub(super) fn stores(&mut self, size: u64) {
        self.is_masked |= self.rise.is_some_and(|rise| size >= rise.bounds.1);
        (self.store, self.high) = (Some((size, self.last_set)), self.high.max(size));
    }

    pub(super) fn stored(&mut self, size: u64) {
        if self.store.take_if(|(stored, _)| *stored == size).is_some_and(|(_, set)| set == self.last_set) {
            self.low = self.low.max(size);
        }
    }

    /// Returns whether [`Step::Show`] may bring attributes now.
    pub(super) fn may_show(&self) -> bool {
        !self.is_being_set() && self.store.is_none()
    }

    /// Returns whether no late write can raise the size again after [`Step::Show`].
    ///
    /// A write that has yet to take its turn has the file's lock, and announces the earlier parts of its system call
    /// again with its own response.
    pub(super) fn is_still(&self) -> bool {
        self.rise.is_none() || self.writers > 0
    }

    /// Returns the attributes for [`Step::Show`], and records that the kernel may get them.
    pub(super) fn shows(&mut self, newest: Seen) -> Sent {
        let file = Seen { size: newest.size.min(self.high), ..newest };
        self.rise.iter_mut().for_each(|rise| rise.bounds.0 = 0);
        self.is_masked = true;
        self.may_get(file.size);
        let late = self.rise.filter(|_| !self.is_still()).map_or(0, |rise| rise.bounds.1);
        Sent { file, mark: self.mark, high: file.size.max(late) }
    }

    /// Returns whether a response has come after `sent`.
    pub(super) fn has_overtaken(&self, sent: Sent) -> bool {
        self.mark != sent.mark || self.promised > 0
    }

    /// Records attributes that the kernel has had after `sent`. Returns whether its size is now known not to exceed the
    /// one that was sent. It can be smaller, because Linux may wait for a page before it takes a larger one.
    pub(super) fn shown(&mut self, sent: Sent, kernel: Seen) -> bool {
        let holds = kernel.size <= sent.file.size && !self.has_overtaken(sent);
        if holds {
            (self.low, self.high) = (kernel.size, sent.high);
            let is_applied = sent.is_applied(kernel);
            self.rights = self.rights.filter(|it| *it == sent.file.rights).or(is_applied.then_some(sent.file.rights));
        }
        holds
    }

    pub(super) fn lacks_rights(&self, goal: Goal, now: Seen) -> bool {
        matches!(goal, Goal::Stat(_)) && self.rights != Some(now.rights)
    }

    /// Records that the response to a READ leaves this padding, unless it must not be sent yet. A waiting response that
    /// only this padding would hold up goes first, because busy readers could otherwise delay it forever.
    pub(super) fn pads(&mut self, padding: Range<u64>) -> bool {
        let yields = || self.waiting.iter().any(|size| *size > padding.start && self.admits(*size));
        let may = self.high.max(self.expected) <= padding.start && !yields();
        if may {
            self.add_padding(padding);
        }
        may
    }

    /// Works like [`Self::pads`] right after [`Step::Show`], but disregards a late write.
    pub(super) fn pads_beside_write(&mut self, shown: Sent, padding: Range<u64>) -> bool {
        let may = self.may_show() && !self.has_overtaken(shown) && shown.file.size <= padding.start;
        if may {
            self.add_padding(padding);
        }
        may
    }

    pub(super) fn add_padding(&mut self, padding: Range<u64>) {
        self.paddings += 1;
        self.padding = match self.padding.is_empty() {
            true => padding,
            false => self.padding.start.min(padding.start)..self.padding.end.max(padding.end),
        };
    }

    /// Returns the padding, if a size would expose it.
    pub(super) fn padding_below(&self, size: u64) -> Option<Range<u64>> {
        (!self.padding.is_empty() && self.padding.start < size).then(|| self.padding.clone())
    }

    pub(super) fn paddings(&self) -> u64 {
        self.paddings
    }

    /// Records that the pages of a range are gone, unless a READ has added padding since there were so many.
    pub(super) fn dropped(&mut self, range: &Range<u64>, paddings: u64) {
        if self.paddings == paddings {
            self.replaced(range);
        }
    }

    /// Records that a range has no padding, because its pages are gone or a write has filled it.
    pub(super) fn replaced(&mut self, range: &Range<u64>) {
        if range.start <= self.padding.start {
            self.padding.start = self.padding.start.max(range.end);
        } else if range.end >= self.padding.end {
            self.padding.end = self.padding.end.min(range.start);
        }
    }
}
