//! The command line of `cairn-chunk`.

use std::net::SocketAddr;
use std::path::PathBuf;

use cairn_runtime::address;
use cairn_runtime::config::NodeConfig;
use cairn_runtime::help_text::examples;
use cairn_runtime::unit::{ANY_U64, Unit};
use clap::Parser;

/// Run a Cairn chunk server, which stores file data as blocks on the disks of one machine.
#[derive(Parser)]
#[command(name = "cairn-chunk", version = cairn_runtime::program_version::text())]
#[command(after_help = examples(&[
    (
        "Start a server; an empty data directory is initialized if the cluster agrees",
        "cairn-chunk --config /etc/cairn/chunk1.toml",
    ),
    (
        "Store blocks on two disks, and disable scrubbing",
        "cairn-chunk --config chunk1.toml --disk /mnt/a/cairn --disk /mnt/b/cairn --scrub-bytes-per-second 0",
    ),
]))]
pub struct Arguments {
    /// The configuration file, in TOML format. The other options override its settings.
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// The data directory [default: `data` in the configuration]
    #[arg(long, value_name = "DIR", help_heading = "Storage")]
    pub data: Option<PathBuf>,
    /// The address to listen on. Clients and other servers must be able to reach this address [default: `listen` in the
    /// configuration]
    #[arg(long, value_parser = address::one, value_name = "HOST:PORT", help_heading = "Network")]
    pub listen: Option<SocketAddr>,
    /// The address on which to serve Prometheus metrics [default: `metrics` in the configuration, or none]
    #[arg(long, value_parser = address::one, value_name = "HOST:PORT", help_heading = "Network")]
    pub metrics: Option<SocketAddr>,
    /// The address of a metadata server. Repeat the option for each server [default: `metadata` in the configuration]
    #[arg(long, value_parser = address::one, value_name = "HOST:PORT", help_heading = "Network")]
    pub metadata: Vec<SocketAddr>,
    /// The failure domain, a name shared by servers that can fail together, such as those in one rack [default:
    /// `failure_domain` in the configuration, or the server's name]
    #[arg(long, value_name = "NAME", help_heading = "Storage")]
    pub failure_domain: Option<String>,
    /// A directory in which to store blocks. Repeat the option for each disk [default: `disks` in the configuration, or
    /// `disk1` in the data directory]
    #[arg(long, value_name = "DIR", help_heading = "Storage")]
    pub disk: Vec<PathBuf>,
    /// The maximum number of bytes to store on each disk, or 0 to allow the full size of the disk's file system
    /// [default: `capacity_bytes` in the configuration, or 0]
    #[arg(long, value_name = "BYTES", help_heading = "Storage")]
    #[arg(value_parser = Unit::Bytes.parser::<u64>(ANY_U64))]
    pub capacity_bytes: Option<u64>,
    /// The share of each disk's file system to leave free, from 0 to 90 percent. The disk counts as full when no more
    /// than this share is free, even if other programs have used the space
    #[arg(long, value_name = "PERCENT", default_value_t = 0, help_heading = "Storage")]
    #[arg(value_parser = clap::value_parser!(u8).range(..=90))]
    pub keep_free_percent: u8,
    /// The rate of scrubbing, in bytes per second for each disk. Scrubbing reads stored blocks in the background to
    /// detect corruption. A rate of 0 disables it [default: 8388608]
    #[arg(long, value_name = "BYTES", help_heading = "Storage")]
    #[arg(value_parser = Unit::Bytes.parser::<u64>(ANY_U64))]
    pub scrub_bytes_per_second: Option<u64>,
}

impl Arguments {
    /// Overrides the configuration with the options that were given on the command line.
    pub fn over(self, config: &mut NodeConfig) {
        config.data = self.data.or(config.data.take());
        config.listen = self.listen.or(config.listen);
        config.metrics = self.metrics.or(config.metrics);
        config.failure_domain = self.failure_domain.or(config.failure_domain.take());
        config.capacity_bytes = self.capacity_bytes.unwrap_or(config.capacity_bytes);
        if !self.metadata.is_empty() {
            config.metadata = self.metadata;
        }
        if !self.disk.is_empty() {
            config.disks = self.disk;
        }
    }
}
