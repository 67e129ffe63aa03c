//! The commands that decide who may use a cluster: tokens, certificates and grants.

pub(crate) mod certificates;
pub(crate) mod grants;
mod known_names;
pub(crate) mod tokens;
