//! Stores and reads blocks on chunk servers. [`upload`] makes data durable, [`block_reader`] fetches verified parts of
//! blocks, and [`block_cache`] caches them. This layer knows nothing about files. It guarantees that a stored upload is
//! durable on a write quorum, and that it never returns unverified data (P5).

pub mod block_cache;
pub mod block_reader;
pub mod discards;
pub mod upload;
pub mod upload_slots;
