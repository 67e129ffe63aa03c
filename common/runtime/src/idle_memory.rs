//! Keeps freed memory while a program is busy, and returns it to the kernel once the program is idle. Memory that is
//! returned too early must be faulted in and zeroed again. The allocator releases memory only during later allocations,
//! so an idle program would keep it for good.

use std::ffi::c_long;
use std::time::Duration;

use mimalloc::sys::{mi_option_allow_thp, mi_option_arena_purge_mult, mi_option_purge_delay, mi_option_set_default};
use rustix::time::{ClockId, clock_gettime};

/// The interval at which the program measures its use of the CPU.
const INTERVAL: Duration = Duration::from_millis(250);
/// The program is busy if it has used this much CPU time in one interval.
const BUSY: Duration = Duration::from_millis(25);
/// The number of consecutive idle intervals after which memory is released.
const IDLE_INTERVALS: u32 = 20;
/// The interval at which the allocator returns the freed memory of a busy program. Its default is 4 s.
const PURGE_DELAY: Duration = Duration::from_secs(10);

/// When a program uses huge pages. They make it faster, but keep 2 MiB resident for each byte in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HugePages {
    /// For servers, whose permanent buffers need them from the start.
    Always,
    /// For mounts, of which one machine can have many.
    WhileBusy,
}

impl HugePages {
    fn adapt(self, is_busy: bool) {
        if self == Self::WhileBusy
            && let Err(error) = rustix::thread::disable_transparent_huge_pages(!is_busy)
        {
            tracing::trace!(%error, "cannot change the use of huge pages");
        }
    }
}

/// What the program does after an interval.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    UseHugePages,
    Wait,
    Release,
}

/// Decides the next step. `idle` counts the idle intervals since the last release.
fn step(idle: &mut u32, cpu_time: Duration) -> Step {
    if cpu_time >= BUSY {
        *idle = 0;
        return Step::UseHugePages;
    }
    *idle = (*idle + 1) % IDLE_INTERVALS;
    if *idle == 0 { Step::Release } else { Step::Wait }
}

fn cpu_time() -> Duration {
    clock_gettime(ClockId::ProcessCPUTime).try_into().unwrap_or_default()
}

/// Configures the allocator, and returns the task that manages memory from then on. Must be called before the program
/// starts threads or allocates its buffers.
pub fn manage(huge_pages: HugePages) -> impl Future<Output = ()> {
    // SAFETY: the options exist, and the call only stores a number. A value in the environment takes precedence.
    unsafe {
        mi_option_set_default(mi_option_purge_delay, PURGE_DELAY.as_millis() as c_long);
        mi_option_set_default(mi_option_arena_purge_mult, 1);
        // By default, the allocator returns only whole huge pages.
        mi_option_set_default(mi_option_allow_thp, 1);
    }
    huge_pages.adapt(false);
    async move {
        let (mut idle, mut before) = (0, cpu_time());
        loop {
            tokio::time::sleep(INTERVAL).await;
            let now = cpu_time();
            match step(&mut idle, now.saturating_sub(std::mem::replace(&mut before, now))) {
                Step::UseHugePages => huge_pages.adapt(true),
                Step::Wait => {}
                Step::Release => {
                    huge_pages.adapt(false);
                    mimalloc::collect(true);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::alloc::{GlobalAlloc, Layout};
    use std::time::Instant;

    use mimalloc::MiMalloc;

    use super::*;

    /// Nothing else in this process uses mimalloc. The freed block shares its huge page with blocks that are in use.
    #[tokio::test(start_paused = true)]
    async fn freed_pages_stay_resident_until_the_program_is_idle() {
        let (managing, begun) = (manage(HugePages::Always), Instant::now());
        let layout = Layout::from_size_align(1 << 20, 64 << 10).unwrap();
        // SAFETY: the block is written within its size, and freed once.
        let block = unsafe {
            let [_, block, _] = [(); 3].map(|()| MiMalloc.alloc(layout));
            block.write_bytes(1, layout.size());
            MiMalloc.dealloc(block, layout);
            block
        };
        let resident_pages = || {
            let mut pages = [0_u8; 256];
            // SAFETY: the array has a byte for each page, and the call does not access the block.
            assert_eq!(unsafe { libc::mincore(block.cast(), layout.size(), pages.as_mut_ptr()) }, 0);
            pages.iter().filter(|page| **page & 1 == 1).count()
        };
        let before = resident_pages();
        mimalloc::collect(false);
        std::thread::sleep(Duration::from_millis(1100));
        mimalloc::collect(false);
        assert!((before > 0 && resident_pages() == before) || begun.elapsed() >= PURGE_DELAY);
        let _ = tokio::time::timeout(INTERVAL * IDLE_INTERVALS * 100, managing).await;
        assert_eq!(resident_pages(), 0);
    }

    #[test]
    fn memory_is_released_only_after_enough_idle_intervals() {
        let (mut idle, little) = (0, BUSY - Duration::from_micros(1));
        assert!((1..IDLE_INTERVALS).all(|_| step(&mut idle, little) == Step::Wait));
        assert_eq!(step(&mut idle, BUSY), Step::UseHugePages);
        for _ in 0..2 {
            assert!((1..IDLE_INTERVALS).all(|_| step(&mut idle, little) == Step::Wait));
            assert_eq!(step(&mut idle, little), Step::Release);
        }
    }
}
