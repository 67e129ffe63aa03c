//! Requests with much data between processes of one machine: over a Unix socket, without the encryption, the packets and
//! the acknowledgements of the network, which cost more processor time than all else that is done with the data.
//!
//! The socket is in Linux's abstract namespace, of which each network namespace has one of its own. Any process can bind
//! such a name, so each connection is first attached to an authenticated QUIC connection (`connecting`, `listener`).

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
