//! The errors that keep a role from starting. The errors of CSI calls are gRPC statuses.

use std::io;
use std::path::{Path, PathBuf};

use cairn_client::lifecycle::startup::StartError;
use cairn_net::exit_status::{Misconfigured, is_configuration_error};
use cairn_net::identity::IdentityError;
use cairn_runtime::config::ConfigError;
use cairn_runtime::durable_file::DurableFileError;
use cairn_runtime::telemetry::TelemetryError;

/// The reason why a command failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The configuration cannot be used.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The options contradict each other.
    #[error(transparent)]
    Options(#[from] Misconfigured),
    /// The certificate cannot be read.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The client cannot start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The metrics cannot be served.
    #[error(transparent)]
    Telemetry(#[from] TelemetryError),
    /// A file in the state directory cannot be used.
    #[error(transparent)]
    File(#[from] DurableFileError),
    /// A system call failed.
    #[error("cannot {doing} {}: {cause}", path.display())]
    Io {
        /// The operation, as a phrase that starts with a verb.
        doing: &'static str,
        /// The file that the operation concerns.
        path: PathBuf,
        /// The operating system's reason.
        cause: io::Error,
    },
    /// The process that `cairn-csi ready` asks is not ready.
    #[error("not ready: {0}")]
    NotReady(&'static str),
}

impl Error {
    /// Returns a function that adds the operation and the path to an I/O error.
    pub(crate) fn io(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |cause| Self::Io { doing, path: path.to_owned(), cause }
    }

    /// Returns whether every start fails until an administrator corrects the configuration.
    pub fn is_configuration_error(&self) -> bool {
        match self {
            Self::Config(error) => is_configuration_error(error),
            Self::Options(_) => true,
            Self::Identity(error) => is_configuration_error(error),
            Self::Start(error) => error.is_configuration_error(),
            _ => false,
        }
    }
}
