//! Serves the requests that only older versions of Cairn send. The handlers pass each such request to the module of the
//! last wire version that uses the request. Support for a wire version can therefore be removed by deleting its module
//! and the calls to that module.

pub(super) mod v1;
pub(super) mod v2;
