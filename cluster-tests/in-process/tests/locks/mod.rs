//! Locks on the client and the leader, without a kernel.

mod wakeups;
