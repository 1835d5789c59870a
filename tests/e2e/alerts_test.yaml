# Cases for `promtool test rules`: alerts fire on a cluster with their faults, and none on a healthy one.
rule_files: [../../docs/monitoring/alerts.yaml]
evaluation_interval: 1m
tests:
  - name: every fault
    interval: 1m
    input_series:
      - {series: 'up{job="slipring", instance="a"}', values: "0x120"}
      - {series: 'slipring_gossip_members{instance="b", state="gone"}', values: "1x120"}
      - {series: 'slipring_disk_room{instance="b"}', values: "1x120"}
      - {series: 'slipring_memory_room{instance="b"}', values: "1x120"}
      - {series: 'slipring_bucket_limit_bytes{instance="b", bucket="jobs"}', values: "100x120"}
      - {series: 'slipring_bucket_limit_used_bytes{instance="b", bucket="jobs"}', values: "90x120"}
      - {series: 'slipring_bucket_evicts{instance="b", bucket="jobs"}', values: "0x120"}
      - {series: 'slipring_bucket_errors_total{instance="b", bucket="jobs", kind="oom"}', values: "0+1x120"}
      - {series: 'slipring_bucket_errors_total{instance="b", bucket="jobs", kind="unavailable"}', values: "0+1x120"}
      - {series: 'slipring_requests_unknown_total{instance="b"}', values: "0+60x120"}
      - {series: 'slipring_hints_waiting{instance="b"}', values: "3x120"}
      - {series: 'slipring_clock_offset_seconds{instance="b", peer="c"}', values: "-0.7x120"}
      - {series: 'slipring_healed_records_total{instance="b"}', values: "0+1x120"}
      - {series: 'slipring_shard_replicas_leaderless{instance="b"}', values: "1x120"}
      - {series: 'slipring_shard_differences_total{instance="b"}', values: "0x100 1x19"}
      - {series: 'slipring_names_differences_total{instance="b", kind="value"}', values: "0x100 1x19"}
      - {series: 'slipring_federation_clusters_away{instance="b"}', values: "1x120"}
      - {series: 'slipring_federation_excluded{instance="b"}', values: "1x120"}
      - {series: 'slipring_global_stale{instance="b", bucket="world"}', values: "1x120"}
      - {series: 'slipring_rival_clusters{instance="b"}', values: "1x120"}
      - {series: 'slipring_reconciler_waits{instance="b"}', values: "1x110 0x9"}
      - {series: 'slipring_reconciler_waits{instance="c"}', values: "0x110 1x9"}
      - {series: 'slipring_last_panic_seconds{instance="b"}', values: "0x100 6000x19"}
      - {series: 'slipring_request_duration_seconds_bucket{instance="b", operation="read", le="1.048576"}', values: "0+90x120"}
      - {series: 'slipring_request_duration_seconds_bucket{instance="b", operation="read", le="2.097152"}', values: "0+100x120"}
      - {series: 'slipring_request_duration_seconds_bucket{instance="b", operation="read", le="+Inf"}', values: "0+100x120"}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 2h
        exp_samples:
          - {labels: '{alertname="SlipringNodeDown"}', value: 1}
          - {labels: '{alertname="SlipringMemberGone"}', value: 1}
          - {labels: '{alertname="SlipringDiskScarce"}', value: 1}
          - {labels: '{alertname="SlipringMemoryFull"}', value: 1}
          - {labels: '{alertname="SlipringBucketNearlyFull"}', value: 1}
          - {labels: '{alertname="SlipringBucketFull"}', value: 1}
          - {labels: '{alertname="SlipringRequestsRejected"}', value: 1}
          - {labels: '{alertname="SlipringOutcomesUnknown"}', value: 1}
          - {labels: '{alertname="SlipringRequestsSlow"}', value: 1}
          - {labels: '{alertname="SlipringHintsRemain"}', value: 1}
          - {labels: '{alertname="SlipringClocksDiffer"}', value: 1}
          - {labels: '{alertname="SlipringDataDamaged"}', value: 1}
          - {labels: '{alertname="SlipringTaskPanicked"}', value: 1}
          - {labels: '{alertname="SlipringShardWithoutLeader"}', value: 1}
          - {labels: '{alertname="SlipringReplicasDiffer"}', value: 1}
          - {labels: '{alertname="SlipringNamesDiffer"}', value: 1}
          - {labels: '{alertname="SlipringClusterAway"}', value: 1}
          - {labels: '{alertname="SlipringClusterExcluded"}', value: 1}
          - {labels: '{alertname="SlipringGlobalBucketStale"}', value: 1}
          - {labels: '{alertname="SlipringRivalCluster"}', value: 1}
          - {labels: '{alertname="SlipringOperatorNeeded"}', value: 1}
  - name: a healthy cluster
    interval: 1m
    input_series:
      - {series: 'up{job="slipring", instance="a"}', values: "1x120"}
      - {series: 'slipring_gossip_members{instance="a", state="gone"}', values: "0x120"}
      - {series: 'slipring_gossip_members{instance="a", state="alive"}', values: "3x120"}
      - {series: 'slipring_disk_room{instance="a"}', values: "0x120"}
      - {series: 'slipring_memory_room{instance="a"}', values: "0x120"}
      - {series: 'slipring_bucket_limit_bytes{instance="a", bucket="pages"}', values: "100x120"}
      - {series: 'slipring_bucket_limit_used_bytes{instance="a", bucket="pages"}', values: "100x120"}
      - {series: 'slipring_bucket_evicts{instance="a", bucket="pages"}', values: "1x120"}
      - {series: 'slipring_bucket_errors_total{instance="a", bucket="pages", kind="other"}', values: "0+9x120"}
      - {series: 'slipring_bucket_errors_total{instance="a", bucket="pages", kind="unavailable"}', values: "0x117 50x2"}
      - {series: 'slipring_requests_unknown_total{instance="a"}', values: "7x120"}
      - {series: 'slipring_hints_waiting{instance="a"}', values: "0 5 9 0x117"}
      - {series: 'slipring_clock_offset_seconds{instance="a", peer="c"}', values: "0.001x120"}
      - {series: 'slipring_clocks_agree{instance="a"}', values: "1x120"}
      - {series: 'slipring_healed_records_total{instance="a"}', values: "4x120"}
      - {series: 'slipring_shard_replicas_leaderless{instance="a"}', values: "0x119 1"}
      - {series: 'slipring_shard_differences_total{instance="a"}', values: "1x120"}
      - {series: 'slipring_global_stale{instance="a", bucket="world"}', values: "0x119 1"}
      - {series: 'slipring_rival_clusters{instance="a"}', values: "0x120"}
      - {series: 'slipring_reconciler_waits{instance="a"}', values: "0x106 1x13"}
      - {series: 'slipring_last_panic_seconds{instance="a"}', values: "0x120"}
      - {series: 'slipring_request_duration_seconds_bucket{instance="a", operation="read", le="0.001024"}', values: "0+100x120"}
      - {series: 'slipring_request_duration_seconds_bucket{instance="a", operation="read", le="+Inf"}', values: "0+100x120"}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 2h, exp_samples: []}
