//! The command line of `cairn-s3`.

use std::net::SocketAddr;
use std::path::PathBuf;

use cairn_runtime::cache_arguments::CacheArguments;
use cairn_runtime::help_text::examples;
use cairn_runtime::unit::Unit;
use cairn_runtime::{address, cache_options};
use clap::{Parser, value_parser};
use hyper::header::HeaderName;

use crate::limits::UPLOAD_IDLE;
use crate::request::host::domain;
use crate::request::supported::ignorable_header;

/// The longest timeout of a connection that can be set, in seconds.
const MAX_TIMEOUT_S: u64 = 86_400;

/// Serve the files of a Cairn cluster to S3 clients.
#[derive(Debug, Parser)]
#[command(name = "cairn-s3", version = cairn_runtime::program_version::text())]
#[command(after_help = examples(&[
    ("Serve HTTP to this machine only", "cairn-s3 --config /etc/cairn/gateway1.toml"),
    (
        "Serve HTTPS on all addresses",
        "cairn-s3 --config /etc/cairn/gateway1.toml --listen 0.0.0.0:9000 --tls-certificate s3.pem --tls-key s3.key",
    ),
]))]
pub struct Arguments {
    /// Read the configuration from this TOML file. Its certificate must be that of a gateway
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// Save the renewed cluster certificate and the addresses of the metadata servers in this existing directory
    /// [default: the directory of the certificate]
    #[arg(long, value_name = "DIR")]
    pub state_dir: Option<PathBuf>,
    /// Accept S3 requests at this address [default: `listen` in the configuration, or 127.0.0.1:9000]
    #[arg(long, value_parser = address::one, value_name = "HOST:PORT", help_heading = "Network")]
    pub listen: Option<SocketAddr>,
    /// Serve HTTPS with the certificate chain in this PEM file [default: serve HTTP]
    #[arg(long, requires = "tls_key", value_name = "FILE", help_heading = "Network")]
    pub tls_certificate: Option<PathBuf>,
    /// The PEM file with the private key of --tls-certificate [default: none]
    #[arg(long, requires = "tls_certificate", value_name = "FILE", help_heading = "Network")]
    pub tls_key: Option<PathBuf>,
    /// Serve the bucket BUCKET at the host name BUCKET.NAME, and all buckets at NAME. Can be repeated [default: buckets
    /// are named only in the path]
    #[arg(long, value_parser = domain, value_name = "NAME", help_heading = "Network")]
    pub domain: Vec<String>,
    /// Ignore this x-amz-* header instead of refusing requests that have it. Can be repeated [default: none]
    #[arg(long, value_parser = ignorable_header, value_name = "NAME")]
    pub ignore_header: Vec<HeaderName>,
    /// Connect to the metadata servers at these comma-separated addresses [default: `metadata` in the configuration]
    #[arg(long, value_delimiter = ',', value_parser = address::one, value_name = "HOST:PORT", help_heading = "Network")]
    pub metadata: Vec<SocketAddr>,
    /// Serve Prometheus metrics and health checks at this address [default: `metrics` in the configuration, or none]
    #[arg(long, value_parser = address::one, value_name = "HOST:PORT", help_heading = "Network")]
    pub metrics: Option<SocketAddr>,
    /// Bypass the network for chunk servers on this machine: read blocks directly from their files, and write over a
    /// local socket. With `false`, all data goes over the network
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(default_value_t = true, action = clap::ArgAction::Set, help_heading = "Caching")]
    pub local_files: bool,
    /// Refuse further connections while this many are open
    #[arg(long, default_value_t = 1024, value_name = "N", help_heading = "Limits")]
    #[arg(value_parser = value_parser!(u32).range(1..=1_000_000))]
    pub max_connections: u32,
    /// Close a connection if the headers of its next request are not complete after this many seconds
    #[arg(long, default_value_t = 20, value_name = "SECONDS", help_heading = "Limits")]
    #[arg(value_parser = Unit::Seconds.parser::<u64>(1..=MAX_TIMEOUT_S))]
    pub header_timeout: u64,
    /// End a request if its client sends no more of the body, or accepts no more of the response, for this many seconds
    #[arg(long, default_value_t = 30, value_name = "SECONDS", help_heading = "Limits")]
    #[arg(value_parser = Unit::Seconds.parser::<u64>(1..=MAX_TIMEOUT_S))]
    pub idle_timeout: u64,
    /// Remove a multipart upload that has received no part for this many seconds
    #[arg(long, default_value_t = UPLOAD_IDLE.as_secs(), value_name = "SECONDS", help_heading = "Limits")]
    #[arg(value_parser = Unit::Seconds.parser::<u64>(1..=u64::from(u32::MAX)))]
    pub upload_expiry: u64,
    /// Buffer at most this many MiB of uploads that are not yet stored in the cluster. The minimum is 8
    #[arg(long, default_value_t = 64, value_name = "MIB", help_heading = "Limits")]
    #[arg(value_parser = Unit::Mib.parser::<u32>(8..=1 << 20))]
    pub dirty_limit_mib: u32,
    /// Use at most this many MiB for reading ahead and for caching data that has been read
    #[arg(long, default_value_t = 64, value_name = "MIB", help_heading = "Limits")]
    #[arg(value_parser = Unit::Mib.parser::<u32>(1..=1 << 20))]
    pub read_memory_mib: u32,
    /// The options for the disk cache.
    #[command(flatten)]
    pub cache: CacheArguments,
    /// Keep the metadata of at most this many files and directories in memory, together with the data of the smallest
    /// files [default: 50000]
    #[arg(long, value_name = "N", value_parser = cache_options::cached_files, help_heading = "Caching")]
    pub cached_files: Option<usize>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_limit_is_accepted_up_to_its_bounds() {
        let flags = [
            ("--max-connections", 1, 1_000_000),
            ("--header-timeout", 1, MAX_TIMEOUT_S),
            ("--idle-timeout", 1, MAX_TIMEOUT_S),
            ("--upload-expiry", 1, u32::MAX.into()),
            ("--dirty-limit-mib", 8, 1 << 20),
            ("--read-memory-mib", 1, 1 << 20),
        ];
        for (flag, least, most) in flags {
            let is_accepted =
                |value: u64| Arguments::try_parse_from(["cairn-s3", "--config", "c", flag, &value.to_string()]).is_ok();
            assert_eq!([least - 1, least, most, most + 1].map(is_accepted), [false, true, true, false], "{flag}");
        }
    }
}
