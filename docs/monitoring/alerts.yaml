# Alert rules for Prometheus. Add this file to `rule_files`. The job of the nodes is called "slipring" here.
groups:
  - name: slipring
    rules:
      - alert: SlipringNodeDown
        expr: up{job="slipring"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "Its partitions have a copy less. Start it again, or replace it with `slipring replace DEAD --by NODE`."
      - alert: SlipringMemberGone
        expr: max(slipring_gossip_members{state="gone"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} members are gone"
          description: "`slipring status` names them."
      - alert: SlipringRivalCluster
        expr: slipring_rival_clusters > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has met {{ $value }} other clusters at its join addresses, or is dialled by them"
          description: "Clients may be writing to two clusters. See `slipring status`, then run `slipring dismiss CLUSTER` if the other cluster is meant to stay apart."
      - alert: SlipringOperatorNeeded
        # Only the leader of the layout group counts, so the maximum lasts through a change of the leader.
        expr: max by (job) (slipring_reconciler_waits) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "the cluster waits for {{ $value }} things that need an operator"
          description: "It cannot finish a change or a repair by itself. `slipring status` names them."
      - alert: SlipringDiskScarce
        expr: slipring_disk_room > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} accepts only deletions, because its disk is nearly full"
          description: "Delete data or enlarge the disk. No restart is needed."
      - alert: SlipringMemoryFull
        # Large values are refused while the memory is still a little below its limit.
        expr: >-
          slipring_memory_room > 0 or (
          slipring_memory_used_bytes > slipring_memory_limit_bytes / 2
          and increase(slipring_writes_without_room_total[5m]) > 0 unless slipring_disk_room > 0)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "the buckets in memory of {{ $labels.instance }} are full"
          description: "Buckets with `on_full = refuse` accept no new data. Delete data, or raise --memory-limit."
      - alert: SlipringBucketNearlyFull
        expr: >-
          max by (job, bucket) (
          slipring_bucket_limit_used_bytes / (slipring_bucket_limit_bytes > 0) and slipring_bucket_evicts == 0) >= 0.9
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "the bucket {{ $labels.bucket }} is at {{ $value | humanizePercentage }} of its size limit"
          description: "At the limit, its writers get OOM. Delete keys, or run `slipring bucket set {{ $labels.bucket }} --set max_bytes=SIZE`."
      - alert: SlipringBucketFull
        expr: sum by (job, bucket) (rate(slipring_bucket_errors_total{kind="oom"}[5m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "writers of the bucket {{ $labels.bucket }} get OOM"
          description: "It can evict nothing. `slipring large-keys` finds keys to delete, and `slipring bucket set` raises max_bytes."
      - alert: SlipringRequestsRejected
        # The short range lets the errors of one failover pass.
        expr: sum by (job, bucket, kind) (rate(slipring_bucket_errors_total{kind=~"unavailable|overloaded|internal"}[2m])) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "clients of the bucket {{ $labels.bucket }} keep getting errors of the kind {{ $labels.kind }}"
          description: "`slipring status` names nodes that are down or full, `slipring clients` the busiest clients, and the log each reason."
      - alert: SlipringOutcomesUnknown
        expr: rate(slipring_requests_unknown_total[5m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "clients of {{ $labels.instance }} get unknown outcomes"
          description: "Replicas answer too late. Look for a slow disk, a busy processor or packets that are lost."
      - alert: SlipringRequestsSlow
        expr: >-
          histogram_quantile(0.99, sum by (instance, le) (
          rate(slipring_request_duration_seconds_bucket{operation!="other"}[5m]))) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "one request in a hundred takes over a second on {{ $labels.instance }}"
          description: "Look for a slow disk, a busy processor or a distant replica."
      - alert: SlipringHintsRemain
        expr: min_over_time(slipring_hints_waiting[1h]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has kept hints for an hour"
          description: "A replica is away or too slow. `slipring status` names the nodes that are out of step."
      - alert: SlipringPurgeHeldUp
        # Only the leader of the layout group has this series, and a new leader needs a round to report it.
        expr: max by (job, peer) (max_over_time(slipring_purge_waits_for[5m])) == 1
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: "tombstones have waited two hours for node {{ $labels.peer }}"
          description: "Deleted keys keep their space. Start the node, repair its disk or its network, or replace it."
      - alert: SlipringBlobsUnreadable
        expr: sum by (job) (slipring_blob_extents_unreadable) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} extents of blobs have too few shards"
          description: "Start the nodes that are down. `slipring blob status` names them."
      - alert: SlipringBlobsDegraded
        expr: sum by (job) (slipring_blob_extents_degraded) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} extents of blobs lack a shard"
          description: "`slipring blob status` shows the repair, and the nodes that take no shards."
      - alert: SlipringNodeLosesShards
        expr: slipring_blob_distrusted == 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has lost or withheld shards of blobs"
          description: "Check its disk. `slipring credits` shows its audits."
      - alert: SlipringBlobDiskUnusable
        expr: slipring_blob_disk_fault == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "the disk for blobs of {{ $labels.instance }} is absent or cannot be written"
          description: "`slipring blob status` names the cause. The node uses the disk again as soon as it is sound."
      - alert: SlipringAuditLogRewritten
        expr: increase(slipring_logs_incidents_total{reason=~"fork|rewritten"}[1d]) > 0
        labels: {severity: critical}
        annotations:
          summary: "an audit log lacks entries that a witness has signed"
          description: "The log of {{ $labels.instance }} names it. Find out whether its cluster was restored, or its bucket deleted."
      - alert: SlipringBackupOld
        # Two intervals of the schedule and an hour for the backup itself. Without a schedule, two days since the last backup.
        expr: >-
          min by (job) (slipring_backup_age_seconds)
          > on (job) (2 * (max by (job) (slipring_backup_interval_seconds) > 0) + 3600 or 0 * max by (job) (slipring_backup_age_seconds) + 172800)
        labels: {severity: critical}
        annotations:
          summary: "the last good backup is {{ $value | humanizeDuration }} old"
          description: "`slipring backup status` shows the schedule and its last failure."
      - alert: SlipringBackupFailing
        expr: max by (job) (slipring_backup_failing) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "the scheduled backups fail"
          description: "`slipring backup status` gives the reason."
      - alert: SlipringBackupDamaged
        expr: sum by (job) (increase(slipring_backup_damage_total[1d])) > 0
        labels: {severity: warning}
        annotations:
          summary: "a backup has found a damaged file in its target, and has begun a new full backup"
          description: "Check the storage of the target. `slipring backup verify` names the backups that are lost."
      - alert: SlipringBackupLogLate
        expr: max by (instance) (slipring_backup_log_lag_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the last {{ $value | humanizeDuration }} of a strong bucket cannot be restored"
          description: "The log of {{ $labels.instance }} names a failure of the target, and `slipring status` a shard without a leader."
      - alert: SlipringRestoreUnfinished
        expr: max by (job) (slipring_restores_unfinished) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "the restore of {{ $value }} buckets has not ended"
          description: "They lack keys. If the restore no longer runs, repeat its command. `slipring backup status` shows its progress."
      - alert: SlipringClocksDiffer
        expr: max by (instance) (abs(slipring_clock_offset_seconds)) > 0.5 or slipring_clocks_agree == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} sees a clock that is wrong"
          description: "Check the time synchronization of all nodes. `slipring status` shows each offset."
      - alert: SlipringDataDamaged
        expr: slipring_damage_unrepaired > 0 or increase(slipring_healed_records_total[1h]) > 0 or increase(slipring_rebuilt_tables_total[1h]) > 0 or increase(slipring_shard_logs_lost_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has or had damaged records"
          description: "Other replicas repair them, and `slipring status` says if that is not done. Check the disk, and replace it if this happens again."
      - alert: SlipringShardWithoutLeader
        expr: slipring_shard_replicas_leaderless > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} shards on {{ $labels.instance }} have no leader, so their strong buckets do not answer there"
          description: "A shard needs a majority of its replicas. `slipring status` shows the nodes that are away."
      - alert: SlipringReplicasDiffer
        expr: increase(slipring_shard_differences_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: "records of a strong bucket on {{ $labels.instance }} have differed from the leader's"
          description: "The node has fetched them again. Check the disks and the memory of both nodes, and please report it."
      - alert: SlipringNamesDiffer
        expr: increase(slipring_names_differences_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: "unique names on {{ $labels.instance }} have differed from those of another cluster"
          description: "They are repaired. Run slipring names list --lost on each cluster, and find the one that has lost data."
      - alert: SlipringClusterAway
        expr: slipring_federation_clusters_away > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no link to {{ $value }} clusters of its federation"
          description: "New names need a majority of the clusters. slipring federation status gives the reason."
      - alert: SlipringClusterExcluded
        expr: slipring_federation_excluded == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "the cluster of {{ $labels.instance }} was removed from its federation, or has lost votes"
          description: "It takes no names, and rejects writes to global buckets. Let it join again with a new invitation."
      - alert: SlipringGlobalBucketLags
        expr: max by (job, bucket, cluster) (slipring_global_lag_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "cluster {{ $labels.cluster }} lacks writes to the bucket {{ $labels.bucket }} that are {{ $value | humanizeDuration }} old"
          description: "The link is down or slower than the writes, or a comparison is under way. `slipring federation status` shows the state."
      - alert: SlipringGlobalBucketBlocked
        expr: max by (job, bucket, cluster) (slipring_global_blocked) == 1
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "writes to the bucket {{ $labels.bucket }} do not reach cluster {{ $labels.cluster }}"
          description: "That cluster is away or full, or has another copy with this name. `slipring federation status` gives the reason."
      - alert: SlipringGlobalBucketStale
        expr: max by (job, bucket) (slipring_global_stale) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "the global bucket {{ $labels.bucket }} is stale, and may serve keys that other clusters have deleted"
          description: "This cluster was removed, runs on an old copy, or reaches no other cluster. `slipring status` gives the reason and the next step."
      - alert: SlipringGlobalPurgeHeldUp
        expr: max by (job, bucket, cluster) (max_over_time(slipring_global_purge_waits_for[5m])) == 1
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: "tombstones of the bucket {{ $labels.bucket }} have waited two hours for cluster {{ $labels.cluster }}"
          description: "Deleted keys keep their space in all clusters. Repair that cluster, or remove it from the federation."
      - alert: SlipringGlobalExpiryHeldUp
        expr: max by (job, bucket) (slipring_global_expiry_wait_seconds) > 3600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "expired values of the bucket {{ $labels.bucket }} have kept their space for {{ $value | humanizeDuration }}"
          description: "A cluster or a node is away, or the clocks of the clusters differ. `slipring federation status` shows the clusters."
      - alert: SlipringDiskHung
        expr: slipring_disk_hung == 1
        labels: {severity: critical}
        annotations:
          summary: "the disk of {{ $labels.instance }} hangs"
          description: "The node serves no copy until the disk answers. Check the disk, or replace the node."
      - alert: SlipringTaskPanicked
        expr: slipring_last_panic_seconds > 0 and time() - slipring_last_panic_seconds < 3600
        labels: {severity: critical}
        annotations:
          summary: "a task of {{ $labels.instance }} has panicked, which may have stopped the node"
          description: "Its log has the message. Please report it."
      - alert: SlipringFileBroken
        expr: slipring_file_broken > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot use a changed file ({{ $labels.file }})"
          description: "It keeps the last good content, but its next start may fail. Its log has the reason."
      - alert: SlipringCertificateExpiresSoon
        # The last fifth of its life, and at most 14 days.
        expr: >-
          (slipring_certificate_valid_until_seconds - time() >= 0)
          < clamp_max((slipring_certificate_valid_until_seconds - slipring_certificate_valid_from_seconds) / 5, 14 * 86400)
        labels: {severity: warning}
        annotations:
          summary: "the certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: "Replace the files in --tls-cert and --tls-key. No restart is needed."
      - alert: SlipringCertificateExpired
        # Prometheus itself refuses an expired certificate, so the rule uses the last value that it has read.
        expr: (last_over_time(slipring_certificate_valid_until_seconds[1d]) > 0) < time()
        labels: {severity: critical}
        annotations:
          summary: "the certificate of {{ $labels.instance }} has expired, so clients refuse it"
          description: "Replace the files in --tls-cert and --tls-key. No restart is needed."
