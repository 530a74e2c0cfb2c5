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
    /// envelope, so it must be larger by `ENVELOPE_BYTES_MAX`.
    pub command_bytes_max: usize,
    /// The length of a tick in microseconds. Only timers of the state machine need it: they are in milliseconds.
    pub tick_us: u64,
    /// The timeout of a proposal, in ticks.
    pub proposal_timeout_ticks: u64,
    /// The timeout of a read, in ticks.
    pub read_timeout_ticks: u64,
    /// The pause before a refused proposal or read is tried again, in ticks. A random part of up to the same length is added.
    pub retry_pause_ticks: u64,
    /// A request to the leader is sent again after this many ticks without an answer.
    pub forward_retry_ticks: u64,
    /// The most unanswered proposals of local callers. More are refused as `Overloaded`.
    pub pending_len_max: usize,
    /// The most bytes of commands in unanswered proposals of local callers. More are refused as `Overloaded`.
    pub pending_bytes_max: usize,
    /// A `Forward` or `ForwardReply` message is full once its commands or replies reach this many bytes. The last item may exceed the limit.
    pub forward_bytes_max: usize,
    /// The largest reply that is sent to a peer, in bytes. For a larger one, the caller at the peer is told that the command was applied and the
    /// reply cannot be delivered. Together with `forward_bytes_max` it must fit a frame.
    pub reply_bytes_max: usize,
    /// The maximum number of proposals from peers that may wait for an answer at this leader. Further proposals are refused as `Overloaded`.
    pub forwarded_len_max: usize,
    /// The maximum number of unanswered reads. Reads of local callers and read requests of peers are counted separately. Further local reads are
    /// refused as `Overloaded`; a peer gets `NotLeader` and retries.
    pub reads_len_max: usize,
    /// The largest batch for the applier, in bytes. A batch holds at least one entry.
    pub apply_batch_bytes_max: usize,
    /// The largest batch for the applier, in entries.
    pub apply_batch_len_max: u64,
    /// The maximum number of batches that were handed to the applier and are not applied yet. Further committed entries wait in the log.
    pub apply_inflight_max: usize,
    /// How far the leader's applier may be behind, in committed entries. Beyond that, the leader refuses proposals as `Overloaded`. Heartbeats
    /// and replication continue.
    pub apply_lag_len_max: u64,
    /// A snapshot is due when the log has grown by this many bytes since the last snapshot. If the last snapshot is larger than this value, the log
    /// must grow by the size of that snapshot instead.
    pub snapshot_log_bytes_min: u64,
    /// A snapshot is due after this many new entries, provided that their total size is at least a quarter of the last snapshot's size.
    pub snapshot_entries_min: u64,
    /// When this node fetches a snapshot: the maximum number of pieces that it has requested but not yet stored. This limits the memory of the transfer.
    pub snapshot_window_len: u64,
    /// The number of ticks before a failed snapshot operation is retried: a request for missing pieces, or the writing of a snapshot. After four
    /// timeouts in a row, the node abandons a download, so that it can try another source.
    pub snapshot_retry_ticks: u64,
    /// The most bytes of snapshots that this node sends in a tick, to all peers together. At least one piece is sent.
    pub snapshot_send_bytes_per_tick: u64,
    /// The limit on queued requests from peers for snapshot pieces. Further requests are dropped, and the peers repeat them.
    pub snapshot_asks_len_max: usize,
    /// A snapshot, and the log entries after it, are kept for this many ticks after a peer last requested a piece.
    pub snapshot_pin_ticks: u64,
    /// The most bytes of log that are kept for a peer that fetches a snapshot. Beyond that, the peer must fetch a newer snapshot.
    pub snapshot_pin_log_bytes_max: u64,
    /// The maximum number of proposals that this node traces at the same time, for `--explain` or for distributed tracing. Further proposals run
    /// without a trace.
    pub explain_len_max: usize,
}

impl ReplicaConfig {
    /// The default settings, for ticks of about a millisecond.
    pub fn new(session: u128, seed: u64) -> ReplicaConfig {
        ReplicaConfig {
            session,
            seed,
            command_bytes_max: 1 << 20,
            tick_us: 1_000,
            proposal_timeout_ticks: 10_000,
            read_timeout_ticks: 10_000,
            retry_pause_ticks: 20,
            forward_retry_ticks: 1_000,
            pending_len_max: 65_536,
            pending_bytes_max: 64 << 20,
            forward_bytes_max: 1 << 20,
            reply_bytes_max: 8 << 20,
            forwarded_len_max: 131_072,
            reads_len_max: 65_536,
            apply_batch_bytes_max: 1 << 20,
            apply_batch_len_max: 8_192,
            apply_inflight_max: 8,
            apply_lag_len_max: 262_144,
            snapshot_log_bytes_min: 64 << 20,
            snapshot_entries_min: 1_000_000,
            snapshot_window_len: 8,
            snapshot_retry_ticks: 4_000,
            snapshot_send_bytes_per_tick: 1 << 20,
            snapshot_asks_len_max: 1_024,
            snapshot_pin_ticks: 60_000,
            snapshot_pin_log_bytes_max: 8 << 30,
            explain_len_max: 256,
        }
    }

    /// Checks the settings.
    ///
    /// # Errors
    /// The name of the first invalid setting, and its range.
    pub fn validate(&self) -> Result<(), String> {
        let positive = [
            ("session", self.session != 0),
            ("command_bytes_max", self.command_bytes_max > 0),
            ("tick_us", self.tick_us > 0),
            ("proposal_timeout_ticks", self.proposal_timeout_ticks > 0),
            ("read_timeout_ticks", self.read_timeout_ticks > 0),
            ("retry_pause_ticks", self.retry_pause_ticks > 0),
            ("forward_retry_ticks", self.forward_retry_ticks > 0),
            ("pending_len_max", self.pending_len_max > 0),
            ("pending_bytes_max", self.pending_bytes_max > 0),
            ("forward_bytes_max", self.forward_bytes_max > 0),
            ("reply_bytes_max", self.reply_bytes_max > 0),
            ("forwarded_len_max", self.forwarded_len_max > 0),
            ("reads_len_max", self.reads_len_max > 0),
            ("apply_batch_bytes_max", self.apply_batch_bytes_max > 0),
            ("apply_batch_len_max", self.apply_batch_len_max > 0),
            ("apply_inflight_max", self.apply_inflight_max > 0),
            ("apply_lag_len_max", self.apply_lag_len_max > 0),
            ("snapshot_log_bytes_min", self.snapshot_log_bytes_min > 0),
            ("snapshot_entries_min", self.snapshot_entries_min > 0),
            ("snapshot_window_len", self.snapshot_window_len > 0),
            ("snapshot_retry_ticks", self.snapshot_retry_ticks > 0),
            ("snapshot_send_bytes_per_tick", self.snapshot_send_bytes_per_tick > 0),
            ("snapshot_asks_len_max", self.snapshot_asks_len_max > 0),
            ("snapshot_pin_ticks", self.snapshot_pin_ticks > 0),
        ];
        match positive.iter().find(|(_, holds)| !holds) {
            Some((name, _)) => Err(format!("{name} must be greater than 0")),
            None => Ok(()),
        }
    }
}
