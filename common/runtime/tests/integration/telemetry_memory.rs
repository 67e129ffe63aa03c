//! A program without a metrics endpoint counts, too, and must not keep every measurement: this test counts the bytes
//! that its process has allocated.

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use cairn_runtime::telemetry::{self, metric_names};

struct Counting;

static ALLOCATED: AtomicUsize = AtomicUsize::new(0);

// SAFETY: every call is the system allocator's; counting changes no memory.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATED.fetch_add(layout.size(), Ordering::Relaxed);
        // SAFETY: the caller's promises are passed on.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        ALLOCATED.fetch_sub(layout.size(), Ordering::Relaxed);
        // SAFETY: the caller's promises are passed on.
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

#[test]
fn measurements_do_not_pile_up_without_an_endpoint() {
    const MEASUREMENTS: usize = 2_000_000;
    telemetry::init("cairn-test", "memory");
    let seconds = metrics::histogram!(metric_names::REQUEST_SECONDS, "service" => "metadata");
    seconds.record(0.001);
    let before = ALLOCATED.load(Ordering::Relaxed);
    (0..MEASUREMENTS).for_each(|_| seconds.record(0.001));
    let start = Instant::now();
    loop {
        let kept = ALLOCATED.load(Ordering::Relaxed).saturating_sub(before);
        if kept < MEASUREMENTS {
            return;
        }
        assert!(start.elapsed() < Duration::from_secs(60), "{kept} bytes are kept of {MEASUREMENTS} measurements");
        std::thread::sleep(Duration::from_millis(100));
        // What is not used any more is freed by those who go on measuring.
        (0..100).for_each(|_| seconds.record(0.001));
    }
}
