//! What administrators do with a cluster of real processes: set-up, access, maintenance, monitoring and upgrades.

mod authentication;
mod backups;
mod drained_server;
mod encryption;
mod folder_replicas;
mod grants;
mod health;
mod identities;
mod join_options;
mod join_units;
mod joining;
mod machines;
mod metadata_group;
mod monitoring;
mod mount_command;
mod mount_ends;
mod program_version;
mod raw_text;
mod released;
mod rolling_upgrade;
mod service_manager;
mod soak;
mod space_returns;
mod status_page;
mod test_timeouts;
