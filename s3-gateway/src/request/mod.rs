//! Checks requests before they reach an operation. These modules verify signatures and bodies. The library `s3s` only
//! finds the operation and parses its arguments.

pub(crate) mod access;
mod anonymous;
pub(crate) mod body;
mod chunks;
pub(crate) mod form;
pub(crate) mod host;
pub(crate) mod location;
pub(crate) mod owner;
pub(crate) mod payload;
pub(crate) mod signature;
mod signing;
pub(crate) mod supported;
pub(crate) mod withheld;
pub(crate) mod xml;
