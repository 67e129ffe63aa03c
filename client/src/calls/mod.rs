//! What accompanies a call: its timeout, its user, the waits that it must avoid, and its errno.

pub mod detached_call;
pub mod errno;
pub mod on_behalf_of;
pub mod release_task;
