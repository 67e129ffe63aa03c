//! The extended attributes that the adapter interprets: access control lists and virtual attributes.

pub(super) mod acls;
pub(super) mod cache_requests;
pub(super) mod locations;
pub(super) mod no_replace;
pub mod virtual_xattrs;
