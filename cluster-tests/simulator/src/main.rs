//! `cairn-simulate` runs a whole cluster deterministically from a seed, in one process and on one thread, with a
//! simulated network, clocks and disks. `run` runs many seeds, each in its own process. `replay` repeats one seed event
//! by event. See `docs/testing.md`.

mod batch;
mod cache_disks;
mod chunk_host;
mod client_host;
mod clock;
mod commits;
mod contender;
mod contest;
mod counted_requests;
mod faults;
mod handovers;
mod inode_locks;
mod invariants;
mod job;
mod job_board;
mod layout;
mod locker;
mod machine;
mod metadata_host;
mod network;
mod observer;
mod planted;
mod planted_clock;
mod planted_collection;
mod planted_defrag;
mod planted_log;
mod planted_past;
mod planted_service;
mod planted_session_end;
mod process;
mod programs;
mod reader;
mod report;
mod request_gate;
mod restorer;
mod revocations;
mod run;
mod sim_kernel;
mod simulation;
mod slow_commits;
mod snapshot_admin;
mod snapshot_reader;
mod snapshot_record;
mod state_disk;
mod story;
mod successor;
mod tell;
mod thin_links;
mod trace;
mod unsent_names;
mod user_calls;
mod worker;
mod workload;
mod world;

use std::process::ExitCode;

use clap::{Parser, Subcommand, ValueEnum};

use crate::batch::Batch;
use crate::planted::Planted;
use crate::simulation::Options;
use crate::story::kind::Story;

/// mimalloc makes each seed about 10% faster.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Simulates clusters from seeds and checks their invariants.
#[derive(Parser)]
#[command(name = "cairn-simulate")]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Runs many seeds.
    Run(Batch),
    /// Repeats one seed and prints the result, which is the same as in `run`.
    Replay {
        /// The seed.
        seed: u64,
        /// Plants this bug.
        #[arg(long)]
        planted: Option<Planted>,
        /// Uses this story instead of the story that the seed selects.
        #[arg(long)]
        story: Option<Story>,
        /// Prints every event to standard error.
        #[arg(long)]
        tell: bool,
        /// Prints the report as one line of JSON.
        #[arg(long)]
        json: bool,
    },
    /// Prints the name of every story.
    Stories,
}

fn main() -> ExitCode {
    match Arguments::parse().command {
        Command::Run(batch) => batch.run(),
        Command::Replay { seed, planted, story, tell, json } => replay(Options { seed, planted, story, tell }, json),
        Command::Stories => {
            Story::value_variants().iter().for_each(|story| batch::say(&story.name()));
            ExitCode::SUCCESS
        }
    }
}

fn replay(options: Options, json: bool) -> ExitCode {
    tell::listen(std::env::var("CAIRN_LOG").ok().as_deref());
    let report = simulation::run(options);
    let failed = !report.violations.is_empty();
    if json {
        // A report contains only strings, numbers and collections of them.
        batch::say(&serde_json::to_string(&report).expect("a report can be written"));
    } else {
        batch::tell_one(&report);
    }
    if failed { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}
