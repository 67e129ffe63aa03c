//! Checks requests before they reach an operation. `s3s` verifies signatures and parses requests. These modules add the
//! checks that it lacks.

pub(crate) mod access;
pub(crate) mod body;
mod chunks;
pub(crate) mod payload;
pub(crate) mod signature;
pub(crate) mod supported;
