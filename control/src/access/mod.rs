//! The commands that decide who may use a cluster: tokens, certificates and grants.

pub(crate) mod certificates;
pub(crate) mod grants;
mod known_names;
mod rights;
pub(crate) mod tokens;
