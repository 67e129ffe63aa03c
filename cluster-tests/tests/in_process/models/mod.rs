//! The protocols that have no room for error, as models: stateright tries every order of their
//! steps, with messages lost, late and doubled, up to stated bounds. The steps call the real rules
//! where these exist. Each rule that protects something is also taken out, and a counterexample must
//! be found. What each model says in words: its `mod.rs`. How to run them: `docs/testing.md`.

mod block_gc;
mod check;
mod leases;
mod rebalance;
mod recalls;
