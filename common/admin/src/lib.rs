//! The administration code that `cairnctl` and the metadata server share: the cluster report with its health findings,
//! the check whether servers may be stopped, the retention of snapshots, and the format of backup files.

pub mod backup_file;
pub mod cluster_report;
pub mod machines;
pub mod may_stop;
pub mod snapshot_retention;
