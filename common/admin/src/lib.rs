//! The administration code that `cairnctl` and the metadata server share: the cluster report with its health findings,
//! and the format of backup files.

pub mod backup_file;
pub mod cluster_report;
