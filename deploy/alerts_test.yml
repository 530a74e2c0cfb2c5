# Run with `promtool test rules alerts_test.yml`. Every alert must fire in the first test, and none in the second.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - { series: 'quorate_leader{job="a", instance="1"}', values: "0x60" }
      - { series: 'quorate_voters{job="a", instance="1"}', values: "3x60" }
      - { series: 'quorate_voters_active{job="a", instance="1"}', values: "2x60" }
      - { series: 'quorate_disk_full{job="a", instance="1"}', values: "1x60" }
      - { series: 'quorate_watermark_reached{job="a", instance="1"}', values: "1x60" }
      - { series: 'quorate_disk_available_bytes{job="a", instance="1"}', values: "9000-20x60" }
      - { series: 'quorate_disk_reserved_bytes{job="a", instance="1"}', values: "1000x60" }
      - { series: 'quorate_backup_age_seconds{job="a", instance="1"}', values: "0+60x60" }
      - { series: 'quorate_backup_failing{job="a", instance="1"}', values: "1x60" }
      - { series: 'quorate_storage_used_bytes{job="a", instance="1"}', values: "800x60" }
      - { series: 'quorate_storage_quota_bytes{job="a", instance="1"}', values: "1000x60" }
      - { series: 'quorate_fsync_seconds_bucket{job="a", instance="1", le="0.131072"}', values: "0+98x60" }
      - { series: 'quorate_fsync_seconds_bucket{job="a", instance="1", le="0.262144"}', values: "0+98x60" }
      - { series: 'quorate_fsync_seconds_bucket{job="a", instance="1", le="+Inf"}', values: "0+100x60" }
      - { series: 'quorate_peer_lag_entries{job="a", instance="1", peer="2"}', values: "20000x60" }
      - { series: 'quorate_peer_clock_skew_seconds{job="a", instance="1", peer="2"}', values: "-2x60" }
      - { series: 'quorate_log_time_offset_seconds{job="a", instance="1"}', values: "-3600x60" }
      - { series: 'quorate_log_time_offset_seconds{job="b", instance="4"}', values: "3600x60" }
      - { series: 'quorate_snapshots_failed_total{job="a", instance="1"}', values: "0+1x60" }
      - { series: 'quorate_log_scrub_errors_total{job="a", instance="1"}', values: "0+1x60" }
      - { series: 'quorate_store_damaged{job="a", instance="1"}', values: "1x60" }
      - { series: 'quorate_divergences_total{job="a", instance="1"}', values: "1x60" }
      - { series: 'quorate_proposals_total{job="a", instance="1", outcome="overloaded"}', values: "0+5x60" }
      - { series: 'quorate_inbox_overloaded_total{job="a", instance="1"}', values: "0x60" }
      - { series: 'quorate_peer_invalid_messages_total{job="a", instance="1"}', values: "0+1x60" }
      - { series: 'quorate_timer_lag_seconds{job="a", instance="1"}', values: "9x60" }
      - { series: 'quorate_peer_connected{job="a", instance="1", peer="2"}', values: "0x60" }
      - { series: 'quorate_certificate_expiry_timestamp_seconds{job="a", instance="1", certificate="node"}', values: "86400x60" }
      - { series: 'quorate_certificate_expiry_timestamp_seconds{job="a", instance="1", certificate="ca"}', values: "864000x60" }
      - { series: 'quorate_voters{job="b", instance="4"}', values: "2x60" }
      # The workers are gone. Two nodes report the same incidents.
      - { series: 'quorate_tasks{job="a", instance="1", machine="mail", task="send", status="ready"}', values: "0+10x60" }
      - { series: 'quorate_tasks{job="a", instance="1", machine="mail", task="send", status="running"}', values: "0x60" }
      - { series: 'quorate_task_oldest_ready_age_seconds{job="a", instance="1", machine="mail", task="send"}', values: "0+60x60" }
      - { series: 'quorate_task_workers{job="a", instance="1", machine="mail", task="send"}', values: "0x60" }
      - { series: 'quorate_task_queue_paused{job="a", instance="1", machine="mail", task="send"}', values: "0x60" }
      - { series: 'quorate_incidents{job="a", instance="1", machine="mail"}', values: "2x60" }
      - { series: 'quorate_incidents{job="a", instance="2", machine="mail"}', values: "2x60" }
      - { series: 'quorate_waiting_work{job="a", instance="2", machine="mail"}', values: "2x60" }
      - { series: 'quorate_task_queue_paused{job="a", instance="1", machine="mail", task="bill"}', values: "1x60" }
      - { series: 'quorate_suspended_machines{job="a", instance="1"}', values: "1x60" }
      - { series: 'quorate_cluster_paused{job="restored", instance="1"}', values: "1x60" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 40m
        exp_samples:
          - { labels: '{alertname="QuorateNoLeader"}', value: 1 }
          - { labels: '{alertname="QuorateVoterMissing"}', value: 1 }
          - { labels: '{alertname="QuorateDiskFull"}', value: 1 }
          - { labels: '{alertname="QuorateWatermarkReached"}', value: 1 }
          - { labels: '{alertname="QuorateDiskSpaceLow"}', value: 1 }
          - { labels: '{alertname="QuorateBackupStale"}', value: 1 }
          - { labels: '{alertname="QuorateBackupFailing"}', value: 1 }
          - { labels: '{alertname="QuorateStorageQuotaNear"}', value: 1 }
          - { labels: '{alertname="QuorateDiskSlow"}', value: 1 }
          - { labels: '{alertname="QuorateNodeLagging"}', value: 1 }
          - { labels: '{alertname="QuorateClockSkew"}', value: 1 }
          - { labels: '{alertname="QuorateLogTimeBehind"}', value: 1 }
          - { labels: '{alertname="QuorateLogTimeAhead"}', value: 1 }
          - { labels: '{alertname="QuorateLogNotCompacted"}', value: 1 }
          - { labels: '{alertname="QuorateLogDamaged"}', value: 1 }
          - { labels: '{alertname="QuorateStoreDamaged"}', value: 1 }
          - { labels: '{alertname="QuorateDiverged"}', value: 1 }
          - { labels: '{alertname="QuorateOverloaded"}', value: 1 }
          - { labels: '{alertname="QuorateInvalidMessages"}', value: 1 }
          - { labels: '{alertname="QuorateTimersLate"}', value: 1 }
          - { labels: '{alertname="QuoratePeerDisconnected"}', value: 1 }
          - { labels: '{alertname="QuorateTwoVoters"}', value: 1 }
          # The test's clock starts at 0, so the node certificate has one day left and the CA ten.
          - { labels: '{alertname="QuorateCertificateExpiresSoon"}', value: 2 }
          - { labels: '{alertname="QuorateCertificateExpiresNow"}', value: 1 }
          - { labels: '{alertname="QuorateIncidents"}', value: 1 }
          - { labels: '{alertname="QuorateWorkWaiting"}', value: 1 }
          - { labels: '{alertname="QuorateTasksUnpolled"}', value: 1 }
          - { labels: '{alertname="QuorateClusterPaused"}', value: 1 }
          - { labels: '{alertname="QuorateMachineSuspended"}', value: 1 }
          - { labels: '{alertname="QuorateBacklogGrowing"}', value: 1 }

  - interval: 1m
    input_series:
      # Node 3 is cut off: the others have a leader.
      - { series: 'quorate_leader{job="a", instance="1"}', values: "1x60" }
      - { series: 'quorate_leader{job="a", instance="3"}', values: "0x60" }
      - { series: 'quorate_voters{job="a", instance="1"}', values: "3x60" }
      - { series: 'quorate_voters{job="a", instance="2"}', values: "3x60" }
      - { series: 'quorate_voters_active{job="a", instance="1"}', values: "3x60" }
      - { series: 'quorate_voters_active{job="a", instance="2"}', values: "0x60" }
      - { series: 'quorate_disk_full{job="a", instance="1"}', values: "0x60" }
      - { series: 'quorate_watermark_reached{job="a", instance="1"}', values: "0x60" }
      - { series: 'quorate_disk_available_bytes{job="a", instance="1"}', values: "9000-1x60" }
      - { series: 'quorate_disk_reserved_bytes{job="a", instance="1"}', values: "1000x60" }
      - { series: 'quorate_backup_age_seconds{job="a", instance="1"}', values: "5x60" }
      - { series: 'quorate_backup_failing{job="a", instance="1"}', values: "0x60" }
      - { series: 'quorate_storage_used_bytes{job="a", instance="1"}', values: "799x60" }
      - { series: 'quorate_storage_quota_bytes{job="a", instance="1"}', values: "1000x60" }
      - { series: 'quorate_fsync_seconds_bucket{job="a", instance="1", le="0.131072"}', values: "0+100x60" }
      - { series: 'quorate_fsync_seconds_bucket{job="a", instance="1", le="+Inf"}', values: "0+100x60" }
      # A burst of writes: the peer catches up again and again.
      - { series: 'quorate_peer_lag_entries{job="a", instance="1", peer="2"}', values: "20000 0 20000 0 20000 0 20000 0 20000 0 20000 0 20000" }
      - { series: 'quorate_peer_clock_skew_seconds{job="a", instance="1", peer="2"}', values: "0.02x60" }
      # The clocks leap for a moment, and are later set back by a minute.
      - { series: 'quorate_log_time_offset_seconds{job="a", instance="1"}', values: "0 -3600 0 0 60 30 0x54" }
      - { series: 'quorate_snapshots_failed_total{job="a", instance="1"}', values: "2x60" }
      - { series: 'quorate_log_scrub_errors_total{job="a", instance="1"}', values: "0x60" }
      - { series: 'quorate_store_damaged{job="a", instance="1"}', values: "0x60" }
      - { series: 'quorate_divergences_total{job="a", instance="1"}', values: "0x60" }
      - { series: 'quorate_proposals_total{job="a", instance="1", outcome="overloaded"}', values: "7x60" }
      - { series: 'quorate_inbox_overloaded_total{job="a", instance="1"}', values: "0x60" }
      - { series: 'quorate_peer_invalid_messages_total{job="a", instance="1"}', values: "0x60" }
      - { series: 'quorate_timer_lag_seconds{job="a", instance="1"}', values: "0.012x60" }
      # A restart of a peer, a short outage of a receiver, and 15 days left.
      - { series: 'quorate_peer_connected{job="a", instance="1", peer="2"}', values: "1x4 0x2 1x50" }
      - { series: 'quorate_certificate_expiry_timestamp_seconds{job="a", instance="1", certificate="node"}', values: "1296000x60" }
      # A queue that drains through another node, one that grows but is fast, and a paused one.
      - { series: 'quorate_tasks{job="a", instance="1", machine="mail", task="draining", status="ready"}', values: "900-10x60" }
      - { series: 'quorate_tasks{job="a", instance="1", machine="mail", task="draining", status="running"}', values: "0x60" }
      - { series: 'quorate_task_oldest_ready_age_seconds{job="a", instance="1", machine="mail", task="draining"}', values: "900+60x60" }
      - { series: 'quorate_task_workers{job="a", instance="1", machine="mail", task="draining"}', values: "0x60" }
      - { series: 'quorate_task_workers{job="a", instance="2", machine="mail", task="draining"}', values: "1x60" }
      - { series: 'quorate_tasks{job="a", instance="1", machine="mail", task="fast", status="ready"}', values: "0+10x60" }
      - { series: 'quorate_tasks{job="a", instance="1", machine="mail", task="fast", status="running"}', values: "1x60" }
      - { series: 'quorate_task_oldest_ready_age_seconds{job="a", instance="1", machine="mail", task="fast"}', values: "30x60" }
      - { series: 'quorate_task_workers{job="a", instance="1", machine="mail", task="fast"}', values: "0x60" }
      - { series: 'quorate_tasks{job="a", instance="1", machine="mail", task="paused", status="ready"}', values: "0+10x60" }
      - { series: 'quorate_tasks{job="a", instance="1", machine="mail", task="paused", status="running"}', values: "0x60" }
      - { series: 'quorate_task_oldest_ready_age_seconds{job="a", instance="1", machine="mail", task="paused"}', values: "900+60x60" }
      - { series: 'quorate_task_workers{job="a", instance="1", machine="mail", task="paused"}', values: "0x60" }
      - { series: 'quorate_task_queue_paused{job="a", instance="1", machine="mail", task="paused"}', values: "1x60" }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 7m, exp_samples: [] }
      - { expr: ALERTS, eval_time: 12m, exp_samples: [] }
      - { expr: ALERTS, eval_time: 40m, exp_samples: [] }

  - name: a further incident alerts again, and one that is retried soon does not become a lasting alert
    interval: 1m
    input_series:
      - { series: 'quorate_incidents{job="a", instance="1", machine="mail"}', values: "_x9 1x19 2x19" }
      - { series: 'quorate_incidents{job="a", instance="1", machine="brief"}', values: "_x19 1x2 stale" }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertname="QuorateNewIncidents"})', eval_time: 11m, exp_samples: [{ labels: "{}", value: 1 }] }
      - { expr: 'ALERTS{alertname="QuorateNewIncidents"}', eval_time: 27m, exp_samples: [] }
      - { expr: 'count(ALERTS{alertname="QuorateNewIncidents"})', eval_time: 31m, exp_samples: [{ labels: "{}", value: 1 }] }
      - { expr: 'ALERTS{machine="brief"}', eval_time: 31m, exp_samples: [] }
