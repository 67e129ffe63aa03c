//! Writes the log of the simulated servers to standard error, with each machine's own time. The usual subscribers
//! create hash maps and so consume random numbers, which would make a seed run differently with logging enabled. This
//! subscriber also watches the log for waits that the lease rules forbid.

use std::fmt::{Debug, Write};

use parking_lot::Mutex;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

use crate::process;

/// The leader and the client log an error with these words when they notice a wait that could become a deadlock.
const FORBIDDEN_WAIT: &str = "forbidden wait";

static FORBIDDEN_WAITS: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Prints events of at least this level from the modules whose paths start with one of these prefixes.
struct Teller {
    level: Option<Level>,
    prefixes: Vec<String>,
}

impl Teller {
    fn tells(&self, metadata: &Metadata<'_>) -> bool {
        let named = || self.prefixes.iter().any(|prefix| metadata.target().starts_with(prefix));
        self.level.is_some_and(|level| *metadata.level() <= level) && (self.prefixes.is_empty() || named())
    }
}

/// Installs the subscriber. `wanted` selects the events to print: `LEVEL` or `LEVEL,MODULE,MODULE…`.
pub(crate) fn listen(wanted: Option<&str>) {
    let mut parts = wanted.into_iter().flat_map(|wanted| wanted.split(','));
    let level = parts.next().map(|level| level.parse().unwrap_or(Level::INFO));
    let teller = Teller { level, prefixes: parts.map(str::to_owned).collect() };
    // This cannot fail, because no other code installs a subscriber.
    let _ = tracing::subscriber::set_global_default(teller);
}

/// Returns the errors about forbidden waits that were logged so far.
pub(crate) fn forbidden_waits() -> Vec<String> {
    FORBIDDEN_WAITS.lock().clone()
}

struct Line(String);

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        // Writing to a string cannot fail.
        let _ = match field.name() {
            "message" => write!(self.0, " {value:?}"),
            name => write!(self.0, " {name}={value:?}"),
        };
    }
}

impl Subscriber for Teller {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && (*metadata.level() == Level::ERROR || self.tells(metadata))
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, event: &Event<'_>) {
        let mut line = Line(String::new());
        event.record(&mut line);
        let (local, _) = process::now().unwrap_or_default();
        let (level, target) = (event.metadata().level(), event.metadata().target());
        let line = format!("{} ms, machine {}: {level} {target}:{}", local / 1_000_000, process::machine(), line.0);
        if self.tells(event.metadata()) {
            eprintln!("{line}");
        }
        if line.contains(FORBIDDEN_WAIT) {
            FORBIDDEN_WAITS.lock().push(line);
        }
    }

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}
