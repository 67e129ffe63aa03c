//! A mount outlives its client: planned handovers, refused handovers, and succession after a crash.

mod client;
mod crashes;
mod large_machine;
mod load;
mod planned;
mod refusals;
