//! The client's interface to the kernel's caches, and the count of waits for them that timed out.

pub mod kernel_caches;
pub mod kernel_timeouts;
