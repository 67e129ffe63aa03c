//! Stores and reads blocks on chunk servers. [`upload`] makes data durable, [`block_reader`] fetches verified parts of
//! blocks, and [`block_cache`] caches those parts. This layer knows nothing about files. It guarantees that a stored
//! upload is durable on a write quorum, and that a read never returns unverified data (guarantee P5 in
//! `docs/guarantees.md`).

pub mod block_cache;
pub mod block_reader;
pub mod discards;
pub(crate) mod prefetch;
mod source;
pub mod upload;
pub mod upload_slots;
