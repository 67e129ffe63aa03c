//! Observability: log lines on stderr, Prometheus metrics and health checks. Nothing in this module may block a request
//! or make it fail.

mod audit_log;
mod audit_quota;
mod endpoint;
mod harmless_errors;
mod health;
mod host_names;
mod http_server;
mod log_thread;
mod logging;
pub mod metric_names;
mod panics;
mod prometheus;
mod stderr;

pub use audit_log::{AuditLog, AuditedOperation};
pub use endpoint::{MetricsServer, Page, Pages, TelemetryError, serve_metrics};
pub use health::Health;
pub use log_thread::start_log_thread;
pub use logging::init;
pub use stderr::{JOURNAL_STREAM, print_error, print_warning, stream_id};
