//! The steps of the benchmark. Each prints its figures.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use cairn_proto::limits::{DEFAULT_REPLICAS, MAX_OPERATIONS_PER_BATCH};
use cairn_proto::spread::Spread;
use cairn_stand_ins::{Fleet, Writer};
use futures::future::try_join_all;
use tokio::time::{Instant, MissedTickBehavior, sleep};

use crate::probe::{percentile_ms, time_mkdir};

const CLIENTS_PER_SERVER: usize = 10;
const CLIENTS_PER_WRITER: usize = 50;
/// The interval between two changes of a writer.
const CHANGE_INTERVAL: Duration = Duration::from_millis(200);
/// A measurement is invalid if more than a hundredth of the stand-ins' timers are later than this.
const MAX_LATENESS_MS: f64 = 100.0;
/// The number of writers that create files as fast as they can.
const FAST_WRITERS: usize = 2;
/// The files that are removed for garbage collection, and the blocks of each.
const GARBAGE: (u64, u64) = (400, 1000);
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) struct Experiments {
    fleet: Fleet,
    mount: PathBuf,
    duration: Duration,
    clients: usize,
    writers: Vec<Writer>,
}

impl Experiments {
    pub(crate) fn new(fleet: Fleet, mount: PathBuf, duration: Duration) -> Self {
        Self { fleet, mount, duration, clients: 0, writers: Vec::new() }
    }

    /// Adds stand-ins, and measures the leader first with idle clients only and then with writers.
    pub(crate) async fn grow_to(&mut self, clients: usize) -> Result<()> {
        let (fleet, before, begun) = (&self.fleet, std::mem::replace(&mut self.clients, clients), Instant::now());
        println!("\n{clients} clients and {} chunk servers", clients / CLIENTS_PER_SERVER);
        fleet.add_servers(before / CLIENTS_PER_SERVER..clients / CLIENTS_PER_SERVER).await?;
        println!("  the servers have registered after {:.0?}", begun.elapsed());
        fleet.settle().await?;
        let sent = fleet.counts.take().total().1 >> 20;
        println!("  the partitions have moved after {:.0?}, with {sent} MiB sent", begun.elapsed());
        fleet.add_idle_clients(before..clients).await?;
        println!("  the clients have started after {:.0?}", begun.elapsed());
        fleet.settle().await?;
        measure(fleet, "idle", time_mkdir(&self.mount, self.duration)).await?;
        self.writers.extend(fleet.add_writers(self.writers.len()..clients / CLIENTS_PER_WRITER, &self.mount).await?);
        try_join_all(self.writers.iter_mut().map(|writer| writer.create(1))).await?;
        fleet.settle().await?;
        let label = format!("{} writers", self.writers.len());
        with_changes(&mut self.writers, measure(fleet, &label, time_mkdir(&self.mount, self.duration))).await
    }

    pub(crate) async fn lose_a_disk(&mut self) -> Result<()> {
        let (fleet, begun) = (&self.fleet, Instant::now());
        let (table, leader) = (fleet.counts.table(), fleet.cluster.leader().await?);
        fleet.counts.take();
        fleet.fail_a_disk()?;
        while fleet.counts.table() == table {
            sleep(CHECK_INTERVAL).await;
        }
        let started = begun.elapsed();
        // The gauge is updated every 2 s, and a move takes at least 8 s.
        sleep(Duration::from_secs(4)).await;
        let moves = fleet.cluster.metric(&leader, "cairn_moving_partitions").await?;
        fleet.settle().await?;
        let processes = self.clients / CLIENTS_PER_SERVER + self.writers.len();
        let bytes = fleet.counts.take().of("table").1 / processes as u64;
        println!("\nlost disk: {moves} moves start after {started:.1?}, and cost each process {bytes} bytes in all");
        Ok(())
    }

    pub(crate) async fn collect_garbage(&mut self) -> Result<()> {
        let (fleet, table) = (&self.fleet, self.writers[0].table().await?);
        let create = async |writer: &mut Writer| {
            let mut files = Vec::new();
            for _ in 0..GARBAGE.0 / FAST_WRITERS as u64 {
                files.push(writer.create_with_blocks(&table, GARBAGE.1).await?);
            }
            anyhow::Ok(files)
        };
        let files = try_join_all(self.writers.iter_mut().take(FAST_WRITERS).map(create)).await?;
        fleet.counts.take();
        let begun = Instant::now();
        let remove = async |(writer, files): (&mut Writer, Vec<_>)| {
            for file in files {
                writer.remove(file).await?;
            }
            anyhow::Ok(())
        };
        try_join_all(self.writers.iter_mut().zip(files).map(remove)).await?;
        let (removed, blocks) = (begun.elapsed(), GARBAGE.0 * GARBAGE.1);
        let deleted = || fleet.counts.peek().deleted_replicas / u64::from(DEFAULT_REPLICAS);
        // The cluster's real chunk servers own a few partitions, whose deletions the stand-ins do not see.
        while deleted() < blocks / 100 * 99 && begun.elapsed() < removed + self.duration {
            sleep(CHECK_INTERVAL).await;
        }
        let rate = deleted() as f64 / begun.elapsed().as_secs_f64();
        println!(
            "\ngarbage collection: {rate:.0} blocks a second; removing the {blocks} blocks' files took {removed:.1?}"
        );
        Ok(())
    }

    /// Creates files beside scheduled snapshots, a full quota and repeated status reports.
    pub(crate) async fn create_many(&mut self, files: u64) -> Result<()> {
        let (fleet, cluster) = (&self.fleet, &self.fleet.cluster);
        tokio::fs::create_dir_all(self.mount.join("full/entry")).await?;
        cluster.administer(&["quota", "set", "/full", "--inodes", "1"]).await?;
        cluster.administer(&["snapshot", "schedule", "/writers", "--every", "10s", "--keep-last", "3"]).await?;
        let leader = cluster.leader().await?;
        let applying = || cluster.metric(&leader, "cairn_namespace_apply_seconds_sum");
        let (applied_before, begun, batch) = (applying().await?, Instant::now(), MAX_OPERATIONS_PER_BATCH as u64);
        let batches = files.div_ceil(batch * FAST_WRITERS as u64);
        let create = async |writer: &mut Writer| {
            for _ in 0..batches {
                writer.create(batch).await?;
            }
            anyhow::Ok(())
        };
        let report = async {
            loop {
                cluster.administer(&["status"]).await?;
                sleep(Duration::from_secs(5)).await;
            }
        };
        let creates = try_join_all(self.writers.iter_mut().take(FAST_WRITERS).map(create));
        let work = async {
            tokio::select! {
                result = creates => result.map(|_| Vec::new()),
                result = report => result,
            }
        };
        println!();
        measure(fleet, "creates", work).await?;
        let files = (batches * batch * FAST_WRITERS as u64) as f64;
        let (rate, apply_us) =
            (files / begun.elapsed().as_secs_f64(), (applying().await? - applied_before) * 1e6 / files);
        println!("    {files} creates, {rate:.0} a second, {apply_us:.0} µs to apply each");
        cluster.administer(&["snapshot", "schedule", "/writers", "--off"]).await
    }

    /// Times `mkdir` beside clients that each send one full batch after another.
    pub(crate) async fn send_full_batches(&self, clients: usize) -> Result<()> {
        let mut writers = self.fleet.add_writers(0..clients, &self.mount).await?;
        try_join_all(writers.iter_mut().map(|writer| writer.create(1))).await?;
        let (begun, mut files, mut slowest) = (Instant::now(), 0, Duration::ZERO);
        let create = async |writer: &mut Writer| {
            let mut files = 0;
            while begun.elapsed() < self.duration {
                files += writer.create(MAX_OPERATIONS_PER_BATCH as u64).await?.len();
            }
            anyhow::Ok(files)
        };
        let creates = try_join_all(writers.iter_mut().map(create));
        let work = async {
            let (times, created) = tokio::try_join!(time_mkdir(&self.mount, self.duration), creates)?;
            (files, slowest) = (created.iter().sum::<usize>(), self.fleet.counts.peek().slowest_change);
            anyhow::Ok(times)
        };
        measure(&self.fleet, &format!("{clients} busy clients"), work).await?;
        println!(
            "    {:.0} creates a second, slowest batch {slowest:.1?}",
            files as f64 / begun.elapsed().as_secs_f64()
        );
        Ok(())
    }

    pub(crate) async fn fail_over(&mut self) -> Result<()> {
        let cluster = &self.fleet.cluster;
        let kill = async {
            sleep(Duration::from_secs(2)).await;
            cluster.kill(&cluster.leader().await?)
        };
        // The writers continue until all idle clients should have found the new leader.
        let duration = self.duration.max(Spread::of_sessions(self.clients).idle_silence() + Duration::from_secs(5));
        let work = async { tokio::try_join!(time_mkdir(&self.mount, duration), kill) };
        self.fleet.counts.take();
        let (mut times, ()) = with_changes(&mut self.writers, work).await?;
        let (slowest, slow) = (percentile_ms(&mut times, 100), times.iter().filter(|time| time.as_secs() > 0).count());
        println!("\nfailover: the slowest mkdir takes {slowest:.0} ms, and {slow} of {} take a second", times.len());
        let tally = self.fleet.counts.take();
        println!(
            "    the slowest change of a writer takes {:.1?}; {} failed attempts",
            tally.slowest_change, tally.failures
        );
        let away = self.fleet.without_leader().await?;
        println!("    {away} stand-ins have not reached the new leader after {duration:.0?}");
        measure(&self.fleet, "afterwards", time_mkdir(&self.mount, self.duration)).await
    }
}

/// Runs `work` while each writer creates five files a second.
async fn with_changes<T>(writers: &mut [Writer], work: impl Future<Output = Result<T>>) -> Result<T> {
    let (stop, stopped) = tokio::sync::watch::channel(false);
    let change = async |writer: &mut Writer| {
        let first = Instant::now() + CHANGE_INTERVAL.mul_f64(rand::random());
        let mut ticks = tokio::time::interval_at(first, CHANGE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        while !*stopped.borrow() {
            ticks.tick().await;
            writer.create(1).await?;
        }
        anyhow::Ok(())
    };
    let work = async { work.await.inspect(|_| stop.send_modify(|is_stopped| *is_stopped = true)) };
    Ok(tokio::try_join!(work, try_join_all(writers.iter_mut().map(change)))?.0)
}

/// Prints the leader's load during `work`, which returns the times of its calls of `mkdir`.
async fn measure(fleet: &Fleet, label: &str, work: impl Future<Output = Result<Vec<Duration>>>) -> Result<()> {
    let leader = fleet.cluster.leader().await?;
    let ((cpu_before, _), begun, _) = (fleet.cluster.usage(&leader)?, Instant::now(), fleet.counts.take());
    let mut mkdir = work.await?;
    let ((cpu, memory), mut tally) = (fleet.cluster.usage(&leader)?, fleet.counts.take());
    let (seconds, (requests, bytes)) = (begun.elapsed().as_secs_f64(), tally.total());
    println!(
        "  {label}: {:.2} cores, {} MiB of memory, {:.0} requests and {:.0} KiB sent a second, {:.0} changes a second",
        (cpu - cpu_before).as_secs_f64() / seconds,
        memory >> 20,
        requests as f64 / seconds,
        bytes as f64 / seconds / 1024.0,
        tally.of("change").0 as f64 / seconds,
    );
    if !mkdir.is_empty() {
        let [median, high, slowest] = [50, 99, 100].map(|percent| percentile_ms(&mut mkdir, percent));
        println!("    mkdir: median {median:.1} ms, 99th percentile {high:.1} ms, slowest {slowest:.1} ms");
    }
    println!("    slowest keep-alive {:.0?}, {} failed attempts", tally.slowest_keep_alive, tally.failures);
    let lateness = percentile_ms(&mut tally.lateness, 99);
    if lateness > MAX_LATENESS_MS {
        println!("    INVALID: the stand-ins' timers were {lateness:.0} ms late");
    }
    if fleet.cluster.leader().await? != leader {
        println!("    INVALID: the leader has changed");
    }
    Ok(())
}
