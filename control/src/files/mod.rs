//! Generates, writes and finds the configuration files, certificates and keys of a cluster.

pub(crate) mod identity_files;
pub(crate) mod locations;
pub(crate) mod members;
pub(crate) mod pending;
