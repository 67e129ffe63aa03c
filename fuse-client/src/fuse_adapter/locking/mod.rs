//! Handles the requests for file locks, and waits for the closes that release them.

pub(super) mod background_requests;
pub(super) mod lock_queue;
pub(super) mod lock_request;
pub(super) mod locks;
