//! Constructors for the errors that the server sends with a reason.

use cairn_proto::protocol::ServiceError;

pub(crate) fn forbidden(reason: impl ToString) -> ServiceError {
    ServiceError::Forbidden { reason: reason.to_string() }
}

pub(crate) fn internal(reason: impl ToString) -> ServiceError {
    ServiceError::Internal { reason: reason.to_string() }
}

pub(crate) fn invalid(reason: impl ToString) -> ServiceError {
    ServiceError::Invalid { reason: reason.to_string() }
}

pub(crate) fn unavailable(reason: impl ToString) -> ServiceError {
    ServiceError::Unavailable { reason: reason.to_string() }
}
