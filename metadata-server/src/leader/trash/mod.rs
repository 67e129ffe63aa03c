//! Lets the entries of the trash expire: after the retention time, or earlier if other data needs their space.

pub(crate) mod expiry;
mod pressure;
mod search;
mod warning;
