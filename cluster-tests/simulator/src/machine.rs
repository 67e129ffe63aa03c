//! One simulated machine. It has its own runtime with paused time, which the world advances. A crash drops the runtime
//! with all its tasks. A stopped machine (SIGSTOP) is not advanced, and its clock jumps ahead when it resumes. A
//! machine's clock may run faster or slower than the others.

use std::future::poll_fn;
use std::mem::ManuallyDrop;
use std::pin::pin;
use std::time::Duration;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::time::Instant;

use crate::process;

/// Drift is measured in parts per million.
const MILLION: u64 = 1_000_000;

/// A machine and the process on it.
pub(crate) struct Machine {
    process: Option<Process>,
    /// How much faster its clock runs than true time, in parts per million.
    drift_ppm: i64,
    /// How far its wall clock is off, in nanoseconds.
    pub(crate) wall_offset: i64,
    stopped: bool,
}

struct Process {
    runtime: Runtime,
    /// The machine's time when the process was started, in nanoseconds.
    born: u64,
    /// The runtime's time at that moment.
    began: Instant,
}

impl Machine {
    pub(crate) fn new(drift_ppm: i64, wall_offset: i64) -> Self {
        Self { process: None, drift_ppm, wall_offset, stopped: false }
    }

    /// Converts the world's time to the machine's time, in nanoseconds. This overflows only after several hours.
    fn local(&self, world: u64) -> u64 {
        world * MILLION.saturating_add_signed(self.drift_ppm) / MILLION
    }

    /// Starts a process without tasks.
    pub(crate) fn boot(&mut self, world: u64) -> Handle {
        let born = self.local(world);
        self.stopped = false;
        process::set_time(born, self.wall_offset);
        // This fails only if the system is out of memory.
        let runtime = Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .on_thread_unpark(process::follow_runtime)
            .build()
            .expect("a runtime starts");
        let began = runtime.block_on(async { Instant::now() });
        let handle = runtime.handle().clone();
        self.process = Some(Process { runtime, born, began });
        handle
    }

    /// Ends the process at once.
    pub(crate) fn kill(&mut self, world: u64) {
        process::set_time(self.local(world), self.wall_offset);
        self.process = None;
        self.stopped = false;
    }

    /// Ends the process without running a destructor, which could change memory that it shares with its successor. The
    /// memory of the process stays allocated until the run ends.
    pub(crate) fn abandon(&mut self) {
        let _ = ManuallyDrop::new(self.process.take());
        self.stopped = false;
    }

    pub(crate) fn is_up(&self) -> bool {
        self.process.is_some()
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.stopped
    }

    /// Stops the process: it does not run until [`Self::resume`].
    pub(crate) fn stop(&mut self) {
        self.stopped = true;
    }

    /// Runs the process until its clock shows the world's time `until` (or up to a millisecond more: the
    /// granularity of timers).
    pub(crate) fn step(&mut self, until: u64) {
        let until = self.local(until);
        let Some(Process { runtime, born, began }) = &self.process else { return };
        if self.stopped {
            return;
        }
        let (born, began, wall_offset) = (*born, *began, self.wall_offset);
        runtime.block_on(async {
            process::set_running_time(born, wall_offset, began);
            tokio::time::sleep_until(began + Duration::from_nanos(until.saturating_sub(born))).await;
        });
        process::set_time(until, wall_offset);
    }

    /// Resumes a stopped process. Its clock jumps to the present, and all timers that expired meanwhile fire at once.
    pub(crate) fn resume(&mut self, world: u64) {
        self.stopped = false;
        let now = self.local(world);
        let Some(Process { runtime, born, began }) = &self.process else { return };
        let (born, began, wall_offset) = (*born, *began, self.wall_offset);
        runtime.block_on(async {
            process::set_running_time(born, wall_offset, began);
            let passed = Instant::now() - began;
            let mut jump = pin!(tokio::time::advance(Duration::from_nanos(now - born).saturating_sub(passed)));
            poll_fn(|context| {
                let jumped = jump.as_mut().poll(context);
                process::follow_runtime();
                jumped
            })
            .await;
        });
        process::set_time(now, wall_offset);
    }
}
