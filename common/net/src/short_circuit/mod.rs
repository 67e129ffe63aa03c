//! Short-circuit reads. A chunk server passes the descriptor of the file that contains a block to a client on the same
//! machine. The client reads the file directly, which avoids the network, encryption and copying. It verifies the data
//! as it does for any other read.
//!
//! The two processes communicate over a local connection that is authenticated as in [`crate::transport::local`]. The
//! descriptor gives access to the whole file, which contains blocks of all users. The server therefore accepts such a
//! connection only from a client whose grant has no restrictions.

mod block;
mod client;
mod message;
mod server;
#[cfg(test)]
mod tests;

pub use block::LocalBlock;
pub use client::LocalBlocks;
pub use message::{Record, Replica};
pub use server::{BlockLocator, serve};
