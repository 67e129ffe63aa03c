//! Stand-ins for thousands of clients and chunk servers, which put their load on unmodified metadata servers.
//!
//! Each stand-in has its own certificate, socket and QUIC connection, and sends the real messages at the real
//! intervals. It stores nothing. The metadata servers must belong to a cluster of `cairnctl dev`, and must listen on
//! loopback addresses.

mod chunk_server;
mod client;
mod counts;
mod fleet;
mod local_cluster;
mod member;
mod replicas;
mod writer;

pub use counts::{Counts, Tally};
pub use fleet::Fleet;
pub use local_cluster::LocalCluster;
pub use writer::Writer;
