# Prometheus alerting rules. The table in docs/reference/metrics.md is generated from this file.
groups:
  - name: quorate
    rules:
      - alert: QuorateNoLeader
        expr: "max by (job) (quorate_leader) == 0 or absent(quorate_leader)"
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "The cluster has no leader. Writes and linearizable reads are blocked."
          cause: "A majority of the voters are down, partitioned, or out of disk space."
          action: "Run `quorate doctor` to find the nodes, then start them or fix the network. If they are permanently lost, see `quorate recover --help`."

      - alert: QuorateVoterMissing
        expr: "(quorate_voters_active > 0) < quorate_voters"
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "A voter is not responding to the leader. A three-node cluster cannot survive another failure."
          cause: "The node is down, hung, or unreachable."
          action: "Run `quorate doctor` to find the node, and start it. If its disk is lost, start it with an empty data directory."

      - alert: QuorateDiskFull
        expr: "quorate_disk_full == 1"
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "A node's disk is full, or has no space for a snapshot that the node needs. The node accepts no writes and cannot lead."
          cause: "The disk is too small, or other files are filling it."
          action: "Free up space or grow the disk. The node resumes without a restart."

      - alert: QuorateWatermarkReached
        expr: "max by (job) (quorate_watermark_reached) == 1"
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The disks are almost full, so the cluster rejects new instances, definitions and appends."
          cause: "Too few voters have more free space than `storage.reserved_space`."
          action: "Grow the disks, or delete instances and shorten the feed. The cluster resumes by itself."

      - alert: QuorateDiskSpaceLow
        expr: "quorate_disk_available_bytes < 2 * quorate_disk_reserved_bytes or predict_linear(quorate_disk_available_bytes[1h], 86400) < 0"
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "A node's disk is close to its watermark, or will be full within a day."
          cause: "The data grows, or other files are filling the disk."
          action: "Grow the disk, or delete instances and shorten the feed. `quorate doctor` estimates the time that is left."

      - alert: QuorateBackupStale
        expr: "min by (job) (quorate_backup_age_seconds) > 300"
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The newest moment that the continuous backup can restore is more than five minutes old."
          cause: "The bucket is unreachable, the archive is damaged or gone, or a base is still being uploaded."
          action: "`quorate doctor` shows the error and that moment. The upload resumes by itself."

      - alert: QuorateBackupFailing
        expr: "min by (job) (quorate_backup_failing) == 1 or min by (job) (quorate_backup_check_age_seconds) > 86400"
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "A part of the continuous backup keeps failing, or it has not been checked for a day."
          cause: "The nodes may not list, read, replace or delete objects, or a base cannot be completed."
          action: "`quorate doctor` shows the error, and the time of the last check."

      - alert: QuorateStorageQuotaNear
        expr: "max by (job) (quorate_storage_used_bytes / quorate_storage_quota_bytes) >= 0.8"
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The cluster has used 80 % of its storage quota. At 100 %, new instances, definitions and appends are rejected."
          cause: "Instances and their histories are kept until they are deleted."
          action: "Delete finished instances (`retain` does this automatically), or check the free disk space and raise the quota with `quorate storage set --quota`."

      - alert: QuorateDiskSlow
        expr: "histogram_quantile(0.99, rate(quorate_fsync_seconds_bucket[5m])) > 0.2"
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "A node's 99th percentile fsync latency is above 200 ms. Writes are slow, and leadership may move."
          cause: "The disk is slow, failing, or shared with other workloads."
          action: "Move the data directory to a dedicated disk. Meanwhile, move leadership to a faster node with `quorate cluster transfer`."

      - alert: QuorateNodeLagging
        expr: "min_over_time(quorate_peer_lag_entries[10m]) > 10000"
        labels: { severity: warning }
        annotations:
          summary: "A node has lagged by more than 10,000 entries for ten minutes, and cannot stand in for a node that fails."
          cause: "The node is down, or its disk or network cannot keep up with the write load."
          action: "Start the node. If it is running, compare its fsync latency and network with those of the other nodes."

      - alert: QuorateClockSkew
        expr: "abs(quorate_peer_clock_skew_seconds) > 1"
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A node's clock differs from the leader's by more than a second. Timestamps follow the clocks of a quorum."
          cause: "Time synchronization (NTP, chrony) is not working on one of the hosts."
          action: "Run `quorate doctor` to find the host, and fix its time synchronization."

      - alert: QuorateLogTimeBehind
        expr: "quorate_log_time_offset_seconds < -5"
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The clocks have leapt ahead, and log time has not followed them."
          cause: "A time server is wrong, or all virtual machines were paused."
          action: "If the clocks are wrong, correct them, and until then restart at most one node at a time. If they are right, run `quorate cluster confirm-time` with the current time."

      - alert: QuorateLogTimeAhead
        expr: "quorate_log_time_offset_seconds > 5"
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Log time is ahead of the clocks. Timers for a date fire early, and other timers take twice as long."
          cause: "The clocks were set back, or the cluster was started while they were ahead."
          action: "If the clocks are wrong, correct them. Otherwise wait for twice the offset, or restore a backup with `--reset-time`."

      - alert: QuorateLogNotCompacted
        expr: "increase(quorate_snapshots_failed_total[30m]) > 0"
        labels: { severity: warning }
        annotations:
          summary: "A node cannot write snapshots, so its log will grow until the disk is full."
          cause: "The disk has no space for another snapshot, or is failing."
          action: "Check the node's log for the error, then free up space or replace the disk."

      - alert: QuorateLogDamaged
        expr: "increase(quorate_log_scrub_errors_total[1h]) > 0"
        labels: { severity: warning }
        annotations:
          summary: "A node has found damage in its log or its checkpoint file."
          cause: "A failing disk or faulty memory, or another program has changed the files."
          action: "Keep the node running, because it replaces the file with a new checkpoint. Check the disk; the node's log names the file."

      - alert: QuorateStoreDamaged
        expr: "quorate_store_damaged > 0"
        labels: { severity: critical }
        annotations:
          summary: "A node has found damage in its store. Requests and backups that need the damaged data fail on that node."
          cause: "A failing disk or faulty memory, or another program has changed the files."
          action: "Keep the other nodes running, because the node repairs the file from them. Check the disk; the node's log names the file."

      - alert: QuorateDiverged
        expr: "quorate_divergences_total > 0"
        labels: { severity: critical }
        annotations:
          summary: "Nodes have computed different states from the same log."
          cause: "Faulty memory, different binaries on the nodes, or a bug."
          action: "Check the node's log for the entry and the nodes involved. Restart the diverged node with an empty data directory, and report the bug."

      - alert: QuorateOverloaded
        expr: "rate(quorate_proposals_total{outcome=\"overloaded\"}[5m]) + ignoring (outcome) rate(quorate_inbox_overloaded_total[5m]) > 0"
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A node is rejecting requests because its queues are full. Clients get 429 and retry."
          cause: "The write load exceeds what the disks or CPUs can sustain."
          action: "Compare fsync and apply latency on the dashboard. Reduce the load, or use faster disks."

      - alert: QuorateInvalidMessages
        expr: "increase(quorate_peer_invalid_messages_total[15m]) > 0"
        labels: { severity: critical }
        annotations:
          summary: "A node has received messages that violate the protocol, and has closed the sender's connections."
          cause: "Faulty memory or network hardware, a bug, or an attacker on the cluster's network."
          action: "Check the node's log for the sender, and keep that node stopped until you know the cause."

      - alert: QuorateTimersLate
        expr: "quorate_timer_lag_seconds > 5"
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "State machine timers are firing more than five seconds late."
          cause: "The leader cannot commit entries in time, or applying them is slow."
          action: "Run `quorate doctor` to check for slow disks and missing nodes. Otherwise, check apply latency on the dashboard."

      - alert: QuoratePeerDisconnected
        expr: "quorate_peer_connected == 0"
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A node has no connection to another member. If either is the leader, the other receives no entries."
          cause: "The member is down, the network between them is broken, or one rejects the other."
          action: "Run `quorate doctor` to see the nodes and the reason."

      - alert: QuorateTwoVoters
        expr: "max by (job) (quorate_voters) == 2"
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The cluster has two voters, and becomes unavailable if either fails or restarts."
          cause: "A voter was removed and not replaced."
          action: "Add a third voter with `quorate server --join`."

      - alert: QuorateCertificateExpiresSoon
        expr: "quorate_certificate_expiry_timestamp_seconds - time() < 14 * 86400"
        labels: { severity: warning }
        annotations:
          summary: "A node or CA certificate expires within 14 days."
          cause: "It has not been renewed, or the node cannot load the new files (see its log)."
          action: "Renew it with `quorate cert node`, or replace the CA as `quorate cert --help` describes. No restart is needed."

      - alert: QuorateCertificateExpiresNow
        expr: "quorate_certificate_expiry_timestamp_seconds - time() < 2 * 86400"
        labels: { severity: critical }
        annotations:
          summary: "A node or CA certificate expires within two days, or has expired. Connections fail once it has."
          cause: "It has not been renewed, or the node cannot load the new files (see its log)."
          action: "Renew it now with `quorate cert node`, or replace the CA as `quorate cert --help` describes."

      - alert: QuorateNewIncidents
        expr: "max by (job, machine) (quorate_incidents) > (max by (job, machine) (max_over_time(quorate_incidents[1m] offset 5m)) or 0 * max by (job, machine) (quorate_incidents))"
        labels: { severity: warning }
        annotations:
          summary: "A machine has more incidents than five minutes ago. Unlike QuorateIncidents, this fires again while older ones are open."
          cause: "More work has failed in a way that its definition does not handle."
          action: "Run `quorate incident list MACHINE`. To receive each incident, use `quorate watch --incidents --url URL`."

      - alert: QuorateIncidents
        expr: "max by (job, machine) (quorate_incidents) > 0"
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Work has failed, and waits for an operator."
          cause: "A task, child, timer, message, deferred event or transition has failed in a way that its definition does not handle."
          action: "Run `quorate incident list MACHINE` to see the causes. Fix them, then run `quorate incident retry`, `resolve` or `discard`."

      - alert: QuorateWorkWaiting
        expr: "max by (job, machine) (quorate_waiting_work) > 0 unless on (job) max by (job) (quorate_cluster_paused) == 1"
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "A machine has had waiting work for half an hour."
          cause: "Its work waits for the quota, a suspended machine, or a task or child that does not end."
          action: "Run `quorate incident list MACHINE --waiting` to see the reasons."

      - alert: QuorateTasksUnpolled
        expr: "max by (job, machine, task) (quorate_tasks{status=\"ready\"}) > 0 and max by (job, machine, task) (quorate_task_workers) == 0 and max by (job, machine, task) (quorate_tasks{status=\"running\"}) == 0 unless max by (job, machine, task) (quorate_task_queue_paused) == 1 unless on (job) max by (job) (quorate_cluster_paused) == 1"
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Tasks are ready, but no worker has polled for them for five minutes."
          cause: "The workers are down, lack the role `worker`, or have no handler for a new task."
          action: "Run `quorate task workers MACHINE`, check the logs of the workers, and start one for this task."

      - alert: QuorateMachineSuspended
        expr: "max by (job) (quorate_suspended_machines) > 0"
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "A machine has been suspended for half an hour."
          cause: "An operator has suspended it, or its background work has panicked."
          action: "Run `quorate doctor` to see which, and `quorate machine resume` once the cause is fixed."

      - alert: QuorateClusterPaused
        expr: "max by (job) (quorate_cluster_paused) == 1"
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The cluster has been paused since it was restored. It rejects proposals, and does no work."
          cause: "Its open tasks may have run after the backup was taken, so they do not start by themselves."
          action: "Once it is safe to repeat them, run `quorate cluster resume`."

      - alert: QuorateBacklogGrowing
        expr: "max by (job, machine, task) (quorate_task_oldest_ready_age_seconds) > 600 and max by (job, machine, task) (quorate_tasks{status=\"ready\"}) > max by (job, machine, task) (quorate_tasks{status=\"ready\"} offset 15m) unless max by (job, machine, task) (quorate_task_queue_paused) == 1"
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "A task queue keeps growing, and its oldest ready task has waited for more than ten minutes."
          cause: "The workers are too few or too slow, or the tasks are blocked by a limit or by the order of their key."
          action: "Run `quorate task queues MACHINE`. Start more workers, or raise the limits with `quorate task limit`."
