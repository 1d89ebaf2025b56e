# Alerting rules, for Prometheus and as the defaults of the telemetry service.
# docs/operating.md gives the action for each alert.
groups:
  - name: orrery
    rules:
      - alert: ProcessDown
        expr: up{job="orrery"} == 0
        for: 1m
      - alert: NoLeader
        expr: sum by (service) (orrery_raft_groups{role="leader"}) < max by (service) (orrery_placement_raft_groups or sum by (service, node) (orrery_raft_groups))
        for: 1m
      - alert: MissingReplicas
        expr: max by (service) (orrery_placement_missing_replicas) > 0
        for: 10m
      - alert: DiskNearlyFull
        expr: orrery_disk_free_bytes < 2 * orrery_disk_kept_free_bytes
        for: 1m
      - alert: WritesRefused
        expr: orrery_disk_free_bytes < orrery_disk_kept_free_bytes
      - alert: WrongClock
        expr: abs(orrery_clock_ahead_seconds) > 10
        for: 1m
      - alert: MemberRebuilds
        expr: orrery_raft_joining + orrery_raft_recovering > 0
        for: 10m
      - alert: DamagedLog
        expr: orrery_raft_quarantined_logs > 0
      - alert: ObjectsInDanger
        expr: sum(orrery_objects_blobs_endangered{spare="0"}) > 0
        for: 15m
      - alert: ObjectsUnreadable
        expr: sum(orrery_objects_blobs_endangered{spare="-1"}) > 0
        for: 1m
      - alert: RegistryStale
        expr: orrery_registry_kv_silence_seconds > 0
        for: 1m
      - alert: SlowDisk
        expr: histogram_quantile(0.5, rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m])) > 0.02
        for: 10m
      - alert: BusyProcess
        expr: histogram_quantile(0.99, rate(orrery_event_loop_lag_seconds_bucket[5m])) > 0.25
        for: 10m
      - alert: BackgroundJobFailing
        expr: orrery_background_job_failing > 0
        for: 1m
      - alert: OpenFiles
        expr: process_open_fds / process_max_fds > 0.8
        for: 5m
      - alert: ConsumerStalled
        expr: orrery_broker_group_stalled_partitions > 0
        for: 5m
      - alert: UpstreamAway
        expr: orrery_gateway_upstream_servers_usable == 0
        for: 1m
      - alert: BackupTooOld
        expr: time() - max by (service) (orrery_backup_last_success_timestamp_seconds > 0) > 26 * 3600
        for: 10m
      - alert: SeriesLimitReached
        expr: rate(orrery_telemetry_tsdb_rejected_samples_total{reason="series_limit"}[5m]) > 0
        for: 10m
      - alert: RuleEvaluationFailing
        expr: rate(orrery_telemetry_rules_evaluation_failures_total[5m]) > 0
        for: 10m
      - alert: NotificationsFailing
        expr: rate(orrery_telemetry_rules_notification_errors_total[5m]) > 0
        for: 10m
      - alert: BucketEventsDelayed
        expr: orrery_objects_oldest_event_seconds > 300
        for: 5m
      - alert: BucketEventsDropped
        expr: orrery_objects_events_dropped > 0
        for: 1m
      - alert: DocumentRequestsFailing
        expr: rate(orrery_documents_request_errors_total{code="InternalServerError"}[5m]) > 0.1 or rate(orrery_documents_request_errors_total{code="ServiceUnavailable"}[5m]) > 0.1
        for: 5m
      - alert: GlobalIndexLagging
        expr: orrery_documents_shard_index_lag_entries > 10000
        for: 5m
      - alert: ScheduledRunsOverdue
        expr: orrery_scheduler_overdue_seconds > 60
        for: 5m
      - alert: ScheduledRunsFailing
        expr: increase(orrery_scheduler_attempts_total{state!="pending", state!="succeeded"}[15m]) > 0
        for: 1m
      - alert: NotificationsDiscarded
        expr: increase(orrery_sns_deliveries_total{result="discarded"}[15m]) > 0
        for: 1m
      - alert: NotificationsBacklog
        expr: orrery_sns_pending_deliveries > 10000
        for: 10m
      - alert: MirrorStalled
        expr: orrery_tables_mirrors{state!="running"} > 0
        for: 10m
      - alert: TableMaintenanceFailing
        expr: orrery_tables_maintenance_errors > 0
        for: 10m
      - alert: CatalogRequestsFailing
        expr: rate(orrery_tables_requests_total{status=~"5.."}[5m]) > 0
        for: 10m
      - alert: SearchIndexWritesFailing
        expr: rate(orrery_search_index_errors_total[5m]) > 0
        for: 10m
      - alert: SearchIndexLagging
        expr: orrery_search_lag_changes > 10000
        for: 10m
      - alert: SearchShardsFailing
        expr: rate(orrery_search_shard_failures_total[5m]) > 0
        for: 10m
      - alert: PostgresNoPrimary
        expr: max(orrery_postgres_primary) == 0
        for: 1m
      - alert: PostgresNoSynchronousReplica
        expr: orrery_postgres_replicas == 0
        for: 1m
      - alert: PostgresReplicaLagging
        expr: orrery_postgres_replication_lag_bytes > 64 * 1024 * 1024
        for: 5m
