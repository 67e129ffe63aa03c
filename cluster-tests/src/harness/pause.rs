//! Measures how long a program is kept waiting: a thread does small operations without rest, and
//! the longest one is the pause. An error of any of them is a fault of the cluster.

use std::fmt;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::wait::wait_until;

/// Rest between two operations, so that the meter is no load.
const REST: Duration = Duration::from_millis(5);

/// Measures until it is stopped.
pub struct PauseMeter {
    stop: Arc<AtomicBool>,
    operations: Arc<AtomicU64>,
    thread: JoinHandle<Result<Pauses, String>>,
}

/// What was measured.
#[derive(Clone, Debug, Default)]
pub struct Pauses {
    /// Operations done.
    pub operations: u64,
    /// The longest one.
    pub longest: Duration,
    /// Which it was.
    pub longest_was: &'static str,
}

impl fmt::Display for Pauses {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "longest pause {:?} ({}) of {} operations", self.longest, self.longest_was, self.operations)
    }
}

impl PauseMeter {
    /// Begins, in a folder of its own made at `folder`.
    pub fn start(folder: &Path) -> Self {
        Self::with_files_of(10_000, folder)
    }

    /// Does the same with files of this many bytes. Small files do not reach the chunk servers.
    pub fn with_files_of(bytes: usize, folder: &Path) -> Self {
        fs::create_dir_all(folder).expect("folder of the pause meter");
        let (stop, folder) = (Arc::new(AtomicBool::new(false)), folder.to_owned());
        let operations = Arc::new(AtomicU64::new(0));
        let (stopped, counted) = (stop.clone(), operations.clone());
        let thread = std::thread::spawn(move || measure(&folder, bytes, &stopped, &counted));
        Self { stop, operations, thread }
    }

    /// Waits until `count` more operations have completed, or until one has failed, which [`Self::stop`] reports.
    pub fn wait_for_operations(&self, count: u64) {
        let done = || self.operations.load(Ordering::Relaxed);
        let target = done() + count;
        wait_until(&format!("{count} operations of the pause meter"), Duration::from_secs(120), || {
            done() >= target || self.thread.is_finished()
        });
    }

    /// Ends it.
    ///
    /// # Panics
    /// If an operation failed: a program would have seen an error.
    pub fn stop(self) -> Pauses {
        self.stop.store(true, Ordering::Relaxed);
        match self.thread.join().expect("the meter does not panic") {
            Ok(pauses) => pauses,
            Err(error) => panic!("a program saw an error: {error}"),
        }
    }
}

/// One kind of operation on a file with the given contents.
type Operation = (&'static str, fn(&Path, &[u8]) -> io::Result<()>);

const OPERATIONS: &[Operation] = &[
    ("create and write", |path, contents| fs::write(path, contents)),
    ("stat", |path, _| fs::metadata(path).map(|_| ())),
    ("read", |path, contents| {
        let right = fs::read(path)? == contents;
        if right { Ok(()) } else { Err(io::Error::other("other bytes than written")) }
    }),
    ("append and fsync", |path, _| {
        let mut file = fs::File::options().append(true).open(path)?;
        file.write_all(b"more")?;
        file.sync_all()
    }),
    ("rename", |path, _| fs::rename(path, other(path))),
    ("unlink", |path, _| fs::remove_file(other(path))),
];

fn other(path: &Path) -> PathBuf {
    path.with_extension("renamed")
}

fn measure(folder: &Path, bytes: usize, stop: &AtomicBool, operations: &AtomicU64) -> Result<Pauses, String> {
    let mut pauses = Pauses::default();
    for round in 0_u64.. {
        let path = folder.join(format!("pause{}", round % 50));
        let contents = format!("{round:010}").repeat(bytes / 10);
        for (what, operation) in OPERATIONS {
            if stop.load(Ordering::Relaxed) && *what == "create and write" {
                return Ok(pauses);
            }
            let start = Instant::now();
            operation(&path, contents.as_bytes()).map_err(|error| format!("{what} of {}: {error}", path.display()))?;
            let took = start.elapsed();
            pauses.operations = operations.fetch_add(1, Ordering::Relaxed) + 1;
            if took > pauses.longest {
                (pauses.longest, pauses.longest_was) = (took, what);
            }
            std::thread::sleep(REST);
        }
    }
    Ok(pauses)
}
