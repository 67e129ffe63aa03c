//! Waiting for a condition, always with a bound.

use std::fs::File;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Asks until the answer is `Some`.
///
/// # Panics
/// If there is none within the bound: the message says what was waited for.
pub fn wait_for<T>(what: &str, bound: Duration, mut ask: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(answer) = ask() {
            return answer;
        }
        assert!(start.elapsed() < bound, "waited {bound:?} for {what}");
        // Many conditions start a process each time they are checked, so a long wait polls less often.
        std::thread::sleep((start.elapsed() / 10).clamp(Duration::from_millis(50), Duration::from_millis(400)));
    }
}

/// Waits until a condition holds, like [`wait_for`].
pub fn wait_until(what: &str, bound: Duration, mut holds: impl FnMut() -> bool) {
    wait_for(what, bound, || holds().then_some(()));
}

/// Sets a flag when it is dropped, so that the threads that watch the flag end even if the test fails.
pub struct Raise<'a>(pub &'a AtomicBool);

impl Drop for Raise<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// Makes the kernel forget cached pages, names and inodes of every file system, as far as it may. This
/// affects all other tests too, so prefer [`drop_cached_pages`] or a new mount.
pub fn drop_caches() {
    std::fs::write("/proc/sys/vm/drop_caches", "3").expect("mounted tests run as root");
}

/// Makes the kernel forget the clean cached pages of one file.
pub fn drop_cached_pages(path: &Path) {
    let file = File::open(path).unwrap_or_else(|error| panic!("cannot open {}: {error}", path.display()));
    rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed).expect("fadvise");
}
