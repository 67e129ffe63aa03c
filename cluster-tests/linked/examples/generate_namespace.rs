//! Adds many small files to a stopped cluster, for benchmarks. See `cluster-tests/bench/large-namespace`.

#[path = "../tests/generator.rs"]
pub mod generator;

use std::path::PathBuf;

use clap::Parser;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Create the files generated/A/B/file-N in a stopped cluster. Use only a cluster that you can discard.
#[derive(Parser)]
struct Arguments {
    /// The number of files.
    #[arg(long)]
    files: u64,
    /// The size of each file, at most 4096 bytes.
    #[arg(long, default_value_t = 0)]
    bytes: usize,
    /// The data directories of all metadata servers.
    #[arg(required = true, value_name = "DIR")]
    servers: Vec<PathBuf>,
}

fn main() -> anyhow::Result<()> {
    let Arguments { files, bytes, servers } = Arguments::parse();
    generator::generate(&servers, files, bytes)
}
