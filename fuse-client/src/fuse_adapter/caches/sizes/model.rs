//! Checks [`KernelSize`] against a model of Linux, in which every response and notification takes effect at any later time.

use cairn_proto::clock::Timestamp;
use proptest::prelude::*;

use super::state::{Effect, Goal, KernelSize, Seen, Sent, Step};

/// The file never outgrows its first page.
const PAGE: u64 = 1000;

#[derive(Clone, Copy, Debug)]
enum Event {
    /// Another client changes the size, and this client learns of it.
    Remote(u64),
    /// A local call takes the file's lock and is answered.
    Append,
    Truncate(u64),
    /// The thread of that call applies the response, and releases the lock.
    Return,
    PassLock,
    Peek,
    /// A read takes its next step, or continues if it needs none.
    Settle,
    Stored,
    Shown,
    ShortRead,
}

/// A rule that a run leaves out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Without {
    Nothing,
    Turns,
    WaitForLateResponses,
}

#[derive(Debug, Default)]
struct World {
    state: KernelSize,
    /// The size and the number of changes of the file, and those that the kernel has.
    file: (u64, i64),
    kernel: (u64, i64),
    /// Where the padding of the kernel's page begins.
    page: Option<u64>,
    locked: Option<Effect>,
    store: Option<u64>,
    /// An own lookup that has been answered, and whether an event has overtaken it.
    show: Option<(Sent, bool)>,
}

fn seen((size, changes): (u64, i64)) -> Seen {
    Seen { size, ctime: Timestamp { seconds: changes, nanos: 0 }, rights: (0, 0, 0) }
}

impl World {
    fn raise(&mut self, size: u64) {
        self.kernel.0 = self.kernel.0.max(size);
        self.show.iter_mut().for_each(|show| show.1 = true);
    }

    fn take(&mut self, file: Seen) {
        self.page = self.page.filter(|_| file.size == self.kernel.0);
        self.kernel = (file.size, file.ctime.seconds);
        self.raise(0);
    }

    fn answer(&mut self, effect: Effect) {
        self.state.answers(effect, 0);
        self.locked = Some(effect);
    }

    /// Returns the wrong result, if the event gives one.
    fn happen(&mut self, event: Event, without: Without) -> Option<&'static str> {
        let (mark, is_free) = (self.state.mark(), self.locked.is_none());
        match event {
            Event::Remote(size) => self.file = (size, self.file.1 + 1),
            // Linux takes the offset from its own size.
            Event::Append if is_free && (without == Without::Turns || self.state.admits(self.kernel.0 + 1)) => {
                self.state.writes(self.kernel.0);
                self.file = (self.file.0 + 1, self.file.1 + 1);
                self.answer(Effect::Raises { end: self.kernel.0 + 1, is_sure: true });
            }
            Event::Truncate(size) if is_free => {
                self.state.unlocked(mark);
                self.file = (size, self.file.1 + 1);
                self.answer(Effect::Sets(seen(self.file)));
            }
            Event::Return => match self.locked.take() {
                Some(Effect::Sets(file)) => self.take(file),
                Some(Effect::Raises { end, .. } | Effect::Extends { end, .. }) => self.raise(end),
                None => {}
            },
            Event::PassLock if is_free || without == Without::WaitForLateResponses => self.state.unlocked(mark),
            Event::Peek if self.store.is_none_or(|size| self.kernel.0 < size) => {
                self.state.saw(mark, seen(self.kernel));
                self.raise(0);
            }
            Event::Settle => return self.settle(),
            Event::Stored => self.store.take().into_iter().for_each(|size| {
                self.raise(size);
                self.state.stored(size);
            }),
            Event::Shown => self.show.take().into_iter().for_each(|(sent, is_overtaken)| {
                if !is_overtaken && !matches!(self.locked, Some(Effect::Sets(_))) {
                    self.take(sent.file);
                }
                self.state.shown(sent, seen(self.kernel));
                self.state.is_showing = false;
            }),
            Event::ShortRead => {
                self.state.replaced(&(0..PAGE));
                self.page = self.state.pads(self.file.0..PAGE).then_some(self.file.0);
            }
            _ => {}
        }
        self.page.is_some_and(|end| end < self.kernel.0).then_some("a read returns padding")
    }

    fn settle(&mut self) -> Option<&'static str> {
        let goal = Goal::Read(self.file.0);
        match self.state.step(goal, seen(self.file)) {
            Step::Done if self.kernel.0 != self.file.0 => return Some("a read ends at another size"),
            Step::Drop(range) => {
                self.page = None;
                self.state.dropped(&range, self.state.paddings());
            }
            Step::Store(size) => {
                self.state.stores(size);
                self.store = Some(size);
            }
            Step::Peek => self.state.peeked(self.state.mark(), seen(self.kernel)),
            Step::Show if self.state.may_show() => {
                self.state.is_showing = true;
                self.show = Some((self.state.shows(seen(self.file)), false));
            }
            _ => {}
        }
        None
    }
}

fn run(events: &[Event], without: Without) -> (World, Option<&'static str>) {
    let state = if events.len().is_multiple_of(2) { KernelSize::unknown() } else { KernelSize::known(seen((0, 0))) };
    let mut world = World { state, ..World::default() };
    let wrong = events.iter().find_map(|event| world.happen(*event, without));
    (world, wrong)
}

fn event() -> impl Strategy<Value = Event> {
    use Event::{Append, PassLock, Peek, Remote, Return, Settle, ShortRead, Shown, Stored, Truncate};
    let plain =
        proptest::sample::select(vec![Append, Return, PassLock, Peek, Settle, Settle, Stored, Shown, ShortRead]);
    prop_oneof![2 => (0..4_u64).prop_map(Remote), 1 => (0..4_u64).prop_map(Truncate), 12 => plain]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(20_000))]

    #[test]
    fn no_read_is_wrong_and_every_read_can_continue(events in proptest::collection::vec(event(), 0..40)) {
        let (mut world, wrong) = run(&events, Without::Nothing);
        prop_assert_eq!(wrong, None);
        for event in [Event::Return, Event::Stored, Event::Shown, Event::PassLock, Event::Settle].repeat(5) {
            prop_assert_eq!(world.happen(event, Without::Nothing), None);
        }
        prop_assert_eq!(world.state.step(Goal::Read(world.file.0), seen(world.file)), Step::Done);
    }
}

#[test]
fn each_rule_is_needed() {
    use Event::{Append, PassLock, Remote, Return, Settle, ShortRead, Truncate};
    let cases = [
        (Without::Turns, vec![ShortRead, Append, Return], "a read returns padding"),
        (Without::WaitForLateResponses, vec![Truncate(1), PassLock, Settle], "a read ends at another size"),
    ];
    for (without, events, wrong) in cases {
        assert_eq!([without, Without::Nothing].map(|without| run(&events, without).1), [Some(wrong), None]);
    }
    let (world, _) = run(&[Truncate(3), Return, PassLock, Remote(1), ShortRead], Without::Nothing);
    assert_eq!(world.page, None, "the READ waits for the smaller size");
}
