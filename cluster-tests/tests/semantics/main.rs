//! What applications see on real mounts: system calls, locks, and coherence between clients.

mod acls;
mod beyond_limits;
mod calls;
mod copy_tree;
mod differential;
mod ext4_conformance;
mod history;
mod idle_mounts;
mod io_exerciser;
mod kernel_caches;
mod late_lookups;
mod linearizable;
mod local_files;
mod locks;
mod mixed_access;
mod moved_directories;
mod names_kept;
mod opposing_loops;
mod pages_and_changes;
mod posix;
mod ranges;
mod reading;
mod snapshots;
mod streaming_writers;
mod suites;
mod two_mounts;
