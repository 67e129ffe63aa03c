//! Reports the disk space that blocks use, as text and as JSON. The JSON field names are a stable interface: fields may
//! be added but never renamed.

use std::fmt;

use cairn_proto::protocol::block_report::SpaceReport;
use serde::Serialize;

use crate::cluster_report::text::bytes;

/// The space that blocks use, summed over all disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct SpaceView {
    /// Whether the cluster deletes blocks that no file references.
    pub collecting: bool,
    /// The size of the stored blocks.
    live_bytes: u64,
    /// The size of the deleted blocks whose space has not been reclaimed yet.
    dead_bytes: u64,
    /// The number of bytes that are reclaimed per second.
    returned_bytes_per_second: u64,
    /// The time needed to reclaim `dead_bytes` at the current rate, or null if nothing is being reclaimed.
    seconds_left: Option<u64>,
}

impl SpaceView {
    pub fn of(report: SpaceReport) -> Self {
        let SpaceReport { is_collecting, live_bytes, dead_bytes, returned_bytes_per_second } = report;
        let seconds_left = dead_bytes.checked_div(returned_bytes_per_second);
        Self { collecting: is_collecting, live_bytes, dead_bytes, returned_bytes_per_second, seconds_left }
    }
}

impl fmt::Display for SpaceView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.collecting {
            return writeln!(f, "space     deleted data is not reclaimed");
        }
        write!(f, "space     {} in blocks, {} to reclaim", bytes(self.live_bytes), bytes(self.dead_bytes))?;
        if let Some(seconds) = self.seconds_left.filter(|_| self.dead_bytes > 0) {
            write!(f, " ({} per second, {seconds} s left)", bytes(self.returned_bytes_per_second))?;
        }
        writeln!(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn space_is_told_with_what_comes_back() {
        let report = SpaceReport { is_collecting: true, live_bytes: 3 << 30, ..SpaceReport::default() };
        assert_eq!(SpaceView::of(report).to_string(), "space     3.0 GiB in blocks, 0 B to reclaim\n");
        let busy = SpaceReport { dead_bytes: 4 << 20, returned_bytes_per_second: 2 << 20, ..report };
        let text = SpaceView::of(busy).to_string();
        assert!(text.contains("4.0 MiB to reclaim (2.0 MiB per second, 2 s left)"), "{text}");
        assert_eq!(SpaceView::of(SpaceReport::default()).to_string(), "space     deleted data is not reclaimed\n");
    }
}
