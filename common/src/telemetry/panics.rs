//! A panic is a defect of the program. It ends one request or one round of background work and nothing else, so
//! it must be seen here: a log line with its place, and a counter.

use std::backtrace::Backtrace;
use std::panic::PanicHookInfo;

use super::metric_names::PANICS;
use super::stderr;

/// From now on panics of this process are logged and counted, also those that are caught.
pub(super) fn log_and_count(json: bool) {
    std::panic::set_hook(Box::new(move |info| {
        let thread = std::thread::current();
        let (thread, place) = (thread.name().unwrap_or("?"), info.location().map(ToString::to_string));
        let (message, backtrace) = (message_of(info), Backtrace::force_capture());
        if json {
            tracing::error!(thread, place, message, "a defect: what was under way here has ended\n{backtrace}");
        } else {
            tracing::error!(thread, place, message, "a defect: what was under way here has ended");
            // The log would escape the line breaks. A backtrace contains no text from outside the program.
            stderr::print_error(backtrace);
        }
        metrics::counter!(PANICS).increment(1);
    }));
}

fn message_of<'i>(info: &'i PanicHookInfo<'_>) -> &'i str {
    info.payload_as_str().unwrap_or("no message")
}
