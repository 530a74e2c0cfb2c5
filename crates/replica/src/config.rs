//! The limits and timeouts of the replica.

/// The settings of a replica. Those of the Raft protocol are in `quorate_raft::config::Config`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplicaConfig {
    /// The id of the session that the node uses for proposals without a request id. It must be a new random value at each start of the process.
    ///
    /// The first number for requests to the leader is derived from this id. So request numbers differ after a restart, and a late answer to an old
    /// request cannot match a new request.
    pub session: u128,
    /// Seed for the random part of pauses between retries.
    pub seed: u64,
    /// The largest body of a command, in bytes. Larger ones are refused as `TooLarge`. The protocol's limit applies to the command with its
    /// envelope, so it must be larger by `MAX_ENVELOPE_BYTES`.
    pub max_command_bytes: usize,
    /// The length of a tick in microseconds. Only timers of the state machine need it: they are in milliseconds.
    pub tick_us: u64,
    /// The timeout of a proposal, in ticks.
    pub proposal_timeout_ticks: u64,
    /// The timeout of a read, in ticks.
    pub read_timeout_ticks: u64,
    /// The pause before a refused proposal or read is tried again, in ticks. A random part of up to the same length is added.
    pub retry_delay_ticks: u64,
    /// A request to the leader is sent again after this many ticks without an answer.
    pub forward_retry_ticks: u64,
    /// The most unanswered proposals of local callers. More are refused as `Overloaded`.
    pub max_pending_len: usize,
    /// The most bytes of commands in unanswered proposals of local callers. More are refused as `Overloaded`.
    pub max_pending_bytes: usize,
    /// A `Forward` or `ForwardResponses` message is full once its commands or replies reach this many bytes. The last item may exceed the limit.
    pub max_forward_bytes: usize,
    /// The largest reply that is sent to a peer, in bytes. For a larger one, the caller at the peer is told that the command was applied and the
    /// reply cannot be delivered. Together with `max_forward_bytes` it must fit a frame.
    pub max_reply_bytes: usize,
    /// The maximum number of proposals from peers that may wait for an answer at this leader. Further proposals are refused as `Overloaded`.
    pub max_forwarded_len: usize,
    /// The maximum number of unanswered reads. Reads of local callers and read requests of peers are counted separately. Further local reads are
    /// refused as `Overloaded`; a peer gets `NotLeader` and retries.
    pub max_reads_len: usize,
    /// The largest batch for the applier, in bytes. A batch holds at least one entry.
    pub max_apply_batch_bytes: usize,
    /// The largest batch for the applier, in entries.
    pub max_apply_batch_len: u64,
    /// The maximum number of batches that were handed to the applier and are not applied yet. Further committed entries wait in the log.
    pub max_apply_inflight: usize,
    /// How far the leader's applier may be behind, in committed entries. Beyond that, the leader refuses proposals as `Overloaded`. Heartbeats
    /// and replication continue.
    pub max_apply_lag_len: u64,
    /// A snapshot is due when the log has grown by this many bytes since the last snapshot. If the last snapshot is larger than this value, the log
    /// must grow by the size of that snapshot instead.
    pub min_snapshot_log_bytes: u64,
    /// A snapshot is due after this many new entries, provided that their total size is at least a quarter of the last snapshot's size.
    pub min_snapshot_entries: u64,
    /// When this node fetches a snapshot: the maximum number of chunks that it has requested but not yet stored. This limits the memory of the transfer.
    pub snapshot_window_len: u64,
    /// The number of ticks before a failed snapshot operation is retried: a request for missing chunks, or the writing of a snapshot. After four
    /// timeouts in a row, the node abandons a download, so that it can try another source.
    pub snapshot_retry_ticks: u64,
    /// The most bytes of snapshots that this node sends in a tick, to all peers together. At least one chunk is sent.
    pub snapshot_send_bytes_per_tick: u64,
    /// The limit on queued requests from peers for snapshot chunks. Further requests are dropped, and the peers repeat them.
    pub max_snapshot_requests_len: usize,
    /// A snapshot, and the log entries after it, are kept for this many ticks after a peer last requested a chunk.
    pub snapshot_pin_ticks: u64,
    /// The most bytes of log that are kept for a peer that fetches a snapshot. Beyond that, the peer must fetch a newer snapshot.
    pub max_snapshot_pin_log_bytes: u64,
    /// The maximum number of proposals that this node traces at the same time, for `--explain` or for distributed tracing. Further proposals run
    /// without a trace.
    pub max_traces_len: usize,
}

/// A setting in [`ReplicaConfig`] is zero but must be positive.
#[derive(Copy, Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{setting} must be greater than 0")]
pub struct ReplicaConfigError {
    setting: &'static str,
}

impl ReplicaConfig {
    /// The default settings, for ticks of about a millisecond.
    pub fn new(session: u128, seed: u64) -> ReplicaConfig {
        ReplicaConfig {
            session,
            seed,
            max_command_bytes: 1 << 20,
            tick_us: 1_000,
            proposal_timeout_ticks: 10_000,
            read_timeout_ticks: 10_000,
            retry_delay_ticks: 20,
            forward_retry_ticks: 1_000,
            max_pending_len: 65_536,
            max_pending_bytes: 64 << 20,
            max_forward_bytes: 1 << 20,
            max_reply_bytes: 8 << 20,
            max_forwarded_len: 131_072,
            max_reads_len: 65_536,
            max_apply_batch_bytes: 1 << 20,
            max_apply_batch_len: 8_192,
            max_apply_inflight: 8,
            max_apply_lag_len: 262_144,
            min_snapshot_log_bytes: 64 << 20,
            min_snapshot_entries: 1_000_000,
            snapshot_window_len: 8,
            snapshot_retry_ticks: 4_000,
            snapshot_send_bytes_per_tick: 1 << 20,
            max_snapshot_requests_len: 1_024,
            snapshot_pin_ticks: 60_000,
            max_snapshot_pin_log_bytes: 8 << 30,
            max_traces_len: 256,
        }
    }

    /// Checks the settings.
    ///
    /// # Errors
    /// The name of the first invalid setting, and its range.
    pub fn validate(&self) -> Result<(), ReplicaConfigError> {
        let positive = [
            ("session", self.session != 0),
            ("max_command_bytes", self.max_command_bytes > 0),
            ("tick_us", self.tick_us > 0),
            ("proposal_timeout_ticks", self.proposal_timeout_ticks > 0),
            ("read_timeout_ticks", self.read_timeout_ticks > 0),
            ("retry_delay_ticks", self.retry_delay_ticks > 0),
            ("forward_retry_ticks", self.forward_retry_ticks > 0),
            ("max_pending_len", self.max_pending_len > 0),
            ("max_pending_bytes", self.max_pending_bytes > 0),
            ("max_forward_bytes", self.max_forward_bytes > 0),
            ("max_reply_bytes", self.max_reply_bytes > 0),
            ("max_forwarded_len", self.max_forwarded_len > 0),
            ("max_reads_len", self.max_reads_len > 0),
            ("max_apply_batch_bytes", self.max_apply_batch_bytes > 0),
            ("max_apply_batch_len", self.max_apply_batch_len > 0),
            ("max_apply_inflight", self.max_apply_inflight > 0),
            ("max_apply_lag_len", self.max_apply_lag_len > 0),
            ("min_snapshot_log_bytes", self.min_snapshot_log_bytes > 0),
            ("min_snapshot_entries", self.min_snapshot_entries > 0),
            ("snapshot_window_len", self.snapshot_window_len > 0),
            ("snapshot_retry_ticks", self.snapshot_retry_ticks > 0),
            ("snapshot_send_bytes_per_tick", self.snapshot_send_bytes_per_tick > 0),
            ("max_snapshot_requests_len", self.max_snapshot_requests_len > 0),
            ("snapshot_pin_ticks", self.snapshot_pin_ticks > 0),
        ];
        match positive.iter().find(|(_, holds)| !holds) {
            Some(&(setting, _)) => Err(ReplicaConfigError { setting }),
            None => Ok(()),
        }
    }
}
