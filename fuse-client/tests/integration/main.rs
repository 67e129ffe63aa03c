//! The kernel's behaviour that the client relies on, tested on a small FUSE server. Mounting needs root.

mod kernel_races;
mod notifications;
mod support_kernel;
