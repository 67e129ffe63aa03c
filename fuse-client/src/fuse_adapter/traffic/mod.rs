//! Measures the kernel's requests, and limits their rate.

pub(super) mod delays;
pub(super) mod load;
pub(super) mod meters;
pub(super) mod rate_limits;
pub(super) mod token_bucket;
