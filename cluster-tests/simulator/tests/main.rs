//! The tests that run the simulator, and those of its invariants for waits and locks.

#[path = "../src/invariants/bounded_waiting.rs"]
mod bounded_waiting;
#[path = "../src/invariants/exclusive_locks.rs"]
mod exclusive_locks;
mod lock_owners;
mod planted_bugs;
mod simulation;
mod waits;
