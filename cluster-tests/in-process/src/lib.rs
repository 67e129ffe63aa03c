//! The test support that links the servers and the client: a cluster in one process, and a generator of large
//! namespaces.

pub mod generated_namespace;
pub mod memory_cluster;
