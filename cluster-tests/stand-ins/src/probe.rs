//! Times `mkdir` on the real mount.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

/// The pause between two calls.
const INTERVAL: Duration = Duration::from_millis(20);

/// Creates directories for some time on a thread of its own, and returns the duration of each call. The mount must have
/// the option `--delay-names=false`, so that each call waits for the metadata servers.
pub(crate) async fn time_mkdir(mount: &Path, duration: Duration) -> Result<Vec<Duration>> {
    let (parent, end) = (mount.join(format!("probe-{}", rand::random::<u32>())), Instant::now() + duration);
    let probe = move || {
        let mut times = Vec::new();
        while Instant::now() < end {
            let (path, begun) = (parent.join(times.len().to_string()), Instant::now());
            std::fs::create_dir(if times.is_empty() { &parent } else { &path }).context("mkdir has failed")?;
            times.push(begun.elapsed());
            std::thread::sleep(INTERVAL);
        }
        Ok(times)
    };
    tokio::task::spawn_blocking(probe).await?
}

/// Returns the time in milliseconds that this percentage of the times do not exceed.
pub(crate) fn percentile_ms(times: &mut [Duration], percent: usize) -> f64 {
    times.sort_unstable();
    let index = (times.len() * percent).div_ceil(100).saturating_sub(1);
    times.get(index).map_or(0.0, |time| time.as_secs_f64() * 1e3)
}
