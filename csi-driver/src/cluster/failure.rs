//! Translates the errors of the client into gRPC statuses.

use cairn_client::cluster::ClientError;
use cairn_proto::protocol::FsError;
use tonic::{Code, Status};

/// Returns the status for an error that the caller has no more specific status for.
pub(crate) fn status_of(error: ClientError) -> Status {
    let code = match &error {
        ClientError::Fs(FsError::NotFound | FsError::Stale) => Code::NotFound,
        ClientError::Fs(FsError::NoSpace | FsError::QuotaExceeded) | ClientError::NoSpace { .. } => {
            Code::ResourceExhausted
        }
        ClientError::Fs(FsError::AccessDenied) | ClientError::Refused { .. } => Code::PermissionDenied,
        ClientError::Fs(FsError::NotPermitted) => {
            let remedy = "if the volume has immutable or append-only files, clear their flags with `chattr -R -ia`";
            return Status::permission_denied(format!("{error}; {remedy}"));
        }
        ClientError::TimedOut { .. } | ClientError::SessionEnded { .. } => Code::Unavailable,
        _ => Code::Internal,
    };
    Status::new(code, error.to_string())
}
