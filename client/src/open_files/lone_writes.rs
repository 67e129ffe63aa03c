//! Predicts *lone writes*: an application opens an existing file, writes a little once, syncs and closes. Such a write
//! needs neither a registration nor the exclusive lease. A wrong prediction costs one commit, and changes no result.

use std::collections::VecDeque;
use std::time::Duration;

use cairn_proto::ids::InodeId;
use cairn_proto::tunables::tunables;
use tokio::time::Instant;

/// What has happened since an unregistered file was opened for writing only.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum WriteHistory {
    /// The file was not opened in that way.
    #[default]
    Unwatched,
    Opened,
    WrittenOnce,
    Synced,
    /// There was a large write, or a second one.
    WrittenMore,
}

impl WriteHistory {
    /// Returns whether a write of this length could be a lone one.
    pub(crate) fn allows(self, bytes: usize) -> bool {
        self == Self::Opened && bytes as u64 <= tunables().synced_inline_bytes
    }

    pub(crate) fn wrote(&mut self, bytes: usize) {
        if *self != Self::Unwatched {
            *self = if self.allows(bytes) { Self::WrittenOnce } else { Self::WrittenMore };
        }
    }

    pub(crate) fn synced(&mut self) {
        if *self == Self::WrittenOnce {
            *self = Self::Synced;
        }
    }
}

/// Expects that the next file is used like the previous one.
#[derive(Debug, Default)]
pub(crate) struct LoneWrites {
    is_expected: bool,
    /// The files for which a lone write was recently expected, oldest first.
    recent: VecDeque<(Instant, InodeId)>,
}

impl LoneWrites {
    /// Returns whether to expect a lone write. A file that returns within `lease_time` is better served by its lease.
    pub(crate) fn predict(&mut self, file: InodeId, lease_time: Duration) -> bool {
        while self.recent.pop_front_if(|(since, _)| since.elapsed() >= lease_time).is_some() {}
        let is_expected = self.is_expected && self.recent.iter().all(|(_, recent)| *recent != file);
        self.recent.extend(is_expected.then(|| (Instant::now(), file)));
        is_expected
    }

    /// Learns from a file that an application has closed.
    pub(crate) fn closed(&mut self, history: WriteHistory) {
        if history != WriteHistory::Unwatched {
            self.is_expected = history == WriteHistory::Synced;
        }
    }
}
