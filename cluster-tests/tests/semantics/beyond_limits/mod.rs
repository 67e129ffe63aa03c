//! Workloads that cross the internal limits of the client and the servers, on real mounts with production values.

mod data;
mod locks;
mod metadata;
mod names;
