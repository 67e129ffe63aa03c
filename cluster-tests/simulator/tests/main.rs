//! The tests that run the simulator, and those of its bound on waiting.

#[path = "../src/invariants/bounded_waiting.rs"]
mod bounded_waiting;
mod planted_bugs;
mod simulation;
mod waits;
