//! The workers that keep the usage of directories current and enforce their quotas.

pub(crate) mod counting;
pub(crate) mod withdrawal;
