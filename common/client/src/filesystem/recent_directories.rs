//! Keeps a value for each directory in which applications are active. The value is reset after a second without
//! activity.

use std::collections::HashMap;
use std::time::Duration;

use cairn_proto::ids::InodeId;
use tokio::time::Instant;

const TOGETHER: Duration = Duration::from_secs(1);
/// The maximum number of tracked directories.
const DIRECTORIES_MAX: usize = 256;

/// The directories with recent activity, each with its value.
#[derive(Debug, Default)]
pub(super) struct RecentDirectories<T>(HashMap<InodeId, (Instant, T)>);

impl<T: Default> RecentDirectories<T> {
    /// Records activity in a directory and returns its value. Returns `None` if too many directories are tracked.
    pub(super) fn touch(&mut self, directory: InodeId) -> Option<&mut T> {
        let now = Instant::now();
        if self.0.len() >= DIRECTORIES_MAX {
            self.0.retain(|_, (last, _)| now < *last + TOGETHER);
        }
        if self.0.len() >= DIRECTORIES_MAX && !self.0.contains_key(&directory) {
            return None;
        }
        let (last, noted) = self.0.entry(directory).or_insert_with(|| (now, T::default()));
        if now >= *last + TOGETHER {
            *noted = T::default();
        }
        *last = now;
        Some(noted)
    }

    /// Returns the value for a directory, if it is tracked.
    pub(super) fn noted(&mut self, directory: InodeId) -> Option<&mut T> {
        self.0.get_mut(&directory).map(|(_, noted)| noted)
    }

    /// Ages a directory's entry so that its last activity no longer counts as recent.
    #[cfg(test)]
    pub(super) fn let_time_pass(&mut self, directory: InodeId) {
        self.0.get_mut(&directory).expect("it is remembered").0 -= TOGETHER;
    }
}
