//! Models of the safety-critical protocols. stateright explores every order of their steps within stated bounds, with
//! lost, delayed and duplicated messages. The steps call the production rules where these exist. Each safety rule is
//! also disabled in turn, and the checker must then find a counterexample. Each model is described in its `mod.rs`, and
//! `docs/testing.md` explains how to run them.

mod block_gc;
mod carried_changes;
mod check;
mod leases;
mod prefixes;
mod rebalance;
mod recalls;
