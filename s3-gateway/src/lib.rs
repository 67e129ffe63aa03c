//! The S3 gateway. It serves the files of a cluster as objects, through the client library and without local state.

pub mod accounts;
pub mod arguments;
pub mod catalog;
mod checksum;
mod control_characters;
mod cors;
mod expiry;
mod failure;
pub mod gateway;
pub mod http;
mod lifecycle;
pub mod limits;
mod listing;
mod operations;
pub mod program;
mod request;
mod store;
