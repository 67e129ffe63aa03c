//! The command line of `cairn-chunk`.

use std::net::SocketAddr;
use std::path::PathBuf;

use cairn_common::address;
use cairn_common::config::NodeConfig;
use clap::Parser;

/// Keeps blocks on the disks of one machine.
#[derive(Parser)]
#[command(name = "cairn-chunk", version = cairn_common::program_version::text())]
pub struct Arguments {
    /// The configuration, a TOML file. Flags go over it.
    #[arg(long)]
    pub config: PathBuf,
    /// Data folder.
    #[arg(long)]
    pub data: Option<PathBuf>,
    /// Address to serve; others must reach the server there.
    #[arg(long, value_parser = address::one)]
    pub listen: Option<SocketAddr>,
    /// Address of the Prometheus endpoint.
    #[arg(long, value_parser = address::one)]
    pub metrics: Option<SocketAddr>,
    /// A metadata server; once for each.
    #[arg(long, value_parser = address::one)]
    pub metadata: Vec<SocketAddr>,
    /// What fails together with this server.
    #[arg(long)]
    pub failure_domain: Option<String>,
    /// A disk folder; once for each.
    #[arg(long)]
    pub disk: Vec<PathBuf>,
    /// Bytes that each disk may hold; 0: the size of its file system.
    #[arg(long)]
    pub capacity_bytes: Option<u64>,
    /// Bytes a second that the scrub reads on each disk; 0: no scrub.
    #[arg(long)]
    pub scrub_bytes_per_second: Option<u64>,
}

impl Arguments {
    /// Puts what was given over the configuration.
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
