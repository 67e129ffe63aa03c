//! Starts a client, replaces its file system when the session ends, and stops it.

pub mod cache_choice;
pub mod chosen_root;
pub mod request;
pub mod serving;
pub mod startup;
