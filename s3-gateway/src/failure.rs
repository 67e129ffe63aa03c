//! The errors of requests, and the only mapping from the errors of the client library to S3 errors.

use cairn_client::cluster::ClientError;
use cairn_proto::protocol::FsError;
use hyper::StatusCode;
use hyper::header::{CONTENT_RANGE, CONTENT_TYPE, HeaderValue};
use s3s::{S3Error, S3ErrorCode, s3_error};

use crate::control_characters::{is_forbidden, printable};

/// Why a request has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("{0}")]
    Refusal(S3Error),
}

pub(crate) type Result<T, E = Failure> = std::result::Result<T, E>;

/// Returns from the function with an S3 error that has this code and this message.
macro_rules! refuse {
    ($code:ident, $($message:tt)+) => {
        return Err(s3s::S3Error::with_message(s3s::S3ErrorCode::$code, format!($($message)+)).into())
    };
}
pub(crate) use refuse;

impl Failure {
    /// Returns whether this is an S3 error with the given code.
    pub(crate) fn has_code(&self, code: &S3ErrorCode) -> bool {
        matches!(self, Self::Refusal(error) if error.code() == code)
    }
}

impl From<S3Error> for Failure {
    fn from(error: S3Error) -> Self {
        Self::Refusal(error)
    }
}

impl From<Failure> for S3Error {
    fn from(failure: Failure) -> Self {
        let mut error = match failure {
            Failure::Refusal(error) => error,
            Failure::Client(error) => of_client(error),
        };
        // A message may quote a key or an argument, and `s3s` cannot send an error that has a control character.
        if let Some(message) = error.message().filter(|message| message.contains(is_forbidden)).map(printable) {
            error.set_message(message);
        }
        error
    }
}

fn of_client(error: ClientError) -> S3Error {
    match error {
        ClientError::Fs(FsError::QuotaExceeded) => custom(
            "QuotaExceeded",
            StatusCode::FORBIDDEN,
            "A quota is exhausted. Delete objects, or raise the quota with `cairnctl quota`.".into(),
        ),
        ClientError::NoSpace { .. } | ClientError::Fs(FsError::NoSpace) => custom(
            "InsufficientStorage",
            StatusCode::INSUFFICIENT_STORAGE,
            "The cluster is full. Delete objects, or add disks.".into(),
        ),
        ClientError::Refused { .. } | ClientError::ReadOnly | ClientError::Fs(FsError::AccessDenied) => {
            s3_error!(AccessDenied, "The grant of the gateway's certificate does not allow this: {error}.")
        }
        ClientError::Fs(FsError::NotPermitted) => s3_error!(
            AccessDenied,
            "The file or its directory is immutable or append-only, or the name is reserved. See `lsattr` on a mount."
        ),
        ClientError::Fs(FsError::Stale | FsError::NotFound | FsError::Exists) => contended(),
        ClientError::Fs(FsError::TooBig) => {
            s3_error!(MetadataTooLarge, "The metadata exceeds 64 KiB when it is stored. Send less.")
        }
        ClientError::TimedOut { .. } | ClientError::SessionEnded { .. } => {
            tracing::warn!(%error, "the cluster did not serve an S3 request");
            s3_error!(ServiceUnavailable, "The cluster did not respond ({error}). Try again.")
        }
        ClientError::Fs(FsError::NotSupported) => {
            s3_error!(NotImplemented, "The file system does not support this. See Cairn's docs/s3-compatibility.md.")
        }
        _ => {
            tracing::error!(%error, "an S3 request failed");
            s3_error!(InternalError, "The cluster reported an error ({error}). See `cairnctl status`.")
        }
    }
}

/// Creates an error with a code that `s3s` does not know.
pub(crate) fn custom(code: &'static str, status: StatusCode, message: String) -> S3Error {
    let mut error = S3Error::with_message(S3ErrorCode::Custom(code.into()), message);
    error.set_status_code(status);
    error
}

/// The error of a range that lies outside an object of this size.
pub(crate) fn invalid_range(size: u64, message: String) -> S3Error {
    let mut error = S3Error::with_message(S3ErrorCode::InvalidRange, message);
    let range = HeaderValue::try_from(format!("bytes */{size}")).expect("digits are a valid header");
    // These headers replace the ones that `s3s` would send.
    let headers = [(CONTENT_RANGE, range), (CONTENT_TYPE, HeaderValue::from_static("application/xml"))];
    error.set_headers(headers.into_iter().collect());
    error
}

pub(crate) fn wrong_hash() -> S3Error {
    let message = "The body does not match x-amz-content-sha256 or the signatures of its chunks. Send it again.";
    custom("XAmzContentSHA256Mismatch", StatusCode::BAD_REQUEST, message.into())
}

/// The error of a call that other clients keep overtaking. Clients retry it.
pub(crate) fn contended() -> S3Error {
    s3_error!(SlowDown, "Other clients keep changing this object or its directories. Try again.")
}

pub(crate) fn no_such_key() -> S3Error {
    s3_error!(NoSuchKey, "The specified key does not exist.")
}

pub(crate) fn no_such_bucket() -> S3Error {
    s3_error!(NoSuchBucket, "The specified bucket does not exist.")
}

/// Turns the errors that mean "this name or inode does not exist" into `None`.
pub(crate) fn if_present<T>(result: Result<T, ClientError>) -> Result<Option<T>, ClientError> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(ClientError::Fs(FsError::NotFound | FsError::Stale)) => Ok(None),
        Err(error) => Err(error),
    }
}
