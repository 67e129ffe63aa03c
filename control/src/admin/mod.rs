//! The requests that `cairnctl` sends to the metadata servers: as an administrator, a chunk server or a new machine.

pub(crate) mod catalog;
pub(crate) mod chunk_requests;
mod client;
pub(crate) mod connect;
pub(crate) mod guest;
pub(crate) mod membership;
pub(crate) mod names;
mod requests;
#[cfg(test)]
pub(crate) mod tests;

pub(crate) use self::client::{AdminClient, BUSY_TIMEOUT, CHANGE_TIMEOUT, POLL_INTERVAL, Request, STATUS_TIMEOUT};
pub(crate) use self::requests::{RETRY_DELAY, path_bytes, repeat};
