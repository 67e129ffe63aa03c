//! What `cairnctl` and the metadata server share for administration: the cluster report with its health findings, and
//! the format of backup files.

pub mod backup_file;
pub mod cluster_report;
