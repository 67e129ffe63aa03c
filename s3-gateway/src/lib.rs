//! The S3 gateway. It serves the files of a cluster as objects, through the client library and without local state.

pub mod accounts;
