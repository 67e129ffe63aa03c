//! The tests that run the simulator.

mod planted_bugs;
mod simulation;
