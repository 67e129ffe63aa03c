//! Shows the progress and the result of a copy. The JSON field names are a stable interface: fields may be added, but
//! are never renamed.

use std::path::Path;
use std::time::{Duration, Instant};

use cairn_admin::cluster_report::{bytes, counted, json_text};
use cairn_proto::printable::{Printable, PrintableLines, escape_invalid};
use cairn_transfer::{Amount, Stage, Status};
use serde::Serialize;

use crate::output;
use crate::output::progress::Progress;

/// The interval at which the progress is redrawn.
const REDRAW: Duration = Duration::from_millis(250);

/// Runs an operation, and shows its progress and its warnings on standard error.
pub(crate) async fn with_progress<T>(work: impl AsyncFnOnce(&cairn_transfer::Progress) -> T) -> T {
    let (progress, mut display) = (cairn_transfer::Progress::default(), Progress::new());
    let (mut work, mut shown) = (Box::pin(work(&progress)), None::<(Stage, Instant)>);
    loop {
        if let Ok(outcome) = tokio::time::timeout(REDRAW, &mut work).await {
            display.finish();
            progress.warnings().iter().for_each(|warning| eprintln!("warning: {}", PrintableLines(warning)));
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

/// A directory of a cluster.
pub(super) struct PlaceView {
    /// The ID of the cluster.
    pub(super) cluster: String,
    /// The path from the client's root.
    pub(super) path: String,
}

/// The result of a command that copies.
#[derive(Default, Serialize)]
pub(super) struct CopyView {
    /// The name of the snapshot that was copied, unless it was selected by its ID.
    pub(super) snapshot: Option<String>,
    /// The name of the snapshot on which a transfer was based.
    pub(super) base: Option<String>,
    /// The name of the snapshot that preserves what was rolled back.
    pub(super) preserved: Option<String>,
    /// Whether the destination already had the snapshot.
    pub(super) already_present: bool,
    /// Whether the destination was also equal to the snapshot, so that nothing was changed.
    pub(super) up_to_date: bool,
    /// The number of files and directories that were created or changed.
    inodes: u64,
    /// The file data that was transferred.
    bytes: u64,
    /// The file data that the destination's cluster already had.
    shared_bytes: u64,
    /// The cluster and the path of the destination, unless it is a file.
    cluster: Option<String>,
    path: Option<String>,
    /// The cluster and the path of the directory that was sent.
    source_cluster: Option<String>,
    source_path: Option<String>,
    /// Whether a snapshot was sent within one cluster.
    same_cluster: bool,
    /// The send file that was written, or - for standard output.
    pub(super) file: Option<String>,
}

/// What a command has done.
#[derive(Clone, Copy)]
pub(super) enum Done {
    Cloned,
    RolledBack,
    Sent,
    Wrote,
    Received,
}

impl CopyView {
    pub(super) fn new(
        snapshot: Option<String>,
        amount: Amount,
        from: Option<PlaceView>,
        to: Option<PlaceView>,
    ) -> Self {
        let Amount { inodes, bytes, shared_bytes } = amount;
        let [(source_cluster, source_path), (cluster, path)] =
            [from, to].map(|place| place.map(|place| (place.cluster, place.path)).unzip());
        let same_cluster = cluster.is_some() && cluster == source_cluster;
        let amount = Self { inodes, bytes, shared_bytes, ..Self::default() };
        Self { snapshot, cluster, path, source_cluster, source_path, same_cluster, ..amount }
    }

    /// Returns the result as JSON or as text.
    pub(super) fn format(&self, done: Done, json: bool) -> String {
        if json {
            return json_text(self);
        }
        let name = self.snapshot.as_deref().map_or_else(|| "the snapshot".to_owned(), titled);
        let shown = |text: &Option<String>| Printable(text.as_deref().unwrap_or_default()).to_string();
        let from = format!("{} in cluster {}", shown(&self.source_path), shown(&self.source_cluster));
        let same = if self.same_cluster { "the same " } else { "" };
        let to = format!("{} in {same}cluster {}", shown(&self.path), shown(&self.cluster));
        let action = match done {
            _ if self.up_to_date => return format!("the destination already has {name}, and {to} is up to date"),
            _ if self.already_present => {
                format!("the destination already had {name}, but {to} differed from it and was rolled back")
            }
            Done::Cloned => format!("cloned {name} to {to}"),
            Done::RolledBack => format!("rolled back to {name} of {to}"),
            Done::Sent => format!("sent {name} from {from} to {to}"),
            Done::Wrote if self.file.as_deref() == Some("-") => format!("wrote {name} of {from} to standard output"),
            Done::Wrote => format!("wrote {name} of {from} to the local file {}", shown(&self.file)),
            Done::Received => format!("received {name} into {to}"),
        };
        let base = self.base.as_deref().map_or_else(String::new, |base| format!(", based on {}", titled(base)));
        let (inodes, copied, shared) = (counted(self.inodes, "inode"), bytes(self.bytes), bytes(self.shared_bytes));
        let mut text = format!("{action}{base}: {inodes}, {copied} copied, {shared} shared");
        if let Some(preserved) = &self.preserved {
            text += &format!("\nthe previous state of the directory is in {}", titled(preserved));
        }
        text
    }

    pub(super) fn show(&self, done: Done, json: bool) {
        output::line(self.format(done, json));
    }
}

fn titled(name: &str) -> String {
    format!("snapshot {}", Printable(name))
}

/// Returns a path within a snapshot as text. Backslashes and bytes that are not UTF-8 are escaped.
pub(crate) fn path_text(path: &[u8]) -> String {
    escape_invalid(&Vec::from_iter(path.split(|byte| *byte == b'\\')).join(&br"\\"[..]))
}

/// Shows a step that concerns a local file, until the result is dropped.
pub(super) fn step_with(doing: &str, file: &Path) -> Progress {
    let mut display = Progress::new();
    display.step(format!("{doing} {}", file.display()));
    display
}
