//! Monitors the free space on the file system of this server's data directory. If that file system is full, the Raft
//! log cannot accept entries, and the server stops.

use std::path::PathBuf;
use std::time::Duration;

use cairn_proto::protocol::programs::DataRoom;
use cairn_runtime::telemetry::metric_names as names;
use tokio::task::JoinHandle;

/// The interval at which the gauges are updated.
const INTERVAL: Duration = Duration::from_secs(10);

/// A metadata server's data directory.
#[derive(Clone, Debug)]
pub struct DataDirectory(PathBuf);

impl DataDirectory {
    /// Creates a handle for the data directory at this path.
    pub fn new(path: PathBuf) -> Self {
        Self(path)
    }

    /// Updates the gauges until the runtime shuts down, whether or not this server is the leader.
    pub fn watch(&self) -> JoinHandle<()> {
        let directory = self.clone();
        cairn_runtime::task::spawn(async move {
            loop {
                if let Some(DataRoom { capacity_bytes, free_bytes }) = directory.disk_space().await {
                    metrics::gauge!(names::METADATA_DISK_CAPACITY_BYTES).set(capacity_bytes as f64);
                    metrics::gauge!(names::METADATA_DISK_FREE_BYTES).set(free_bytes as f64);
                }
                tokio::time::sleep(INTERVAL).await;
            }
        })
    }

    /// Returns the capacity and the free space, or None if the file system does not report them.
    pub(crate) async fn disk_space(&self) -> Option<DataRoom> {
        let path = self.0.clone();
        // The call runs on a separate thread, so that a hanging disk does not block other tasks.
        let space = cairn_runtime::blocking::run(move || rustix::fs::statvfs(&path)).await.ok()?.ok()?;
        let bytes = |blocks: u64| blocks.saturating_mul(space.f_frsize);
        Some(DataRoom { capacity_bytes: bytes(space.f_blocks), free_bytes: bytes(space.f_bavail) })
    }
}
