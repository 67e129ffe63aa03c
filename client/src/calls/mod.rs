//! What accompanies a call: its user and deadline, its order among other calls, the waits that it must avoid, and its
//! errno.

pub mod context;
pub mod detached_call;
pub mod errno;
pub(crate) mod order;
pub(crate) mod outcomes;
pub mod release_task;
pub(crate) mod renamed_inodes;
