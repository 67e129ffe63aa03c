//! Cluster-wide tasks: backups, the software versions of servers and clients, and monitoring.

pub(crate) mod backup_expiry;
pub(crate) mod backups;
pub(crate) mod data_directory;
pub(crate) mod gauges;
pub(crate) mod maintenance;
pub(crate) mod members;
pub(crate) mod metadata_space;
pub(crate) mod second_group;
pub(crate) mod space_survey;
