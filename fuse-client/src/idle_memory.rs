//! Returns unused memory to the kernel while the client is idle, so that one machine can have many mounts. The
//! allocator releases freed memory only during later allocations. It also uses huge pages, which make a busy client
//! faster but keep 2 MiB resident for each byte in use.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// The interval at which the client measures its use of the CPU.
const INTERVAL: Duration = Duration::from_millis(250);
/// The client is busy if it has used this much CPU time in one interval.
const BUSY: Duration = Duration::from_millis(25);
/// The number of consecutive idle intervals after which memory is released.
const IDLE_INTERVALS: u32 = 20;

unsafe extern "C" {
    /// Makes mimalloc release its free memory. The `mimalloc` crate links this function but does not export it.
    safe fn mi_collect(force: bool);
}

/// What the client does after an interval.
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

fn use_huge_pages(uses: bool) {
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(!uses) {
        tracing::trace!(%error, "cannot change the use of huge pages");
    }
}

/// Turns huge pages off until the client is busy, and returns the task that manages memory from then on. Must be called
/// before the client allocates its buffers.
pub fn manage() -> impl Future<Output = ()> {
    use_huge_pages(false);
    async {
        let (mut idle, mut before) = (0, cpu_time());
        loop {
            tokio::time::sleep(INTERVAL).await;
            let now = cpu_time();
            match step(&mut idle, now.saturating_sub(std::mem::replace(&mut before, now))) {
                Step::UseHugePages => use_huge_pages(true),
                Step::Wait => {}
                Step::Release => {
                    use_huge_pages(false);
                    mi_collect(true);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
