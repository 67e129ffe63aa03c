//! The defaults that depend on the machine. [`Machine::defaults`] derives them from its cores, memory and disks.

use std::sync::LazyLock;

use crate::memory_limit;

/// For tests: a value such as `64,256` makes a program choose the defaults for 64 cores and 256 GiB of memory.
pub const TEST_MACHINE: &str = "CAIRN_TEST_MACHINE";

/// The resources that a process may use. A resource that could not be determined is 0, and gives the smallest defaults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Machine {
    /// The number of CPUs, within the process's CPU affinity and the quota of its cgroup.
    pub cores: usize,
    /// The memory, within the limit of the process's cgroup.
    pub memory_bytes: u64,
}

/// The values that [`Machine::defaults`] chooses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Defaults {
    /// The number of threads that read the kernel's requests for one mount.
    pub fuse_threads: usize,
    /// The maximum number of connections to one server for file data. One task at a time encrypts each connection.
    pub bulk_connections: usize,
    /// The number of connections of one peer to which a server gives the full receive window.
    pub wide_connections: usize,
    /// A server's memory for the messages of one peer, in each direction.
    pub peer_bytes: usize,
    /// A server's memory for the messages of all peers, in each direction.
    pub all_peers_bytes: usize,
    /// The maximum number of concurrent reads from one disk.
    pub reads_per_disk: usize,
    /// The maximum size of the forwarded blocks that are being fetched and stored for one disk.
    pub storing_bytes_per_disk: usize,
    /// The maximum number of blocks that a chunk server repairs concurrently.
    pub repairs: usize,
}

impl Machine {
    /// A fixed machine, for simulations and tests whose results must be the same everywhere.
    pub const SMALL: Self = Self { cores: 2, memory_bytes: 2 << 30 };

    /// Returns the machine as it was at the first call. A later look could see a thread that is bound to one CPU.
    pub fn current() -> Self {
        static CURRENT: LazyLock<Machine> = LazyLock::new(|| {
            std::env::var(TEST_MACHINE).ok().as_deref().and_then(Machine::parse).unwrap_or_else(|| Machine {
                // The standard library reads the CPU affinity and the quotas of both versions of cgroups.
                cores: std::thread::available_parallelism().map_or(0, usize::from),
                memory_bytes: memory_limit::bytes(),
            })
        });
        *CURRENT
    }

    fn parse(value: &str) -> Option<Self> {
        let (cores, gib) = value.split_once(',')?;
        let (cores, gib) = (cores.parse::<u8>().ok()?, gib.parse::<u16>().ok()?);
        Some(Self { cores: cores.into(), memory_bytes: u64::from(gib) << 30 })
    }

    /// Returns the defaults of a program that stores blocks on this many disks. Other programs pass 0.
    pub fn defaults(self, disks: usize) -> Defaults {
        let (pairs, mib, disks) = (self.cores / 2, (self.memory_bytes >> 20) as usize, disks.max(1));
        // More work at once needs both cores and memory, so the scarcer of the two counts.
        let scale = pairs.min(mib / 2048).max(1);
        Defaults {
            // Each thread has a buffer of up to 16 MiB.
            fuse_threads: pairs.min(mib / 128).clamp(2, 16),
            bulk_connections: pairs.clamp(1, 4).max(scale.min(16)),
            // A peer also has connections that carry no file data.
            wide_connections: scale.clamp(4, 16) + 2,
            peer_bytes: (64 * scale).clamp(128, 1024) << 20,
            all_peers_bytes: (mib / 8).clamp(256, 4096) << 20,
            // Each read occupies a thread.
            reads_per_disk: (128 * scale.min(3) / disks).clamp(8, 128),
            storing_bytes_per_disk: (128 * scale / disks).clamp(16, 128) << 20,
            repairs: (2 * disks).clamp(4, 4 * scale),
        }
    }
}

/// Logs the machine and the defaults that every program uses.
pub fn log() {
    if let Some(value) = std::env::var_os(TEST_MACHINE) {
        match value.to_str().and_then(Machine::parse) {
            Some(_) => tracing::info!(?value, "{TEST_MACHINE} replaces the machine's size; it is meant for tests only"),
            None => {
                tracing::warn!(?value, "{TEST_MACHINE} is ignored; give the cores and the GiB of memory, as in 64,256")
            }
        }
    }
    let machine = Machine::current();
    let (memory_mib, bulk_connections) = (machine.memory_bytes >> 20, machine.defaults(0).bulk_connections);
    tracing::info!(cores = machine.cores, memory_mib, bulk_connections, "limits chosen for this machine");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn defaults(cores: usize, mib: u64, disks: usize) -> Defaults {
        Machine { cores, memory_bytes: mib << 20 }.defaults(disks)
    }

    const SMALLEST: Defaults = Defaults {
        fuse_threads: 2,
        bulk_connections: 1,
        wide_connections: 6,
        peer_bytes: 128 << 20,
        all_peers_bytes: 256 << 20,
        reads_per_disk: 128,
        storing_bytes_per_disk: 128 << 20,
        repairs: 4,
    };

    #[test]
    fn small_and_unknown_machines_get_the_smallest_values() {
        for (cores, mib) in [(0, 0), (1, 512), (2, 0), (2, 2048), (3, 2048)] {
            assert_eq!(defaults(cores, mib, 1), SMALLEST, "{cores} cores, {mib} MiB");
        }
        assert_eq!(defaults(2, 1 << 20, 0), Defaults { all_peers_bytes: 4 << 30, ..SMALLEST });
        assert_eq!(defaults(2, 8192, 12).repairs, 4);
    }

    #[test]
    fn a_large_machine_gets_larger_values_up_to_a_limit() {
        let large = Defaults {
            fuse_threads: 16,
            bulk_connections: 16,
            wide_connections: 18,
            peer_bytes: 1 << 30,
            all_peers_bytes: 4 << 30,
            reads_per_disk: 32,
            storing_bytes_per_disk: 128 << 20,
            repairs: 24,
        };
        assert_eq!(defaults(64, 256 << 10, 12), large);
        assert_eq!(defaults(1024, 1 << 24, 12), large);
        let medium = defaults(16, 64 << 10, 1);
        assert_eq!((medium.fuse_threads, medium.bulk_connections, medium.repairs), (8, 8, 4));
    }

    #[test]
    fn many_cores_with_little_memory_get_no_larger_buffers() {
        assert_eq!(defaults(64, 256, 1), Defaults { bulk_connections: 4, ..SMALLEST });
        for mib in (0..20).map(|power| 1 << power) {
            let chosen = defaults(64, mib, 1);
            assert!(chosen.peer_bytes <= chosen.all_peers_bytes / 2, "one peer leaves memory for the others");
        }
    }

    #[test]
    fn a_test_machine_needs_both_numbers() {
        assert_eq!(Machine::parse("2,2"), Some(Machine::SMALL));
        for value in ["", "64", "64,", "64,1T", "-1,4", "100000,4"] {
            assert_eq!(Machine::parse(value), None, "{value}");
        }
    }
}
