# See docs/operations/monitoring.md for causes and fixes. Test with `promtool test rules alerts_test.yml`.
groups:
  - name: tallyring
    rules:
      - alert: TallyringDown
        expr: up{job="tallyring"} == 0
        for: 1m
        labels: {severity: critical}
      - alert: TallyringShardDown
        expr: tallyring_shard_up == 0
        for: 1m
        labels: {severity: critical}
      - alert: TallyringCertificateExpiring
        expr: min without (shard) (tallyring_tls_expiry_timestamp_seconds) - time() < 14 * 86400
        labels: {severity: warning}
      - alert: TallyringRefusesWrites
        expr: tallyring_alarm_raised{alarm=~"writes|keys_full|disk_low"} == 1
        labels: {severity: critical}
      - alert: TallyringAlarm
        expr: tallyring_alarm_raised{alarm!~"writes|keys_full|keys_high|disk_low|disk_filling"} == 1
        for: 1m
        labels: {severity: warning}
      - alert: TallyringErrors
        expr: |
          sum by (instance) (rate(tallyring_requests_total{status="5xx"}[5m]))
            > 0.01 * sum by (instance) (rate(tallyring_requests_total[5m]))
        for: 5m
        labels: {severity: warning}
      - alert: TallyringSlowWrites
        expr: |
          histogram_quantile(0.99, sum by (instance, le) (
            rate(tallyring_request_duration_seconds_bucket{method="POST", route=~"/v1/(boards/{board}/)?entries"}[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
      - alert: TallyringSlowReads
        expr: |
          histogram_quantile(0.99, sum by (instance, le) (
            rate(tallyring_request_duration_seconds_bucket{method="GET", route=~"/v1/boards/{board}/entries(/{member})?"}[5m]))) > 0.1
        for: 10m
        labels: {severity: warning}
      - alert: TallyringReaderDetached
        expr: max without (process) (tallyring_reader_definitions_age_seconds) > 30
        for: 1m
        labels: {severity: warning}
      - alert: TallyringReaderTokensDiffer
        expr: max without (process) (tallyring_reader_tokens_differ) == 1
        for: 5m
        labels: {severity: warning}
      - alert: TallyringReaderStale
        expr: max without (process) (tallyring_reader_stale_shards) > 0
        for: 1m
        labels: {severity: warning}
      - alert: TallyringQueueLong
        expr: tallyring_queue_waiting > 50000
        for: 1m
        labels: {severity: warning}
      - alert: TallyringRanksOld
        expr: tallyring_projection_behind_seconds > 5
        for: 1m
        labels: {severity: warning}
      - alert: TallyringRanksNotServed
        expr: sum by (instance, shard) (tallyring_projection_phase{phase=~"following|waiting"}) == 0
        for: 5m
        labels: {severity: warning}
      - alert: TallyringPeerSilent
        # A peer is down after 30 s without an exchange, even if it has not been reached since a restart.
        expr: max without (state) (tallyring_peer_state{state="down"}) == 1
        for: 1m
        labels: {severity: warning}
      - alert: TallyringPeerBehind
        expr: min_over_time(tallyring_peer_rows_behind[5m]) > 10000
        labels: {severity: warning}
      - alert: TallyringClocksApart
        expr: abs(tallyring_peer_clock_offset_ms) > 1000
        for: 5m
        labels: {severity: warning}
      - alert: TallyringNewIncarnations
        expr: delta(tallyring_incarnations[1d]) > 3
        labels: {severity: warning}
      - alert: TallyringCellsDamaged
        expr: increase(tallyring_repair_damaged_total[1h]) > 0
        labels: {severity: warning}
      - alert: TallyringFinalsWait
        expr: tallyring_finals_pending > 0
        for: 1h
        labels: {severity: warning}
      - alert: TallyringKeysMany
        expr: tallyring_facts_live / tallyring_facts_max >= 0.7
        labels: {severity: warning}
      - alert: TallyringDiskFilling
        expr: tallyring_disk_full_seconds < 3 * 86400
        for: 15m
        labels: {severity: warning}
      - alert: TallyringBackupOld
        expr: min without (shard) (tallyring_backup_age_seconds / tallyring_backup_interval_seconds) > 3
        for: 15m
        labels: {severity: warning}
      - alert: TallyringScoresClamped
        expr: increase(tallyring_projection_clamped_total[1h]) > 0
        labels: {severity: warning}
      - alert: TallyringRateLimited
        expr: rate(tallyring_rate_limited_total[5m]) > 1
        for: 10m
        labels: {severity: info}
