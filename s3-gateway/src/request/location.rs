//! The address of an object as its client has written it.

use hyper::http::request::Parts;

use super::signature::text;

/// The URL at which a client has sent its request, without the query. It is an extension of a request.
#[derive(Clone, Default)]
pub(crate) struct Location(pub(crate) String);

impl Location {
    pub(crate) fn of(head: &Parts, is_tls: bool) -> Self {
        let scheme = if is_tls || text(&head.headers, "x-forwarded-proto") == "https" { "https" } else { "http" };
        Self(format!("{scheme}://{}{}", text(&head.headers, "host"), head.uri.path()))
    }
}
