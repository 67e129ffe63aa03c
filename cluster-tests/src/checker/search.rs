//! The search of Wing and Gong, with Lowe's cache of visited states. The search builds a linear order one operation at
//! a time. An operation may come next if no other remaining operation ended before it began. An operation with an
//! unknown outcome never ends, so it may come at any later position, or not at all.

use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use super::history::Operation;

/// A search gives up after this many steps, plus `MAX_STEPS_EACH` for each operation.
const MAX_STEPS: u64 = 3_000_000;
const MAX_STEPS_EACH: u64 = 200;

/// The sequential specification of an object.
pub(super) trait Model {
    type State: Clone + Hash + PartialEq;
    /// Returns the possible states after an operation. The list is empty if the operation's reply is impossible.
    fn step(&self, state: &Self::State, event: &Operation) -> Vec<Self::State>;
}

/// The result of a search.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// A valid order was found in this many steps.
    Linearizable(u64),
    /// No valid order exists. The fields hold the length of the longest prefix found and the operations that could not
    /// follow it.
    Impossible { longest: usize, next: Vec<String> },
    /// The search reached its step limit.
    Undecided,
}

struct Frame<S> {
    state: S,
    /// The events that may come next. `candidate` and `outcome` select the event and the outcome to try next.
    candidates: Vec<usize>,
    candidate: usize,
    outcome: usize,
    /// The events that were added to the order to reach this frame.
    placed: Vec<usize>,
}

/// The events that are not in the order yet. A linked list avoids scanning the ordered part of a long history.
struct Rest {
    /// The links of each event. The last element is the head of the list.
    next: Vec<usize>,
    previous: Vec<usize>,
    /// A hash of the set of events that are already in the order.
    hash: u64,
}

impl Rest {
    fn new(events: usize) -> Self {
        let next = (1..=events).chain([0]).collect();
        let previous = [events].into_iter().chain(0..events).collect();
        Self { next, previous, hash: 0 }
    }

    /// Returns a distinct pseudorandom number for each event (splitmix64).
    fn mix(event: usize) -> u64 {
        let mut x = (event as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        x ^ (x >> 31)
    }

    fn remove(&mut self, event: usize) {
        let (previous, next) = (self.previous[event], self.next[event]);
        self.next[previous] = next;
        self.previous[next] = previous;
        self.hash ^= Self::mix(event);
    }

    /// Undoes the last [`Self::remove`] that was not undone.
    fn put_back(&mut self, event: usize) {
        let (previous, next) = (self.previous[event], self.next[event]);
        self.next[previous] = event;
        self.previous[next] = event;
        self.hash ^= Self::mix(event);
    }

    fn iter(&self) -> impl Iterator<Item = usize> {
        let head = self.next.len() - 1;
        std::iter::successors(Some(self.next[head]), |event| Some(self.next[*event]))
            .take_while(move |event| *event != head)
    }
}

struct Search<'a, M: Model> {
    model: &'a M,
    events: &'a [Operation],
    rest: Rest,
    /// The number of events in the order that have ended.
    ended: usize,
    steps: u64,
}

impl<M: Model> Search<'_, M> {
    fn place(&mut self, event: usize) {
        self.rest.remove(event);
        self.ended += usize::from(self.events[event].end != u64::MAX);
    }

    fn take_back(&mut self, placed: &[usize]) {
        for event in placed.iter().rev() {
            self.rest.put_back(*event);
            self.ended -= usize::from(self.events[*event].end != u64::MAX);
        }
    }

    /// Returns the events that may come next: those that began before any remaining event ended.
    fn candidates(&self) -> Vec<usize> {
        let mut first_end = u64::MAX;
        let mut found = Vec::new();
        for index in self.rest.iter() {
            let event = &self.events[index];
            if event.begin > first_end {
                break;
            }
            first_end = first_end.min(event.end);
            found.push(index);
        }
        found.retain(|index| self.events[*index].begin < first_end);
        // Try the events that ended first, and leave those that may never have happened until last.
        found.sort_by_key(|index| self.events[*index].end);
        found
    }

    /// Creates a frame of the search. Read-only events that are consistent with this state are added to the order
    /// immediately, because that rules out no later choice.
    fn frame(&mut self, state: M::State, placed: Option<usize>) -> Frame<M::State> {
        let mut placed: Vec<usize> = placed.into_iter().collect();
        loop {
            let candidates = self.candidates();
            let before = placed.len();
            for event in &candidates {
                let event_is_seen =
                    || matches!(&self.model.step(&state, &self.events[*event])[..], [next] if *next == state);
                if self.events[*event].call.reads() && event_is_seen() {
                    self.steps += 1;
                    self.place(*event);
                    placed.push(*event);
                }
            }
            if placed.len() == before {
                return Frame { state, candidates, candidate: 0, outcome: 0, placed };
            }
        }
    }
}

/// Searches for a valid order. The events must be sorted by `begin`.
pub(super) fn search<M: Model>(model: &M, initial: M::State, events: &[Operation]) -> Verdict {
    let must = events.iter().filter(|event| event.end != u64::MAX).count();
    let max_steps = MAX_STEPS + MAX_STEPS_EACH * events.len() as u64;
    let mut search = Search { model, events, rest: Rest::new(events.len()), ended: 0, steps: 0 };
    let mut seen: HashSet<(u64, u64)> = HashSet::new();
    let mut best: (usize, Vec<String>) = (0, Vec::new());
    let first = search.frame(initial, None);
    let mut stack = vec![first];
    while let Some(frame) = stack.last_mut() {
        if search.ended == must {
            return Verdict::Linearizable(search.steps);
        }
        let Some(&event) = frame.candidates.get(frame.candidate) else {
            if search.ended >= best.0 {
                let next = frame.candidates.iter().map(|event| format!("{:?}", events[*event])).collect();
                best = (search.ended, next);
            }
            // No candidate is left, so backtrack.
            search.take_back(&frame.placed);
            stack.pop();
            continue;
        };
        search.steps += 1;
        if search.steps > max_steps {
            return Verdict::Undecided;
        }
        let mut outcomes = model.step(&frame.state, &events[event]);
        if frame.outcome >= outcomes.len() {
            frame.candidate += 1;
            frame.outcome = 0;
            continue;
        }
        let state = outcomes.swap_remove(frame.outcome);
        frame.outcome += 1;
        search.place(event);
        if seen.insert((search.rest.hash, hash_of(&state))) {
            let next = search.frame(state, Some(event));
            stack.push(next);
        } else {
            search.take_back(&[event]);
        }
    }
    Verdict::Impossible { longest: best.0, next: best.1 }
}

fn hash_of<S: Hash>(state: &S) -> u64 {
    let mut hasher = DefaultHasher::new();
    state.hash(&mut hasher);
    hasher.finish()
}
