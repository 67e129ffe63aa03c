//! Drops a message that the FUSE library logs as an error although nothing has failed.
//!
//! The kernel rejects a reply with ENOENT if it is not waiting for that reply. This happens after an unmount, and for
//! the reply to an interrupt request. Every other failure to send a reply is still logged.

use std::fmt::Debug;

use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

const UNAWAITED_REPLY: &str = "Failed to send FUSE reply: No such file or directory (os error 2)";

/// The layer that drops the message.
pub(super) struct HarmlessErrors;

impl<S: Subscriber> Layer<S> for HarmlessErrors {
    fn event_enabled(&self, event: &Event<'_>, _context: Context<'_, S>) -> bool {
        let mut is_harmless = false;
        if *event.metadata().level() == Level::ERROR {
            event.record(&mut |field: &Field, value: &dyn Debug| {
                is_harmless |= field.name() == "message" && format!("{value:?}") == UNAWAITED_REPLY;
            });
        }
        !is_harmless
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::Arc;

    use rustix::io::Errno;
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    #[test]
    fn only_a_reply_that_the_kernel_does_not_wait_for_is_dropped() {
        let log = tempfile::NamedTempFile::new().unwrap();
        let lines = tracing_subscriber::fmt().with_writer(Arc::new(log.reopen().unwrap())).finish();
        tracing::subscriber::with_default(lines.with(HarmlessErrors), || {
            for error in [Errno::NOENT, Errno::INVAL].map(io::Error::from) {
                tracing::error!("Failed to send FUSE reply: {error}");
            }
        });
        let logged = std::fs::read_to_string(log.path()).unwrap();
        assert!(logged.lines().count() == 1 && logged.contains("Invalid argument"), "{logged}");
    }
}
