//! The metrics recorder, which produces the Prometheus text format. `telemetry::init` installs it before the first
//! metric is recorded.

use std::sync::OnceLock;
use std::time::Duration;

use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};

use super::metric_names;

/// The interval at which histogram samples are aggregated into buckets, which bounds their memory use.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// The buckets for durations, from 0.1 ms (a cached response) to 30 s (one attempt at a call).
const SECONDS_BUCKETS: [f64; 17] =
    [1e-4, 2e-4, 5e-4, 1e-3, 2e-3, 5e-3, 1e-2, 2e-2, 5e-2, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 30.0];
/// The buckets for batch sizes, which are powers of two.
const COUNT_BUCKETS: [f64; 11] = [1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0, 1024.0];

static HANDLE: OnceLock<PrometheusHandle> = OnceLock::new();

/// Installs the metrics recorder of the process. Does nothing if a recorder is already installed.
pub(super) fn install(program: &'static str, name: &str) {
    let builder = PrometheusBuilder::new()
        .add_global_label("program", program)
        .add_global_label("name", name)
        .set_buckets_for_metric(Matcher::Suffix("_seconds".to_owned()), &SECONDS_BUCKETS)
        .and_then(|b| b.set_buckets(&COUNT_BUCKETS));
    // Configuring the builder fails only if a list of buckets is empty.
    let Ok(builder) = builder else { return };
    let recorder = builder.build_recorder();
    let handle = recorder.handle();
    if metrics::set_global_recorder(recorder).is_ok() {
        let _ = HANDLE.set(handle.clone());
        metric_names::describe();
        metric_names::begin_at_zero(&[metric_names::PANICS]);
        fold_regularly(handle);
    }
}

/// Starts a thread that periodically aggregates histogram samples. A histogram keeps every sample until the sample is
/// aggregated, so aggregation must happen even if the metrics are never scraped. A dedicated thread is used because
/// most samples are produced when the async runtime is busiest.
fn fold_regularly(handle: PrometheusHandle) {
    let folding = move || {
        loop {
            std::thread::sleep(UPKEEP_INTERVAL);
            handle.run_upkeep();
        }
    };
    if let Err(error) = std::thread::Builder::new().name("metrics".to_owned()).spawn(folding) {
        tracing::error!(%error, "cannot start the thread that maintains the metrics: memory usage will grow with \
             every request");
    }
}

/// Returns whether this module's recorder is the global recorder of the process.
pub(super) fn is_installed() -> bool {
    HANDLE.get().is_some()
}

/// Renders all metrics in the Prometheus text format.
pub(super) fn render() -> String {
    HANDLE.get().map(PrometheusHandle::render).unwrap_or_default()
}
