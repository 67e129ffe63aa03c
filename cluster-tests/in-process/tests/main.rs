//! Tests that start no cluster of processes: the client on an in-memory cluster, models, the simulation, fuzzing and
//! checks of the sources.

mod build_rules;
mod command_lines;
mod decoder_fuzz;
mod delegated;
mod documents;
mod extreme_requests;
mod filesystem;
mod frozen_messages;
mod grants;
mod house_rules;
mod models;
mod snapshot_copies;
mod snapshots;
