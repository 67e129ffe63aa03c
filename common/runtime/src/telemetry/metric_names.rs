//! Defines the name, kind, unit and description of every metric. Code refers to a metric only through its constant, and
//! a name never changes once it is released. Metrics use base units, which appear in the name (`_seconds`, `_bytes`),
//! and counters end in `_total`. Labels must have few possible values, so they never contain a path, an inode number or
//! a request ID.

use std::time::Duration;

use metrics::{Unit, describe_counter, describe_gauge, describe_histogram};

use cairn_proto::protocol::Service;

#[derive(Clone, Copy)]
enum Kind {
    Counter,
    Gauge,
    Histogram,
}

macro_rules! metrics {
    ($($name:ident = $text:literal, $kind:ident, $unit:ident, $help:literal;)*) => {
        $(#[doc = $help] pub const $name: &str = $text;)*

        const ALL: &[(&str, Kind, Unit, &str)] = &[$(($name, Kind::$kind, Unit::$unit, $help),)*];
    };
}

metrics! {
    REQUESTS = "cairn_requests_total", Counter, Count, "Requests served, by service and outcome (ok, error).";
    REQUEST_SECONDS = "cairn_request_seconds", Histogram, Seconds, "Time spent in the request handler, by service.";
    CALLS = "cairn_calls_total", Counter, Count, "Requests sent, by service and outcome.";
    CALL_SECONDS = "cairn_call_seconds", Histogram, Seconds, "Time from sending a request to its response, by service.";

    PANICS = "cairn_panics_total", Counter, Count, "Panics that aborted one request or one round of background work. The log shows the location.";

    TRANSPORT_CONNECTIONS = "cairn_transport_connections", Gauge, Count, "Open connections, by side and lane. On the server side, the lane is the peer's role.";
    TRANSPORT_CONNECTS = "cairn_transport_connects_total", Counter, Count, "Connection attempts, by lane and outcome.";
    TRANSPORT_REFUSED = "cairn_transport_refused_total", Counter, Count, "Handshakes that failed on this server, because of an unauthorized peer or a network problem.";

    AUDIT_LOST = "cairn_audit_lost_total", Counter, Count, "Lines of the audit log that could not be written.";
    CERTIFICATE_LEFT_SECONDS = "cairn_certificate_left_seconds", Gauge, Seconds, "Time until a certificate expires, negative after expiry, by certificate: this process's (own) or the CA's (authority), whose expiry is not enforced.";

    RAFT_TERM = "cairn_raft_term", Gauge, Count, "Current Raft term.";
    RAFT_LEADER = "cairn_raft_leader", Gauge, Count, "1 if this server is the leader, otherwise 0.";
    RAFT_APPLIED_INDEX = "cairn_raft_applied_index", Gauge, Count, "Index of the last applied log entry.";
    RAFT_COMMITTED_INDEX = "cairn_raft_committed_index", Gauge, Count, "Index of the last committed log entry.";
    RAFT_LAST_INDEX = "cairn_raft_last_index", Gauge, Count, "Index of the last entry in the log.";
    RAFT_OLDEST_WAIT_SECONDS = "cairn_raft_oldest_wait_seconds", Gauge, Seconds, "How long the oldest entry has waited to be synced or applied.";
    RAFT_ENTRIES = "cairn_raft_entries_total", Counter, Count, "Log entries appended.";
    RAFT_COMMANDS_PER_ENTRY = "cairn_raft_commands_per_entry", Histogram, Count, "Commands batched into one log entry.";
    RAFT_LOG_FSYNC_SECONDS = "cairn_raft_log_fsync_seconds", Histogram, Seconds, "Duration of one fdatasync of the log.";
    RAFT_ENTRIES_PER_FSYNC = "cairn_raft_entries_per_fsync", Histogram, Count, "Log entries written with one fdatasync.";
    RAFT_READS_PER_ROUND = "cairn_raft_reads_per_round", Histogram, Count, "Linearizable reads that shared one confirmation of leadership.";
    RAFT_LEASE_READS = "cairn_raft_lease_reads_total", Counter, Count, "Linearizable reads served under the leader lease, without a confirmation of leadership.";
    RAFT_SNAPSHOTS = "cairn_raft_snapshots_total", Counter, Count, "Raft snapshots, by event (made, sent, installed).";

    NAMESPACE_COMMANDS = "cairn_namespace_commands_total", Counter, Count, "Commands applied, by operation and outcome (ok, error, refused).";
    NAMESPACE_WRITTEN_KEYS = "cairn_namespace_written_keys_total", Counter, Count, "Keys that commands have written or deleted in the database.";
    NAMESPACE_APPLY_SECONDS = "cairn_namespace_apply_seconds", Histogram, Seconds, "Time to apply one batch of log entries.";
    NAMESPACE_SLOWEST_COMMAND_SECONDS = "cairn_namespace_slowest_command_seconds", Gauge, Seconds, "Longest time that applying one command has taken since the server started, by operation.";
    NAMESPACE_INODES = "cairn_namespace_inodes", Gauge, Count, "Inodes in the file system.";
    QUOTAS = "cairn_quotas", Gauge, Count, "Directories that have a quota.";
    QUOTAS_NEARLY_FULL = "cairn_quotas_nearly_full", Gauge, Count, "Quotas of which at least 90 % is used.";
    QUOTAS_FULL = "cairn_quotas_full", Gauge, Count, "Quotas that have reached a limit.";
    TRASH_ENTRIES = "cairn_trash_entries", Gauge, Count, "Removed names in the trash.";
    TRASH_BYTES = "cairn_trash_bytes", Gauge, Bytes, "Data of the files in the trash, before replication.";
    TRASH_OLDEST_SECONDS = "cairn_trash_oldest_seconds", Gauge, Seconds, "Age of the oldest entry in the trash.";
    TRASH_AT_RISK = "cairn_trash_at_risk", Gauge, Count, "1 if a full disk or the number of entries makes entries of the trash expire early, now or soon.";
    TRASH_EXPIRED_EARLY = "cairn_trash_expired_early_total", Counter, Count, "Entries destroyed to make room.";
    SNAPSHOTS = "cairn_snapshots", Gauge, Count, "Snapshots of directories.";
    SNAPSHOT_HISTORY_RECORDS = "cairn_snapshot_history_records", Gauge, Count, "Old versions of metadata records that are stored for snapshots.";
    SNAPSHOT_HISTORY_BYTES = "cairn_snapshot_history_bytes", Gauge, Bytes, "File data that these old versions reference, before replication.";
    SNAPSHOT_SEARCHES_ABANDONED = "cairn_snapshot_searches_abandoned_total", Counter, Count, "Searches for the snapshots of a file that reached a limit, so that all snapshots retain its old versions.";
    SNAPSHOT_SCHEDULES_OVERDUE = "cairn_snapshot_schedules_overdue", Gauge, Count, "Snapshot schedules that the leader has not carried out in time.";
    SNAPSHOT_TRANSFERS_OVERDUE = "cairn_snapshot_transfers_overdue", Gauge, Count, "Directories into which no transfer of a snapshot has succeeded within the expected time.";
    SNAPSHOT_RECEIVED_AGE_SECONDS = "cairn_snapshot_received_age_seconds", Gauge, Seconds, "Time since the newest snapshot arrived in the most urgent receiving directory.";
    SNAPSHOT_TRANSFER_AGE_SECONDS = "cairn_snapshot_transfer_age_seconds", Gauge, Seconds, "Time since the last successful transfer into the most urgent receiving directory.";
    WORKERS_FAILING = "cairn_workers_failing", Gauge, Count, "Background workers of the leader that keep failing.";
    WORKER_RUNS = "cairn_worker_runs_total", Counter, Count, "Completed runs of the leader's background workers.";
    CLIENT_REQUESTS = "cairn_client_requests_total", Counter, Count, "Requests of clients to the leader, by kind (query, mutation, other).";
    SESSIONS = "cairn_sessions", Gauge, Count, "Open client sessions.";
    SESSIONS_IDLE = "cairn_sessions_idle", Gauge, Count, "Sessions whose clients are idle and do not renew their leases.";
    SESSIONS_EXPIRED = "cairn_sessions_expired_total", Counter, Count, "Sessions that expired because the client was unresponsive.";
    LEASES = "cairn_leases", Gauge, Count, "Shared leases that the leader has recorded, one per session and inode.";
    LEASE_GRANTS = "cairn_lease_grants_total", Counter, Count, "Shared leases issued with responses.";
    LEASE_RECALLS = "cairn_lease_recalls_total", Counter, Count, "Recalls sent to clients, including repeated ones.";
    LEASE_RECALL_SECONDS = "cairn_lease_recall_seconds", Histogram, Seconds, "Time from a recall to the client's response.";
    LEASE_TABLE_WAIT_SECONDS = "cairn_lease_table_wait_seconds", Histogram, Seconds, "Time that a thread of the leader waited because another thread had locked the lease table.";
    LEASE_GIVEN_UP = "cairn_lease_given_up_total", Counter, Count, "Times that the leader invalidated a client's shared leases because the client did not respond.";
    LOAD_REPORTS = "cairn_load_reports_total", Counter, Count, "Reports that clients have sent for `cairnctl top`.";
    LEASE_EVICTIONS = "cairn_lease_evictions_total", Counter, Count, "Sessions that were evicted.";
    LEASE_OLDEST_RECALL_SECONDS = "cairn_lease_oldest_recall_seconds", Gauge, Seconds, "Age of the oldest outstanding recall, or 0 if there is none.";
    LEASE_REVOCATIONS = "cairn_lease_revocations_total", Counter, Count, "Silent clients that lost their exclusive leases and locks because another client needed one.";
    LEASE_FORBIDDEN_WAITS = "cairn_lease_forbidden_waits_total", Counter, Count, "Waits on the leader that break the rules against deadlocks. This indicates a bug; please report it.";
    SESSIONS_RESUMED = "cairn_sessions_resumed_total", Counter, Count, "Sessions that a client resumed after an expiry, a conflict or a crash.";
    LEADER_STALLS = "cairn_leader_stalls_total", Counter, Count, "Times that the leader was unable to serve requests for a noticeable time, by cause.";
    LOSS_REPORTS = "cairn_loss_reports_total", Counter, Count, "Reports from clients about acknowledged changes that they could not store.";
    WRITE_RESERVE_BUDGET_BYTES = "cairn_write_reserve_budget_bytes", Gauge, Bytes, "Data that all clients together may acknowledge before it is committed. 0 means that the disks are full.";
    WRITE_RESERVE_GRANTED_BYTES = "cairn_write_reserve_granted_bytes", Gauge, Bytes, "Sum of the space reservations that clients hold or may still believe they hold.";
    WRITE_RESERVE_FULL_MOUNTS = "cairn_write_reserve_full_mounts", Gauge, Count, "Clients that have stopped buffering writes because disks are full.";
    METADATA_QUORUM = "cairn_metadata_quorum", Gauge, Count, "1 if this server is the leader and a majority of the metadata servers responds to it, otherwise 0.";
    METADATA_SERVERS_DOWN = "cairn_metadata_servers_down", Gauge, Count, "Metadata servers that do not respond to the leader.";
    CHUNK_SERVERS_DOWN = "cairn_chunk_servers_down", Gauge, Count, "Chunk servers that hold data and do not report to the leader.";
    SLOW_DISKS = "cairn_slow_disks", Gauge, Count, "Disks that delay writes because their syncs take much longer than those of other disks.";
    UNWRITABLE_PARTITIONS = "cairn_unwritable_partitions", Gauge, Count, "Partitions on which writes block because too few of their owners are available.";
    MOVING_PARTITIONS = "cairn_moving_partitions", Gauge, Count, "Partitions that are moving to other owners.";
    DRAINING_PARTITIONS = "cairn_draining_partitions", Gauge, Count, "Partitions that still have to move off drained chunk servers and disks.";
    BLOCKS_BY_COPIES = "cairn_blocks_by_copies", Gauge, Count, "Under-replicated blocks, by the number of replicas that they have (copies).";
    METADATA_DISK_CAPACITY_BYTES = "cairn_metadata_disk_capacity_bytes", Gauge, Bytes, "Size of the file system that holds the metadata server's data directory.";
    METADATA_DISK_FLOOR_BYTES = "cairn_metadata_disk_floor_bytes", Gauge, Bytes, "Free space that the metadata server needs. Changes that add data fail unless a majority has more.";
    METADATA_DISK_FREE_BYTES = "cairn_metadata_disk_free_bytes", Gauge, Bytes, "Free space for the metadata server's data directory. The server stops if it runs out.";
    CLOCK_SKEW_SECONDS = "cairn_clock_skew_seconds", Gauge, Seconds, "How far a peer's wall clock is ahead of this server's, by peer.";

    CHUNK_PUTS = "cairn_chunk_puts_total", Counter, Count, "Block writes, by outcome (stored, present, refused).";
    CHUNK_GETS = "cairn_chunk_gets_total", Counter, Count, "Block reads, by outcome (whole, part, missing, damaged, failed).";
    CHUNK_WRITTEN_BYTES = "cairn_chunk_written_bytes_total", Counter, Bytes, "Block bytes written.";
    CHUNK_DIRECT_WRITTEN_BYTES = "cairn_chunk_direct_written_bytes_total", Counter, Bytes, "Block bytes written with direct I/O, which bypasses the page cache.";
    CHUNK_READ_BYTES = "cairn_chunk_read_bytes_total", Counter, Bytes, "Block bytes sent to readers.";
    CHUNK_FDATASYNC_SECONDS = "cairn_chunk_fdatasync_seconds", Histogram, Seconds, "Duration of one fdatasync of a segment.";
    CHUNK_BLOCKS_PER_FSYNC = "cairn_chunk_blocks_per_fsync", Histogram, Count, "Blocks written with one fdatasync.";
    CHUNK_VERIFICATION_FAILURES = "cairn_chunk_verification_failures_total", Counter, Count, "Stored records that do not match their checksum or block hash.";
    CHUNK_SCRUBBED_BYTES = "cairn_chunk_scrubbed_bytes_total", Counter, Bytes, "Bytes of records checked by scrubbing.";
    CHUNK_DISK_FAILURES = "cairn_chunk_disk_failures_total", Counter, Count, "Disks that failed while the server was running.";
    CHUNK_HEARTBEAT_FAILURES = "cairn_chunk_heartbeat_failures_total", Counter, Count, "Heartbeats to which no metadata leader responded.";
    CHUNK_DELETED_BLOCKS = "cairn_chunk_deleted_blocks_total", Counter, Count, "Replicas deleted because no file references the block or the disk no longer owns it.";
    CHUNK_RETURNED_BYTES = "cairn_chunk_returned_bytes_total", Counter, Bytes, "Bytes reclaimed from deleted blocks.";
    CHUNK_REWRITTEN_BYTES = "cairn_chunk_rewritten_bytes_total", Counter, Bytes, "Bytes of live records copied out of mostly unused segments to reclaim space.";
    CHUNK_LIVE_BYTES = "cairn_chunk_live_bytes", Gauge, Bytes, "Bytes of the records of stored blocks, by disk.";
    CHUNK_DEAD_BYTES = "cairn_chunk_dead_bytes", Gauge, Bytes, "Unused bytes in segments that are not reclaimed yet, by disk.";
    CHUNK_SAVED_BYTES = "cairn_chunk_compression_saved_bytes", Gauge, Bytes, "Space that compression saves, by disk.";
    CHUNK_BLOCKS = "cairn_chunk_blocks", Gauge, Count, "Stored blocks, by disk.";
    CHUNK_DISK_FREE_BYTES = "cairn_chunk_disk_free_bytes", Gauge, Bytes, "Free space, by disk.";
    CHUNK_DISK_FAILED = "cairn_chunk_disk_failed", Gauge, Count, "1 if the disk has failed and is not open, otherwise 0, by disk.";
    CHUNK_DISK_CAPACITY_BYTES = "cairn_chunk_disk_capacity_bytes", Gauge, Bytes, "Capacity, by disk.";

    MOUNT_OPERATIONS = "cairn_mount_operations_total", Counter, Count, "FUSE requests, by operation and outcome (ok, error).";
    MOUNT_OPERATION_SECONDS = "cairn_mount_operation_seconds", Histogram, Seconds, "Duration of a FUSE request, by operation.";
    MOUNT_DIRTY_BYTES = "cairn_mount_dirty_bytes", Gauge, Bytes, "Data that applications have written and that is not stored in the cluster yet.";
    MOUNT_WRITE_GRANT_BYTES = "cairn_mount_write_grant_bytes", Gauge, Bytes, "The client's space reservation: the data that it may acknowledge before it is committed.";
    MOUNT_PUT_BYTES = "cairn_mount_put_bytes_total", Counter, Bytes, "Block bytes sent to chunk servers. A block that the servers forward counts once.";
    MOUNT_FORWARD_FAILURES = "cairn_mount_forward_failures_total", Counter, Count, "Times that a chunk server did not accept a block for forwarding, or did not pass it on.";
    MOUNT_GET_BYTES = "cairn_mount_get_bytes_total", Counter, Bytes, "Block bytes received from chunk servers.";
    MOUNT_LOCAL_READ_BYTES = "cairn_mount_local_read_bytes_total", Counter, Bytes, "Block bytes read directly from the files of chunk servers on the same machine. They also count as received.";
    MOUNT_SAME_MACHINE_READ_BYTES = "cairn_mount_same_machine_read_bytes_total", Counter, Bytes, "Block bytes received from chunk servers on the same machine, from their files or in responses.";
    MOUNT_DISK_CACHE_HIT_BYTES = "cairn_mount_disk_cache_hit_bytes_total", Counter, Bytes, "Block bytes that the disk cache has served.";
    MOUNT_DISK_CACHE_MISS_BYTES = "cairn_mount_disk_cache_miss_bytes_total", Counter, Bytes, "Block bytes that reads have fetched from the network instead of the disk cache.";
    MOUNT_DISK_CACHE_USED_BYTES = "cairn_mount_disk_cache_used_bytes", Gauge, Bytes, "The space that all clients use in the directory of the disk cache.";
    MOUNT_DISK_CACHE_DROPPED_WRITES = "cairn_mount_disk_cache_dropped_writes_total", Counter, Count, "Fetched ranges that were not cached because the disk was too slow, full or failing.";
    MOUNT_DISK_CACHE_CORRUPT_FILES = "cairn_mount_disk_cache_corrupt_files_total", Counter, Count, "Files of the disk cache that failed verification and were removed.";
    MOUNT_DISK_CACHE_SUSPENDED = "cairn_mount_disk_cache_suspended", Gauge, Count, "1 while the disk cache is out of use because its disk fails or hangs.";
    MOUNT_DEGRADED_READS = "cairn_mount_degraded_reads_total", Counter, Count, "Reads that were decoded from parity, because a data shard was unavailable.";
    MOUNT_CODED_BLOCKS = "cairn_mount_coded_blocks_total", Counter, Count, "Full blocks for coded directories, by how they were stored (shards, replicas).";
    MOUNT_FAILOVERS = "cairn_mount_failovers_total", Counter, Count, "Requests retried on another server, by kind (metadata, chunk).";
    MOUNT_VERIFICATION_FAILURES = "cairn_mount_verification_failures_total", Counter, Count, "Responses whose data did not match the block hash, so that the client tried another replica.";
    MOUNT_OPEN_FILES = "cairn_mount_open_files", Gauge, Count, "Files that applications have open.";

    MOUNT_IDLE = "cairn_mount_idle", Gauge, Count, "1 while this client is idle and does not renew its leases.";
    MOUNT_SESSION = "cairn_mount_session", Gauge, Count, "1 while the cluster renews this client's session. While it is 0, file system operations block.";
    MOUNT_LEASES = "cairn_mount_leases", Gauge, Count, "Inodes that the client caches under shared leases.";
    MOUNT_CACHE_HITS = "cairn_mount_cache_hits_total", Counter, Count, "Requests served from the cache under a lease.";
    MOUNT_CACHE_MISSES = "cairn_mount_cache_misses_total", Counter, Count, "Queries sent to the metadata leader.";
    MOUNT_RECALLS = "cairn_mount_recalls_total", Counter, Count, "Leases released because another client was waiting, by kind (shared, exclusive).";
    MOUNT_RECALL_SECONDS = "cairn_mount_recall_seconds", Histogram, Seconds, "Time to handle a recall, by kind.";
    MOUNT_REFUSED_OPERATIONS = "cairn_mount_refused_operations_total", Counter, Count, "Operations that the client performed under a delegation and the cluster later rejected. This indicates a bug; please report it.";
    MOUNT_FORBIDDEN_WAITS = "cairn_mount_forbidden_waits_total", Counter, Count, "Times that the release of a lease waited for a call that was itself waiting for another client. This indicates a bug; please report it.";
    MOUNT_REPLAYED_CHANGES = "cairn_mount_replayed_changes_total", Counter, Count, "Files and logged operations that the client stored after it had resumed its session.";
    MOUNT_LOSSES = "cairn_mount_losses_total", Counter, Count, "Files and namespace operations whose acknowledged changes could not be stored, and files whose locks were lost.";
    MOUNT_KERNEL_TIMEOUTS = "cairn_mount_kernel_timeouts_total", Counter, Count, "Waits for the kernel that a time limit has ended, by wait.";
    MOUNT_LIMIT_WAIT_SECONDS = "cairn_mount_limit_wait_seconds", Histogram, Seconds, "Time that a request waited for a rate limit of the mount, by limit (read, write, op).";
    MOUNT_NAME_WAITS = "cairn_mount_name_waits_total", Counter, Count, "Requests and renames delayed, for about a second at most, until the kernel had dropped a directory entry that another client changed.";

    DEFRAG_MERGED_EXTENTS = "cairn_defrag_merged_extents_total", Counter, Count, "Small extents that defragmentation has merged.";
    DEFRAG_RELOCATED_BLOCKS = "cairn_defrag_relocated_blocks_total", Counter, Count, "Partly unused blocks whose remaining data defragmentation has moved to a new block.";
    DEFRAG_WRITTEN_BYTES = "cairn_defrag_written_bytes_total", Counter, Bytes, "Size of the blocks that defragmentation has written, without their replicas.";
    BLOCKS_CONDEMNED = "cairn_blocks_condemned_total", Counter, Count, "Unreferenced blocks that were marked for deletion.";
    BLOCKS_DEAD_BYTES = "cairn_blocks_dead_bytes", Gauge, Bytes, "Space that deleted blocks still occupy on all disks.";
    REPAIR_QUEUE_BLOCKS = "cairn_repair_queue_blocks", Gauge, Count, "Blocks known to have too few replicas.";
    REPAIR_COPIED_BLOCKS = "cairn_repair_copied_blocks_total", Counter, Count, "Blocks copied to restore replicas.";
    REPAIR_REBUILT_SHARDS = "cairn_repair_rebuilt_shards_total", Counter, Count, "Shards that were computed from the other shards of their block.";
    REPAIR_FAILURES = "cairn_repair_failures_total", Counter, Count, "Attempts to copy a block that failed and will be retried.";

    S3_REQUESTS = "cairn_s3_requests_total", Counter, Count, "Responses of the S3 gateway, by operation and HTTP status.";
    S3_REQUEST_SECONDS = "cairn_s3_request_seconds", Histogram, Seconds, "Time from the headers of a request to the headers of its response, by operation.";
    S3_BYTES = "cairn_s3_bytes_total", Counter, Bytes, "Bytes of HTTP traffic, including headers, by direction (received, sent).";
    S3_CONNECTIONS = "cairn_s3_connections", Gauge, Count, "Open connections of S3 clients.";
    S3_LIMITS = "cairn_s3_limits_total", Counter, Count, "Connections that the gateway refused or closed, by limit (connections, header_size, header_time, idle_time).";
    S3_EXPIRED = "cairn_s3_expired_total", Counter, Count, "Deletions by lifecycle rules, by kind (object, upload).";
    S3_EXPIRY_FAILURES = "cairn_s3_expiry_failures_total", Counter, Count, "Times that lifecycle rules could not be applied, by reason (denied, no_key, error).";
    S3_CATALOG_FETCHES = "cairn_s3_catalog_fetches_total", Counter, Count, "Requests for the access keys and buckets that the gateway sent to the leader.";
}

/// Returns the names of all metrics.
pub fn all() -> impl Iterator<Item = &'static str> {
    ALL.iter().map(|(name, ..)| *name)
}

/// Initializes the given counters, which have no labels, to zero. An alert on an increase works only if the counter was
/// exported before its first increment.
pub fn begin_at_zero(counters: &[&'static str]) {
    for name in counters {
        metrics::counter!(*name).increment(0);
    }
}

/// Registers the units and help texts with the recorder.
pub(super) fn describe() {
    for (name, kind, unit, help) in ALL {
        match kind {
            Kind::Counter => describe_counter!(*name, *unit, *help),
            Kind::Gauge => describe_gauge!(*name, *unit, *help),
            Kind::Histogram => describe_histogram!(*name, *unit, *help),
        }
    }
}

/// Returns the metric label of a service.
pub fn service_label(service: Service) -> &'static str {
    match service {
        Service::Metadata => "metadata",
        Service::ChunkControl => "chunk_control",
        Service::Admin => "admin",
        Service::Raft => "raft",
        Service::Chunk => "chunk",
        Service::Joining => "joining",
    }
}

/// Records a request that this server handled.
pub fn record_request(service: Service, ok: bool, took: Duration) {
    let outcome = if ok { "ok" } else { "error" };
    metrics::counter!(REQUESTS, "service" => service_label(service), "outcome" => outcome).increment(1);
    metrics::histogram!(REQUEST_SECONDS, "service" => service_label(service)).record(took);
}

/// Counts a request that this process sent.
pub fn record_call(service: Service, outcome: &'static str, took: Duration) {
    metrics::counter!(CALLS, "service" => service_label(service), "outcome" => outcome).increment(1);
    metrics::histogram!(CALL_SECONDS, "service" => service_label(service)).record(took);
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn names_follow_the_rules() {
        let mut seen = HashSet::new();
        for (name, kind, unit, help) in ALL {
            assert!(seen.insert(*name), "{name} twice");
            assert!(name.starts_with("cairn_") && help.ends_with('.'), "{name}");
            assert_eq!(matches!(kind, Kind::Counter), name.ends_with("_total"), "{name}");
            let base = name.trim_end_matches("_total");
            assert_eq!(matches!(unit, Unit::Seconds), base.ends_with("_seconds"), "{name}");
            assert_eq!(matches!(unit, Unit::Bytes), base.ends_with("_bytes"), "{name}");
        }
    }
}
