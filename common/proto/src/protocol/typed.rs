//! Ties each request to its response. Every enum of requests has one table, written with
//! [`requests!`](crate::requests). A caller wraps its request in [`typed!`](crate::typed), and receives the contents of
//! the right response instead of the enum of all responses.

use super::Service;

/// An enum of requests that has a table.
pub trait Request {
    /// The enum of the responses.
    type Reply;
    /// The type that has one function per request, which unpacks the response to that request.
    type Table;
}

/// The requests of a service, as opposed to those that are nested in another request.
pub trait ServiceRequest: Request {
    /// The service that handles the requests.
    const SERVICE: Service;
}

/// A request whose response contains a `T`.
#[derive(Clone)]
pub struct Typed<Q: Request, T> {
    /// The request as it is sent.
    pub message: Q,
    /// Unpacks the response.
    pub expected: Expected<Q::Reply, T>,
}

/// The name of a request, and the function of its table that unpacks its response.
#[derive(Clone)]
pub struct Expected<R, T>(pub &'static str, pub fn(R) -> Option<T>);

impl<R, T> Expected<R, T> {
    /// Returns the contents of the response.
    pub fn of(&self, reply: R) -> Result<T, UnexpectedReply> {
        self.1(reply).ok_or(UnexpectedReply(self.0))
    }
}

/// A server has sent a response that belongs to another kind of request, which indicates a bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the response does not match the request `{0}`")]
pub struct UnexpectedReply(&'static str);

/// Turns a request into a [`Typed`] one, as in `typed!(Query::Lookup { parent, name })`.
#[macro_export]
macro_rules! typed {
    ($requests:ident::$name:ident $($fields:tt)?) => {
        $crate::protocol::Typed {
            message: <<$requests as $crate::protocol::Request>::Table>::wrap($requests::$name $($fields)?),
            expected: $crate::protocol::Expected(
                stringify!($name),
                <<$requests as $crate::protocol::Request>::Table>::$name,
            ),
        }
    };
}

/// Defines the table of an enum of requests. Each row has the form `Request | ... -> Type: { responses }`, where the
/// responses are match arms that produce the type. A request that is missing from the table does not compile.
///
/// A header that ends with `within Requests::Variant => Replies` makes [`typed!`](crate::typed) wrap the request in that
/// variant.
#[macro_export]
macro_rules! requests {
    ($requests:ident => $replies:ident within $outer:ident::$variant:ident => $outer_replies:ident; $($rows:tt)+) => {
        $crate::requests!(@table $requests $replies [$outer::$variant] $outer, $outer_replies, |reply| match reply {
            $outer_replies::$variant(reply) => Some(reply),
            _ => None,
        }; $($rows)+);
    };
    ($requests:ident => $replies:ident $(in $service:expr)?; $($rows:tt)+) => {
        $(impl $crate::protocol::ServiceRequest for $requests {
            const SERVICE: $crate::protocol::Service = $service;
        })?
        $crate::requests!(@table $requests $replies [] $requests, $replies, Some; $($rows)+);
    };
    (@table $requests:ident $replies:ident [$($wrap:tt)*] $sent:ty, $received:ty, $unwrap:expr;
        $($($name:ident)|+ -> $contents:ty: $arms:tt)+
    ) => {
        #[allow(non_snake_case, unreachable_pub, unused_parens, unused_braces, dead_code, clippy::type_complexity)]
        const _: () = {
            fn is_in_table(request: &$requests) {
                match request {
                    $($($requests::$name { .. } => {})+)+
                }
            }

            impl $crate::protocol::Request for $requests {
                type Reply = $replies;
                type Table = ReplyTable;
            }

            #[doc(hidden)]
            pub struct ReplyTable;

            #[doc(hidden)]
            impl ReplyTable {
                pub fn wrap(request: $requests) -> $sent {
                    $($wrap)*(request)
                }

                $($(pub fn $name(reply: $received) -> Option<$contents> {
                    let unwrap: fn($received) -> Option<$replies> = $unwrap;
                    $crate::requests!(@unpack unwrap(reply)?, $replies $arms)
                })+)+
            }
        };
    };
    (@unpack $reply:expr, $replies:ident {
        $($variant:ident $(($($items:tt)*))? $({$($fields:tt)*})? => $value:expr),+ $(,)?
    }) => {
        match $reply {
            $($replies::$variant $(($($items)*))? $({$($fields)*})? => Some($value),)+
            _ => None,
        }
    };
}
