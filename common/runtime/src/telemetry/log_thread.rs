//! Writes the log on a thread of its own, for a server that must keep running while the disk with its log hangs.
//!
//! A caller normally waits for its line, so that a crash loses nothing. Once a line is overdue, the callers stop
//! waiting, and their lines are queued until the output works again. Lines that do not fit are dropped and counted.

use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// How long a caller waits for its line.
const LINE_TIMEOUT: Duration = Duration::from_millis(250);
/// The maximum number of lines that wait.
const QUEUE_LINES: usize = 4096;

static RUNNING: OnceLock<LogThread> = OnceLock::new();

/// Makes all later log events of this process independent of a blocked standard error.
pub fn start_log_thread() -> io::Result<()> {
    let report = |lines| tracing::warn!(lines, "log lines were dropped, because standard error was blocked");
    let thread = LogThread::start(io::stderr(), LINE_TIMEOUT, report)?;
    RUNNING.get_or_init(|| thread);
    Ok(())
}

pub(super) fn running() -> Option<&'static LogThread> {
    RUNNING.get()
}

/// The handle of the thread.
pub(super) struct LogThread {
    /// Each line comes with a channel that is closed once the line is written.
    queue: SyncSender<(String, SyncSender<()>)>,
    timeout: Duration,
    backlog: Arc<Backlog>,
}

#[derive(Default)]
struct Backlog {
    is_overdue: AtomicBool,
    dropped: AtomicU64,
}

impl LogThread {
    fn start(
        mut output: impl Write + Send + 'static,
        timeout: Duration,
        report_dropped: impl Fn(u64) + Send + 'static,
    ) -> io::Result<Self> {
        let (queue, lines) = sync_channel::<(String, SyncSender<()>)>(QUEUE_LINES);
        let backlog = Arc::new(Backlog::default());
        let shared = backlog.clone();
        std::thread::Builder::new().name("log".into()).spawn(move || {
            while let Ok(first) = lines.recv() {
                for (line, _written) in std::iter::once(first).chain(lines.try_iter()) {
                    // There is no other place to report that the log cannot be written.
                    let _ = output.write_all(line.as_bytes());
                }
                // The report is a line too, for which this thread must not wait.
                let dropped = shared.dropped.swap(0, Ordering::Relaxed);
                if dropped > 0 {
                    shared.is_overdue.store(true, Ordering::Relaxed);
                    report_dropped(dropped);
                }
                shared.is_overdue.store(false, Ordering::Relaxed);
            }
        })?;
        Ok(Self { queue, timeout, backlog })
    }

    pub(super) fn write(&self, line: String) {
        let (done, written) = sync_channel(0);
        if self.queue.try_send((line, done)).is_err() {
            self.backlog.dropped.fetch_add(1, Ordering::Relaxed);
        } else if !self.backlog.is_overdue.load(Ordering::Relaxed)
            && written.recv_timeout(self.timeout) == Err(std::sync::mpsc::RecvTimeoutError::Timeout)
        {
            self.backlog.is_overdue.store(true, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use parking_lot::Mutex;

    use super::*;

    /// An output that blocks while the test holds its lock.
    #[derive(Clone, Default)]
    struct Output(Arc<Mutex<Vec<u8>>>);

    impl Write for Output {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_line_is_written_before_its_caller_continues() {
        let output = Output::default();
        let thread = LogThread::start(output.clone(), Duration::from_secs(60), |_| {}).unwrap();
        for count in 1..100 {
            thread.write("x".into());
            assert_eq!(output.0.lock().len(), count);
        }
    }

    #[test]
    fn a_blocked_output_blocks_nobody_and_every_line_is_written_or_counted() {
        let (output, (report, reported)) = (Output::default(), channel());
        let thread = LogThread::start(output.clone(), LINE_TIMEOUT, move |lines| report.send(lines).unwrap()).unwrap();
        let blocked = output.0.lock();
        (0..2 * QUEUE_LINES).for_each(|_| thread.write("x".into()));
        drop(blocked);
        let dropped = reported.recv().unwrap() as usize;
        assert!(dropped <= QUEUE_LINES);
        assert_eq!(output.0.lock().len() + dropped, 2 * QUEUE_LINES);
    }
}
