//! Shows the progress and the result of a copy. The JSON field names are a stable interface: fields may be added, but
//! are never renamed.

use std::path::Path;
use std::time::{Duration, Instant};

use cairn_admin::cluster_report::{bytes, counted, json_text};
use cairn_proto::printable::Printable;
use cairn_transfer::{Amount, Stage, Status};
use serde::Serialize;

use crate::output;
use crate::output::progress::Progress;

/// The interval at which the progress is redrawn.
const REDRAW: Duration = Duration::from_millis(250);

/// Runs an operation, and shows its progress on standard error.
pub(super) async fn with_progress<T>(work: impl AsyncFnOnce(&cairn_transfer::Progress) -> T) -> T {
    let (progress, mut display) = (cairn_transfer::Progress::default(), Progress::new());
    let (mut work, mut shown) = (Box::pin(work(&progress)), None::<(Stage, Instant)>);
    loop {
        if let Ok(outcome) = tokio::time::timeout(REDRAW, &mut work).await {
            display.finish();
            return outcome;
        }
        let Status { stage, done, total } = progress.status();
        let since = match shown {
            Some((same, since)) if same == stage => since,
            _ => {
                display.step(match stage {
                    Stage::Preparing => "preparing",
                    Stage::RollingBack => "rolling back",
                    Stage::Copying => "copying",
                    Stage::Verifying => "verifying",
                });
                shown.insert((stage, Instant::now())).1
            }
        };
        match total {
            Some(total) => {
                let ratio = total.weight().saturating_sub(done.weight()) as f64 / done.weight() as f64;
                let left = Duration::try_from_secs_f64(since.elapsed().as_secs_f64() * ratio).ok();
                display.part(done.weight(), total.weight(), left.filter(|_| since.elapsed() >= 4 * REDRAW));
            }
            None if done.inodes > 0 => display.detail(&counted(done.inodes, "inode")),
            None => {}
        }
    }
}

/// The result of a command that copies.
#[derive(Serialize)]
pub(super) struct CopyView {
    /// The name of the snapshot that was copied, unless it was selected by its ID.
    pub(super) snapshot: Option<String>,
    /// The name of the snapshot on which a transfer was based.
    pub(super) base: Option<String>,
    /// The name of the snapshot that preserves what was rolled back.
    pub(super) preserved: Option<String>,
    /// Whether the destination already had the snapshot.
    pub(super) already_present: bool,
    /// The number of files and directories that were created or changed.
    inodes: u64,
    /// The file data that was transferred.
    bytes: u64,
    /// The file data that the destination's cluster already had.
    shared_bytes: u64,
}

impl CopyView {
    pub(super) fn new(snapshot: Option<String>, Amount { inodes, bytes, shared_bytes }: Amount) -> Self {
        Self { snapshot, base: None, preserved: None, already_present: false, inodes, bytes, shared_bytes }
    }

    /// Returns the result as JSON, or as text that begins with `action`.
    pub(super) fn format(&self, action: &str, json: bool) -> String {
        if json {
            return json_text(self);
        }
        let name = self.snapshot.as_deref().map_or_else(|| "the snapshot".to_owned(), titled);
        if self.already_present {
            return format!("the destination already has {name}");
        }
        let base = self.base.as_deref().map_or_else(String::new, |base| format!(", based on {}", titled(base)));
        let (inodes, copied, shared) = (counted(self.inodes, "inode"), bytes(self.bytes), bytes(self.shared_bytes));
        let mut text = format!("{action} {name}{base}: {inodes}, {copied} copied, {shared} shared");
        if let Some(preserved) = &self.preserved {
            text += &format!("\nthe previous state of the directory is in {}", titled(preserved));
        }
        text
    }

    pub(super) fn show(&self, action: &str, json: bool) {
        output::line(self.format(action, json));
    }
}

fn titled(name: &str) -> String {
    format!("snapshot {}", Printable(name))
}

/// Returns a path within a snapshot as text. Backslashes and bytes that are not UTF-8 are escaped.
pub(super) fn path_text(path: &[u8]) -> String {
    let chunks = path.utf8_chunks();
    chunks.map(|chunk| format!("{}{}", chunk.valid().replace('\\', "\\\\"), chunk.invalid().escape_ascii())).collect()
}

/// Shows a step that concerns a local file, until the result is dropped.
pub(super) fn step_with(doing: &str, file: &Path) -> Progress {
    let mut display = Progress::new();
    display.step(format!("{doing} {}", file.display()));
    display
}
