# promtool test rules alerts_test.yml
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: every alert fires for an unhealthy agent
    interval: 1m
    input_series:
      - {series: 'up{job="tallyring", instance="eu"}', values: 0x90}
      - {series: 'tallyring_shard_up{instance="eu", shard="1"}', values: 0x90}
      - {series: 'tallyring_tls_expiry_timestamp_seconds{instance="eu", shard="0", file="cert_file"}', values: 86400x90}
      - {series: 'tallyring_alarm_raised{instance="eu", alarm="writes"}', values: 1x90}
      - {series: 'tallyring_alarm_raised{instance="eu", alarm="redis_full"}', values: 1x90}
      - {series: 'tallyring_requests_total{instance="eu", status="2xx"}', values: 0+90x90}
      - {series: 'tallyring_requests_total{instance="eu", status="5xx"}', values: 0+10x90}
      - {series: 'tallyring_request_duration_seconds_bucket{instance="eu", le="0.5", method="POST", route="/v1/boards/{board}/entries"}', values: 0+90x90}
      - {series: 'tallyring_request_duration_seconds_bucket{instance="eu", le="1.0", method="POST", route="/v1/boards/{board}/entries"}', values: 0+100x90}
      - {series: 'tallyring_request_duration_seconds_bucket{instance="eu", le="+Inf", method="POST", route="/v1/boards/{board}/entries"}', values: 0+100x90}
      - {series: 'tallyring_request_duration_seconds_bucket{instance="eu", le="0.1", method="GET", route="/v1/boards/{board}/entries/{member}"}', values: 0+90x90}
      - {series: 'tallyring_request_duration_seconds_bucket{instance="eu", le="0.25", method="GET", route="/v1/boards/{board}/entries/{member}"}', values: 0+100x90}
      - {series: 'tallyring_request_duration_seconds_bucket{instance="eu", le="+Inf", method="GET", route="/v1/boards/{board}/entries/{member}"}', values: 0+100x90}
      - {series: 'tallyring_reader_definitions_age_seconds{instance="eu", process="0"}', values: 0+60x90}
      - {series: 'tallyring_queue_waiting{instance="eu"}', values: 60000x90}
      - {series: 'tallyring_projection_behind_seconds{instance="eu"}', values: 6x90}
      - {series: 'tallyring_projection_phase{instance="eu", phase="following"}', values: 0x90}
      - {series: 'tallyring_projection_phase{instance="eu", phase="waiting"}', values: 0x90}
      - {series: 'tallyring_peer_state{instance="eu", peer="us", state="down"}', values: 1x90}
      - {series: 'tallyring_peer_rows_behind{instance="eu", peer="us"}', values: 20000x90}
      - {series: 'tallyring_peer_clock_offset_ms{instance="eu", peer="us"}', values: -2000x90}
      - {series: 'tallyring_incarnations{instance="eu"}', values: 1+1x90}
      - {series: 'tallyring_repair_damaged_total{instance="eu"}', values: 0+1x90}
      - {series: 'tallyring_finals_pending{instance="eu"}', values: 1x90}
      - {series: 'tallyring_facts_live{instance="eu"}', values: 700x90}
      - {series: 'tallyring_disk_full_seconds{instance="eu"}', values: 200000x90}
      - {series: 'tallyring_facts_max{instance="eu"}', values: 1000x90}
      - {series: 'tallyring_alarm_raised{instance="eu", alarm="keys_high"}', values: 1x90}
      - {series: 'tallyring_projection_clamped_total{instance="eu"}', values: 0+1x90}
      - {series: 'tallyring_rate_limited_total{instance="eu"}', values: 0+600x90}
    alert_rule_test:
      - {alertname: TallyringDown, eval_time: 80m, exp_alerts: [{exp_labels: {instance: eu, severity: critical, job: tallyring}}]}
      - {alertname: TallyringShardDown, eval_time: 80m, exp_alerts: [{exp_labels: {instance: eu, severity: critical, shard: "1"}}]}
      - {alertname: TallyringCertificateExpiring, eval_time: 80m, exp_alerts: [{exp_labels: {instance: eu, severity: warning, file: cert_file}}]}
      - {alertname: TallyringRefusesWrites, eval_time: 80m, exp_alerts: [{exp_labels: {instance: eu, severity: critical, alarm: writes}}]}
      - {alertname: TallyringAlarm, eval_time: 80m, exp_alerts: [{exp_labels: {instance: eu, severity: warning, alarm: redis_full}}]}
      - {alertname: TallyringErrors, eval_time: 80m, exp_alerts: [{exp_labels: {instance: eu, severity: warning}}]}
      - {alertname: TallyringSlowWrites, eval_time: 80m, exp_alerts: [{exp_labels: {instance: eu, severity: warning}}]}
      - {alertname: TallyringSlowReads, eval_time: 80m, exp_alerts: [{exp_labels: {instance: eu, severity: warning}}]}
      - {alertname: TallyringReaderDetached, eval_time: 80m, exp_alerts: [{exp_labels: {instance: eu, severity: warning}}]}
      - {alertname: TallyringQueueLong, eval_time: 80m, exp_alerts: [{exp_labels: {instance: eu, severity: warning}}]}
      - {alertname: TallyringRanksOld, eval_time: 80m, exp_alerts: [{exp_labels: {instance: eu, severity: warning}}]}
      - {alertname: TallyringRanksNotServed, eval_time: 80m, exp_alerts: [{exp_labels: {instance: eu, severity: warning}}]}
      - {alertname: TallyringPeerSilent, eval_time: 80m, exp_alerts: [{exp_labels: {instance: eu, severity: warning, peer: us}}]}
      - {alertname: TallyringPeerBehind, eval_time: 80m, exp_alerts: [{exp_labels: {instance: eu, severity: warning, peer: us}}]}
      - {alertname: TallyringClocksApart, eval_time: 80m, exp_alerts: [{exp_labels: {instance: eu, severity: warning, peer: us}}]}
      - {alertname: TallyringNewIncarnations, eval_time: 80m, exp_alerts: [{exp_labels: {instance: eu, severity: warning}}]}
      - {alertname: TallyringCellsDamaged, eval_time: 80m, exp_alerts: [{exp_labels: {instance: eu, severity: warning}}]}
      - {alertname: TallyringFinalsWait, eval_time: 80m, exp_alerts: [{exp_labels: {instance: eu, severity: warning}}]}
      - {alertname: TallyringKeysMany, eval_time: 80m, exp_alerts: [{exp_labels: {instance: eu, severity: warning}}]}
      - {alertname: TallyringDiskFilling, eval_time: 80m, exp_alerts: [{exp_labels: {instance: eu, severity: warning}}]}
      - {alertname: TallyringScoresClamped, eval_time: 80m, exp_alerts: [{exp_labels: {instance: eu, severity: warning}}]}
      - {alertname: TallyringRateLimited, eval_time: 80m, exp_alerts: [{exp_labels: {instance: eu, severity: info}}]}

  - name: no alert fires for a healthy standby agent
    interval: 1m
    input_series:
      - {series: 'up{job="tallyring", instance="us"}', values: 1x90}
      - {series: 'tallyring_shard_up{instance="us", shard="1"}', values: 1x90}
      - {series: 'tallyring_tls_expiry_timestamp_seconds{instance="us", shard="0", file="cert_file"}', values: 8640000x90}
      - {series: 'tallyring_alarm_raised{instance="us", alarm="writes"}', values: 0x90}
      - {series: 'tallyring_requests_total{instance="us", status="2xx"}', values: 0+100x90}
      - {series: 'tallyring_requests_total{instance="us", status="5xx"}', values: 0x90}
      - {series: 'tallyring_request_duration_seconds_bucket{instance="us", le="0.5", method="POST", route="/v1/boards/{board}/entries"}', values: 0+100x90}
      - {series: 'tallyring_request_duration_seconds_bucket{instance="us", le="+Inf", method="POST", route="/v1/boards/{board}/entries"}', values: 0+100x90}
      - {series: 'tallyring_request_duration_seconds_bucket{instance="us", le="0.1", method="GET", route="/v1/boards/{board}/entries/{member}"}', values: 0+100x90}
      - {series: 'tallyring_request_duration_seconds_bucket{instance="us", le="+Inf", method="GET", route="/v1/boards/{board}/entries/{member}"}', values: 0+100x90}
      - {series: 'tallyring_reader_definitions_age_seconds{instance="us", process="0"}', values: 1x90}
      - {series: 'tallyring_projection_phase{instance="us", phase="following"}', values: 0x90}
      - {series: 'tallyring_projection_phase{instance="us", phase="waiting"}', values: 1x90}
      - {series: 'tallyring_peer_state{instance="us", peer="eu", state="down"}', values: 0x90}
      - {series: 'tallyring_peer_state{instance="us", peer="eu", state="ok"}', values: 1x90}
      - {series: 'tallyring_peer_rows_behind{instance="us", peer="eu"}', values: 0 20000 0x90}
      - {series: 'tallyring_incarnations{instance="us"}', values: 1x90}
      - {series: 'tallyring_facts_live{instance="us"}', values: 60000000x90}
      - {series: 'tallyring_facts_max{instance="us"}', values: 100000000x90}
    alert_rule_test:
      - {alertname: TallyringDown, eval_time: 80m}
      - {alertname: TallyringShardDown, eval_time: 80m}
      - {alertname: TallyringCertificateExpiring, eval_time: 80m}
      - {alertname: TallyringRefusesWrites, eval_time: 80m}
      - {alertname: TallyringAlarm, eval_time: 80m}
      - {alertname: TallyringErrors, eval_time: 80m}
      - {alertname: TallyringSlowWrites, eval_time: 80m}
      - {alertname: TallyringSlowReads, eval_time: 80m}
      - {alertname: TallyringReaderDetached, eval_time: 80m}
      - {alertname: TallyringQueueLong, eval_time: 80m}
      - {alertname: TallyringRanksOld, eval_time: 80m}
      - {alertname: TallyringRanksNotServed, eval_time: 80m}
      - {alertname: TallyringPeerSilent, eval_time: 80m}
      - {alertname: TallyringPeerBehind, eval_time: 80m}
      - {alertname: TallyringClocksApart, eval_time: 80m}
      - {alertname: TallyringNewIncarnations, eval_time: 80m}
      - {alertname: TallyringCellsDamaged, eval_time: 80m}
      - {alertname: TallyringFinalsWait, eval_time: 80m}
      - {alertname: TallyringKeysMany, eval_time: 80m}
      - {alertname: TallyringDiskFilling, eval_time: 80m}
      - {alertname: TallyringScoresClamped, eval_time: 80m}
      - {alertname: TallyringRateLimited, eval_time: 80m}
