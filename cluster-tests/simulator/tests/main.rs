//! The tests that run the simulator.

mod simulation;
