//! An application that keeps writing numbered records to one open file.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use cairn_cluster_tests::harness::wait_until;

use super::driver::BOUND;

const RECORD_BYTES: usize = 512;

fn record(number: u64) -> Vec<u8> {
    number.to_le_bytes().repeat(RECORD_BYTES / 8)
}

pub(super) struct Writer {
    /// The number of records that have been synced.
    synced: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
    thread: JoinHandle<Vec<io::Error>>,
}

impl Writer {
    /// Starts to write and sync records. After an error, the writer repeats the record.
    pub(super) fn start(file: File) -> Self {
        let (synced, stop) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
        let (count, stopped) = (synced.clone(), stop.clone());
        let thread = thread::spawn(move || {
            let mut errors = Vec::new();
            while !stopped.load(SeqCst) {
                let number = count.load(SeqCst);
                match file.write_all_at(&record(number), number * RECORD_BYTES as u64).and_then(|()| file.sync_all()) {
                    Ok(()) => count.store(number + 1, SeqCst),
                    Err(error) => errors.push(error),
                }
                thread::sleep(Duration::from_millis(20));
            }
            errors
        });
        let writer = Self { synced, stop, thread };
        writer.wait_for_progress();
        writer
    }

    /// Waits until a record that was begun after this call has been synced.
    pub(super) fn wait_for_progress(&self) {
        let wanted = self.synced.load(SeqCst) + 2;
        wait_until("the writer", BOUND, || self.synced.load(SeqCst) >= wanted);
    }

    /// Stops, checks that the file at `path` has every synced record, and returns the errors.
    pub(super) fn finish(self, path: &Path) -> Vec<io::Error> {
        self.wait_for_progress();
        self.stop.store(true, SeqCst);
        let errors = self.thread.join().expect("the writer does not panic");
        let expected = Vec::from_iter((0..self.synced.load(SeqCst)).flat_map(record));
        assert!(fs::read(path).expect("read").starts_with(&expected), "a synced record is lost");
        errors
    }
}
