//! Garbage collection on a running server. [`generations`] tracks the cluster's generations, and [`moved_copies`]
//! deletes replicas that have moved to other disks. The service (`service/block_gc.rs`) deletes the blocks that the
//! leader has marked for deletion, following the rules in [`crate::block_gc`].

pub mod generations;
pub mod moved_copies;

pub use generations::Generations;
pub use moved_copies::MovedCopies;
