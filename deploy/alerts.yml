# Alerts for Prometheus. docs/metrics.md is made of this file; a test checks both.
groups:
  - name: quorate
    rules:
      - alert: QuorateNoLeader
        expr: "max by (job) (quorate_leader) == 0 or absent(quorate_leader)"
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "The cluster has no leader. All writes and all linearizable reads wait."
          cause: "A majority of the voters is down, cannot reach each other, or has full disks."
          action: "`quorate doctor` names the nodes. Start them or repair their network. If they are lost forever, see docs/lost-quorum.md."

      - alert: QuorateVoterMissing
        expr: "(quorate_voters_active > 0) < quorate_voters"
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "A voter does not answer the leader. The cluster serves, but a cluster of three stops with the next failure."
          cause: "The node is down, hangs, or has lost its network."
          action: "`quorate doctor` names the node. Start it. If its disk is lost, remove the node and let a new one join."

      - alert: QuorateDiskFull
        expr: "quorate_disk_full == 1"
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The disk of a node is full. The node takes no writes and does not lead."
          cause: "Other files on the same disk, or a disk that is too small; docs/limits.md has the size."
          action: "Free some space or enlarge the disk. The node continues without a restart."

      - alert: QuorateDiskSlow
        expr: "histogram_quantile(0.99, rate(quorate_fsync_seconds_bucket[5m])) > 0.2"
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "1% of the fsyncs of a node take longer than 200 ms. Writes become slow, and the leadership may move."
          cause: "Other programs write to the same disk, or the disk is slow or fails."
          action: "Give the data directory a disk of its own. Until then, `quorate cluster transfer` moves the leadership to a faster node."

      - alert: QuorateNodeBehind
        expr: "min_over_time(quorate_peer_lag_entries[10m]) > 10000"
        labels: { severity: warning }
        annotations:
          summary: "A node has lacked more than 10,000 entries for ten minutes. It cannot replace another node that fails."
          cause: "The node is down, or its disk or network is slower than the writes of the clients."
          action: "Start the node. If it runs, compare its fsync times and its network with those of the other nodes."

      - alert: QuorateClockOff
        expr: "abs(quorate_peer_clock_skew_seconds) > 1"
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The clocks of the leader and of another node differ by more than a second. Timestamps follow the clocks of a quorum."
          cause: "The time synchronisation (NTP, chrony) of a machine does not work."
          action: "`quorate doctor` names the machine. Repair its time synchronisation."

      - alert: QuorateLogNotCompacted
        expr: "increase(quorate_snapshots_failed_total[30m]) > 0"
        labels: { severity: warning }
        annotations:
          summary: "A node cannot write snapshots. Its log grows until the disk is full."
          cause: "The disk has no room for another snapshot, or fails."
          action: "Read the log of the node for the error. Free some space or replace the disk."

      - alert: QuorateDiverged
        expr: "quorate_divergences_total > 0"
        labels: { severity: critical }
        annotations:
          summary: "The nodes have computed different states from the same entries."
          cause: "A defect in memory, different programs on the nodes, or a bug."
          action: "Read the log of the node, which names the entry and the nodes. Remove the node with the wrong state and let it join again without its data. Report the bug."

      - alert: QuorateOverloaded
        expr: "rate(quorate_proposals_total{outcome=\"overloaded\"}[5m]) + ignoring (outcome) rate(quorate_inbox_overloaded_total[5m]) > 0"
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A node refuses requests because its queues are full. Clients get 429 and try again."
          cause: "Clients write faster than the disks or the processors of the nodes can work."
          action: "Compare the fsync and apply times in the dashboard. Slow the clients down, or use faster disks."

      - alert: QuorateMessagesRefused
        expr: "increase(quorate_peer_invalid_messages_total[15m]) > 0"
        labels: { severity: critical }
        annotations:
          summary: "A node has received messages that no correct node sends, and has closed their connections."
          cause: "A defect in memory or network, a bug, or an attacker in the network of the cluster."
          action: "Read the log of the node, which names the sender. Stop the sender until you know the cause."

      - alert: QuorateTimersLate
        expr: "quorate_timer_lag_seconds > 5"
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Timers of the state machine fire more than five seconds late."
          cause: "The leader cannot commit entries in time, or the state machine works slowly."
          action: "`quorate doctor` names slow disks and missing nodes. Otherwise compare the apply times in the dashboard."

      - alert: QuoratePeerDisconnected
        expr: "quorate_peer_connected == 0"
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A node has no connection to another member. If one of them leads, the other gets no entries."
          cause: "The member is down, the network between the two is cut, or one rejects the other."
          action: "`quorate doctor` names the nodes and the reason."

      - alert: QuorateTwoVoters
        expr: "max by (job) (quorate_voters) == 2"
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The cluster has two voters. It stops if either fails or restarts."
          cause: "A voter was removed and not replaced."
          action: "Add a third voter with `quorate server --join`."

      - alert: QuorateCertificateExpiresSoon
        expr: "quorate_certificate_expiry_timestamp_seconds - time() < 14 * 86400"
        labels: { severity: warning }
        annotations:
          summary: "The certificate of a node or of its CA expires within 14 days."
          cause: "It was not renewed, or the node cannot load the new files; its log says why."
          action: "Renew it with `quorate cert node`, or replace the CA as docs/cli.md describes. No restart is needed."

      - alert: QuorateCertificateExpiresNow
        expr: "quorate_certificate_expiry_timestamp_seconds - time() < 2 * 86400"
        labels: { severity: critical }
        annotations:
          summary: "The certificate of a node or of its CA expires within two days, or has expired. Connections then fail."
          cause: "It was not renewed, or the node cannot load the new files; its log says why."
          action: "Renew it now with `quorate cert node`, or replace the CA as docs/cli.md describes."

      - alert: QuorateWebhookFailing
        expr: "max by (job, webhook) (quorate_webhook_failing) == 1"
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A webhook has received no events for five minutes. It loses events once the feed no longer keeps them."
          cause: "The receiver is down or returns errors, the cluster was restored, or the next event is no longer kept."
          action: "`quorate webhook list` shows the state and the error. Repair the receiver, or resume the webhook with `quorate webhook set`."
