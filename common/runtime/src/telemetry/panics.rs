//! Logs each panic with its source location, and counts it in a metric. A panic indicates a bug, but aborts only one
//! request or one round of background work. Without the log line and the metric, the bug would go unnoticed.

use std::backtrace::Backtrace;
use std::panic::PanicHookInfo;

use super::metric_names::PANICS;
use super::stderr;

/// Installs a hook that logs and counts all panics of this process, including those that are caught.
pub(super) fn log_and_count(json: bool) {
    std::panic::set_hook(Box::new(move |info| {
        let thread = std::thread::current();
        let (thread, place) = (thread.name().unwrap_or("?"), info.location().map(ToString::to_string));
        let (message, backtrace) = (message_of(info), Backtrace::force_capture());
        if json {
            tracing::error!(thread, place, message, "a defect: a panic aborted the current operation\n{backtrace}");
        } else {
            tracing::error!(thread, place, message, "a defect: a panic aborted the current operation");
            // The backtrace is printed directly because the log would escape its line breaks. Printing it is safe,
            // because a backtrace contains no untrusted text.
            stderr::print_error(backtrace);
        }
        metrics::counter!(PANICS).increment(1);
    }));
}

fn message_of<'i>(info: &'i PanicHookInfo<'_>) -> &'i str {
    info.payload_as_str().unwrap_or("no message")
}
