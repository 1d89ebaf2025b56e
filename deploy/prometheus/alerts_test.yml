# Tests of the alerting rules: promtool test rules deploy/prometheus/alerts_test.yml
rule_files: [alerts.yml]
evaluation_interval: 30s
tests:
  - interval: 30s
    input_series:
      - {series: 'up{job="orrery", node="kv-1"}', values: '1 0x40'}
    alert_rule_test:
      - eval_time: 3m
        alertname: ProcessDown
        exp_alerts: [{exp_labels: {job: orrery, node: kv-1}}]
  - interval: 30s
    input_series:
      - {series: 'orrery_raft_groups{service="kv", node="kv-1", role="leader"}', values: '1 0x40'}
      - {series: 'orrery_raft_groups{service="kv", node="kv-1", role="follower"}', values: '0 1x40'}
      # No node has all three groups of documents or search. One group of documents has no leader.
      - {series: 'orrery_raft_groups{service="documents", node="documents-1", role="leader"}', values: '2x40'}
      - {series: 'orrery_placement_raft_groups{service="documents", node="documents-1"}', values: '3x40'}
      - {series: 'orrery_raft_groups{service="search", node="search-1", role="leader"}', values: '2x40'}
      - {series: 'orrery_raft_groups{service="search", node="search-2", role="leader"}', values: '1x40'}
      - {series: 'orrery_placement_raft_groups{service="search", node="search-1"}', values: '3x40'}
    alert_rule_test:
      - eval_time: 3m
        alertname: NoLeader
        exp_alerts: [{exp_labels: {service: documents}}, {exp_labels: {service: kv}}]
  - interval: 30s
    input_series:  # The allocator of documents changes nodes. search has lacked replicas for less than 10 minutes.
      - {series: 'orrery_placement_missing_replicas{service="documents", node="documents-1"}', values: '2x10 0x29'}
      - {series: 'orrery_placement_missing_replicas{service="documents", node="documents-2"}', values: '0x10 2x29'}
      - {series: 'orrery_placement_missing_replicas{service="search", node="search-1"}', values: '0x8 2x31'}
    alert_rule_test:
      - eval_time: 11m
        alertname: MissingReplicas
        exp_alerts: [{exp_labels: {service: documents}}]
  - interval: 30s
    input_series:
      - {series: 'orrery_disk_free_bytes{node="kv-1"}', values: '15x40'}
      - {series: 'orrery_disk_kept_free_bytes{node="kv-1"}', values: '10x40'}
    alert_rule_test:
      - eval_time: 3m
        alertname: DiskNearlyFull
        exp_alerts: [{exp_labels: {node: kv-1}}]
  - interval: 30s
    input_series:
      - {series: 'orrery_disk_free_bytes{node="kv-1"}', values: '9x40'}
      - {series: 'orrery_disk_kept_free_bytes{node="kv-1"}', values: '10x40'}
    alert_rule_test:
      - eval_time: 1m
        alertname: WritesRefused
        exp_alerts: [{exp_labels: {node: kv-1}}]
  - interval: 30s
    input_series:
      - {series: 'orrery_clock_ahead_seconds{node="kv-1"}', values: '-30x40'}
    alert_rule_test:
      - eval_time: 3m
        alertname: WrongClock
        exp_alerts: [{exp_labels: {node: kv-1}}]
  - interval: 30s
    input_series:
      - {series: 'orrery_raft_joining{node="kv-1"}', values: '1x40'}
      - {series: 'orrery_raft_recovering{node="kv-1"}', values: '0x40'}
    alert_rule_test:
      - eval_time: 12m
        alertname: MemberRebuilds
        exp_alerts: [{exp_labels: {node: kv-1}}]
  - interval: 30s
    input_series:
      - {series: 'orrery_raft_quarantined_logs{node="kv-1"}', values: '1x40'}
    alert_rule_test:
      - eval_time: 1m
        alertname: DamagedLog
        exp_alerts: [{exp_labels: {node: kv-1}}]
  - interval: 30s
    input_series:
      - {series: 'orrery_objects_blobs_endangered{spare="0", node="objects-1"}', values: '3x60'}
    alert_rule_test:
      - eval_time: 16m
        alertname: ObjectsInDanger
        exp_alerts: [{exp_labels: {}}]
  - interval: 30s
    input_series:
      - {series: 'orrery_objects_blobs_endangered{spare="-1", node="objects-1"}', values: '3x60'}
    alert_rule_test:
      - eval_time: 3m
        alertname: ObjectsUnreadable
        exp_alerts: [{exp_labels: {}}]
  - interval: 30s
    input_series:
      - {series: 'orrery_registry_kv_silence_seconds{node="registry-1"}', values: '9x40'}
    alert_rule_test:
      - eval_time: 3m
        alertname: RegistryStale
        exp_alerts: [{exp_labels: {node: registry-1}}]
  - interval: 30s
    input_series:
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{node="kv-1", le="0.02"}', values: '0x60'}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{node="kv-1", le="0.1"}', values: '0+10x60'}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{node="kv-1", le="+Inf"}', values: '0+10x60'}
    alert_rule_test:
      - eval_time: 16m
        alertname: SlowDisk
        exp_alerts: [{exp_labels: {node: kv-1}}]
  - interval: 30s
    input_series:
      - {series: 'orrery_event_loop_lag_seconds_bucket{node="kv-1", le="0.25"}', values: '0x60'}
      - {series: 'orrery_event_loop_lag_seconds_bucket{node="kv-1", le="1"}', values: '0+10x60'}
      - {series: 'orrery_event_loop_lag_seconds_bucket{node="kv-1", le="+Inf"}', values: '0+10x60'}
    alert_rule_test:
      - eval_time: 16m
        alertname: BusyProcess
        exp_alerts: [{exp_labels: {node: kv-1}}]
  - interval: 30s
    input_series:
      - {series: 'orrery_background_job_failing{node="broker-1", name="message mover"}', values: '1x40'}
    alert_rule_test:
      - eval_time: 3m
        alertname: BackgroundJobFailing
        exp_alerts: [{exp_labels: {node: broker-1, name: message mover}}]
  - interval: 30s
    input_series:
      - {series: 'process_open_fds{node="kv-1"}', values: '90x40'}
      - {series: 'process_max_fds{node="kv-1"}', values: '100x40'}
    alert_rule_test:
      - eval_time: 7m
        alertname: OpenFiles
        exp_alerts: [{exp_labels: {node: kv-1}}]
  - interval: 30s
    input_series:
      - {series: 'orrery_broker_group_stalled_partitions{group="sales", node="broker-1"}', values: '1x40'}
    alert_rule_test:
      - eval_time: 7m
        alertname: ConsumerStalled
        exp_alerts: [{exp_labels: {group: sales, node: broker-1}}]
  - interval: 30s
    input_series:
      - {series: 'orrery_gateway_upstream_servers_usable{upstream="shop", node="gateway-1"}', values: '0x40'}
    alert_rule_test:
      - eval_time: 3m
        alertname: UpstreamAway
        exp_alerts: [{exp_labels: {upstream: shop, node: gateway-1}}]
  # kv was backed up once. A rebuilt broker knows of no backup, but its peer does. The cache is never backed up.
  - interval: 5m
    input_series:
      - {series: 'orrery_backup_last_success_timestamp_seconds{service="kv", node="kv-1"}', values: '60x330'}
      - {series: 'orrery_backup_last_success_timestamp_seconds{service="broker", node="broker-1"}', values: '0x330'}
      - {series: 'orrery_backup_last_success_timestamp_seconds{service="broker", node="broker-2"}', values: '1+300x330'}
      - {series: 'orrery_backup_last_success_timestamp_seconds{service="cache", node="cache-1"}', values: '0x330'}
    alert_rule_test:
      - eval_time: 27h
        alertname: BackupTooOld
        exp_alerts: [{exp_labels: {service: kv}}]
  - interval: 30s
    input_series:
      - {series: 'orrery_telemetry_tsdb_rejected_samples_total{reason="series_limit", node="telemetry-1"}', values: '0+1x40'}
    alert_rule_test:
      - eval_time: 12m
        alertname: SeriesLimitReached
        exp_alerts: [{exp_labels: {reason: series_limit, node: telemetry-1}}]
  - interval: 30s
    input_series:
      - {series: 'orrery_telemetry_rules_evaluation_failures_total{node="telemetry-1"}', values: '0+1x40'}
    alert_rule_test:
      - eval_time: 12m
        alertname: RuleEvaluationFailing
        exp_alerts: [{exp_labels: {node: telemetry-1}}]
  - interval: 30s
    input_series:
      - {series: 'orrery_telemetry_rules_notification_errors_total{receiver="webhook", node="telemetry-1"}', values: '0+1x40'}
    alert_rule_test:
      - eval_time: 12m
        alertname: NotificationsFailing
        exp_alerts: [{exp_labels: {receiver: webhook, node: telemetry-1}}]
  - interval: 30s
    input_series:
      - {series: 'orrery_objects_oldest_event_seconds{node="objects-1"}', values: '0+30x40'}
      - {series: 'orrery_objects_events_dropped{node="objects-1"}', values: '0+1x40'}
    alert_rule_test:
      - eval_time: 12m
        alertname: BucketEventsDelayed
        exp_alerts: [{exp_labels: {node: objects-1}}]
      - eval_time: 12m
        alertname: BucketEventsDropped
        exp_alerts: [{exp_labels: {node: objects-1}}]
  - interval: 30s
    input_series:
      - {series: 'orrery_documents_request_errors_total{code="ServiceUnavailable", node="documents-1"}', values: '0+30x40'}
      - {series: 'orrery_documents_request_errors_total{code="ValidationException", node="documents-1"}', values: '0+30x40'}
      - {series: 'orrery_documents_shard_index_lag_entries{group="2", node="documents-1"}', values: '0+5000x40'}
    alert_rule_test:
      - eval_time: 12m
        alertname: DocumentRequestsFailing
        exp_alerts: [{exp_labels: {code: ServiceUnavailable, node: documents-1}}]
      - eval_time: 12m
        alertname: GlobalIndexLagging
        exp_alerts: [{exp_labels: {group: "2", node: documents-1}}]
  - interval: 30s
    input_series:
      - {series: 'orrery_scheduler_overdue_seconds{node="scheduler-1"}', values: '0+30x40'}
      - {series: 'orrery_scheduler_attempts_total{state="failed", node="scheduler-1"}', values: '0+1x40'}
    alert_rule_test:
      - eval_time: 12m
        alertname: ScheduledRunsOverdue
        exp_alerts: [{exp_labels: {node: scheduler-1}}]
      - eval_time: 12m
        alertname: ScheduledRunsFailing
        exp_alerts: [{exp_labels: {state: failed, node: scheduler-1}}]
  - interval: 30s
    input_series:
      - {series: 'orrery_sns_deliveries_total{result="discarded", node="notifications-1"}', values: '0+1x40'}
      - {series: 'orrery_sns_deliveries_total{result="retried", node="notifications-1"}', values: '0+1x40'}
      - {series: 'orrery_sns_pending_deliveries{node="notifications-1"}', values: '20000x40'}
    alert_rule_test:
      - eval_time: 12m
        alertname: NotificationsDiscarded
        exp_alerts: [{exp_labels: {result: discarded, node: notifications-1}}]
      - eval_time: 12m
        alertname: NotificationsBacklog
        exp_alerts: [{exp_labels: {node: notifications-1}}]
  - interval: 30s
    input_series:
      - {series: 'orrery_tables_requests_total{status="503", node="tables-1"}', values: '0+1x40'}
      - {series: 'orrery_tables_requests_total{status="409", node="tables-1"}', values: '0+1x40'}
      - {series: 'orrery_tables_maintenance_errors{node="tables-1"}', values: '1x40'}
      - {series: 'orrery_tables_maintenance_errors{node="tables-2"}', values: '0x40'}
      - {series: 'orrery_tables_mirrors{state="failed", node="tables-1"}', values: '1x40'}
      - {series: 'orrery_tables_mirrors{state="running", node="tables-1"}', values: '1x40'}
    alert_rule_test:
      - eval_time: 15m
        alertname: MirrorStalled
        exp_alerts: [{exp_labels: {state: failed, node: tables-1}}]
      - eval_time: 15m
        alertname: TableMaintenanceFailing
        exp_alerts: [{exp_labels: {node: tables-1}}]
      - eval_time: 15m
        alertname: CatalogRequestsFailing
        exp_alerts: [{exp_labels: {status: "503", node: tables-1}}]
  - interval: 30s
    input_series:
      - {series: 'orrery_search_index_errors_total{node="search-1"}', values: '0+1x40'}
      - {series: 'orrery_search_lag_changes{node="search-1"}', values: '20000x40'}
      - {series: 'orrery_search_lag_changes{node="search-2"}', values: '500x40'}
      - {series: 'orrery_search_shard_failures_total{node="search-1"}', values: '0+1x40'}
    alert_rule_test:
      - eval_time: 15m
        alertname: SearchIndexWritesFailing
        exp_alerts: [{exp_labels: {node: search-1}}]
      - eval_time: 15m
        alertname: SearchIndexLagging
        exp_alerts: [{exp_labels: {node: search-1}}]
      - eval_time: 15m
        alertname: SearchShardsFailing
        exp_alerts: [{exp_labels: {node: search-1}}]
  - interval: 30s
    input_series:
      - {series: 'orrery_postgres_primary{node="postgres-1"}', values: '0x9 1x30'}
      - {series: 'orrery_postgres_primary{node="postgres-2"}', values: '0x40'}
      - {series: 'orrery_postgres_replicas{node="postgres-1"}', values: '_x10 0x30'}
      - {series: 'orrery_postgres_replication_lag_bytes{node="postgres-2"}', values: '100000000x40'}
      - {series: 'orrery_postgres_replication_lag_bytes{node="postgres-3"}', values: '1000000x40'}
    alert_rule_test:
      - eval_time: 3m
        alertname: PostgresNoPrimary
        exp_alerts: [{exp_labels: {}}]
      - eval_time: 15m
        alertname: PostgresNoSynchronousReplica
        exp_alerts: [{exp_labels: {node: postgres-1}}]
      - eval_time: 15m
        alertname: PostgresReplicaLagging
        exp_alerts: [{exp_labels: {node: postgres-2}}]
