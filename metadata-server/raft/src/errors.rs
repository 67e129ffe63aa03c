//! Constructors for the errors that the server sends with a reason.

use cairn_proto::protocol::ServiceError;

/// Returns [`ServiceError::Forbidden`].
pub fn forbidden(reason: impl ToString) -> ServiceError {
    ServiceError::Forbidden { reason: reason.to_string() }
}

/// Returns [`ServiceError::Internal`].
pub fn internal(reason: impl ToString) -> ServiceError {
    ServiceError::Internal { reason: reason.to_string() }
}

/// Returns [`ServiceError::Invalid`].
pub fn invalid(reason: impl ToString) -> ServiceError {
    ServiceError::Invalid { reason: reason.to_string() }
}

/// Returns [`ServiceError::Unavailable`].
pub fn unavailable(reason: impl ToString) -> ServiceError {
    ServiceError::Unavailable { reason: reason.to_string() }
}
