//! A mount outlives its client: planned handovers, refused handovers, and succession after a crash.

mod client;
mod crashes;
mod load;
mod planned;
mod refusals;
