# Alerts for a Cairn cluster: name this file under `rule_files` of Prometheus (prometheus.yml is an example).
# critical: programs wait or fail, or data is at risk. warning: all works, and somebody should look in working hours.
# `cairnctl status` says the same with names and with what to do.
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
          summary: No metadata server leads a majority. Every call on a mount waits.
          action: Start the metadata servers. A majority must run and reach each other.

      - alert: CairnMetadataServerDown
        expr: max by (cluster) (cairn_metadata_servers_down) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Metadata servers that do not answer the leader: {{ $value }}."
          action: Start them. When most are gone, everything stops.

      - alert: CairnMetadataDiskFull
        expr: cairn_metadata_disk_free_bytes / cairn_metadata_disk_capacity_bytes < 0.1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value | humanizePercentage }} is free on the disk of {{ $labels.name }}, which stops when it is full."
          action: Make room there, or move the data folder to a larger disk.

      - alert: CairnMetadataDiskFilling
        expr: predict_linear(cairn_metadata_disk_free_bytes[6h], 3 * 86400) < 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: The disk of {{ $labels.name }} will be full within three days, if it goes on like this.
          action: Look what fills it, or move the data folder to a larger disk.

      - alert: CairnSlowLog
        expr: histogram_quantile(0.99, sum by (cluster, name, le) (rate(cairn_raft_log_fsync_seconds_bucket[10m]))) > 0.05
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: Syncs of the log of {{ $labels.name }} take {{ $value | humanizeDuration }}. Every change of a name waits for them.
          action: Look at the disk, and at what else runs on that machine.

      - alert: CairnChunkServerDown
        expr: max by (cluster) (cairn_chunk_servers_down) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Chunk servers with data that are silent: {{ $value }}."
          action: Start them. After 10 minutes their data is copied to others, if there are enough.

      - alert: CairnWritesWait
        expr: max by (cluster) (cairn_unwritable_partitions) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Writes wait, because too few of the servers with the data are up. Partitions concerned: {{ $value }}."
          action: Start the chunk servers that are down.

      - alert: CairnDiskFailed
        expr: cairn_chunk_disk_failed == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Disk {{ $labels.disk }} of {{ $labels.name }} has failed.
          action: If it does not come back by itself, replace it. The server's log says what happened.

      - alert: CairnSlowDisk
        expr: max by (cluster) (cairn_slow_disks) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Writes wait for disks that are much slower than the others: {{ $value }}."
          action: "`cairnctl status` names them. Look at the disk, and at what else runs there."

      - alert: CairnDiskNearlyFull
        expr: cairn_chunk_disk_free_bytes / cairn_chunk_disk_capacity_bytes < 0.1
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

      - alert: CairnBlocksLost
        expr: max by (cluster) (cairn_blocks_by_copies{copies="0"}) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "Files cannot be read: no disk that works has their blocks. Blocks concerned: {{ $value }}."
          action: Start the servers and mount the disks that had them. `cairnctl fsck` names the files.

      - alert: CairnBlocksWithOneCopy
        expr: max by (cluster) (cairn_blocks_by_copies{copies="1"}) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The next failure may cost data. Blocks with only one copy: {{ $value }}."
          action: Start the chunk servers that are down. Stop none.

      - alert: CairnRepairStuck
        expr: (max by (cluster) (cairn_repair_queue_blocks) > 0) unless on (cluster) (sum by (cluster) (increase(cairn_repair_copied_blocks_total[30m])) > 0)
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "No missing copy has been made for half an hour. Blocks that lack some: {{ $value }}."
          action: A server or a disk that should have them is missing. Start or replace it.

      - alert: CairnDamageFound
        expr: increase(cairn_chunk_verification_failures_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.name }} has found damaged blocks on its disks."
          action: They are repaired from other copies. Replace a disk on which this comes again.

      - alert: CairnClocksApart
        expr: max by (cluster, peer) (abs(cairn_clock_skew_seconds)) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The clock of {{ $labels.peer }} is {{ $value | humanizeDuration }} away from another metadata server's.
          action: Set the clocks right (NTP). The time of most servers counts meanwhile.

      - alert: CairnCertificateEnds
        expr: cairn_certificate_left_seconds{certificate="own"} < 60 * 86400
        labels: { severity: warning }
        annotations:
          summary: The certificate of {{ $labels.name }} ends in {{ $value | humanizeDuration }}.
          action: Make a new one. `cairnctl status` says how.

      - alert: CairnCertificateEndsSoon
        expr: cairn_certificate_left_seconds{certificate="own"} < 7 * 86400
        labels: { severity: critical }
        annotations:
          summary: In {{ $value | humanizeDuration }} nobody talks to {{ $labels.name }} any more. Its certificate ends.
          action: Make a new one. `cairnctl status` says how.

      - alert: CairnMountWithoutSession
        expr: cairn_mount_session == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Calls on the mount {{ $labels.name }} wait, because the cluster does not renew its session.
          action: Its log says whether nobody answers or the cluster refuses it.

      - alert: CairnMountEvicted
        expr: increase(cairn_lease_evictions_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: A mount held others up, and its session was ended. What it had not stored is lost.
          action: The log of {{ $labels.name }} names the mount. Look at its machine.

      - alert: CairnDefect
        expr: increase(cairn_panics_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: A defect ended a request in {{ $labels.name }}.
          action: Report the line with "a defect" in its log.

      - alert: CairnProgramDown
        expr: up{job="cairn"} == 0
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: Prometheus does not reach {{ $labels.instance }}.
          action: See whether that server or mount runs.
