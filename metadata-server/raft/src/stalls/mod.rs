//! Detects the times in which this server cannot do its work, and reports each with its cause.
//!
//! A thread marks what it is doing with [`begin`]. A separate thread samples these marks, so that a stall is reported
//! while it lasts, even if it never ends. A mark reads no clock and has no effect without that thread, which a
//! simulation does not start.

mod activity;
mod monitor;
mod requests;

pub use activity::{Activity, begin};
pub use monitor::start_monitor;
pub use requests::MarkedRequests;
