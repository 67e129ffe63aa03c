//! The tests that link the product's libraries: the client on an in-memory cluster, models, fuzzing and checks of the
//! sources. A few of them also start processes.

mod build_rules;
mod command_lines;
mod decoder_fuzz;
mod delegated;
mod direct_io;
mod documents;
mod encryption;
mod extreme_requests;
mod failed_writeback;
mod file_systems;
mod filesystem;
mod frozen_messages;
mod generated_namespace;
mod grants;
mod holds;
mod house_rules;
mod library;
mod locks;
mod models;
mod snapshot_copies;
mod snapshots;
mod test_timeouts;
