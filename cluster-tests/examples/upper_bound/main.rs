//! The upper bound that `cluster-tests/bench/upper-bound` compares a mount with, and the workload for that.
//!
//! It is a file system in memory on the mount's FUSE library. Its answers cost nothing, and the kernel may cache them
//! for as long as the caller likes. Where a mount is slower than this, Cairn takes the time; where this is slower than
//! a local disk, the kernel's round trip does. It keeps nothing, and serves one request at a time.

mod adapter;
mod contents;
mod tree;
mod warm;

use std::io::{Read, Write};
use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, Subcommand};

/// A file system in memory on FUSE: the yardstick, not a product.
#[derive(Parser)]
#[command(version)]
struct Arguments {
    #[command(subcommand)]
    command: What,
}

#[derive(Subcommand)]
enum What {
    /// Mount an empty file system in memory and serve it until standard input is closed
    Serve {
        /// An empty directory
        mount_point: PathBuf,
        /// TTL of entries and attributes: how long the kernel may use them without asking. An hour is more than a file
        /// system can give whose files may change elsewhere
        #[arg(long, default_value_t = 3_600_000)]
        ttl_ms: u64,
    },
    /// Run the warm workload in a folder and print `LABEL NAME RATE` for each of its parts
    Warm {
        /// Where: on the file system to measure
        folder: PathBuf,
        /// What each line begins with
        label: String,
    },
}

fn main() -> anyhow::Result<()> {
    match Arguments::parse().command {
        What::Serve { mount_point, ttl_ms } => {
            let ttl = Duration::from_millis(ttl_ms);
            let session = adapter::mount(&mount_point, ttl)?;
            let _ = std::io::stdin().read(&mut [0])?;
            session.umount_and_join()?;
        }
        What::Warm { folder, label } => {
            let mut out = std::io::stdout().lock();
            warm::warm(&folder, |name, rate| writeln!(out, "{label} {name} {rate:.1}"))?;
        }
    }
    Ok(())
}
