//! Samples the activities of all threads, and logs and counts those that last too long.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use cairn_proto::clock::{Clock, SystemClock};
use cairn_runtime::telemetry::metric_names as names;
use tokio::runtime::Handle;

use super::activity::{self, Activity, ActivityId};

/// The interval between two samples.
const INTERVAL: Duration = Duration::from_millis(250);
/// The shortest stall that is reported. It is half of the time after which a client tries another server.
const THRESHOLD: Duration = Duration::from_secs(1);

/// Starts the thread that reports stalls. It also checks that `requests`, the runtime that serves requests, runs new
/// tasks. The thread ends when that runtime has shut down.
pub fn start_monitor(requests: Handle) -> io::Result<()> {
    let monitor = move || {
        let (mut stalls, mut sampled) = (Stalls::default(), SystemClock.monotonic());
        let (mut probe, mut probes) = (requests.spawn(async {}), 0);
        loop {
            std::thread::sleep(INTERVAL);
            let mut activities = activity::in_progress();
            match futures::FutureExt::now_or_never(&mut probe) {
                Some(Ok(())) => (probe, probes) = (requests.spawn(async {}), probes + 1),
                Some(Err(_)) => return,
                // No thread has the number 0.
                None => activities.push(((0, probes), Activity::Runtime)),
            }
            let now = SystemClock.monotonic();
            stalls.sample(now.saturating_sub(sampled), activities).iter().for_each(Event::report);
            sampled = SystemClock.monotonic();
        }
    };
    std::thread::Builder::new().name("stalls".into()).spawn(monitor).map(drop)
}

/// The beginning or the end of a stall, with its duration so far.
enum Event {
    Began(Activity, Duration),
    Ended(Activity, Duration),
}

impl Event {
    fn report(&self) {
        match self {
            Self::Began(activity, duration) => {
                let cause = activity.cause();
                metrics::counter!(names::LEADER_STALLS, "cause" => cause).increment(1);
                tracing::warn!(cause, ?duration, "this server has stalled: {}", activity.explain());
            }
            Self::Ended(activity, duration) => {
                tracing::info!(cause = activity.cause(), ?duration, "the stall has ended");
            }
        }
    }
}

/// An activity that the previous sample contained.
struct Observed {
    activity: Activity,
    duration: Duration,
    is_reported: bool,
}

/// Turns samples into events.
#[derive(Default)]
struct Stalls(BTreeMap<ActivityId, Observed>);

impl Stalls {
    /// Takes the activities that are in progress `elapsed` after the previous sample.
    fn sample(&mut self, elapsed: Duration, activities: Vec<(ActivityId, Activity)>) -> Vec<Event> {
        let (mut events, mut previous) = (Vec::new(), std::mem::take(&mut self.0));
        let delay = elapsed.saturating_sub(INTERVAL);
        // A suspension does not count against the activities that it has interrupted.
        let step = if delay >= THRESHOLD { INTERVAL } else { elapsed };
        if delay >= THRESHOLD {
            events.push(Event::Began(Activity::Suspended, delay));
        }
        for (id, activity) in activities {
            let observed = match previous.remove(&id) {
                Some(observed) => Observed { duration: observed.duration + step, ..observed },
                None => Observed { activity, duration: Duration::ZERO, is_reported: false },
            };
            self.0.insert(id, observed);
        }
        // A request that blocks the runtime is one stall, not two.
        let is_request = |observed: &Observed| matches!(observed.activity, Activity::Request(..));
        let has_slow_request = self.0.values().any(|observed| is_request(observed) && observed.duration >= THRESHOLD);
        for observed in self.0.values_mut() {
            let is_explained = has_slow_request && matches!(observed.activity, Activity::Runtime);
            if observed.duration >= THRESHOLD && !observed.is_reported && !is_explained {
                observed.is_reported = true;
                events.push(Event::Began(observed.activity.clone(), observed.duration));
            }
        }
        let ended = previous.into_values().filter(|observed| observed.is_reported);
        events.extend(ended.map(|observed| Event::Ended(observed.activity, observed.duration)));
        events
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::protocol::Service;

    use super::*;

    /// Returns the events of a series of samples as text. The numbers are those of the activities.
    fn events(samples: &[(Duration, &[(u64, Activity)])]) -> Vec<String> {
        let mut stalls = Stalls::default();
        let events = samples.iter().flat_map(|(elapsed, activities)| {
            let activities = activities.iter().map(|(number, activity)| ((1, *number), activity.clone()));
            stalls.sample(*elapsed, activities.collect())
        });
        let describe = |event| match event {
            Event::Began(activity, duration) => format!("{} for {duration:?}", activity.cause()),
            Event::Ended(activity, duration) => format!("{} ended after {duration:?}", activity.cause()),
        };
        events.map(describe).collect()
    }

    #[test]
    fn an_activity_is_reported_once_when_it_has_lasted_for_a_second() {
        let (first, second) = ([(1, Activity::Checkpoint)], [(2, Activity::Checkpoint)]);
        let [first, second, idle] = [&first[..], &second, &[]].map(|activities| (INTERVAL, activities));
        assert!(events(&[first, first, first, first, second, second, second, second, idle]).is_empty());
        assert_eq!(events(&[first; 5]), ["checkpoint for 1s"]);
        assert_eq!(events(&[&[first; 9][..], &[idle; 2]].concat()), ["checkpoint for 1s", "checkpoint ended after 2s"]);
    }

    #[test]
    fn a_suspension_is_not_attributed_to_the_activity_that_it_interrupts() {
        let busy = [(1, Activity::Apply)];
        assert!(events(&[(INTERVAL + THRESHOLD * 9 / 10, &[])]).is_empty());
        assert_eq!(events(&[(INTERVAL, &busy), (INTERVAL + THRESHOLD * 5, &busy)]), ["suspended for 5s"]);
    }

    #[test]
    fn a_blocked_runtime_is_attributed_to_the_request_that_blocks_it() {
        let both = [(1, Activity::Runtime), (2, Activity::Request(Service::Admin, bytes::Bytes::new()))];
        assert_eq!(events(&[(INTERVAL, &both[..]); 8]), ["request for 1s"]);
        assert_eq!(events(&[(INTERVAL, &both[..1]); 8]), ["runtime for 1s"]);
    }
}
