//! The clients of the metadata and chunk services, tested through their public interfaces.

mod chunk_client;
mod metadata_client;
