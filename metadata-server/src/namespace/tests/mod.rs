//! Tests of the whole state machine; those of a single format sit beside it.

mod access;
mod acls;
mod backups;
mod block_gc;
mod cluster_state;
mod exactly_once;
mod extreme_messages;
mod extreme_values;
mod folder_pools;
mod garbage;
mod golden_keys;
mod golden_records;
mod locks;
pub(crate) mod machine;
mod model;
mod model_acls;
mod model_files;
mod model_names;
mod mutation_fence;
mod operations;
mod paths;
mod random_commands;
mod random_steps;
mod readdir;
mod returning_time;
mod transaction_scan;
mod weights;
