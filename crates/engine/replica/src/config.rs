//! Replica settings.

/// Limits and timeouts of a replica. Raft's own are in `quorate_raft::config::Config`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplicaConfig {
    /// The id of the node's own session. It must be random and new at each process start.
    ///
    /// It also seeds the request numbers, so that a late response from before a restart cannot
    /// match a new request.
    pub session: u128,
    /// The seed for retry jitter.
    pub seed: u64,
    /// The largest command body. Raft's limit includes the envelope, so it must be
    /// `MAX_ENVELOPE_BYTES` higher.
    pub max_command_bytes: usize,
    /// The length of a tick in microseconds, for converting the state machine's timers.
    pub tick_us: u64,
    /// The timeout of a proposal, in ticks.
    pub proposal_timeout_ticks: u64,
    /// The timeout of a read, in ticks.
    pub read_timeout_ticks: u64,
    /// The delay before retrying a rejected proposal or read. Jitter of up to the same length is
    /// added.
    pub retry_delay_ticks: u64,
    /// How long to wait for the leader's response before resending a request.
    pub forward_retry_ticks: u64,
    /// A snapshot or a checkpoint is due this often if entries have been applied. The interval counts
    /// once for each 64 MiB of the last one's file.
    pub checkpoint_interval_ticks: u64,
    /// The most pending local proposals. More fail with `Overloaded`.
    pub max_pending_len: usize,
    /// The most command bytes in pending local proposals. More fail with `Overloaded`.
    pub max_pending_bytes: usize,
    /// A `Forward` or `ForwardResponses` message is full once its commands or replies reach this
    /// many bytes. The last item may exceed the limit.
    pub max_forward_bytes: usize,
    /// The largest reply sent to a peer. A larger one fails with `InvalidReply`. This plus
    /// `max_forward_bytes` must fit in a frame.
    pub max_reply_bytes: usize,
    /// The most proposals from peers pending at the leader. More fail with `Overloaded`.
    pub max_forwarded_len: usize,
    /// The most pending reads, counted separately for local callers and peers. Further local reads
    /// fail with `Overloaded`; peers get `NotLeader` and retry.
    pub max_reads_len: usize,
    /// The largest batch for the applier, in bytes. A batch holds at least one entry.
    pub max_apply_batch_bytes: usize,
    /// The largest batch for the applier, in entries.
    pub max_apply_batch_len: u64,
    /// The most batches in flight to the applier. Further committed entries wait in the log.
    pub max_apply_inflight: usize,
    /// How many committed entries the leader's applier may lag before proposals fail with
    /// `Overloaded`.
    pub max_apply_lag_len: u64,
    /// A snapshot is due when the log has grown by this many bytes since the last snapshot. If the
    /// last snapshot is larger than this value, the log must grow by the size of that snapshot
    /// instead.
    pub min_snapshot_log_bytes: u64,
    /// A snapshot is due after this many new entries, provided that their total size is at least a
    /// quarter of the last snapshot's size. Each command of a group counts as an entry.
    pub min_snapshot_entries: u64,
    /// The most chunks requested but not yet stored while fetching a snapshot.
    pub snapshot_window_len: u64,
    /// The delay before re-requesting missing chunks or retrying a failed snapshot. After four
    /// timeouts in a row a fetch is abandoned, so that another source can be tried.
    pub snapshot_retry_ticks: u64,
    /// The most bytes of snapshots that this node sends in a tick, to all peers together. At least
    /// one chunk is sent.
    pub snapshot_send_bytes_per_tick: u64,
    /// The most queued chunk requests from peers. Further ones are dropped, and the peers retry.
    pub max_snapshot_requests_len: usize,
    /// A snapshot, and the log entries after it, are kept for this many ticks after a peer last
    /// requested a chunk or said that it uses the snapshot.
    pub snapshot_pin_ticks: u64,
    /// The most bytes of log that are kept for a peer that fetches a snapshot. Beyond that, the
    /// peer must fetch a newer snapshot.
    pub max_snapshot_pin_log_bytes: u64,
    /// The most proposals traced concurrently. Further ones run untraced.
    pub max_traces_len: usize,
    /// Whether this node, as leader, raises the feature level without a request.
    pub auto_raise_level: bool,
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
            checkpoint_interval_ticks: u64::MAX,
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
            auto_raise_level: true,
        }
    }

    /// Validates the settings.
    ///
    /// # Errors
    ///
    /// Names the first setting that is out of range.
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
