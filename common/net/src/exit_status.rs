//! Distinguishes configuration errors from transient failures. The systemd units restart a daemon after every exit
//! status except [`CONFIGURATION`].

use std::error::Error;
use std::io::{self, ErrorKind};
use std::path::Path;

use crate::identity::IdentityError;
use cairn_runtime::config::ConfigError;
use cairn_runtime::locked_storage;

/// `EX_CONFIG` from sysexits.h. It means that every start will fail until an administrator corrects the configuration.
pub const CONFIGURATION: u8 = 78;

/// An inconsistent configuration, such as one with a certificate for the wrong role.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Misconfigured(pub String);

/// Returns whether `cause` is an error in the configuration, or in the certificate files that the configuration names.
pub fn is_configuration_error(cause: &(dyn Error + 'static)) -> bool {
    match (cause.downcast_ref::<ConfigError>(), cause.downcast_ref::<IdentityError>()) {
        (Some(ConfigError::Read { file, source }), _) => stays_unreadable(file, source),
        (_, Some(IdentityError::File(error))) => stays_unreadable(&error.path, &error.source),
        (None, None) => cause.is::<Misconfigured>(),
        _ => true,
    }
}

/// Returns whether a read error is permanent. An I/O error may be transient, and a missing file may appear when its
/// volume is mounted or unlocked.
fn stays_unreadable(file: &Path, error: &io::Error) -> bool {
    let is_wrong_path = matches!(
        error.kind(),
        ErrorKind::NotFound | ErrorKind::PermissionDenied | ErrorKind::IsADirectory | ErrorKind::NotADirectory
    );
    let file = std::path::absolute(file).unwrap_or_default();
    is_wrong_path && file.parent().is_none_or(|directory| locked_storage::check(directory).is_ok())
}
