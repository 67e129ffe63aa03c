//! Compares, clones, rolls back, sends and receives snapshots on clusters in memory.

mod costs;
mod held_bases;
mod model;
mod outcomes;
mod quotas;
mod random_changes;
mod refusals;
mod scattered;
mod site;
mod trash;
mod trash_leftovers;
mod trash_search;
mod walk;
mod watch;
mod watch_mirror;
