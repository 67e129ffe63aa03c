//! The number of worker threads of a process's async runtime.

use crate::machine::Machine;

/// Returns the number of CPUs minus one, but at least one. One CPU is left for the threads outside the runtime, which
/// handle the log, the disks, Raft and kernel requests. Suppose that two workers run on two CPUs. When one task wakes
/// another task, the second worker also wakes up, but finds nothing to do. Such wakeups would make up a third of all
/// context switches of a synced write.
pub fn count() -> usize {
    Machine::current().cores.saturating_sub(1).max(1)
}
