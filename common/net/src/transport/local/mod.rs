//! Sends requests with large payloads between processes on one machine over a Unix socket. This avoids the encryption,
//! packets and acknowledgements of QUIC, which use more CPU time than all other processing of the data.
//!
//! The socket is in Linux's abstract socket namespace, which is separate for each network namespace. Any process can
//! bind an abstract name, so each local connection is first authenticated by a request over QUIC (see `connecting` and
//! `listener`).

mod client;
mod connecting;
mod listener;
mod server;
mod socket;
mod stream;
#[cfg(test)]
pub(crate) mod test_network;
#[cfg(test)]
mod tests;

pub use client::LocalTransport;
pub(crate) use connecting::{Connector, ServerCheck};
pub use listener::{Attachment, LocalServer, PendingConnections};
pub use server::serve;
pub(crate) use socket::Socket;
