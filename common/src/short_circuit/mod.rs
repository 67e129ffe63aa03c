//! Short-circuit reads: a chunk server hands the file that has a block to a mount on the same machine, which reads it
//! there, without network, encryption and copies. The mount checks the bytes as it does all others.
//!
//! Both talk over a local connection that is authenticated as in [`crate::transport::local`]. A file holds the blocks of
//! all users, so the server attaches such a connection only for a mount whose grant has no restriction.

mod block;
mod client;
mod message;
mod server;
#[cfg(test)]
mod tests;

pub use block::LocalBlock;
pub use client::LocalBlocks;
pub use message::{Record, Replica};
pub use server::{Shelf, serve};
