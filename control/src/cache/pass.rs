//! One pass over the files of a tree, which warms or examines several files at a time and shows its progress.

use std::io::{self, IsTerminal};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError, mpsc};
use std::time::{Duration, Instant};

use cairn_admin::cluster_report::{bytes, counted};
use cairn_client::disk_cache::CacheStatus;
use cairn_client::xattrs::cache_attributes::{DISK_FAILING, DOES_NOT_FIT, NO_CACHE, PART_BYTES, Part, SHARE, WARM};
use cairn_proto::printable::ShellPath;
use rustix::io::Errno;

use super::tree::{Found, Tree, attribute, has_vanished};
use crate::output::progress::Progress;

/// The number of files that are handled at once.
const WORKERS: usize = 8;
/// The number of failures that are listed. All are counted.
const LISTED_FAILURES: usize = 100;
/// The interval at which a terminal shows the progress.
const REFRESH_INTERVAL: Duration = Duration::from_millis(200);
/// The interval at which a log gets a line.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// What a pass does with each file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Task {
    Warm,
    Examine,
}

/// The results of a pass.
#[derive(Clone, Debug, Default)]
pub(super) struct Totals {
    pub(super) files: u64,
    /// The bytes of the files that are stored in blocks.
    pub(super) bytes: u64,
    pub(super) cached_bytes: u64,
    pub(super) fetched_bytes: u64,
    /// The lengths of the handled parts, including holes and inline data.
    pub(super) passed_bytes: u64,
    pub(super) failed_files: u64,
    /// The first failures, each with its reason.
    pub(super) failures: Vec<(PathBuf, String)>,
    /// The reason why the pass has ended early.
    pub(super) stopped: Option<String>,
}

impl Totals {
    pub(super) fn missing_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.cached_bytes)
    }

    /// Adds the result for a part. Returns whether the pass has once more fetched as much as the cache holds.
    fn add(&mut self, part: Part, limit_bytes: u64) -> bool {
        let fillings = |fetched: u64| fetched.saturating_sub(1) / limit_bytes.max(1);
        let before = fillings(self.fetched_bytes);
        self.bytes += part.bytes;
        self.cached_bytes += part.cached_bytes;
        self.fetched_bytes += part.fetched_bytes;
        fillings(self.fetched_bytes) > before
    }

    fn fail(&mut self, path: &Path, error: &io::Error) {
        self.failed_files += 1;
        if self.failures.len() < LISTED_FAILURES {
            self.failures.push((path.to_owned(), error.to_string()));
        }
    }
}

struct Pass<'a> {
    tree: &'a Tree,
    task: Task,
    totals: Mutex<Totals>,
    /// The file of the first part that was fetched, and the offset of that part.
    first_fetched: OnceLock<(PathBuf, u64)>,
}

/// Warms or examines all files of a tree.
pub(super) fn run(tree: &Tree, task: Task, progress: &mut Progress) -> Totals {
    let (pass, shown) =
        (&Pass { tree, task, totals: Mutex::default(), first_fetched: OnceLock::new() }, ShellPath(&tree.root));
    let all = (task == Task::Warm).then(|| measure(tree, progress));
    progress.step(format!("{} {shown}", if task == Task::Warm { "Warming" } else { "Examining" }));
    let (sender, files) = mpsc::sync_channel(WORKERS);
    let (files, (alive, ended)) = (&Mutex::new(files), mpsc::channel::<()>());
    std::thread::scope(|scope| {
        scope.spawn(move || {
            tree.walk(|found| match pass.is_stopped() || sender.send(found).is_err() {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            })
        });
        for alive in vec![alive; WORKERS] {
            scope.spawn(move || {
                std::iter::from_fn(|| locked(files).recv().ok()).for_each(|found| pass.handle(found));
                drop(alive);
            });
        }
        let (begun, mut logged) = (Instant::now(), Instant::now());
        while ended.recv_timeout(REFRESH_INTERVAL) == Err(mpsc::RecvTimeoutError::Timeout) {
            let text = describe(&locked(&pass.totals), all, begun.elapsed());
            progress.detail(&text);
            if !io::stderr().is_terminal() && logged.elapsed() >= LOG_INTERVAL {
                progress.note(&text);
                logged = Instant::now();
            }
        }
    });
    std::mem::take(&mut locked(&pass.totals))
}

/// Returns the number of files and the sum of their lengths.
fn measure(tree: &Tree, progress: &mut Progress) -> (u64, u64) {
    progress.step(format!("Listing {}", ShellPath(&tree.root)));
    let (mut files, mut length) = (0, 0_u64);
    let _ = tree.walk(|(_, found)| {
        (files, length) = (files + 1, length.saturating_add(found.unwrap_or(0)));
        progress.detail(&counted(files, "file"));
        ControlFlow::Continue(())
    });
    (files, length)
}

fn describe(totals: &Totals, all: Option<(u64, u64)>, elapsed: Duration) -> String {
    let Some((files, length)) = all else { return counted(totals.files, "file") };
    let percent = (100.0 * totals.passed_bytes as f64 / length.max(1) as f64).min(100.0) as u8;
    let rate = bytes((totals.fetched_bytes as f64 / elapsed.as_secs_f64()) as u64);
    format!("{percent} % of {}, {} of {}, fetching {rate}/s", bytes(length), totals.files, counted(files, "file"))
}

impl Pass<'_> {
    fn is_stopped(&self) -> bool {
        locked(&self.totals).stopped.is_some()
    }

    fn handle(&self, (path, found): Found) {
        let length = match found {
            Ok(length) => length,
            Err(error) => return locked(&self.totals).fail(&path, &error),
        };
        let Err(error) = self.handle_parts(&path, length) else { return };
        let reason = match error {
            DOES_NOT_FIT => {
                format!("the data does not fit into the disk cache. {}", remedy(&self.tree.current_state()))
            }
            DISK_FAILING => {
                let cause = self.tree.current_state().last_error.unwrap_or_else(|| "it does not respond".to_owned());
                format!("the disk of the cache is failing: {cause}. Reads use the network until it works again")
            }
            NO_CACHE => "the mount no longer has a disk cache".to_owned(),
            // Every further file would fail in the same way.
            Errno::TIMEDOUT => {
                format!("the cluster did not deliver {} in time. Run `cairnctl status`", ShellPath(&path))
            }
            Errno::NOTCONN => format!("the mount has failed: {error}. See the client's log"),
            _ if has_vanished(&error.into()) && path != self.tree.root => return,
            _ => return locked(&self.totals).fail(&path, &error.into()),
        };
        locked(&self.totals).stopped.get_or_insert(reason);
    }

    /// Returns whether the first part that the pass has fetched has left the cache. The fetched bytes alone prove nothing,
    /// because equal blocks take their space only once.
    fn has_displaced_itself(&self) -> bool {
        self.first_fetched.get().is_some_and(|(path, offset)| {
            let part: Result<Part, _> = attribute(path, &format!("{SHARE}{offset}"), &mut [0; 8 * PART_BYTES]);
            part.is_ok_and(|part| part.cached_bytes < part.bytes)
        })
    }

    fn handle_parts(&self, path: &Path, length: u64) -> Result<(), Errno> {
        let (word, mut offset) = (if self.task == Task::Warm { WARM } else { SHARE }, 0);
        while !self.is_stopped() {
            // The buffer leaves room for the fields of later releases.
            let part: Part = attribute(path, &format!("{word}{offset}"), &mut [0; 8 * PART_BYTES])?;
            if part.fetched_bytes > 0 {
                self.first_fetched.get_or_init(|| (path.to_owned(), offset));
            }
            let limit_bytes = self.tree.state.limit_bytes;
            let has_filled = locked(&self.totals).add(part, limit_bytes);
            let is_too_large = has_filled && self.has_displaced_itself();
            let mut totals = locked(&self.totals);
            if is_too_large {
                totals.stopped.get_or_insert_with(|| does_not_fit(limit_bytes));
            }
            totals.passed_bytes =
                totals.passed_bytes.saturating_add(part.next.unwrap_or(length).saturating_sub(offset));
            let Some(next) = part.next else {
                totals.files += 1;
                break;
            };
            offset = next;
        }
        Ok(())
    }
}

fn does_not_fit(limit_bytes: u64) -> String {
    format!("the data does not fit into the disk cache, which may hold {}. Raise cache_size", bytes(limit_bytes))
}

/// Says how to make room in a cache.
pub(super) fn remedy(cache: &CacheStatus) -> String {
    match cache.is_disk_full {
        true => {
            "Its disk has no more free bytes or inodes than cache_free requires. Free some, or lower cache_free".into()
        }
        false => format!("It may hold {}. Raise cache_size", bytes(cache.limit_bytes)),
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pass_checks_itself_whenever_it_has_fetched_more_than_the_cache_holds() {
        let mut totals = Totals::default();
        let mut add = |fetched_bytes| totals.add(Part { fetched_bytes, ..Part::default() }, 100);
        assert_eq!([100, 1, 99, 1].map(&mut add), [false, true, false, true]);
    }

    #[test]
    fn the_remedy_names_the_limit_that_was_reached() {
        assert!(remedy(&CacheStatus::default()).ends_with("Raise cache_size"));
        assert!(remedy(&CacheStatus { is_disk_full: true, ..CacheStatus::default() }).ends_with("lower cache_free"));
    }

    #[test]
    fn failures_beyond_the_list_are_still_counted() {
        let mut totals = Totals::default();
        (0..=LISTED_FAILURES).for_each(|_| totals.fail(Path::new("a"), &Errno::ACCESS.into()));
        assert_eq!((totals.failures.len(), totals.failed_files), (LISTED_FAILURES, LISTED_FAILURES as u64 + 1));
    }

    #[test]
    fn the_progress_names_the_share_the_files_and_the_rate() {
        let totals = Totals { files: 3, passed_bytes: 1 << 30, fetched_bytes: 100 << 20, ..Totals::default() };
        let text = describe(&totals, Some((8, 4 << 30)), Duration::from_secs(2));
        assert_eq!(text, "25 % of 4.0 GiB, 3 of 8 files, fetching 50.0 MiB/s");
    }
}
