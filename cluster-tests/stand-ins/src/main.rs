//! `cairn-scale` measures the metadata leader of a local cluster under the load of stand-ins. `bench/scale` runs it.

#![allow(clippy::print_stdout, reason = "a program that prints a report")]

mod experiments;
mod probe;
mod small_files;

use std::num::NonZeroU64;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use cairn_stand_ins::{Fleet, LocalCluster};
use clap::{Parser, ValueEnum};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use experiments::Experiments;

/// The stand-ins share the processors with the servers, so they should take as little time as possible.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Each stand-in has a socket, and a second one for some time after a failover.
const DESCRIPTORS: u64 = 65_536;

/// Grows a local cluster by factors of ten, and reports the load on its metadata leader. The cluster is useless
/// afterwards, because its partitions belong to servers that never existed.
#[derive(Parser)]
struct Arguments {
    /// The directory of a running cluster that `cairnctl dev up` has created
    #[arg(long)]
    data: PathBuf,
    /// A mount point of that cluster
    #[arg(long)]
    mount: PathBuf,
    /// The `cairnctl` program
    #[arg(long)]
    cairnctl: PathBuf,
    /// The number of clients in the last step. Each step has a tenth as many chunk servers, and a fiftieth of the
    /// clients make five changes a second each
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u16).range(100..=20_000))]
    clients: u16,
    /// The number of clients in the first step
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(100..=20_000))]
    first: u16,
    /// The duration of each measurement
    #[arg(long, default_value_t = 25)]
    seconds: u64,
    /// The experiments that follow the last step [default: all]
    #[arg(long, num_args = 0.., value_enum)]
    then: Option<Vec<Experiment>>,
    /// The number of files that the experiment `creates` creates
    #[arg(long, default_value_t = 1_000_000)]
    creates: u64,
    /// Measures only `mkdir` beside this many clients that send full batches, without growing the cluster
    #[arg(long, value_name = "CLIENTS", conflicts_with_all = ["clients", "first", "then"])]
    busy: Option<usize>,
    /// Measures only the time to apply this many files of 4 KiB with random names, without growing the cluster
    #[arg(long, value_name = "FILES", conflicts_with_all = ["clients", "first", "then", "busy"])]
    small_files: Option<NonZeroU64>,
    /// The time after which the program gives up
    #[arg(long, default_value_t = 30)]
    limit_minutes: u64,
}

#[derive(Clone, Copy, ValueEnum)]
enum Experiment {
    LostDisk,
    Collection,
    Creates,
    Failover,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let limit = |most| Rlimit { current: most, maximum: most };
    setrlimit(Resource::Nofile, limit(Some(DESCRIPTORS)))
        .or_else(|_| setrlimit(Resource::Nofile, limit(getrlimit(Resource::Nofile).maximum)))?;
    let within = Duration::from_secs(60 * arguments.limit_minutes);
    tokio::time::timeout(within, run(arguments)).await.context("the time limit has passed")?
}

async fn run(arguments: Arguments) -> Result<()> {
    let fleet = Fleet::new(LocalCluster::open(&arguments.data, &arguments.cairnctl)?)?;
    if let Some(files) = arguments.small_files {
        return small_files::measure(&fleet, &arguments.mount, files.get()).await;
    }
    let mut experiments = Experiments::new(fleet, arguments.mount, Duration::from_secs(arguments.seconds));
    if let Some(clients) = arguments.busy {
        return experiments.send_full_batches(clients).await;
    }
    let last = usize::from(arguments.clients);
    for clients in std::iter::successors(Some(last.min(arguments.first.into())), |size| {
        (*size < last).then(|| last.min(size * 10))
    }) {
        experiments.grow_to(clients).await?;
    }
    for experiment in arguments.then.as_deref().unwrap_or(Experiment::value_variants()) {
        match experiment {
            Experiment::LostDisk => experiments.lose_a_disk().await?,
            Experiment::Collection => experiments.collect_garbage().await?,
            Experiment::Creates => experiments.create_many(arguments.creates).await?,
            Experiment::Failover => experiments.fail_over().await?,
        }
    }
    Ok(())
}
