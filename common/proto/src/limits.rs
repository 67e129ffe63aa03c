//! The limits and timeouts of the system, with the reasons for their values.

use std::time::Duration;

/// The maximum size of a block, in bytes. Large files are split into blocks at offsets that are multiples of this size.
pub const MAX_BLOCK_BYTES: usize = 4 << 20;
/// The size of the groups in which a partial read is verified, in bytes. It is a multiple of BLAKE3's 1 KiB chunk.
pub const VERIFY_GROUP_BYTES: usize = 16 << 10;
/// A file of at most this many bytes may be stored inline in its extent map instead of in a block.
pub const INLINE_MAX_BYTES: usize = 4 << 10;
/// Longest file name, in bytes (Linux NAME_MAX).
pub const NAME_MAX_BYTES: usize = 255;
/// Longest symlink target, in bytes (Linux PATH_MAX minus the NUL).
pub const SYMLINK_MAX_BYTES: usize = 4095;
/// The maximum number of hard links to one inode.
pub const LINK_MAX: u32 = 65_000;
/// Largest file, in bytes: Linux's loff_t maximum.
pub const FILE_MAX_BYTES: u64 = i64::MAX as u64;
/// Longest extended attribute name, in bytes (Linux XATTR_NAME_MAX).
pub const XATTR_NAME_MAX_BYTES: usize = 255;
/// Largest extended attribute value, in bytes (Linux XATTR_SIZE_MAX).
pub const XATTR_VALUE_MAX_BYTES: usize = 64 << 10;
/// Largest list of extended attribute names of one inode, in bytes (Linux XATTR_LIST_MAX).
pub const XATTR_LIST_MAX_BYTES: usize = 64 << 10;

/// The maximum size of an access control list, in bytes. This is 511 entries, the most that Linux FUSE supports with 4
/// KiB pages.
pub const POSIX_ACL_MAX_BYTES: usize = 4 << 10;

/// The maximum size of a frame's header, which is an encoded message, in bytes.
pub const MAX_HEADER_BYTES: usize = 4 << 20;
/// The maximum size of a frame's payload, which is raw file data, in bytes.
pub const MAX_PAYLOAD_BYTES: usize = 16 << 20;
/// Largest batch of commands in one Raft entry, in bytes.
pub const MAX_ENTRY_BYTES: usize = 1 << 20;
/// The maximum number of extents in one commit or one response.
pub const MAX_EXTENTS_PER_MESSAGE: usize = 4096;
/// The maximum number of delegated mutations in one batch.
pub const MAX_OPERATIONS_PER_BATCH: usize = 1024;
/// The maximum number of inode numbers that one request reserves.
pub const MAX_INODES_RESERVED: u32 = 65_536;
/// The maximum number of blocks in one put, get or has request.
pub const MAX_BLOCKS_PER_REQUEST: usize = 1024;

/// The default number of partitions. The number is a power of two and is fixed when the cluster is created.
pub const DEFAULT_PARTITIONS: u32 = 65_536;
/// The default replication factor of the default pool.
pub const DEFAULT_REPLICAS: u8 = 3;
/// The maximum replication factor of any pool.
pub const MAX_REPLICAS: u8 = 8;

/// By default, a session expires when its client has been silent for this long. The session's locks and open files are
/// then released.
pub const SESSION_TIMEOUT: Duration = Duration::from_secs(300);
/// By default, a client that has been silent for this long loses its space reservation. Its exclusive leases and its
/// locks expire together as soon as another client needs one of them. The leader always waits until
/// [`EXCLUSIVE_LEASE`] has run out, because the client could otherwise still write.
pub const LEASE_TIMEOUT: Duration = Duration::from_secs(45);
/// The interval at which a client renews its session and its leases.
pub const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(250);
/// How long a keep-alive keeps shared leases valid. The period starts when the client sends the keep-alive. Kernel
/// caches expire together with the leases. A new leader waits this long before its first mutation, so that the old
/// leader's leases expire. The wait ends early if all clients confirm that they have dropped those leases.
pub const SHARED_LEASE: Duration = Duration::from_millis(1000);
/// By default, a client without open files becomes idle when it has not been used for this long.
pub const IDLE_AFTER: Duration = Duration::from_secs(10);
/// The shortest interval at which an idle client renews its session. It is half of the time after which a client doubts
/// that its session still exists ([`EXCLUSIVE_LEASE`]).
pub const IDLE_INTERVAL: Duration = Duration::from_secs(5);
/// How long a client may continue to write and lock a file after another writer has requested the exclusive lease.
pub const TURN: Duration = Duration::from_millis(20);
/// The length of a turn if only one writer is waiting. A change of turns takes about three commits.
pub const LONG_TURN: Duration = Duration::from_millis(80);
/// How long a client may use its exclusive leases after it sent its last renewal. The leader takes them away only
/// after it has not renewed them for at least this long.
pub const EXCLUSIVE_LEASE: Duration = Duration::from_secs(10);
const _: () = assert!(LEASE_TIMEOUT.as_millis() > EXCLUSIVE_LEASE.as_millis(), "sessions must outlive their leases");
/// The maximum number of inodes in one lease message.
pub const MAX_LEASES_PER_MESSAGE: usize = 4096;
/// The maximum number of shared leases of one session. The leader grants no leases beyond this limit.
pub const MAX_LEASES_PER_SESSION: usize = 1 << 20;
/// The maximum number of locks of one session. Further lock requests fail with ENOLCK. An unlock that splits a lock in
/// two is allowed to exceed the limit.
pub const MAX_LOCKS_PER_SESSION: u64 = 65_536;
/// The maximum number of locks on one file, across all sessions. Further requests fail with ENOLCK. The limit exists
/// because each new lock is compared with all existing ones. Retained locks do not count.
pub const MAX_LOCKS_PER_FILE: usize = 16_384;
/// The maximum number of locks that one session may wait for at once. Further requests fail with ENOLCK.
pub const MAX_LOCK_WAITS_PER_SESSION: usize = 1024;
/// The maximum number of locks in one report to an administrator. The same limit applies to the waiting lock requests
/// in the report.
pub const MAX_LOCKS_PER_REPORT: usize = 4096;
/// The number of slots of a session, which is the maximum number of mutations that one client has in flight.
pub const SESSION_SLOTS: u16 = 128;
/// An attempt at a call that finds no quorum ends after this long. Only a hard mount then makes another.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout of one attempt to send a request to one server. After the timeout, the caller tries another server.
pub const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// A chunk server that has sent no heartbeat for this long is shown as down.
pub const CHUNK_SERVER_TIMEOUT: Duration = Duration::from_secs(3);
/// The shortest interval between a chunk server's heartbeats.
pub const CHUNK_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
/// A timestamp from a client is capped at the leader's time plus this duration.
pub const MAX_STAMP_AHEAD: Duration = Duration::from_millis(500);
/// The size at which each database rotates its diagnostic log, in bytes.
pub const DATABASE_LOG_FILE_BYTES: usize = 4 << 20;
/// The number of diagnostic log files that each database keeps.
pub const DATABASE_LOG_FILES: usize = 3;
/// The size at which each database rewrites its manifest (the list of its files), in bytes. The size is limited because
/// every flush appends to the manifest, and the database reads the manifest at every start.
pub const DATABASE_MANIFEST_BYTES: usize = 16 << 20;
