//! Compares, clones, rolls back, sends and receives snapshots on clusters in memory.

mod costs;
mod model;
mod random_changes;
mod refusals;
mod site;
mod walk;
