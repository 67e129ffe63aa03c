//! Reports disks that are much slower than comparable disks, as text and as JSON. The JSON field names are a stable
//! interface: fields may be added but never renamed.

use std::fmt;

use cairn_proto::protocol::slow_disks::SlowDisk;
use serde::Serialize;

/// A disk that slows down writes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct SlowDiskView {
    /// The name of the disk's server.
    pub server: String,
    /// The disk's ID in the cluster.
    pub disk: u32,
    /// The duration of a sync on this disk, in microseconds.
    pub sync_micros: u32,
    /// The usual duration of a sync on the other disks, in microseconds.
    pub usual_micros: u32,
}

impl SlowDiskView {
    pub fn of(slow: &SlowDisk) -> Self {
        let SlowDisk { server, disk, sync_micros, usual_micros } = slow.clone();
        Self { server, disk: disk.0, sync_micros, usual_micros }
    }
}

impl fmt::Display for SlowDiskView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { server, disk, .. } = self;
        let [took, usual] = [self.sync_micros, self.usual_micros].map(|micros| f64::from(micros) / 1000.0);
        write!(f, "disk {disk} of {server} (a sync takes {took:.0} ms, on others {usual:.1} ms)")
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::ids::DiskId;

    use super::*;

    #[test]
    fn a_slow_disk_is_named_with_its_figures() {
        let slow = SlowDisk { server: "chunk3".into(), disk: DiskId(7), sync_micros: 412_000, usual_micros: 6_300 };
        let text = SlowDiskView::of(&slow).to_string();
        assert_eq!(text, "disk 7 of chunk3 (a sync takes 412 ms, on others 6.3 ms)");
    }
}
