//! Logs and metrics, tested through their public interfaces.

mod log_priorities;
mod telemetry_memory;
