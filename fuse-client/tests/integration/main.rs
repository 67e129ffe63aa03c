//! The kernel's behaviour that the client relies on, tested on small FUSE servers. Mounting needs root.

mod kernel_races;
mod notifications;
mod support_kernel;
