//! Seeing: log lines on stderr, metrics for Prometheus. Nothing here may fail a request or block one.

mod audit_log;
mod audit_quota;
mod endpoint;
mod host_names;
mod logging;
pub mod metric_names;
mod panics;
mod prometheus;

pub use audit_log::{AuditLog, Deed};
pub use endpoint::{MetricsServer, Page, Pages, TelemetryError, serve_metrics};
pub use logging::init;
