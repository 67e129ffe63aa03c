//! The command line of `cairn-mount`.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use cairn_client::settings::{MIN_DIRTY_LIMIT_MIB, MountSettings, Relatime};
use cairn_proto::limits;
use cairn_proto::protocol::metadata::AccessRule;
use cairn_runtime::cache_arguments::CacheArguments;
use cairn_runtime::help_text::examples;
use cairn_runtime::rate_options::{self, Rates};
use cairn_runtime::unit::Unit;
use cairn_runtime::{address, cache_options};
use clap::error::ErrorKind;
use clap::{CommandFactory, Parser};

/// Mount a Cairn cluster as an ordinary directory.
#[derive(Debug, Parser)]
#[command(version = cairn_runtime::program_version::text())]
#[command(after_help = examples(&[
    (
        "Mount the whole file system; the client stays in the foreground",
        "cairn-mount --config /etc/cairn/mount1.toml /mnt/cairn",
    ),
    (
        "Mount one directory read-only",
        "cairn-mount --config /etc/cairn/mount1.toml --folder /teams/one --read-only /mnt/one",
    ),
    ("Replace the client of a mount with the installed version", "cairn-mount --reload /mnt/cairn"),
    ("Show why changes fail with \"Input/output error\"", "cairn-mount --list-stops /mnt/cairn"),
    ("Prevent writes to a mount point while nothing is mounted on it", "cairn-mount --protect /mnt/cairn"),
]))]
pub struct Arguments {
    /// Read the configuration from this TOML file. Required unless --protect, --reload, --list-stops or --clear-losses is
    /// given
    #[arg(long, required_unless_present_any = ["protect", "reload", "clear_losses", "list_stops"], value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Protect the mount point instead of mounting, so that applications cannot write to the local directory. This
    /// option creates the mount point, detaches any Cairn mount whose client has died, and makes the directory
    /// immutable if it is empty. To undo the protection, run `chattr -i`
    #[arg(long, conflicts_with = "config")]
    pub protect: bool,
    /// Instead of mounting, list the lost locks and lost changes that make your changes on the mount fail, each with its
    /// path, its processes and its remedy. Root sees those of all users
    #[arg(long, conflicts_with_all = ["config", "protect", "reload", "clear_losses"], help_heading = "Lost changes")]
    pub list_stops: bool,
    /// Instead of mounting, let all users make changes again that a lost lock or a lost change has stopped, also through
    /// open descriptors, whose next fsync still fails once. Nothing that was lost returns, and the descriptors of a lost
    /// lock stay stale, so first stop the programs that rely on it. This needs root
    #[arg(long, conflicts_with_all = ["config", "protect", "reload"], help_heading = "Lost changes")]
    pub clear_losses: bool,
    /// Instead of mounting, make the client of the mount hand it over to a new process with the same command line.
    /// Applications keep their open files and locks. If the new process fails, the old one continues. The exit status
    /// is 3 if the client speaks another protocol, so that you must unmount and mount again
    #[arg(long, conflicts_with_all = ["config", "protect"], help_heading = "Handover")]
    pub reload: bool,
    /// Run the client as a child process. If the client dies, keep the mount alive and start a new client
    #[arg(long, conflicts_with_all = ["protect", "reload", "take_over", "in_background"], help_heading = "Handover")]
    pub supervise: bool,
    /// Instead of mounting, take the mount over from its running client, which then exits
    #[arg(long, conflicts_with_all = ["protect", "reload"], help_heading = "Handover")]
    pub take_over: bool,
    /// Allow handovers through a Unix socket at this path [default: a socket in /run/cairn for clients that mount(8) or
    /// --supervise has started, and none for others]
    #[arg(long, value_name = "PATH", help_heading = "Handover")]
    pub handover_socket: Option<PathBuf>,
    /// Connect to the metadata servers at these comma-separated addresses [default: `metadata` in the configuration]
    #[arg(long, value_delimiter = ',', value_parser = address::one, value_name = "HOST:PORT", help_heading = "Network")]
    pub metadata: Vec<SocketAddr>,
    /// Serve Prometheus metrics at this address [default: `metrics` in the configuration, or none]
    #[arg(long, value_parser = address::one, value_name = "HOST:PORT", help_heading = "Network")]
    pub metrics: Option<SocketAddr>,
    /// Buffer at most this many MiB of data that has been written but not yet stored in the cluster. The minimum is 8
    #[arg(long, default_value_t = 64, value_name = "MIB", help_heading = "Buffering")]
    #[arg(value_parser = Unit::Mib.parser::<u64>(MIN_DIRTY_LIMIT_MIB..=u32::MAX.into()))]
    pub dirty_limit_mib: u64,
    /// Use at most this many MiB for reading ahead and for caching data that has been read
    #[arg(long, default_value_t = 96, value_name = "MIB", help_heading = "Buffering")]
    #[arg(value_parser = Unit::Mib.parser::<u32>(1..=1 << 20))]
    pub read_memory_mib: u32,
    /// Let the kernel read this many KiB ahead, and around each page fault of a memory mapping. Requires root
    #[arg(long, default_value_t = 128, value_name = "KIB", help_heading = "Buffering")]
    #[arg(value_parser = Unit::Kib.parser::<u32>(0..=16_384))]
    pub read_ahead_kb: u32,
    /// Save changes that cannot be stored in the cluster in this local directory [default: `recovery_dir` in the
    /// configuration, or /var/lib/cairn/recovery for root and ~/.local/state/cairn/recovery for other users]
    #[arg(long, value_name = "DIR", help_heading = "Buffering")]
    pub recovery_dir: Option<PathBuf>,
    /// The options for the disk cache.
    #[command(flatten)]
    pub cache: CacheArguments,
    /// Use no disk cache, even if the configuration or other options name one
    #[arg(long, help_heading = "Caching")]
    pub nocache: bool,
    /// Keep the metadata of at most this many files and directories in memory, together with the data of the smallest
    /// files [default: 100000]
    #[arg(long, value_name = "N", value_parser = cache_options::cached_files, help_heading = "Caching")]
    pub cached_files: Option<usize>,
    /// Stop renewing leases after this many seconds without a call or an open file. 0 means never
    #[arg(long, default_value_t = limits::IDLE_AFTER.as_secs(), value_name = "SECONDS", help_heading = "Caching")]
    #[arg(value_parser = Unit::Seconds.parser::<u64>(0..=86_400))]
    pub idle_after_s: u64,
    /// Let calls wait for the cluster through an outage of any length. This is the default
    #[arg(long, overrides_with = "hard", help_heading = "Outages")]
    pub hard: bool,
    /// Fail a call with ETIMEDOUT after 30 seconds without progress, or after the time of --call-timeout-s. A page fault
    /// then raises SIGBUS
    #[arg(long, overrides_with = "soft", help_heading = "Outages")]
    pub soft: bool,
    /// Fail a call with ETIMEDOUT after this many seconds without progress. 0 means no timeout, like --hard [default: 0,
    /// or 30 with --soft]
    #[arg(long, value_name = "SECONDS", help_heading = "Outages")]
    #[arg(value_parser = Unit::Seconds.parser::<u64>(0..=u32::MAX.into()))]
    pub call_timeout_s: Option<u64>,
    /// Let applications read at most this many bytes per second, such as 200M. Reads from the kernel's page cache do
    /// not count. 0 means no limit
    #[arg(long, default_value_t = 0, value_name = "RATE", help_heading = "Rate limits")]
    #[arg(value_parser = rate_options::bytes, overrides_with = "read_limit", conflicts_with = "reload")]
    pub read_limit: u64,
    /// Let applications write at most this many bytes per second, such as 100M. 0 means no limit
    #[arg(long, default_value_t = 0, value_name = "RATE", help_heading = "Rate limits")]
    #[arg(value_parser = rate_options::bytes, overrides_with = "write_limit", conflicts_with = "reload")]
    pub write_limit: u64,
    /// Let applications make at most this many changes such as create, rename, unlink and chmod per second. 0 means no
    /// limit
    #[arg(long, default_value_t = 0, value_name = "RATE", help_heading = "Rate limits")]
    #[arg(value_parser = rate_options::operations, overrides_with = "op_limit", conflicts_with = "reload")]
    pub op_limit: u64,
    /// Use this directory of the cluster as the root of the mount
    #[arg(long, default_value = "/", value_name = "PATH")]
    pub folder: PathBuf,
    /// Use the directory with this inode number as the root of the mount [default: the directory of --folder]
    #[arg(long, conflicts_with = "folder", value_name = "NUMBER")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..1 << 48))]
    pub folder_inode: Option<u64>,
    /// Mount read-only. Reads then do not update access times either
    #[arg(long, help_heading = "Access control")]
    pub read_only: bool,
    /// Do not update access times on reads. Without this option, they are updated as with relatime
    #[arg(long, help_heading = "Access times")]
    pub noatime: bool,
    /// Update the access time on every read. Files then bypass the kernel's page cache, which makes reads slower
    #[arg(long, conflicts_with = "noatime", help_heading = "Access times")]
    pub strictatime: bool,
    /// Do not update the access time of a directory when it is listed
    #[arg(long, help_heading = "Access times")]
    pub nodiratime: bool,
    /// Store the data of every write in the cluster before the write returns, as with O_DSYNC. Implies
    /// --delay-names=false
    #[arg(long, help_heading = "Buffering")]
    pub sync: bool,
    /// Perform namespace operations (such as create, rename and unlink) and acquire file locks locally where possible.
    /// The client sends namespace operations to the cluster within a second. It sends operations and locks immediately
    /// when another client needs to see them. With `false`, each operation waits for the cluster
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(default_value_t = true, action = clap::ArgAction::Set, help_heading = "Buffering")]
    pub delay_names: bool,
    /// Bypass the network for chunk servers on this machine: read blocks directly from their files, and write over a
    /// local socket. With `false`, all data goes over the network
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(default_value_t = true, action = clap::ArgAction::Set, help_heading = "Network")]
    pub local_files: bool,
    /// Do not compress the data that this mount writes. This saves processor time on a fast network, and costs space
    #[arg(long, help_heading = "Network")]
    pub nocompress: bool,
    /// Honor setuid bits, setgid bits and file capabilities when executing files. The root user of any machine with
    /// write access to the cluster can then become root on this machine. Requires root
    #[arg(long, overrides_with = "nosuid", help_heading = "Programs and devices")]
    pub suid: bool,
    /// Ignore setuid bits, setgid bits and file capabilities when executing files. This is the default
    #[arg(long, help_heading = "Programs and devices")]
    pub nosuid: bool,
    /// Allow access to devices through device files. The root user of any machine with write access to the cluster can
    /// then give every user access to this machine's devices. Requires root
    #[arg(long, overrides_with = "nodev", help_heading = "Programs and devices")]
    pub dev: bool,
    /// Do not allow access to devices through device files. This is the default
    #[arg(long, help_heading = "Programs and devices")]
    pub nodev: bool,
    /// Do not allow files to be executed
    #[arg(long, help_heading = "Programs and devices")]
    pub noexec: bool,
    /// Do not follow symbolic links when resolving paths. Requires root
    #[arg(long, help_heading = "Access control")]
    pub nosymfollow: bool,
    /// Allow other users to access the mount. If root mounts the file system, other users always have access
    #[arg(long, help_heading = "Access control")]
    pub allow_other: bool,
    /// Allow ID-mapped mounts of this mount, which containers with user namespaces need. Requires Linux 6.12
    #[arg(long, help_heading = "Containers")]
    pub idmap: bool,
    /// Offer no file handles, so that the mount can hold lower layers of overlayfs, but cannot be exported over NFS.
    /// Requires Linux 6.9
    #[arg(long, help_heading = "Containers")]
    pub noexport: bool,
    /// Show this name as the source in the kernel's mount table
    #[arg(long, default_value = "cairn", value_name = "NAME")]
    pub source: String,
    /// Notify the parent process when the mount is ready: see [`crate::background`]
    #[arg(long, hide = true)]
    pub in_background: bool,
    /// A supervisor has started this client: see [`crate::supervisor`]
    #[arg(long, hide = true)]
    pub supervised: bool,
    /// Only save the buffered changes of the mount whose descriptors the parent process has passed
    #[arg(long, hide = true)]
    pub save_changes: bool,
    /// Only check that the mount whose descriptors the parent process has passed has no buffered changes
    #[arg(long, hide = true)]
    pub check_stored: bool,
    /// The file to which the mount helper has redirected standard error. A remount compares its `log=` option with this
    /// path
    #[arg(long, hide = true)]
    pub log: Option<PathBuf>,
    /// The empty directory to mount on
    pub mount_point: PathBuf,
}

impl Arguments {
    /// Parses a command line, which begins with the name of the program. Contradictory flags are refused.
    pub fn from_line(line: &[OsString]) -> Result<Self, clap::Error> {
        let arguments = Self::try_parse_from(line)?;
        let contradiction = match (arguments.hard, arguments.soft, arguments.call_timeout_s) {
            (true, true, _) => "hard and soft contradict each other",
            (true, _, Some(1..)) => "hard means no timeout, which contradicts a call timeout above 0",
            (_, true, Some(0)) => "a call timeout of 0 means no timeout, which contradicts soft",
            _ => return Ok(arguments),
        };
        Err(Self::command().error(ErrorKind::ArgumentConflict, format!("{contradiction}; remove one of them")))
    }

    /// Returns whether the client is useless without a handover socket.
    pub fn needs_handover_socket(&self) -> bool {
        self.handover_socket.is_some() || self.supervised
    }

    /// Returns whether the client can hand its mount over to another process.
    pub fn is_transferable(&self) -> bool {
        self.needs_handover_socket() || self.in_background || self.take_over
    }

    /// Returns the flag that chooses the root of the mount, with its value.
    pub fn root(&self) -> String {
        match self.folder_inode {
            Some(inode) => format!("--folder-inode {inode}"),
            None => format!("--folder {}", self.folder.components().collect::<PathBuf>().display()),
        }
    }

    /// Returns the settings of the file system.
    pub fn settings(&self) -> MountSettings {
        let call_timeout = self.call_timeout_s.filter(|seconds| *seconds > 0).map(Duration::from_secs);
        MountSettings {
            dirty_limit_bytes: self.dirty_limit_mib << 20,
            read_memory_bytes: (self.read_memory_mib as usize) << 20,
            kernel_read_ahead_kib: self.read_ahead_kb,
            call_timeout: call_timeout.unwrap_or(limits::CALL_TIMEOUT),
            is_hard: !self.soft && call_timeout.is_none(),
            idle_after: (self.idle_after_s > 0).then(|| Duration::from_secs(self.idle_after_s)),
            relatime: Relatime::new(!self.noatime && !self.read_only),
            access_rule: if self.strictatime { AccessRule::Strict } else { AccessRule::Relative },
            read_only: self.read_only,
            noatime: self.noatime,
            no_directory_atime: self.nodiratime,
            synchronous: self.sync,
            delays_names: self.delay_names && !self.sync,
            reads_local_files: self.local_files,
            compresses: !self.nocompress,
            no_suid: !self.suid,
            no_devices: !self.dev,
            no_programs: self.noexec,
            no_symlinks: self.nosymfollow,
            allow_other: self.allow_other,
            idmap: self.idmap,
            no_export: self.noexport,
            rates: Rates { read_bytes: self.read_limit, write_bytes: self.write_limit, operations: self.op_limit },
            source: self.source.clone(),
            ..MountSettings::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_value_of_a_rate_limit_applies() {
        let line = "cairn-mount --config=c --read-limit=1M --op-limit=2k --read-limit=2M /mnt";
        let rates = Arguments::try_parse_from(line.split(' ')).unwrap().settings().rates;
        assert_eq!(rates, Rates { read_bytes: 2 << 20, write_bytes: 0, operations: 2000 });
        let reloads = |flag: &str| Arguments::try_parse_from(["cairn-mount", "--reload", flag, "/mnt"]).is_ok();
        assert!(reloads("--") && !reloads("--op-limit=1"), "a reload cannot change a limit");
    }

    fn settings(flags: &str) -> Option<MountSettings> {
        let line = format!("cairn-mount --config=c {flags} /mnt");
        Some(Arguments::from_line(&Vec::from_iter(line.split_whitespace().map(OsString::from))).ok()?.settings())
    }

    #[test]
    fn privileges_are_off_unless_the_last_flag_allows_them() {
        let allowed = |flags| settings(flags).map(|settings| (!settings.no_suid, !settings.no_devices)).unwrap();
        assert_eq!(["", "--suid --dev --nosuid --nodev"].map(allowed), [(false, false); 2]);
        assert_eq!(["--nosuid --suid", "--nodev --dev"].map(allowed), [(true, false), (false, true)]);
    }

    #[test]
    fn the_buffer_and_the_timeout_are_honored_or_refused() {
        let most = u64::from(u32::MAX);
        let buffer = |mib: u64| Some(settings(&format!("--dirty-limit-mib={mib}"))?.dirty_limit_bytes >> 20);
        assert_eq!([7, 8, most, most + 1].map(buffer), [None, Some(8), Some(most), None]);
        let timeout = |seconds: u64| Some(settings(&format!("--call-timeout-s={seconds}"))?.call_timeout.as_secs());
        assert_eq!([1, most, most + 1].map(timeout), [Some(1), Some(most), None]);
    }

    #[test]
    fn a_mount_is_hard_unless_it_has_a_timeout_and_contradictions_are_refused() {
        let timeout = |flags| settings(flags).map(|it| (!it.is_hard).then_some(it.call_timeout.as_secs()));
        let hard = ["", "--hard", "--hard --hard", "--call-timeout-s=0", "--hard --call-timeout-s=0"];
        assert_eq!(hard.map(timeout), [Some(None); 5]);
        let soft = ["--soft", "--call-timeout-s=5", "--soft --call-timeout-s=1"];
        assert_eq!(soft.map(timeout), [Some(Some(30)), Some(Some(5)), Some(Some(1))]);
        assert_eq!(["--hard --soft", "--hard --call-timeout-s=1", "--soft --call-timeout-s=0"].map(timeout), [None; 3]);
    }

    #[test]
    fn the_sizes_for_reading_are_accepted_up_to_their_bounds() {
        let parse = |flag: &str| Arguments::try_parse_from(["cairn-mount", "--config=c", flag, "/mnt"]).ok();
        let memory = |mib: u32| Some(parse(&format!("--read-memory-mib={mib}"))?.settings().read_memory_bytes);
        assert_eq!([0, 1, 1 << 20, (1 << 20) + 1].map(memory), [None, Some(1 << 20), Some(1 << 40), None]);
        let window = |kib: u32| Some(parse(&format!("--read-ahead-kb={kib}"))?.settings().kernel_read_ahead_kib);
        assert_eq!([0, 16_384, 16_385].map(window), [Some(0), Some(16_384), None]);
    }
}
