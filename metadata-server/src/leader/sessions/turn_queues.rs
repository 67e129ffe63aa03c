//! The queues that give requests their turns in order of arrival. Writers wait for the exclusive lease on a file, and
//! only the first one recalls it. Mutations of a directory entry wait for each other, because one that is overtaken has
//! to start again. The queues affect no lease rule, and a new leader starts without them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

/// A request that has waited this long continues without a turn, so that no queue makes a call time out. The time is
/// shorter than a client's timeout for one attempt.
const LONGEST_WAIT: Duration = Duration::from_millis(1500);

/// What the requests in one queue wait for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subject {
    /// The exclusive lease on a file.
    File(InodeId),
    /// A name in a directory.
    Entry(InodeId, Name),
}

/// The queues that are not empty.
#[derive(Clone, Default)]
pub(crate) struct TurnQueues(Arc<Mutex<Places>>);

#[derive(Default)]
struct Places {
    arrivals: u64,
    /// Whether each place is the first in its queue, by order of arrival.
    is_first: BTreeMap<Subject, BTreeMap<u64, watch::Sender<bool>>>,
}

/// A request's place in the queues of its subjects. Dropping the value leaves them.
pub(crate) struct QueuePlace {
    queues: TurnQueues,
    pub(super) subjects: Vec<Subject>,
    number: u64,
    is_first: Vec<watch::Receiver<bool>>,
    deadline: Instant,
}

impl TurnQueues {
    /// Returns whether several requests are in a queue.
    pub(crate) fn has_several(&self, subject: &Subject) -> bool {
        self.0.lock().is_first.get(subject).is_some_and(|queue| queue.len() > 1)
    }

    /// Joins several queues at once. Two requests thus have the same order in all of them, and never wait for each
    /// other.
    pub(super) fn join(&self, subjects: Vec<Subject>) -> QueuePlace {
        let mut places = self.0.lock();
        places.arrivals += 1;
        let number = places.arrivals;
        let join = |subject: &Subject| {
            let queue = places.is_first.entry(subject.clone()).or_default();
            let is_first = queue.is_empty();
            queue.entry(number).or_insert_with(|| watch::Sender::new(is_first)).subscribe()
        };
        let is_first = subjects.iter().map(join).collect();
        QueuePlace { queues: self.clone(), subjects, number, is_first, deadline: Instant::now() + LONGEST_WAIT }
    }
}

impl QueuePlace {
    pub(super) fn is_first(&self) -> bool {
        self.is_first.iter().all(|is_first| *is_first.borrow())
    }

    /// Returns whether a lease for this request would be recalled at once. A writer has waited for others, which come
    /// back.
    pub(super) fn has_rivals(&self) -> bool {
        self.subjects.iter().any(|subject| matches!(subject, Subject::File(_)) || self.queues.has_several(subject))
    }

    /// Waits until all earlier requests have left the queues. Returns false if that takes too long.
    pub(super) async fn reach_front(&self) -> bool {
        for mut is_first in self.is_first.iter().cloned() {
            if tokio::time::timeout_at(self.deadline, is_first.wait_for(|is_first| *is_first)).await.is_err() {
                return false;
            }
        }
        true
    }
}

impl Drop for QueuePlace {
    fn drop(&mut self) {
        let mut places = self.queues.0.lock();
        for subject in &self.subjects {
            let Some(queue) = places.is_first.get_mut(subject) else { continue };
            queue.remove(&self.number);
            if let Some(first) = queue.values().next() {
                first.send_replace(true);
            } else {
                places.is_first.remove(subject);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: Subject = Subject::File(InodeId(7));
    const OTHER: Subject = Subject::File(InodeId(8));

    #[tokio::test]
    async fn a_request_with_two_subjects_waits_in_both_queues() {
        let queues = TurnQueues::default();
        let [one, two, both, reversed, twice] =
            [vec![FILE], vec![OTHER], vec![FILE, OTHER], vec![OTHER, FILE], vec![FILE, FILE]].map(|it| queues.join(it));
        drop(one);
        assert!(!both.is_first());
        drop(two);
        assert!(both.reach_front().await && !reversed.is_first());
        drop(both);
        assert!(reversed.reach_front().await && !twice.is_first());
        drop(reversed);
        assert!(twice.reach_front().await && !queues.has_several(&FILE));
        drop(twice);
        assert!(queues.0.lock().is_first.is_empty());
    }

    #[tokio::test]
    async fn writers_come_first_in_order_of_arrival_and_leave_nothing_behind() {
        let queues = TurnQueues::default();
        let [first, canceled, second, third] = [(); 4].map(|()| queues.join(vec![FILE]));
        assert!(first.is_first() && queues.join(vec![OTHER]).is_first(), "each file has its own queue");
        drop(canceled);
        assert!(!second.is_first());
        drop(first);
        assert!(second.reach_front().await && !third.is_first());
        assert!(queues.has_several(&FILE));
        drop(second);
        assert!(third.reach_front().await && !queues.has_several(&FILE));
        drop(third);
        assert!(queues.0.lock().is_first.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_writer_waits_for_a_limited_time() {
        let millisecond = Duration::from_millis(1);
        for (delay, has_turn) in [(LONGEST_WAIT - millisecond, true), (LONGEST_WAIT + millisecond, false)] {
            let queues = TurnQueues::default();
            let [first, second] = [(); 2].map(|()| queues.join(vec![FILE]));
            let leave = async move {
                tokio::time::sleep(delay).await;
                drop(first);
            };
            assert_eq!(tokio::join!(second.reach_front(), leave).0, has_turn);
        }
    }
}
