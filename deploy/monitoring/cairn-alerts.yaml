# Alerts for a Cairn cluster: name this file under `rule_files` of Prometheus (prometheus.yml is an example).
# A critical alert means that applications wait or fail, or that data is at risk. A warning can wait for working hours.
# `cairnctl status` reports the same problems with the names of the affected servers and with remedies.
# The label `cluster` keeps several clusters apart (prometheus.yml sets it). With one cluster it may be missing.
groups:
  - name: cairn
    rules:
      - alert: CairnNoLeader
        # `up` names a cluster whose servers are all gone, and `vector` stands in if nothing is scraped at all.
        expr: |
          (group by (cluster) (up{job="cairn"} or cairn_metadata_quorum) or on () vector(1))
          unless on (cluster) cairn_metadata_quorum == 1
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: The metadata servers have no leader with a majority, so every operation on a mount waits.
          action: Start the metadata servers. A majority of them must run and reach each other.

      - alert: CairnMetadataServerDown
        expr: max by (cluster) (cairn_metadata_servers_down) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Number of metadata servers that do not respond to the leader: {{ $value }}."
          action: Start them. The cluster stops when a majority is down.

      - alert: CairnMetadataServerStalled
        expr: max by (cluster, name, directory) (cairn_raft_oldest_wait_seconds) >= 4
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: A change has waited {{ $value | humanizeDuration }} on {{ $labels.name }}, whose data is in {{ $labels.directory }}.
          action: Check that disk. Do not stop another metadata server until this one has recovered.

      - alert: CairnMetadataDiskFull
        expr: cairn_metadata_disk_free_bytes / cairn_metadata_disk_capacity_bytes < 0.1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The disk of {{ $labels.name }} has {{ $value | humanizePercentage }} free. The server stops when it is full."
          action: Free some space, or move the data directory to a larger disk.

      - alert: CairnMetadataBelowFloor
        # Changes are accepted again only a quarter above the floor.
        expr: cairn_metadata_disk_free_bytes <= cairn_metadata_disk_floor_bytes * 1.25
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The disk of {{ $labels.name }} has reached its floor. Unless a majority has more, new data gets ENOSPC.
          action: Delete files, free other space on that disk, or move the data directory to a larger disk.

      - alert: CairnMetadataDiskFilling
        expr: predict_linear(cairn_metadata_disk_free_bytes[6h], 3 * 86400) < 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: At the current rate, the disk of {{ $labels.name }} will be full within three days.
          action: Find out what fills it, or move the data directory to a larger disk.

      - alert: CairnSlowLog
        expr: histogram_quantile(0.99, sum by (cluster, name, le) (rate(cairn_raft_log_fsync_seconds_bucket[10m]))) > 0.05
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: Syncing the log of {{ $labels.name }} takes {{ $value | humanizeDuration }}, which delays every commit.
          action: Check the disk, and the other processes on that machine.

      - alert: CairnMetadataNearlySaturated
        # Every metadata server applies the same changes, and any of them may become the leader.
        expr: max by (cluster) (rate(cairn_namespace_apply_seconds_sum[5m])) > 0.7
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: The thread that applies all metadata changes is busy {{ $value | humanizePercentage }} of the time.
          action: Find the load with `cairnctl top`. Raise `cache_mib`, use faster cores and disks, or move a directory to another cluster (docs/several-clusters.md).

      - alert: CairnChunkServerDown
        expr: max by (cluster) (cairn_chunk_servers_down) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Number of unresponsive chunk servers that store data: {{ $value }}."
          action: Start them. After 10 minutes their data is copied to other servers, if enough are up.

      - alert: CairnWritesWait
        expr: max by (cluster) (cairn_unwritable_partitions) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Writes wait because too few chunk servers are up. Number of affected partitions: {{ $value }}."
          action: Start the chunk servers that are down.

      - alert: CairnDiskFailed
        expr: cairn_chunk_disk_failed == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Disk {{ $labels.disk }} of {{ $labels.name }} has failed.
          action: Replace the disk unless it recovers. The server's log names the cause.

      - alert: CairnSlowDisk
        expr: max by (cluster) (cairn_slow_disks) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Writes wait for disks that are much slower than the others. Number of such disks: {{ $value }}."
          action: "`cairnctl status` names the disks. Check them, and the other processes on their machines."

      - alert: CairnDiskNearlyFull
        expr: cairn_chunk_disk_free_bytes / cairn_chunk_disk_capacity_bytes < 0.1 unless cairn_chunk_disk_failed == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanizePercentage }} is free on disk {{ $labels.disk }} of {{ $labels.name }}."
          action: Delete files, or add disks or chunk servers.

      - alert: CairnDisksFull
        expr: max by (cluster) (cairn_write_reserve_budget_bytes) == 0 and on (cluster) max by (cluster) (cairn_metadata_quorum) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The disks are full, or too few of them report. Writes are slow and may fail with ENOSPC.
          action: Delete files, or add disks or chunk servers.

      - alert: CairnTrashAtRisk
        expr: max by (cluster, reason, subject) (cairn_trash_at_risk) > 0
        labels: { severity: warning }
        annotations:
          summary: "Removed files may leave the trash before their time, because of {{ $labels.subject }} ({{ $labels.reason }})."
          action: Add space, or run `cairnctl trash exclude` on the directory that `cairnctl status` names.

      - alert: CairnTrashExpiredEarly
        expr: sum by (cluster) (increase(cairn_trash_expired_early_total[1h])) > 0
        labels: { severity: warning }
        annotations:
          summary: Removed files have left the trash before their time, and cannot be restored.
          action: "`cairnctl status` gives the reason."

      - alert: CairnQuotaNearlyFull
        expr: max by (cluster) (cairn_quotas_nearly_full - cairn_quotas_full) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Number of directories that use at least 90% of their quota: {{ $value }}."
          action: Find them with `cairnctl quota list`. Remove files, or raise the limit with `cairnctl quota set`.

      - alert: CairnQuotaFull
        expr: max by (cluster) (cairn_quotas_full) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Applications cannot add data or files. Number of directories whose quota is full: {{ $value }}."
          action: Find them with `cairnctl quota list`. Remove files, or raise the limit with `cairnctl quota set`.

      - alert: CairnScheduleOverdue
        expr: max by (cluster) (cairn_snapshot_schedules_overdue) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Scheduled snapshots are not being created or deleted. Number of overdue schedules: {{ $value }}."
          action: "`cairnctl status` names the directories and the causes."

      - alert: CairnTransferOverdue
        # The age alone is no problem, because an unchanged source creates no new snapshots.
        expr: |
          max by (cluster) (cairn_snapshot_received_age_seconds)
          and on (cluster) max by (cluster) (cairn_snapshot_transfers_overdue) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: A directory has stopped receiving snapshots. None has arrived for {{ $value | humanizeDuration }}.
          action: "`cairnctl status` names the directories. Check the job that runs `cairnctl snapshot send`."

      - alert: CairnWorkerFailing
        expr: max by (cluster) (cairn_workers_failing) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Number of the leader's background workers that keep failing: {{ $value }}."
          action: "`cairnctl status` names the workers and their errors."

      - alert: CairnWorkersStopped
        # The workers also update the leader's gauges, so no other alert would notice this.
        expr: |
          sum by (cluster) (increase(cairn_worker_runs_total[5m])) == 0
          and on (cluster) max by (cluster) (cairn_metadata_quorum) == 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: The leader's background workers do not run, so repair and scheduled snapshots have stopped.
          action: Check the leader's log, and restart the leader.

      - alert: CairnBlocksLost
        expr: max by (cluster) (cairn_blocks_by_copies{copies="0"}) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "Files are unreadable because no working disk has their blocks. Number of affected blocks: {{ $value }}."
          action: Start the servers and mount the disks that stored them. `cairnctl fsck` names the files.

      - alert: CairnBlocksWithOneCopy
        expr: max by (cluster) (cairn_blocks_by_copies{copies="1"}) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Another failure may lose data. Number of blocks with only one replica: {{ $value }}."
          action: Start the chunk servers that are down, and do not stop any others.

      - alert: CairnRepairStuck
        expr: (max by (cluster) (cairn_repair_queue_blocks) > 0) unless on (cluster) (sum by (cluster) (increase(cairn_repair_copied_blocks_total[30m])) > 0)
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "No replica has been repaired for half an hour. Number of under-replicated blocks: {{ $value }}."
          action: A server or a disk that should store them is missing. Start or replace it.

      - alert: CairnDamageFound
        expr: increase(cairn_chunk_verification_failures_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.name }} has found damaged blocks on its disks."
          action: They are repaired from other replicas. Replace the disk if this happens repeatedly.

      - alert: CairnClocksApart
        expr: max by (cluster, peer) (abs(cairn_clock_skew_seconds)) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The clock of {{ $labels.peer }} differs from another metadata server's by {{ $value | humanizeDuration }}.
          action: Synchronize the clocks with NTP. Until then, the cluster uses the time of the majority.

      - alert: CairnCertificateEnds
        expr: cairn_certificate_left_seconds{certificate="own"} < 60 * 86400
        labels: { severity: warning }
        annotations:
          summary: The certificate of {{ $labels.name }} expires in {{ $value | humanizeDuration }}.
          action: Issue a new certificate. `cairnctl status` explains how.

      - alert: CairnCertificateEndsSoon
        expr: cairn_certificate_left_seconds{certificate="own"} < 7 * 86400
        labels: { severity: critical }
        annotations:
          summary: The certificate of {{ $labels.name }} expires in {{ $value | humanizeDuration }}, and its connections will then fail.
          action: Issue a new certificate. `cairnctl status` explains how.

      - alert: CairnMountWithoutSession
        expr: cairn_mount_session == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Operations on the client {{ $labels.name }} wait, because the cluster does not renew its session.
          action: The client's log says whether the cluster is unreachable or rejects it.

      - alert: CairnRecallStuck
        expr: max by (cluster) (cairn_lease_oldest_recall_seconds) > 45
        for: 30s
        labels: { severity: warning }
        annotations:
          summary: A client has not released a lease for {{ $value | humanizeDuration }}, although another client needs it.
          action: "`cairnctl status` names the client and the remedy, and `cairnctl leases` shows its outstanding recalls. Check its log, its machine and its network."

      - alert: CairnChangesLost
        # The leader counts the losses of clients that Prometheus does not scrape.
        expr: |
          sum by (cluster) (increase(cairn_mount_losses_total[1h])) > 0
          or sum by (cluster) (increase(cairn_loss_reports_total[1h])) > 0
        labels: { severity: critical }
        annotations:
          summary: A client could not store changes that it had acknowledged to applications.
          action: "`cairnctl status` and the client's log name the files, and the recovery directory that holds their data."

      - alert: CairnMountEvicted
        expr: increase(cairn_lease_evictions_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: A client was evicted, so it cannot store the changes that it had buffered.
          action: The log of {{ $labels.name }} names the client. Check its machine.

      - alert: CairnDefect
        expr: increase(cairn_panics_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: A request failed in {{ $labels.name }} because of a bug.
          action: Report the log line that contains "a defect".

      - alert: CairnProgramDown
        expr: up{job="cairn"} == 0
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: Prometheus cannot reach {{ $labels.instance }}.
          action: Check whether that server or client is running.
