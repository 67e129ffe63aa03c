//! Sets up logging. Each event is written to stderr as one line with a UTC timestamp. `CAIRN_LOG` sets the filter, in
//! the syntax of `RUST_LOG` (`info`, `debug`, `cairn_net=trace,info`), and `CAIRN_LOG_FORMAT=json` selects JSON
//! lines.
//!
//! The levels are used as follows:
//!
//! - error: an operator must act.
//! - warn: the system handled a problem that an operator should know about.
//! - info: the state changed, for example at startup or when the leader or the membership changes.
//! - debug: individual requests.
//! - trace: individual packets and Raft log entries.

use std::io::{self, Write};

use tracing::{Level, Metadata};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::fmt::time::SystemTime;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

use super::harmless_errors::HarmlessErrors;
use super::{log_thread, panics, prometheus, stderr};
use cairn_proto::printable::{Printable, PrintableJson};

/// The default filter suppresses openraft's replication warnings. openraft logs two warnings for every entry that it
/// cannot send to a dead member. That amounts to 60,000 lines per minute about a failure that the cluster status
/// already shows. The filter also silences s3s, which logs every missing object as an error.
const DEFAULT_FILTER: &str = "info,openraft::core::heartbeat=error,openraft::replication=error,\
                              openraft::engine::handler::replication_handler=error,s3s=off";

/// Starts logging and metrics. Every daemon calls this first. `program` and `name` appear in the first log line and as
/// labels on every metric. A second call in the same process has no effect.
pub fn init(program: &'static str, name: &str) {
    let requested = std::env::var("CAIRN_LOG").unwrap_or_else(|_| DEFAULT_FILTER.to_owned());
    let (filter, invalid) = match EnvFilter::try_new(&requested) {
        Ok(filter) => (filter, None),
        Err(error) => (EnvFilter::new(DEFAULT_FILTER), Some(error)),
    };
    let json = std::env::var("CAIRN_LOG_FORMAT").is_ok_and(|format| format == "json");
    // The default timer writes RFC 3339 in UTC.
    let lines = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(EscapedEvent { json, level: Level::INFO })
        .with_timer(SystemTime);
    let started = if json {
        lines.json().finish().with(HarmlessErrors).try_init()
    } else {
        lines.with_ansi(false).finish().with(HarmlessErrors).try_init()
    };
    prometheus::install(program, name);
    if started.is_ok() {
        panics::log_and_count(json);
        tracing::info!(program, name, version = crate::program_version::text(), pid = std::process::id(), "starting");
        if let Some(error) = invalid {
            tracing::warn!(%error, "CAIRN_LOG={requested:?} is not a valid filter; logging at level info");
        }
    }
}

/// Writes an event to stderr as one line without control characters, whatever its fields contain. The subscriber passes
/// each event in a single call.
struct EscapedEvent {
    json: bool,
    level: Level,
}

impl MakeWriter<'_> for EscapedEvent {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        Self { ..*self }
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> Self {
        Self { level: *event.level(), ..*self }
    }
}

impl Write for EscapedEvent {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(event.strip_suffix(b"\n").unwrap_or(event));
        let line = if self.json { PrintableJson(&text).to_string() } else { Printable(&text).to_string() };
        match log_thread::running() {
            Some(thread) => thread.write(stderr::lines(self.level, &line)),
            None => stderr::write_lines(self.level, &line)?,
        }
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
