//! Serves the requests that only older versions of Cairn send. The code for each such request is in the module that is
//! named after the last protocol version that uses the request. Support for a protocol version can therefore be removed
//! by deleting its module and the calls to that module.

pub(super) mod v1;
pub(super) mod v2;
pub(super) mod v3;
pub(super) mod v4;
