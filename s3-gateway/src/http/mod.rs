//! The HTTP server in front of the gateway: connections, TLS, and the limits that protect the process from clients
//! that are too many or too slow.

mod connection;
mod limits;
mod listener;
mod stall;
mod tls;

pub use limits::{ConnectionLimits, MAX_HEADER_BYTES, MAX_HEADERS, STOP_TIMEOUT};
pub use listener::{BindError, Listener};
pub use tls::load as load_tls;
