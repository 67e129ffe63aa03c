//! The signals that stop a server or a gateway. Once their handlers are installed, a signal no longer ends the process
//! by itself, so every wait of the startup must go through [`StopSignal::unless_received`].

use std::io;

use tokio::signal::unix::{Signal, SignalKind, signal};

/// The handlers of SIGTERM and SIGINT. Install them first: as process 1 of a container, a program without handlers
/// ignores both signals.
#[derive(Debug)]
pub struct StopSignal {
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignal {
    /// Installs the handlers. Must be called inside a tokio runtime.
    pub fn install() -> io::Result<Self> {
        Ok(Self { terminate: signal(SignalKind::terminate())?, interrupt: signal(SignalKind::interrupt())? })
    }

    /// Waits for a signal, and returns its name. This call can be canceled.
    pub async fn received(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }

    /// Runs a step of the startup. If a signal arrives first, drops the step and returns `None`.
    pub async fn unless_received<T>(&mut self, step: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            result = step => Some(result),
            signal = self.received() => {
                tracing::info!(signal, "stopped during startup");
                None
            }
        }
    }
}
