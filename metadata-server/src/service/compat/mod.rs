//! Serves the requests that only earlier releases send. The handlers pass each of them to the module of the last wire
//! version that needs it, so support for a version can be removed by deleting its module and the calls to it.

pub(super) mod v1;
pub(super) mod v2;
