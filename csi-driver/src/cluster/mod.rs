//! The driver's own access to the cluster. It needs no mount, so it never waits for a mount process.

mod failure;
mod files;
mod group;
pub(crate) mod joining;
mod session;

pub(crate) use failure::status_of;
pub(crate) use files::{DELETING, Files, deleting_name};
pub(crate) use group::give_to_group;
pub(crate) use session::Session;
