//! The number of worker threads of a process's async runtime.

/// Returns the number of CPUs minus one, and at least one. One CPU is left for the other threads that work on the same
/// requests (the log, disks, Raft and kernel requests). If two workers share two CPUs with those threads, each task
/// that wakes another task also wakes the second worker, which finds nothing to do. Such wakeups would make up a third
/// of all context switches of a synced write.
pub fn count() -> usize {
    std::thread::available_parallelism().map_or(1, |processors| processors.get().saturating_sub(1).max(1))
}
