//! Monitors the free space on the file system of this server's data directory. If that file system is full, the Raft
//! log cannot accept entries, and the server stops.

use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_proto::protocol::metadata_space::floor;
use cairn_proto::protocol::programs::DataRoom;
use cairn_runtime::telemetry::metric_names as names;
use tokio::task::JoinHandle;

use crate::raft::{MetadataGroup, measure_disk};

/// The interval at which the gauges are updated.
const INTERVAL: Duration = Duration::from_secs(10);

/// A metadata server's data directory.
#[derive(Clone)]
pub struct DataDirectory(Arc<dyn Fn() -> Option<DataRoom> + Send + Sync>);

impl DataDirectory {
    /// Creates a handle for the data directory at this path.
    pub fn new(path: PathBuf) -> Self {
        Self::measured_by(move || {
            measure_disk(&path).map(|(capacity_bytes, free_bytes)| DataRoom { capacity_bytes, free_bytes })
        })
    }

    /// Creates a handle whose space is measured by a function, which may block.
    pub fn measured_by(measure: impl Fn() -> Option<DataRoom> + Send + Sync + 'static) -> Self {
        Self(Arc::new(measure))
    }

    /// Updates the gauges until the runtime shuts down, whether or not this server is the leader.
    pub fn watch(&self, group: Weak<MetadataGroup>) -> JoinHandle<()> {
        let directory = self.clone();
        cairn_runtime::task::spawn(async move {
            loop {
                if let Some(DataRoom { capacity_bytes, free_bytes }) = directory.disk_space().await {
                    metrics::gauge!(names::METADATA_DISK_CAPACITY_BYTES).set(capacity_bytes as f64);
                    metrics::gauge!(names::METADATA_DISK_FREE_BYTES).set(free_bytes as f64);
                    let state_bytes = group.upgrade().map_or(0, |group| group.state_bytes());
                    metrics::gauge!(names::METADATA_DISK_FLOOR_BYTES).set(floor(capacity_bytes, state_bytes) as f64);
                }
                tokio::time::sleep(INTERVAL).await;
            }
        })
    }

    /// Returns the capacity and the free space, or None if the file system does not report them.
    pub(crate) async fn disk_space(&self) -> Option<DataRoom> {
        let measure = self.0.clone();
        // The call runs on a separate thread, so that a hanging disk does not block other tasks.
        cairn_runtime::blocking::run(move || measure()).await.ok()?
    }
}
