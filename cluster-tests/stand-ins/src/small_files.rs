//! Measures how long the leader takes to apply small files while its state grows.

use std::path::Path;
use std::time::Instant;

use anyhow::{Result, ensure};
use cairn_stand_ins::Fleet;
use futures::future::try_join_all;

/// Each writer has one batch in flight, and fills one directory.
const WRITERS: usize = 8;
const ROWS: u64 = 10;

/// Creates at least this many files, and prints a row of figures for each tenth of them.
pub(crate) async fn measure(fleet: &Fleet, mount: &Path, files: u64) -> Result<()> {
    let (cluster, mut writers) = (&fleet.cluster, fleet.add_writers(0..WRITERS, mount).await?);
    let leader = cluster.leader().await?;
    let applying = || cluster.metric(&leader, "cairn_namespace_apply_seconds_sum");
    let share = files.div_ceil(ROWS * WRITERS as u64);
    let files_per_row = share * WRITERS as u64;
    println!("| files | state, MiB | leader's memory, MiB | files a second | µs to apply each | apply is busy |");
    println!("|---|---|---|---|---|---|");
    for row in 1..=ROWS {
        let (before, begun) = (applying().await?, Instant::now());
        try_join_all(writers.iter_mut().map(|writer| writer.create_small_files(share))).await?;
        let (seconds, applied) = (begun.elapsed().as_secs_f64(), applying().await? - before);
        ensure!(cluster.leader().await? == leader, "the leader has changed, so the figures are invalid");
        println!(
            "| {} | {} | {} | {:.0} | {:.0} | {:.0}% |",
            row * files_per_row,
            cluster.state_bytes(&leader)? >> 20,
            cluster.usage(&leader)?.1 >> 20,
            files_per_row as f64 / seconds,
            applied * 1e6 / files_per_row as f64,
            applied * 100.0 / seconds,
        );
    }
    Ok(())
}
