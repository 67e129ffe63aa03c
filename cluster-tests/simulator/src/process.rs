//! Supplies a simulated process with deterministic time and random numbers. Like madsim, this program replaces the libc
//! functions for both, so that libraries, hash maps and identifiers also follow the seed. Outside a simulation, the
//! functions call the kernel.
//!
//! The simulation runs on one thread, and no other thread needs time or random numbers.

use std::cell::{Cell, RefCell};

use libc::{c_int, c_uint, c_void, clockid_t, size_t, ssize_t, timespec};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::time::Instant;

/// Wall-clock time at which simulations begin, in seconds since 1970.
const EPOCH_SECONDS: u64 = 1_800_000_000;
/// Monotonic time at which they begin, in seconds.
const BOOT_SECONDS: u64 = 100_000;
const SECOND: u64 = 1_000_000_000;

/// The clocks of the machine that is currently running.
#[derive(Clone, Copy)]
struct Clocks {
    /// Its time, in nanoseconds.
    local: u64,
    /// How far its wall clock is off, in nanoseconds.
    wall_offset: i64,
}

/// The same moment on a machine's clock and on its runtime's clock.
#[derive(Clone, Copy)]
struct Began {
    local: u64,
    instant: Instant,
}

thread_local! {
    static CLOCKS: Cell<Option<Clocks>> = const { Cell::new(None) };
    static BEGAN: Cell<Option<Began>> = const { Cell::new(None) };
    static MACHINE: Cell<usize> = const { Cell::new(0) };
    static RANDOM: RefCell<Option<StdRng>> = const { RefCell::new(None) };
}

/// Seeds this thread's random numbers.
pub(crate) fn seed_random(seed: u64) {
    RANDOM.with(|random| *random.borrow_mut() = Some(StdRng::seed_from_u64(seed)));
}

/// Returns the number of the machine that is currently running, for log output.
pub(crate) fn machine() -> usize {
    MACHINE.with(Cell::get)
}

/// Sets the machine that is currently running.
pub(crate) fn set_machine(machine: usize) {
    MACHINE.with(|now| now.set(machine));
}

/// Sets this thread's clocks to a machine's time, given as nanoseconds since boot and the offset of its wall clock.
pub(crate) fn set_time(local: u64, wall_offset: i64) {
    BEGAN.with(|began| began.set(None));
    CLOCKS.with(|clocks| clocks.set(Some(Clocks { local, wall_offset })));
}

/// Like `set_time`, but the clocks follow the machine's runtime. `local` is the machine's time at `instant`. A task of
/// that runtime must call this.
pub(crate) fn set_running_time(local: u64, wall_offset: i64, instant: Instant) {
    BEGAN.with(|began| began.set(Some(Began { local, instant })));
    CLOCKS.with(|clocks| clocks.set(Some(Clocks { local, wall_offset })));
    follow_runtime();
}

/// Updates the clocks from the runtime's time, which advances only while no task runs. The value is cached because
/// libraries read the time a hundred times more often than it changes.
pub(crate) fn follow_runtime() {
    let (Some(clocks), Some(began)) = (CLOCKS.with(Cell::get), BEGAN.with(Cell::get)) else { return };
    let passed = Instant::now().saturating_duration_since(began.instant);
    let local = began.local + passed.as_nanos() as u64;
    CLOCKS.with(|now| now.set(Some(Clocks { local, ..clocks })));
}

/// Returns the current machine's monotonic time and wall-clock time, in nanoseconds since boot and since 1970.
pub(crate) fn now() -> Option<(u64, u64)> {
    let Clocks { local, wall_offset } = CLOCKS.with(Cell::get)?;
    let wall = (EPOCH_SECONDS * SECOND + local).saturating_add_signed(wall_offset);
    Some((BOOT_SECONDS * SECOND + local, wall))
}

/// Returns the true time in nanoseconds since 1970, apart from the current machine's drift.
pub(crate) fn true_time() -> i128 {
    let (monotonic, _) = now().unwrap_or_default();
    i128::from(monotonic) + i128::from((EPOCH_SECONDS - BOOT_SECONDS) * SECOND)
}

/// Replaces libc's function.
///
/// # Safety
///
/// `buffer` must be valid for writes of `length` bytes, as getrandom(2) demands.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut c_void, length: size_t, flags: c_uint) -> ssize_t {
    let seeded = RANDOM.try_with(|random| {
        let mut random = random.borrow_mut();
        let Some(random) = random.as_mut() else { return false };
        if length > 0 {
            // SAFETY: the caller guarantees that the buffer is valid for `length` bytes.
            let bytes = unsafe { std::slice::from_raw_parts_mut(buffer.cast::<u8>(), length) };
            random.fill_bytes(bytes);
        }
        true
    });
    if seeded == Ok(true) {
        return length as ssize_t;
    }
    // SAFETY: the caller's arguments are passed on unchanged.
    unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) as ssize_t }
}

/// Replaces libc's function.
///
/// # Safety
///
/// `time` must be valid for a write, as clock_gettime(2) demands.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int {
    let is_wall = clock == libc::CLOCK_REALTIME || clock == libc::CLOCK_REALTIME_COARSE;
    let is_cpu = clock == libc::CLOCK_PROCESS_CPUTIME_ID || clock == libc::CLOCK_THREAD_CPUTIME_ID;
    let simulated = if is_cpu { None } else { CLOCKS.try_with(|_| ()).ok().and_then(|()| now()) };
    let Some((monotonic, wall)) = simulated else {
        // SAFETY: the caller's arguments are passed on unchanged.
        return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) as c_int };
    };
    let nanos = if is_wall { wall } else { monotonic };
    // SAFETY: the caller guarantees that `time` is valid for a write.
    unsafe { *time = timespec { tv_sec: (nanos / SECOND) as i64, tv_nsec: (nanos % SECOND) as i64 } };
    0
}
