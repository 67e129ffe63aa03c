//! The names of extended attributes, and the virtual attributes that `cairnctl` uses.

pub mod cache_attributes;
pub mod origin;
pub mod usage;
pub(crate) mod xattr_names;
