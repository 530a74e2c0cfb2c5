//! The settings that a seed chooses before the run: the cluster size, the limits that get extreme
//! values, and the enabled classes of fault with their rates.
//!
//! Each run enables only a random subset of the faults (swarm testing). This explores more
//! behaviours than enabling all faults in every run.

use quorate_raft::config::MAX_PRIORITY;
use quorate_raft::types::NodeId;
use quorate_replica::session::SessionLimits;

use crate::faults::class::{CLASSES, Class};
use crate::rng::Rng;
use crate::runner::tuning::draw_limit;

/// The settings of a run, all drawn from its seed.
#[derive(Clone, Debug)]
pub struct Profile {
    /// Whether this is a calm run, in which the only faults are follower outages and false hints at
    /// a minority. They must not change the leader or stop writes (`check::calm`).
    pub calm: bool,
    /// The number of initial voters, from 1 to 5.
    pub nodes: u64,
    /// How many clients, 1 to 8.
    pub clients: u32,
    /// The length of the fault phase, in microseconds of virtual time. After it, the cluster is
    /// healed.
    pub faulty_us: u64,
    /// How long the healed cluster has to converge, in microseconds of virtual time.
    pub max_healing_us: u64,
    /// How many operations each client begins at most.
    pub max_operations: u64,
    /// The size and time limits of the code under test, such as the election timeout.
    pub limits: Limits,
    /// The election priority of each initial member, in the order of the ids. Nodes without a value
    /// have the highest priority.
    pub priorities: Vec<u8>,
    /// The classes of fault.
    pub faults: FaultRates,
    /// The seed that decides at which restart each node is upgraded to a newer binary. With 0, all
    /// nodes run the newer binary from the start.
    pub upgrade: u64,
}

/// The size and time limits of the code under test. Small limits exercise code paths that large
/// limits never reach.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Election timeout in ticks of 10 ms.
    pub election_timeout_ticks: u64,
    /// Heartbeat interval in ticks.
    pub heartbeat_ticks: u64,
    /// The maximum delay between a node's first input and its turn, in microseconds. Inputs that
    /// arrive meanwhile join the same turn.
    pub max_turn_delay_us: u64,
    /// How many inputs a node takes in one turn.
    pub max_turn_inputs: usize,
    /// How many writes the log worker joins in one sync.
    pub max_sync_writes: usize,
    /// The size limit for the entries in one append message, in bytes.
    pub max_append_bytes: usize,
    /// The maximum number of unacknowledged append messages to one peer.
    pub max_inflight_appends: usize,
    /// The maximum bytes of entries that are sent to one peer and not acknowledged yet.
    pub max_inflight_bytes: usize,
    /// The maximum bytes of uncommitted entries on a leader.
    pub max_uncommitted_bytes: usize,
    /// The maximum bytes of proposed commands that wait for their replies on one node.
    pub max_pending_bytes: usize,
    /// The maximum bytes of recent log entries that a node keeps in memory.
    pub max_window_bytes: usize,
    /// The size of a log segment, in bytes.
    pub segment_bytes: u64,
    /// The size limit for one batch of entries given to the applier, in bytes.
    pub max_apply_batch_bytes: usize,
    /// How many reads may wait for their heartbeat round.
    pub max_reads_len: usize,
    /// The minimum growth of the log before the next snapshot is due, in bytes.
    pub min_snapshot_log_bytes: u64,
    /// A snapshot is also due after this many entries, if their size is at least a quarter of the
    /// last snapshot's size.
    pub min_snapshot_entries: u64,
    /// Whether the state machines keep their state on disk and take checkpoints.
    pub on_disk: bool,
    /// Whether state on disk is in the real store, and not in its model. A user's state machine
    /// always gets the model.
    pub real_store: bool,
    /// The seed from which each start of a node draws its cache size and its limit of unsaved bytes.
    pub storage_seed: u64,
    /// The seed from which each start of a node draws its other cache sizes and thresholds; see
    /// [`tuning`](super::tuning). With `None`, all nodes have the limits of the run.
    pub tuning_seed: Option<u64>,
    /// The size of the chunks in which a snapshot is transferred, in bytes.
    pub chunk_bytes: usize,
    /// The mean pause of a client between two operations, or two bursts of them, in microseconds.
    pub client_pause_us: u64,
    /// The number of operations that a client sends in a burst before it pauses. Constant high load
    /// would cost too much processor time.
    pub client_burst_len: u64,
    /// How long a client waits before it asks again, in microseconds.
    pub client_timeout_us: u64,
    /// The size limits of the tables of sessions and keys.
    pub tables: SessionLimits,
    /// The settings for leader leases.
    pub leases: Leases,
}

/// The settings for leader leases. Each node measures leases with a monotonic clock, which is
/// separate from the clock that drives its ticks.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
pub struct Leases {
    /// The maximum difference between the rates of any two nodes' monotonic clocks, in percent. 0
    /// disables leases.
    pub drift_percent: u64,
    /// The id of a node that runs without leases although the other nodes use them; 0: no such
    /// node.
    pub without: u64,
}

/// The fault settings of a run: the rate or size of each kind of fault. A rate of 0 disables the
/// fault.
#[derive(Clone, Debug, Default)]
pub struct FaultRates {
    /// The mean time between two scheduled faults, in microseconds.
    pub pause_us: u64,
    /// The relative frequency of each class of fault, in the order of [`CLASSES`].
    pub weights: Vec<u64>,
    /// The probability that the network drops a message, in thousandths.
    pub loss_per_mille: u64,
    /// The probability that the network duplicates a message, in thousandths.
    pub repeat_per_mille: u64,
    /// The probability, in thousandths, that a message takes 100 times its normal delay to arrive.
    pub straggle_per_mille: u64,
    /// Whether messages of one link may overtake each other.
    pub reorder: bool,
    /// Mean delay of a message, in microseconds.
    pub delay_mean_us: u64,
    /// The probability, in thousandths, that a node loses power after a write and before its sync.
    pub crash_before_sync_per_mille: u64,
    /// The maximum deviation of a clock's rate from true time, in thousandths.
    pub clock_rate_per_mille: u64,
    /// The mean duration of a sync, in microseconds.
    pub sync_mean_us: u64,
    /// The earliest time for disk damage, in microseconds. Damage can disable a node permanently,
    /// so early damage in every run would leave little time to test a complete cluster.
    pub damage_from_us: u64,
}

impl Profile {
    /// Chooses the settings of a run at random. The same `seed` always gives the same settings.
    pub fn draw(seed: u64) -> Profile {
        let mut rng = Rng::stream(seed, "profile");
        let nodes = [1, 2, 3, 3, 3, 4, 5, 5];
        let faulty_us = rng.between(MIN_FAULTY_S, MAX_FAULTY_S) * SECOND_US;
        let nodes = *rng.pick(&nodes).expect("the list is not empty");
        let leases = Leases::draw(&mut Rng::stream(seed, "leases"), nodes);
        let drawn = Profile {
            calm: false,
            nodes,
            clients: u32::try_from(rng.between(1, 8)).expect("at most eight clients"),
            faulty_us,
            max_healing_us: 60 * SECOND_US,
            max_operations: u64::MAX,
            limits: Limits {
                leases,
                on_disk: Rng::stream(seed, "on disk").chance(500),
                real_store: Rng::stream(seed, "with real stores").chance(200),
                storage_seed: seed,
                tuning_seed: Rng::stream(seed, "tuning").chance(750).then_some(seed),
                tables: draw_tables(&mut Rng::stream(seed, "tables")),
                max_turn_delay_us: rarely(
                    &mut Rng::stream(seed, "turns"),
                    TURN_DELAY_US_LONG,
                    TURN_DELAY_US,
                ),
                min_snapshot_entries: rarely(
                    &mut Rng::stream(seed, "entries"),
                    15,
                    SNAPSHOT_ENTRIES,
                ),
                ..Limits::draw(
                    &mut rng,
                    &mut Rng::stream(seed, "snapshots"),
                    &mut Rng::stream(seed, "budgets"),
                )
            },
            priorities: draw_priorities(&mut Rng::stream(seed, "priorities")),
            faults: FaultRates::draw(
                &mut rng,
                leases.draw_attack_weight(&mut Rng::stream(seed, "ambush")),
                faulty_us,
            )
            .with_forgery(&mut Rng::stream(seed, "hostile"))
            .with_members_or_damage(&mut Rng::stream(seed, "members"))
            .with_divergent_logs(&mut Rng::stream(seed, "foreign logs")),
            upgrade: Rng::stream(seed, "upgrade").below(2) * seed,
        };
        let mut rng = Rng::stream(seed, "calm");
        if rng.chance(CALM_PER_MILLE) {
            drawn.calmed(&mut rng)
        } else {
            drawn
                .with_outages(&mut rng)
                .with_short_log(&mut Rng::stream(seed, "short log"))
                .with_stalled_checkpoints(&mut Rng::stream(seed, "stalled checkpoints"))
                .with_damaged_stores(&mut Rng::stream(seed, "damaged stores"))
        }
    }

    /// Stores get damaged only while all disks are intact and the members stay the same, which is
    /// rare. So some runs with the state on disk leave out the faults that prevent it.
    fn with_damaged_stores(mut self, rng: &mut Rng) -> Profile {
        if !self.limits.on_disk || !rng.chance(150) {
            return self;
        }
        self.limits.real_store = false;
        self.faults.damage_from_us /= 4;
        for (class, weight) in CLASSES.iter().zip(&mut self.faults.weights) {
            if class.damages() || *class == Class::Members {
                *weight = 0;
            } else if *class == Class::Corruption {
                *weight = 30;
            }
        }
        self
    }

    /// Dedicates half of the runs with the state on disk to installs into a running node, which are
    /// otherwise rare. Half of their faults are stalled checkpoints, and the others leave the
    /// cluster enough time to move on without the stalled node.
    fn with_stalled_checkpoints(mut self, rng: &mut Rng) -> Profile {
        if !self.limits.on_disk || self.nodes < 3 || rng.chance(500) {
            return self;
        }
        self.limits.segment_bytes = SEGMENTS_BYTES[0];
        self.limits.min_snapshot_log_bytes = self.limits.min_snapshot_log_bytes.min(256);
        self.limits.max_pending_bytes = Limits::ordinary().max_pending_bytes;
        self.faults.pause_us = self.faults.pause_us.max(2 * SECOND_US);
        let place = CLASSES.iter().position(|class| *class == Class::StalledCheckpoint);
        self.faults.weights[place.expect("the class is listed")] = self.faults.weights.iter().sum();
        self
    }

    /// A node with its state on disk keeps more of its log for peers. So in most such runs, makes
    /// the log short enough that they still need snapshots.
    fn with_short_log(mut self, rng: &mut Rng) -> Profile {
        if self.limits.on_disk && rng.chance(600) {
            self.limits.segment_bytes = SEGMENTS_BYTES[0];
            self.limits.min_snapshot_log_bytes = self.limits.min_snapshot_log_bytes.min(256);
        }
        self
    }

    /// Enables long node outages, false hints of a dead leader and slow replays, each in half of
    /// the runs. A separate random generator keeps the other settings unchanged.
    fn with_outages(mut self, rng: &mut Rng) -> Profile {
        for (class, weight) in CLASSES.iter().zip(&mut self.faults.weights) {
            if matches!(class, Class::Outage | Class::FalseRefusal | Class::SlowReplay) {
                *weight = half(rng, |rng| rng.between(1, 10));
            }
        }
        self
    }

    /// Turns the profile into a calm run: three or five nodes under load, where followers are down
    /// for a while or wrongly suspect the leader.
    fn calmed(self, rng: &mut Rng) -> Profile {
        let leases = Leases { without: 0, ..self.limits.leases };
        let on_disk = self.limits.on_disk;
        let mut limits =
            Limits { leases, on_disk, client_pause_us: STANDARD_PAUSE_US, ..Limits::ordinary() };
        if rng.chance(750) {
            // Disable snapshots, so that a returning follower catches up from log entries.
            limits.min_snapshot_log_bytes = 1 << 40;
        }
        let faults = FaultRates {
            pause_us: SECOND_US,
            weights: CLASSES
                .iter()
                .map(|class| u64::from(matches!(class, Class::Outage | Class::FalseRefusal)))
                .collect(),
            delay_mean_us: 500,
            sync_mean_us: CALM_SYNC_US,
            ..FaultRates::default()
        };
        let nodes = if rng.chance(700) { 3 } else { 5 };
        let priorities = Vec::new();
        let is_busy = rng.chance(200);
        if is_busy {
            // Use a high load, to test with a log that always has uncommitted entries. High load is
            // expensive to simulate, so the run is shorter.
            limits.client_pause_us = BUSY_PAUSE_US;
        }
        let lasts_us = if is_busy { BUSY_US } else { STANDARD_US };
        Profile { calm: true, nodes, clients: 8, limits, priorities, upgrade: 0, faults, ..self }
            .lasting(lasts_us)
    }

    /// Sets the length of the fault phase, in microseconds of virtual time.
    #[must_use]
    pub fn lasting(mut self, faulty_us: u64) -> Profile {
        self.faults.damage_from_us = self.faults.damage_from_us * faulty_us / self.faulty_us;
        self.faulty_us = faulty_us;
        self
    }
}

impl Profile {
    /// The priority of a node.
    pub fn priority(&self, node: NodeId) -> u8 {
        let place = usize::try_from(node.get() - 1).ok();
        place.and_then(|place| self.priorities.get(place)).copied().unwrap_or(MAX_PRIORITY)
    }

    /// The names of the properties in `DRAWN` that this profile has, for the coverage statistics.
    pub fn drawn(&self) -> Vec<&'static str> {
        DRAWN.into_iter().filter_map(|(name, is_drawn)| is_drawn(self).then_some(name)).collect()
    }

    /// The standard settings for measuring the simulator's speed. Five nodes serve about 200
    /// operations a second from ten clients. The fault phase lasts 20 seconds, with about one fault
    /// a second. The network loses, duplicates and delays a few messages. The limits are the
    /// defaults, except that a snapshot is due after 100 entries and a turn may be up to 2 ms late.
    pub fn standard(seed: u64) -> Profile {
        let drawn = Profile::draw(seed);
        let limits = Limits {
            client_pause_us: STANDARD_PAUSE_US,
            max_turn_delay_us: STANDARD_TURN_DELAY_US,
            min_snapshot_entries: STANDARD_SNAPSHOT_ENTRIES,
            ..Limits::ordinary()
        };
        let faults = FaultRates {
            pause_us: SECOND_US,
            // The fault `LeaseAttack` needs leases, and this profile has none.
            weights: CLASSES.iter().map(|class| u64::from(*class != Class::LeaseAttack)).collect(),
            loss_per_mille: 10,
            repeat_per_mille: 10,
            straggle_per_mille: 2,
            reorder: true,
            delay_mean_us: 500,
            crash_before_sync_per_mille: 1,
            clock_rate_per_mille: 50,
            sync_mean_us: 1000,
            damage_from_us: drawn.faults.damage_from_us,
        };
        Profile { calm: false, nodes: 5, clients: 10, limits, faults, ..drawn }.lasting(STANDARD_US)
    }
}

/// A property that the randomly chosen settings of a run may have: its name, and a function that
/// tests for it.
type Drawn = (&'static str, fn(&Profile) -> bool);

/// Named conditions on the random settings of a run, such as "cluster of 3". The coverage check
/// requires that each condition holds in at least one run.
pub const DRAWN: [Drawn; 46] = [
    ("calm", |profile| profile.calm),
    ("state on disk", |profile| profile.limits.on_disk),
    ("real store", |profile| profile.limits.on_disk && profile.limits.real_store),
    ("limits differ between starts", |profile| profile.limits.tuning_seed.is_some()),
    ("cluster of 1", |profile| profile.nodes == 1),
    ("cluster of 2", |profile| profile.nodes == 2),
    ("cluster of 3", |profile| profile.nodes == 3),
    ("cluster of 4", |profile| profile.nodes == 4),
    ("cluster of 5", |profile| profile.nodes == 5),
    ("priorities differ", |profile| {
        profile.priorities.iter().min() < profile.priorities.iter().max()
    }),
    ("one client", |profile| profile.clients == 1),
    ("eight clients", |profile| profile.clients == 8),
    ("clients send in bursts", |profile| profile.limits.client_burst_len > 1),
    ("clients retry early", |profile| profile.limits.client_timeout_us == TIMEOUT_US_SHORT),
    ("clock drifts", |profile| profile.faults.clock_rate_per_mille > 0),
    ("messages may overtake each other", |profile| profile.faults.reorder),
    ("messages take 10 ms or more", |profile| profile.faults.delay_mean_us >= 10_000),
    ("syncs take 10 ms or more", |profile| profile.faults.sync_mean_us >= 10_000),
    ("faults come every 0.1 s or sooner", |profile| profile.faults.pause_us <= 100_000),
    ("limit: shortest election timeout", |profile| {
        profile.limits.election_timeout_ticks == MIN_ELECTION_TICKS
    }),
    ("limit: heartbeat with every tick", |profile| profile.limits.heartbeat_ticks == 1),
    ("limit: one input a turn", |profile| profile.limits.max_turn_inputs == 1),
    ("limit: turns come late", |profile| profile.limits.max_turn_delay_us == TURN_DELAY_US_LONG),
    ("limit: one write a sync", |profile| profile.limits.max_sync_writes == 1),
    ("limit: one entry a message", |profile| profile.limits.max_append_bytes == 1),
    ("limit: one message in flight", |profile| profile.limits.max_inflight_appends == 1),
    ("limit: 100 bytes uncommitted", |profile| profile.limits.max_uncommitted_bytes == 100),
    ("limit: 200 bytes in flight", |profile| profile.limits.max_inflight_bytes == 200),
    ("limit: 200 bytes pending", |profile| profile.limits.max_pending_bytes == 200),
    ("limit: window of 200 bytes", |profile| profile.limits.max_window_bytes == 200),
    ("limit: segments of 4 KiB", |profile| profile.limits.segment_bytes == 4 << 10),
    ("limit: segments of 16 KiB", |profile| profile.limits.segment_bytes == 16 << 10),
    ("limit: segments of 64 KiB", |profile| profile.limits.segment_bytes == 64 << 10),
    ("limit: segments of 256 KiB", |profile| profile.limits.segment_bytes == 256 << 10),
    ("limit: one entry a batch", |profile| profile.limits.max_apply_batch_bytes == 1),
    ("limit: one waiting read", |profile| profile.limits.max_reads_len == 1),
    ("limit: a snapshot of every entry", |profile| profile.limits.min_snapshot_log_bytes == 1),
    ("limit: a snapshot after few entries", |profile| {
        profile.limits.min_snapshot_entries < SNAPSHOT_ENTRIES
    }),
    ("limit: no snapshot", |profile| profile.limits.min_snapshot_log_bytes == 1 << 40),
    ("limit: few keys", |profile| profile.limits.tables.max_keys_len < MAX_KEYS_FEW),
    ("limit: few sessions", |profile| profile.limits.tables.max_sessions_len < MAX_SESSIONS_FEW),
    ("limit: few bytes of replies", |profile| {
        profile.limits.tables.max_sessions_bytes < MAX_REPLIES_BYTES_FEW
    }),
    ("leases", |profile| profile.limits.leases.drift_percent > 0),
    ("leases: clocks that differ twofold", |profile| profile.limits.leases.drift_percent == 100),
    ("leases: not at every node", |profile| profile.limits.leases.without > 0),
    ("limit: chunks of 64 bytes", |profile| profile.limits.chunk_bytes == MIN_CHUNK_BYTES),
];

impl Limits {
    /// The default limits, with no extreme values.
    pub fn ordinary() -> Limits {
        Limits {
            election_timeout_ticks: 20,
            heartbeat_ticks: 4,
            max_turn_delay_us: TURN_DELAY_US,
            max_turn_inputs: 256,
            max_sync_writes: 64,
            max_append_bytes: 64 << 10,
            max_inflight_appends: 64,
            max_inflight_bytes: 16 << 20,
            max_uncommitted_bytes: 1 << 20,
            max_pending_bytes: 64 << 20,
            max_window_bytes: 1 << 20,
            segment_bytes: 64 << 10,
            max_apply_batch_bytes: 64 << 10,
            max_reads_len: 1 << 16,
            min_snapshot_log_bytes: 16 << 10,
            min_snapshot_entries: SNAPSHOT_ENTRIES,
            on_disk: false,
            storage_seed: 0,
            real_store: false,
            tuning_seed: None,
            chunk_bytes: 4 << 10,
            client_pause_us: 30_000,
            client_burst_len: 1,
            client_timeout_us: 200_000,
            tables: SessionLimits::default(),
            leases: Leases::default(),
        }
    }

    fn draw(rng: &mut Rng, snapshots: &mut Rng, budgets: &mut Rng) -> Limits {
        let shortest = rng.chance(100);
        let election_timeout_ticks = if shortest { MIN_ELECTION_TICKS } else { rng.between(5, 30) };
        let client_burst_len = if rng.chance(300) { rng.between(5, 50) } else { 1 };
        Limits {
            election_timeout_ticks,
            heartbeat_ticks: rng.between(1, election_timeout_ticks / 4),
            max_turn_delay_us: TURN_DELAY_US,
            max_turn_inputs: small_or(rng, 1, 256),
            max_sync_writes: small_or(rng, 1, 64),
            max_append_bytes: small_or(rng, 1, 64 << 10),
            max_inflight_appends: small_or(rng, 1, 64),
            max_inflight_bytes: small_or(budgets, 200, 16 << 20),
            max_uncommitted_bytes: small_or(rng, 100, 1 << 20),
            max_pending_bytes: small_or(budgets, 200, 64 << 20),
            max_window_bytes: small_or(rng, 200, 1 << 20),
            segment_bytes: *rng.pick(&SEGMENTS_BYTES).expect("the list is not empty"),
            max_apply_batch_bytes: small_or(rng, 1, 64 << 10),
            max_reads_len: small_or(rng, 1, 1 << 16),
            min_snapshot_entries: SNAPSHOT_ENTRIES,
            min_snapshot_log_bytes: *snapshots
                .pick(&SNAPSHOTS_BYTES)
                .expect("the list is not empty"),
            on_disk: false,
            storage_seed: 0,
            real_store: false,
            tuning_seed: None,
            chunk_bytes: small_or(snapshots, MIN_CHUNK_BYTES, 4 << 10),
            client_pause_us: client_burst_len * CLIENT_PAUSE_US,
            client_burst_len,
            client_timeout_us: if rng.chance(300) { TIMEOUT_US_SHORT } else { SECOND_US },
            tables: SessionLimits::default(),
            leases: Leases::default(),
        }
    }
}

impl Leases {
    fn draw(rng: &mut Rng, nodes: u64) -> Leases {
        let drift_percent = *rng.pick(&DRIFTS_PERCENT).expect("the list is not empty");
        if rng.chance(500) {
            return Leases::default();
        }
        Leases { drift_percent, without: if rng.chance(250) { rng.between(1, nodes) } else { 0 } }
    }

    /// Chooses the relative frequency of the fault `LeaseAttack`, which tests leases. The frequency
    /// is high in half of the runs with leases, and 0 in all other runs. `rng` is a separate
    /// generator, so that this choice does not affect other random settings.
    fn draw_attack_weight(self, rng: &mut Rng) -> u64 {
        if self.drift_percent > 0 { half(rng, |rng| rng.between(5, 50)) } else { 0 }
    }

    /// The slowest and the fastest rate of a monotonic clock that the drift bound allows, in
    /// thousandths of true time.
    pub(crate) fn clock_bounds(self) -> (u64, u64) {
        let slowest = 1_000_000 / (1_000 + 5 * self.drift_percent);
        (slowest, slowest * (100 + self.drift_percent) / 100)
    }

    /// Draws the rate of a monotonic clock, in thousandths of true time. It is often the slowest or
    /// fastest rate that the drift bound allows.
    pub(crate) fn draw_clock(self, rng: &mut Rng) -> u64 {
        let (slowest, fastest) = self.clock_bounds();
        match rng.below(4) {
            0 => slowest,
            1 => fastest,
            _ => rng.between(slowest, fastest),
        }
    }
}

impl FaultRates {
    fn draw(rng: &mut Rng, lease_attack: u64, faulty_us: u64) -> FaultRates {
        FaultRates {
            pause_us: rng.between(50, 2000) * 1000,
            weights: CLASSES.iter().map(|class| draw_weight(*class, rng, lease_attack)).collect(),
            loss_per_mille: half(rng, |rng| rng.between(1, 200)),
            repeat_per_mille: half(rng, |rng| rng.between(1, 300)),
            straggle_per_mille: half(rng, |rng| rng.between(1, 50)),
            reorder: rng.chance(500),
            delay_mean_us: if rng.chance(500) { rng.between(100, 20_000) } else { 200 },
            crash_before_sync_per_mille: half(rng, |rng| rng.between(1, 20)),
            clock_rate_per_mille: half(rng, |rng| rng.between(1, 500)),
            sync_mean_us: if rng.chance(500) { rng.between(100, 20_000) } else { 200 },
            damage_from_us: rng.below(faulty_us),
        }
    }

    /// Enables forged messages from one member in half of the runs. A separate random generator
    /// keeps the other settings unchanged.
    fn with_forgery(mut self, rng: &mut Rng) -> FaultRates {
        let place =
            CLASSES.iter().position(|class| *class == Class::Forgery).expect("the class is listed");
        self.weights[place] = half(rng, |rng| rng.between(1, 10));
        self
    }

    /// In half of the runs, enables the fault that isolates a leader with many uncommitted entries.
    /// It uses a separate random generator.
    fn with_divergent_logs(mut self, rng: &mut Rng) -> FaultRates {
        for (class, weight) in CLASSES.iter().zip(&mut self.weights) {
            if *class == Class::DivergentLog {
                *weight = half(rng, |rng| rng.between(1, 5));
            }
        }
        self
    }

    /// Enables membership changes in most runs. The other runs get extra disk damage, or often
    /// replace a disk with an older copy. These extra faults are needed for test coverage: in a run
    /// with membership changes, the simulator stops damaging disks at the first change.
    fn with_members_or_damage(mut self, rng: &mut Rng) -> FaultRates {
        let mut changes = false;
        for (class, weight) in CLASSES.iter().zip(&mut self.weights) {
            if *class == Class::Members && *weight == 0 && rng.chance(600) {
                *weight = rng.between(5, 20);
            }
            changes |= *class == Class::Members && *weight > 0;
        }
        if !changes && rng.chance(400) {
            // This run tests the fault that replaces a disk with an older copy. That fault requires
            // all disks to be intact, so disable the faults that damage disks.
            self.damage_from_us = 0;
            for (class, weight) in CLASSES.iter().zip(&mut self.weights) {
                if class.damages() || *class == Class::Corruption {
                    *weight = 0;
                }
                if *class == Class::DiskRollback {
                    *weight = 30;
                }
            }
        } else if !changes {
            self.damage_from_us /= 2;
            for (class, weight) in CLASSES.iter().zip(&mut self.weights) {
                if (class.damages() || *class == Class::Corruption) && *weight == 0 {
                    *weight = half(rng, |rng| rng.between(1, 10));
                }
            }
        }
        self
    }
}

/// How many of 1,000 runs are calm: their only fault is that followers are down for a while.
const CALM_PER_MILLE: u64 = 100;
/// The mean fsync time in runs whose only faults are follower outages, in microseconds. It is so
/// long that the log usually has uncommitted entries.
const CALM_SYNC_US: u64 = 3_000;

/// Settings for high-load runs whose only faults are follower outages, in microseconds:
/// - `BUSY_PAUSE_US`: the mean pause of a client.
/// - `BUSY_US`: the length of the fault phase.
const BUSY_PAUSE_US: u64 = 500;
const BUSY_US: u64 = 12 * SECOND_US;

/// The bounds on the length of the fault phase, in seconds of virtual time.
const MIN_FAULTY_S: u64 = 60;
const MAX_FAULTY_S: u64 = 90;

/// The shortest election timeout, in ticks. It is long enough for heartbeats to arrive in time,
/// even if the nodes' clock rates differ.
const MIN_ELECTION_TICKS: u64 = 4;

/// The mean pause of a client per operation, in microseconds. All clients together send about 50
/// operations a second, which keeps runs cheap.
const CLIENT_PAUSE_US: u64 = 80_000;

/// The length of the fault phase in `Profile::standard`, in microseconds.
const STANDARD_US: u64 = 20 * SECOND_US;

/// The mean pause of a client in `Profile::standard`, in microseconds.
const STANDARD_PAUSE_US: u64 = 17_200;

/// The maximum delay of a node's turn in `Profile::standard`, in microseconds.
const STANDARD_TURN_DELAY_US: u64 = TURN_DELAY_US_LONG;

/// The number of entries after which a snapshot is due in `Profile::standard`.
const STANDARD_SNAPSHOT_ENTRIES: u64 = 100;

/// The maximum delay before a node processes its inputs, in microseconds. `TURN_DELAY_US_LONG` is
/// the value for a busy host.
const TURN_DELAY_US: u64 = 40;
const TURN_DELAY_US_LONG: u64 = 2_000;

/// The default number of entries after which a snapshot is due. It is so high that only the limit
/// in bytes triggers snapshots.
const SNAPSHOT_ENTRIES: u64 = 1_000_000;

/// The client timeout in the runs that test early retries, in microseconds. Most other runs use one
/// second.
const TIMEOUT_US_SHORT: u64 = 20_000;

/// The sizes of a segment: from the smallest that a log accepts to a size that few runs fill.
const SEGMENTS_BYTES: [u64; 5] = [4 << 10, 16 << 10, 64 << 10, 256 << 10, 256 << 10];

/// The snapshot thresholds from which a run chooses, in bytes of log entries. They range from a
/// snapshot after each entry to no snapshots.
const SNAPSHOTS_BYTES: [u64; 6] = [1, 1, 1 << 10, 4 << 10, 16 << 10, 1 << 40];

/// The possible limits on clock drift, in percent. Each run with leases picks one of these limits.
const DRIFTS_PERCENT: [u64; 6] = [1, 10, 10, 25, 50, 100];

/// The smallest size of a snapshot chunk, in bytes. With it even a small snapshot has many chunks.
pub(super) const MIN_CHUNK_BYTES: usize = 64;

/// A second of virtual time.
pub const SECOND_US: u64 = 1_000_000;

/// Draws random election priorities for the nodes in a third of the runs.
fn draw_priorities(rng: &mut Rng) -> Vec<u8> {
    if !rng.chance(333) {
        return Vec::new();
    }
    (0..5).map(|_| *rng.pick(&PRIORITIES).expect("the list is not empty")).collect()
}

/// The election priorities to choose from: 0 (should never lead), 50 (may lead) and 100 (the
/// highest).
const PRIORITIES: [u8; 4] = [0, 50, 100, 100];

/// Draws the weight of a class of fault: its frequency relative to the other classes.
#[expect(clippy::wildcard_enum_match_arm, reason = "some classes are drawn apart from the others")]
fn draw_weight(class: Class, rng: &mut Rng, lease_attack: u64) -> u64 {
    match class {
        Class::LeaseAttack => lease_attack,
        // These fault classes get their weights later, from separate random generators.
        Class::Forgery
        | Class::Outage
        | Class::DivergentLog
        | Class::FalseRefusal
        | Class::SlowReplay
        | Class::StalledCheckpoint => 0,
        _ => half(rng, |rng| rng.between(1, 10)),
    }
}

/// Returns the result of `strength` in half of the runs, and 0 (disabled) otherwise.
fn half(rng: &mut Rng, strength: impl FnOnce(&mut Rng) -> u64) -> u64 {
    if rng.chance(500) { strength(rng) } else { 0 }
}

/// Returns `extreme` in a sixth of the runs, and `ordinary` otherwise.
fn rarely(rng: &mut Rng, extreme: u64, ordinary: u64) -> u64 {
    if rng.chance(167) { extreme } else { ordinary }
}

/// Draws the limits for sessions and keys. In a quarter of the runs each limit is so small that
/// replies are evicted while clients still retry. They decide what is evicted, so all nodes of a run
/// share them.
fn draw_tables(rng: &mut Rng) -> SessionLimits {
    let ordinary = SessionLimits::default();
    let mut few = |most: u64, ordinary: usize| draw_limit(rng, most - 1, ordinary);
    SessionLimits {
        max_keys_len: few(MAX_KEYS_FEW as u64, ordinary.max_keys_len),
        max_keys_bytes: few(MAX_REPLIES_BYTES_FEW as u64, ordinary.max_keys_bytes),
        // The clients have three principals, so in some runs whole shares are dropped.
        max_principals_len: few(3, ordinary.max_principals_len),
        max_sessions_len: few(MAX_SESSIONS_FEW as u64, ordinary.max_sessions_len),
        max_sessions_bytes: few(MAX_REPLIES_BYTES_FEW as u64, ordinary.max_sessions_bytes),
        max_session_bytes: few(MAX_REPLIES_BYTES_FEW as u64, ordinary.max_session_bytes),
        max_session_replies_len: few(MAX_REPLIES_FEW, ordinary.max_session_replies_len),
        ..ordinary
    }
}

/// The upper bound on the number of stored request keys in runs with a small key table. Keys may
/// then be evicted while a retry is in flight.
const MAX_KEYS_FEW: usize = 100;
/// Some runs allow only a few client sessions. They choose `max_sessions_len` at random below this
/// value.
const MAX_SESSIONS_FEW: usize = 12;
/// Some runs allow only a few bytes of stored replies. They choose `max_sessions_bytes` at random
/// below this value.
const MAX_REPLIES_BYTES_FEW: usize = 2_000;
/// Some runs allow only a few stored replies in each session. They choose `max_session_replies_len`
/// at random below this value.
const MAX_REPLIES_FEW: u64 = 6;

/// Returns `small` in a third of the runs, and `ordinary` otherwise.
fn small_or(rng: &mut Rng, small: usize, ordinary: usize) -> usize {
    if rng.chance(333) { small } else { ordinary }
}
