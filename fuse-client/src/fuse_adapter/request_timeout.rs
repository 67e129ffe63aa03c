//! Limits the waits for locks and for the cluster if the kernel has a timeout for FUSE requests. A single request that
//! exceeds that timeout makes the kernel abort the mount.

use std::time::Duration;

/// The kernel rounds a shorter timeout up to this number of seconds.
const SHORTEST_TIMEOUT: u64 = 15;

/// Returns how long a request may wait, if there is a limit. The kernel reads its settings when it mounts a
/// file system. They are absent on older kernels.
pub(super) fn longest_wait() -> Option<Duration> {
    let settings = ["default_request_timeout", "max_request_timeout"].map(|name| {
        let text = std::fs::read_to_string(format!("/proc/sys/fs/fuse/{name}"));
        text.ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0)
    });
    let timeout = timeout(settings)?;
    // The other half is for the end of the wait, and for a handover, after which the wait begins again.
    let longest_wait = timeout / 2;
    tracing::warn!(
        ?timeout,
        ?longest_wait,
        "the kernel aborts this mount if one request exceeds its timeout, so long waits fail; set the sysctls \
         fs.fuse.default_request_timeout and fs.fuse.max_request_timeout to 0, and mount again"
    );
    Some(longest_wait)
}

/// Returns the timeout that results from the kernel's settings, which are in seconds. 0 means none.
fn timeout(settings: [u64; 2]) -> Option<Duration> {
    let seconds = settings.into_iter().filter(|seconds| *seconds != 0).min()?;
    Some(Duration::from_secs(seconds.max(SHORTEST_TIMEOUT)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shorter_of_the_kernels_request_timeouts_applies() {
        let settings = [[0, 0], [60, 0], [0, 60], [60, 90], [90, 60], [14, 0], [0, 16]];
        let seconds = settings.map(|settings| timeout(settings).map(|timeout| timeout.as_secs()));
        assert_eq!(seconds, [None, Some(60), Some(60), Some(60), Some(60), Some(15), Some(16)]);
    }
}
