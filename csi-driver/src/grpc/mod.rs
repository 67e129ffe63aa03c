//! A gRPC server on a Unix socket, for unary methods.

mod authority;
mod router;

pub(crate) use router::{Router, caller_has_left};
