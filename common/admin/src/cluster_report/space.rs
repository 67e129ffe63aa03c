//! Reports the disk space that blocks use, as text and as JSON. The JSON field names are a stable interface: fields may
//! be added but never renamed.

use std::fmt;

use cairn_proto::protocol::block_report::SpaceReport;
use cairn_proto::protocol::classes::Compression;
use serde::Serialize;

use crate::cluster_report::text::bytes;

/// The space that blocks use, summed over all disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct SpaceView {
    /// Always true: the cluster deletes the blocks that no file references.
    collecting: bool,
    /// The size of the stored blocks.
    live_bytes: u64,
    /// The size of the deleted blocks whose space has not been reclaimed yet.
    dead_bytes: u64,
    /// The number of bytes that are reclaimed per second.
    returned_bytes_per_second: u64,
    /// The time needed to reclaim `dead_bytes` at the current rate, or null if nothing is being reclaimed.
    seconds_left: Option<u64>,
    /// The space that compression saves, or null if the leader did not report it.
    compression_saved_bytes: Option<u64>,
    /// The size of the stored blocks as a percentage of their size without compression, or null if nothing is saved.
    compressed_percent: Option<u64>,
}

impl SpaceView {
    pub fn of(report: SpaceReport) -> Self {
        let SpaceReport { live_bytes, dead_bytes, returned_bytes_per_second } = report;
        let seconds_left = dead_bytes.checked_div(returned_bytes_per_second);
        Self {
            collecting: true,
            live_bytes,
            dead_bytes,
            returned_bytes_per_second,
            seconds_left,
            compression_saved_bytes: None,
            compressed_percent: None,
        }
    }

    /// Adds what compression saves. A sum that covers none of the blocks means that the leader could not find out.
    pub fn with(self, compression: Option<Compression>) -> Self {
        let compression = compression.filter(|sum| sum.stored_bytes > 0 || self.live_bytes == 0);
        let percent = |Compression { stored_bytes, saved_bytes }| {
            (saved_bytes > 0).then(|| {
                (100 * u128::from(stored_bytes)).div_ceil(u128::from(stored_bytes) + u128::from(saved_bytes)) as u64
            })
        };
        let compression_saved_bytes = compression.map(|compression| compression.saved_bytes);
        Self { compression_saved_bytes, compressed_percent: compression.and_then(percent), ..self }
    }
}

impl fmt::Display for SpaceView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "space     {} in blocks, {} to reclaim", bytes(self.live_bytes), bytes(self.dead_bytes))?;
        if let Some(seconds) = self.seconds_left.filter(|_| self.dead_bytes > 0) {
            write!(f, " ({} per second, {seconds} s left)", bytes(self.returned_bytes_per_second))?;
        }
        if let Some((percent, saved)) = self.compressed_percent.zip(self.compression_saved_bytes) {
            write!(f, "; compressed to {percent}%, which saves {}", bytes(saved))?;
        }
        writeln!(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn space_is_told_with_what_comes_back() {
        let report = SpaceReport { live_bytes: 3 << 30, ..SpaceReport::default() };
        assert_eq!(SpaceView::of(report).to_string(), "space     3.0 GiB in blocks, 0 B to reclaim\n");
        let with = |saved_bytes| {
            SpaceView::of(report).with(Some(Compression { stored_bytes: 3 << 30, saved_bytes })).to_string()
        };
        assert!(
            with(1 << 30).ends_with("reclaim; compressed to 75%, which saves 1.0 GiB\n")
                && with(0).ends_with("reclaim\n")
        );
        let saved = |report| SpaceView::of(report).with(Some(Compression::default())).compression_saved_bytes;
        assert_eq!([report, SpaceReport::default()].map(saved), [None, Some(0)]);
        let busy = SpaceReport { dead_bytes: 4 << 20, returned_bytes_per_second: 2 << 20, ..report };
        let text = SpaceView::of(busy).to_string();
        assert!(text.contains("4.0 MiB to reclaim (2.0 MiB per second, 2 s left)"), "{text}");
    }
}
