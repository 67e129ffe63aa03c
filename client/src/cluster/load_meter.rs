//! Measures the calls of applications while the leader asks for that. At other times, a call only reads one flag.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::load::{Load, LoadOrder, LoadSource, MAX_ENTRIES};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The number of entries that name a file, and the number of those that name only a process.
const DETAILED: usize = MAX_ENTRIES / 2;

type Entries = Vec<(LoadSource, Load)>;

/// The load of one session since its last report.
#[derive(Default)]
pub struct LoadMeter {
    is_on: AtomicBool,
    /// Notified whenever the leader asks for the load.
    pub(super) requested: Notify,
    loads: Mutex<BTreeMap<LoadSource, Load>>,
    /// The users and processes of the threads that have made calls since the last report.
    threads: Mutex<BTreeMap<u32, LoadSource>>,
}

/// A call in progress, which is counted when this value is dropped.
#[derive(Default)]
pub struct Measured(Option<Box<Call>>);

struct Call {
    meter: Arc<LoadMeter>,
    source: LoadSource,
    begun: Instant,
    load: Load,
}

impl LoadMeter {
    /// Begins a call. `identify` returns the process and the user of the thread, and is called once per report.
    pub fn begin(
        self: &Arc<Self>,
        (thread, user): (u32, Option<u32>),
        inode: Option<InodeId>,
        identify: impl FnOnce() -> LoadSource,
    ) -> Measured {
        if !self.is_on.load(Ordering::Relaxed) {
            return Measured::default();
        }
        let known = self.threads.lock().entry(thread).or_insert_with(identify).clone();
        let source = LoadSource { user: user.or(known.user), process: known.process, inode };
        Measured(Some(Box::new(Call { meter: self.clone(), source, begun: Instant::now(), load: Load::default() })))
    }

    /// Starts or stops measuring, and discards what has been measured.
    pub(super) fn switch(&self, is_on: bool) {
        self.is_on.store(is_on, Ordering::Relaxed);
        self.take();
    }

    /// Returns the load since the last call. Small entries are combined, so the totals are exact.
    pub(super) fn take(&self) -> Entries {
        self.threads.lock().clear();
        let loads = std::mem::take(&mut *self.loads.lock());
        let (files, others) = split(loads, |source| LoadSource { inode: None, ..source });
        let (processes, others) = split(others, |_| LoadSource::default());
        files.into_iter().chain(processes).chain(others).collect()
    }
}

/// Returns the largest entries in each order, and the sums of the others after `generalize`.
fn split(
    loads: BTreeMap<LoadSource, Load>,
    generalize: fn(LoadSource) -> LoadSource,
) -> (Entries, BTreeMap<LoadSource, Load>) {
    let (mut rest, mut largest, mut others) = (Vec::from_iter(loads), Vec::new(), BTreeMap::<_, Load>::new());
    for (order, count) in
        [(LoadOrder::Time, DETAILED / 2), (LoadOrder::Operations, DETAILED / 4), (LoadOrder::Bytes, DETAILED / 4)]
    {
        rest.sort_by_key(|(_, load)| Reverse(load.rank(order)));
        largest.extend(rest.drain(..count.min(rest.len())));
    }
    rest.into_iter().for_each(|(source, load)| others.entry(generalize(source)).or_default().include(load));
    (largest, others)
}

impl Measured {
    /// Ends a call that has read and written these numbers of bytes.
    pub fn transferred(mut self, read: usize, written: usize) {
        if let Some(call) = &mut self.0 {
            (call.load.read_bytes, call.load.written_bytes) = (read as u64, written as u64);
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        let took = self.begun.elapsed().as_nanos() as u64;
        let load = Load { operations: 1, total_ns: took, slowest_ns: took, ..self.load };
        self.meter.loads.lock().entry(std::mem::take(&mut self.source)).or_default().include(load);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lets each of several users write to its own file, and returns the report.
    fn report(is_on: bool, users: usize) -> Entries {
        let meter = Arc::new(LoadMeter::default());
        meter.switch(is_on);
        for user in 1..=users {
            meter.begin((1, Some(user as u32)), Some(InodeId(user as u64)), LoadSource::default).transferred(0, user);
        }
        meter.take()
    }

    #[test]
    fn a_full_report_keeps_the_totals_and_the_largest_entry() {
        assert_eq!(report(false, 3), []);
        for users in [DETAILED, DETAILED + 1, 2 * DETAILED, MAX_ENTRIES, 1000] {
            let entries = report(true, users);
            assert_eq!(entries.len(), users.min(MAX_ENTRIES));
            assert_eq!(entries.iter().filter(|(source, _)| source.inode.is_some()).count(), DETAILED);
            assert_eq!(
                entries.iter().map(|(_, load)| load.written_bytes as usize).sum::<usize>(),
                users * (users + 1) / 2
            );
            assert!(entries.iter().any(|(source, _)| source.inode == Some(InodeId(users as u64))));
        }
    }
}
