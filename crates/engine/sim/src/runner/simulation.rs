//! Tests a user's state machine in the simulator, with the same faults and checks as the built-in
//! workload. Every node runs the user's state machine. `workload::user_machine` erases its types,
//! and `check::user_machine` has the checks.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::{fmt, io};

use bytes::Bytes;
use quorate_replica::state_machine::{
    BoxError, Codec, Context, Database, Digest, MIN_FEATURE_LEVEL, OnDisk, Snapshot, StateMachine,
};
use quorate_store::MemoryStore;

use crate::check::Violation;
use crate::check::upgrade::COMMAND_BYTES;
use crate::disk::DatabaseDir;
use crate::rng::Rng;
use crate::runner::outcome::{RunOutcome, run_to_end};
use crate::runner::profile::{Profile, SECOND_US};
use crate::workload::user_machine::{
    ACKNOWLEDGED, ApplyResult, FailedCheck, Machine, UserFactory, write_snapshot,
};
use crate::world::trace::{LEGEND, Trace, TraceMode};
use crate::world::{Report, World};

/// Tests a state machine on simulated clusters under faults, one cluster per seed.
///
/// Each seed chooses one to five nodes, up to eight clients, and a mix of faults: power loss,
/// kills, partitions, lost and delayed messages, and failing disks. Every client write carries a
/// command for your state machine. Besides the checks of the engine itself, a run checks that:
///
/// - all nodes give the same reply to each command, and have the same state after it;
/// - the client receives the reply that the nodes computed;
/// - a new instance that replays the log behaves identically, even if it is repeatedly restored
///   from its own snapshots;
/// - the same holds for `wake`, and a restored instance has the same next timer;
/// - commands and replies survive encoding and decoding;
/// - your [`invariant`](Self::invariant) holds after each command.
///
/// ```
/// # use quorate_replica::state_machine::{Context, Snapshot, StateMachine};
/// # use quorate_sim::Simulation;
/// # #[derive(Default)]
/// # struct Counter(u64);
/// # impl StateMachine for Counter {
/// #     type Command = u64;
/// #     type Reply = u64;
/// #     fn apply(&mut self, _: &Context, add: u64) -> u64 { self.0 += add; self.0 }
/// #     fn snapshot(&self, _level: u16) -> Snapshot { let n = self.0; Box::new(move |out| out.write_all(&n.to_le_bytes())) }
/// #     fn restore(&mut self, source: &mut dyn std::io::Read) -> std::io::Result<()> {
/// #         let mut bytes = [0; 8];
/// #         source.read_exact(&mut bytes)?;
/// #         self.0 = u64::from_le_bytes(bytes);
/// #         Ok(())
/// #     }
/// # }
/// Simulation::new(Counter::default, |rng| rng.below(100)).seeds(1..=2).check();
/// ```
///
/// A seed reproduces every decision of the simulator. Other inputs of a state machine, such as hash
/// map order or the system clock, are not simulated. They are detected when they affect a reply or
/// the state, and the failure may differ when the seed is repeated.
pub struct Simulation<S: StateMachine> {
    machine: Arc<dyn Fn(MemoryStore, u64) -> S + Send + Sync>,
    is_on_disk: bool,
    command: Arc<Generate<S::Command>>,
    state: Option<Arc<Inspect<S, String>>>,
    invariant: Option<Arc<Inspect<S, Result<(), BoxError>>>>,
    reply: Option<Arc<Inspect<S::Reply, String>>>,
    /// The release from which the nodes are upgraded.
    previous: Option<Box<UserFactory>>,
    seeds: RangeInclusive<u64>,
    seconds: u64,
}

/// A function that generates a random command.
type Generate<C> = dyn Fn(&mut Rng) -> C + Send + Sync;

/// A function that inspects a state machine.
type Inspect<S, T> = dyn Fn(&S) -> T + Send + Sync;

/// The report for the first failing seed.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Failure {
    /// The seed of the failing run.
    pub seed: u64,
    /// The number of seeds that were run, including this one.
    pub runs: u64,
    /// The violation, the entry at which it broke, and the preceding commands.
    pub message: String,
    /// Whether a second run of the seed failed in the same way.
    pub repeats: bool,
    /// The process exit code for this failure: 10 for a panic, 11 for a broken safety rule, 12 for
    /// no progress. The simulator's subcommands use the same codes.
    pub exit_code: u8,
}

impl<S> Simulation<S>
where
    S: StateMachine,
    S::Command: fmt::Debug,
    S::Reply: fmt::Debug,
{
    /// `machine` creates a state machine in its initial state. `command` generates a client's
    /// command, and must use only the random generator that it is given.
    ///
    /// A state machine with a [`Database`] gets a temporary directory on each node. Nodes are also
    /// killed directly before and after their commits, and lose their databases.
    pub fn new(
        machine: impl Fn() -> S + Send + Sync + 'static,
        command: impl Fn(&mut Rng) -> S::Command + Send + Sync + 'static,
    ) -> Simulation<S> {
        Simulation { is_on_disk: false, ..Simulation::on_disk(move |_, _| machine(), command) }
    }

    /// As [`new`](Self::new), for a state machine that implements [`OnDisk`].
    ///
    /// `machine` gets a node's store and the size of its cache in bytes, each time that the node
    /// starts. Cache sizes and the intervals between checkpoints differ between nodes, and are mostly
    /// tiny. Nodes crash between all steps of a checkpoint, and their stores fill up, fail and get
    /// lost.
    pub fn on_disk(
        machine: impl Fn(MemoryStore, u64) -> S + Send + Sync + 'static,
        command: impl Fn(&mut Rng) -> S::Command + Send + Sync + 'static,
    ) -> Simulation<S> {
        Simulation {
            machine: Arc::new(machine),
            is_on_disk: true,
            command: Arc::new(command),
            state: None,
            invariant: None,
            reply: None,
            previous: None,
            seeds: 1..=SEEDS,
            seconds: SECONDS,
        }
    }

    /// Sets the seeds to run. The default is 1 to 100.
    ///
    /// # Panics
    /// If the range of seeds is empty.
    #[must_use]
    pub fn seeds(mut self, seeds: RangeInclusive<u64>) -> Simulation<S> {
        assert!(!seeds.is_empty(), "the range of seeds must not be empty");
        self.seeds = seeds;
        self
    }

    /// Sets the length of each run's fault phase, in seconds of virtual time. The default is 10:
    /// many short runs find more bugs than a few long runs.
    ///
    /// # Panics
    /// If `seconds` is 0 or more than an hour. A run keeps all replies in memory, so its length is
    /// limited.
    #[must_use]
    pub fn seconds(mut self, seconds: u64) -> Simulation<S> {
        assert!((1..=MAX_SECONDS).contains(&seconds), "seconds must be between 1 and 3600");
        self.seconds = seconds;
        self
    }

    /// Compares states by the text that `state` returns, and prints that text when they differ. By
    /// default the bytes of the snapshots are compared, so they must not depend on the order of a
    /// hash map. Those of a `SerdeStateMachine` do not.
    #[must_use]
    pub fn state(mut self, state: impl Fn(&S) -> String + Send + Sync + 'static) -> Simulation<S> {
        self.state = Some(Arc::new(state));
        self
    }

    /// A condition that must hold after each command, on every node; the error describes the
    /// violation.
    #[must_use]
    pub fn invariant(
        mut self,
        invariant: impl Fn(&S) -> Result<(), BoxError> + Send + Sync + 'static,
    ) -> Simulation<S> {
        self.invariant = Some(Arc::new(invariant));
        self
    }

    /// Tests the upgrade from this state machine to that of `next`. Each run upgrades its nodes one by
    /// one, rolls them back, and upgrades them again; only then may the feature level rise. Until it
    /// does:
    ///
    /// - each release must read the commands, replies and snapshots of the other;
    /// - the replies must be the same when the old release reads them, so they may gain fields;
    /// - a snapshot of the other release must give the same state as applying the log;
    /// - digests of one version must be the same.
    ///
    /// If `next` has a higher feature level, its generator is used once the level has risen.
    /// Otherwise it is used as soon as a node runs that release. Seeds and seconds that were set on
    /// `next` replace those of `self`.
    ///
    /// # Examples
    ///
    /// ```
    /// # use quorate_replica::{serde_state::SerdeStateMachine, state_machine::Context};
    /// # use quorate_sim::Simulation;
    /// # use serde::{Deserialize, Serialize};
    /// /// Adds numbers, but at most `LIMIT` at a time.
    /// #[derive(Clone, Default, Serialize, Deserialize)]
    /// struct Sum<const LIMIT: u64>(u64);
    /// # impl<const LIMIT: u64> SerdeStateMachine for Sum<LIMIT> {
    /// #     type Command = u64;
    /// #     type Reply = u64;
    /// #     fn apply(&mut self, _: &Context, add: u64) -> u64 { self.0 += add.min(LIMIT); self.0 }
    /// # }
    ///
    /// let old = Simulation::new(Sum::<50>::default, |rng| rng.below(100));
    /// let new = Simulation::new(Sum::<80>::default, |rng| rng.below(100));
    /// let failure = old.upgrade_to(new).run().unwrap_err();
    /// assert!(failure.message.contains("both releases give the same reply"));
    /// ```
    #[must_use]
    pub fn upgrade_to<T: StateMachine>(self, next: Simulation<T>) -> Simulation<T> {
        let level = self.factory(None).fresh().max_feature_level();
        Simulation {
            previous: Some(Box::new(self.factory(Some(level)))),
            seeds: if next.seeds == (1..=SEEDS) { self.seeds } else { next.seeds },
            seconds: if next.seconds == SECONDS { self.seconds } else { next.seconds },
            ..next
        }
    }

    /// In an [upgrade](Self::upgrade_to) from this release, compares replies by the text that `reply`
    /// returns. Leave out what may change, such as the wording of an error.
    #[must_use]
    pub fn reply(
        mut self,
        reply: impl Fn(&S::Reply) -> String + Send + Sync + 'static,
    ) -> Simulation<S> {
        self.reply = Some(Arc::new(reply));
        self
    }

    /// For a `#[test]`: runs all seeds, prints a one-line summary, and returns the full report.
    ///
    /// # Panics
    /// At the first failing seed, and whenever [`run`](Self::run) panics.
    pub fn check(&self) -> Report {
        match self.run() {
            Ok(report) => {
                println!("{}", self.summary(&report));
                if report.counters.contains_key(COMMAND_BYTES) {
                    println!("note: {COMMAND_BYTES}");
                }
                report
            }
            Err(failure) => panic!("{failure}"),
        }
    }

    /// Runs all seeds and returns their combined report. If the environment has `QUORATE_SIM_SEED`,
    /// runs that seed alone and prints its trace.
    ///
    /// # Errors
    /// The failure of the first seed that breaks a rule. It is also a failure if no command was
    /// acknowledged in any run, because nothing has been tested then.
    ///
    /// # Panics
    /// If `QUORATE_SIM_SEED` is not a number.
    pub fn run(&self) -> Result<Report, Failure> {
        let (seeds, selected) = self.selected();
        let mut sum = Report::default();
        for (runs, seed) in (1..).zip(seeds.clone()) {
            let (outcome, trace) =
                self.replay(seed, if selected { TraceMode::Keep } else { TraceMode::Off });
            if selected {
                println!("{LEGEND}");
            }
            for line in trace.lines() {
                println!("{line}");
            }
            match outcome {
                RunOutcome::Passed(report) => sum.add(&report),
                RunOutcome::Violated(_) | RunOutcome::Panicked(_) => {
                    let (again, _) = self.replay(seed, TraceMode::Off);
                    let message = outcome.describe();
                    let repeats = again.describe() == message;
                    return Err(Failure {
                        seed,
                        runs,
                        message,
                        repeats,
                        exit_code: outcome.exit_code(),
                    });
                }
            }
        }
        if !sum.counters.contains_key(ACKNOWLEDGED) {
            let what = "no command was acknowledged: run more seeds or seconds, or generate smaller commands";
            let outcome = RunOutcome::Violated(Violation::liveness(
                "the state machine is tested",
                what.into(),
            ));
            return Err(Failure {
                seed: *seeds.end(),
                runs: seeds.count() as u64,
                message: outcome.describe(),
                repeats: true,
                exit_code: outcome.exit_code(),
            });
        }
        Ok(sum)
    }

    /// Runs one seed. Returns its result and its trace.
    pub fn replay(&self, seed: u64, mode: TraceMode) -> (RunOutcome, Trace) {
        let mut profile = Profile::draw(seed).lasting(self.seconds * SECOND_US);
        let old_level = self.previous.as_ref().map(|old| old.fresh().max_feature_level());
        let factory = self.factory(old_level);
        profile.limits.on_disk = factory.is_on_disk || factory.has_database;
        if let Some(old) = &self.previous {
            if let Err(what) = check_releases(old, &factory) {
                let violation = Violation::safety("the upgrade can be simulated", what.into());
                return (RunOutcome::Violated(violation), Trace::new(mode));
            }
            // The rollout restarts leaders too.
            profile.calm = false;
        }
        let mut world = World::with_profile(seed, profile, mode).with_user_machine(seed, &factory);
        let outcome = run_to_end(&mut world);
        (outcome, world.trace().clone())
    }

    /// Returns the seeds to run, and `true` if they come from the environment variable
    /// `QUORATE_SIM_SEED`.
    fn selected(&self) -> (RangeInclusive<u64>, bool) {
        match std::env::var(SEED_VARIABLE) {
            Ok(text) => {
                let seed = text.parse().expect("QUORATE_SIM_SEED must be a number");
                (seed..=seed, true)
            }
            Err(_) => (self.seeds.clone(), false),
        }
    }

    /// A one-line summary of all runs.
    fn summary(&self, report: &Report) -> String {
        let (seeds, _) = self.selected();
        format!(
            "seeds {} to {}: all checks passed; {} commands acknowledged, {} leaders in {} simulated seconds",
            seeds.start(),
            seeds.end(),
            report.counters[ACKNOWLEDGED],
            report.leaders,
            report.simulated_seconds()
        )
    }

    /// Wraps the user's state machine and command generator in functions on bytes, for the
    /// simulator. In an upgrade, `old_level` is the feature level of the old release.
    fn factory(&self, old_level: Option<u16>) -> UserFactory {
        let fresh = self.machine.clone();
        let command = self.command.clone();
        let state = self.state.clone();
        let invariant = self.invariant.clone();
        let first_level = fresh(MemoryStore::new(), 0).max_feature_level().max(2) - 1;
        let needs_last_level = move |bytes: &Bytes| {
            S::Command::decode(bytes).is_ok_and(|it| S::required_level(&it) > first_level)
        };
        let machine = move |store, cache_bytes| -> Box<dyn Machine> {
            let state = state.clone();
            let invariant = invariant.clone();
            Box::new(Checked {
                machine: fresh(store, cache_bytes),
                state,
                invariant,
                old_level,
                scratch: None,
                commits: 0,
            })
        };
        let part = self.reply.clone();
        let read_reply = move |bytes: &Bytes| {
            let reply = S::Reply::decode(bytes)?;
            Ok(part.as_ref().map_or_else(|| encoded(&reply), |part| part(&reply).into()))
        };
        UserFactory {
            machine: Arc::new(machine),
            is_on_disk: self.is_on_disk,
            has_database: (self.machine)(MemoryStore::new(), 0).database().is_some(),
            command: Arc::new(move |rng| encoded(&command(rng))),
            needs_last_level: Arc::new(needs_last_level),
            show_command: debug_text::<S::Command>,
            show_reply: debug_text::<S::Reply>,
            recode_command: |bytes| S::Command::decode(bytes).map(|command| encoded(&command)),
            read_reply: Arc::new(read_reply),
            previous: self.previous.clone(),
        }
    }
}

impl<S: StateMachine> fmt::Debug for Simulation<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Simulation")
            .field("seeds", &self.seeds)
            .field("seconds", &self.seconds)
            .finish_non_exhaustive()
    }
}

impl std::error::Error for Failure {}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seed = self.seed;
        writeln!(f, "seed {seed}: {}", self.message)?;
        if self.repeats {
            writeln!(f, "the failure is reproducible; seeds run: {}", self.runs)?;
        } else {
            writeln!(
                f,
                "the failure is not reproducible, so the state machine depends on something outside the log, such as hash map \
                 order, a clock or random numbers; seeds run: {}",
                self.runs
            )?;
        }
        writeln!(f, "replay with a full trace: {}", command_to_repeat(seed))?;
        write!(f, "failing seed {seed}")
    }
}

fn check_releases(old: &UserFactory, new: &UserFactory) -> Result<(), &'static str> {
    if old.previous.is_some() {
        return Err("there are more than two releases: test each upgrade by itself");
    }
    if old.is_on_disk != new.is_on_disk || old.has_database != new.has_database {
        return Err("both releases must keep their state in the same kind of storage");
    }
    if new.fresh().max_feature_level() < old.fresh().max_feature_level() {
        return Err("the new release has a lower `max_feature_level` than the old one");
    }
    Ok(())
}

/// A user's state machine with its checks.
struct Checked<S> {
    machine: S,
    state: Option<Arc<Inspect<S, String>>>,
    invariant: Option<Arc<Inspect<S, Result<(), BoxError>>>>,
    /// In an upgrade, the feature level of the old release.
    old_level: Option<u16>,
    /// See [`Machine::open_scratch_database`]. It is dropped after `machine`.
    scratch: Option<DatabaseDir>,
    /// How often the scratch database has committed.
    commits: u64,
}

impl<S: StateMachine> Checked<S> {
    /// The feature level at which the cluster starts.
    fn first_level(&self) -> u16 {
        let previous = self.machine.max_feature_level().saturating_sub(1);
        self.old_level.unwrap_or(previous).max(MIN_FEATURE_LEVEL)
    }

    /// The simulated nodes know only two levels, which stand for the last two of the user's.
    fn user_level(&self, level: u16) -> u16 {
        if level > MIN_FEATURE_LEVEL {
            self.machine.max_feature_level()
        } else {
            self.first_level()
        }
    }

    /// Applies one command, or calls `wake` for `None`. Checks the reply's codec, the snapshot and the
    /// invariant.
    fn apply_decoded(&mut self, context: &Context, command: Option<S::Command>) -> ApplyResult {
        let held = self.hold_snapshot(context.level);
        let reply = match command {
            Some(command) => Some(encoded(&self.machine.apply(context, command))),
            None => {
                self.machine.wake(context);
                None
            }
        };
        let mut broken =
            reply.as_ref().and_then(|reply| decoded::<S::Reply>(REPLY_RULE, reply).err());
        let snapshot = self.snapshot_after_command(context.level, held).unwrap_or_else(|failed| {
            broken = Some(failed);
            None
        });
        if let Some(Err(error)) = self.invariant.as_ref().map(|invariant| invariant(&self.machine))
        {
            broken = Some(FailedCheck { rule: "the invariant holds", what: error.to_string() });
        }
        let state = self
            .state
            .as_ref()
            .map(|state| state(&self.machine).into())
            .or_else(|| snapshot.clone());
        ApplyResult { reply, wake_at_ms: self.machine.wake_at_ms(), snapshot, state, broken }
    }

    /// Now and then, captures a snapshot of a scratch database that is written only after the next
    /// commit. Returns it with the bytes that it must have. With `state`, those bytes may vary.
    fn hold_snapshot(&self, level: u16) -> Option<(Snapshot, Bytes)> {
        if self.commits % COMMITS_PER_HELD_SNAPSHOT != 1 || self.state.is_some() {
            return None;
        }
        let expected = write_snapshot(self.machine.snapshot(level)).ok()?;
        Some((self.machine.snapshot(level), expected))
    }

    fn snapshot_after_command(
        &mut self,
        level: u16,
        held: Option<(Snapshot, Bytes)>,
    ) -> Result<Option<Bytes>, FailedCheck> {
        if self.scratch.is_none() && self.machine.database().is_some() {
            return Ok(None);
        }
        self.commit_scratch().map_err(|error| FailedCheck {
            rule: "a database commits, also while a snapshot is open",
            what: error.to_string(),
        })?;
        if let Some((write, expected)) = held
            && write_snapshot(write)? != expected
        {
            let what = "begin the read transaction in `snapshot`, and not in its closure".into();
            return Err(FailedCheck { rule: "a snapshot does not see later commits", what });
        }
        write_snapshot(self.machine.snapshot(level)).map(Some)
    }

    fn commit_scratch(&mut self) -> io::Result<()> {
        let (Some(_), Some(database)) = (&self.scratch, self.machine.database()) else {
            return Ok(());
        };
        self.commits += 1;
        database.commit(&u128::from(self.commits).to_le_bytes())
    }
}

impl<S: StateMachine> Machine for Checked<S> {
    fn apply(&mut self, context: &Context, command: Option<&Bytes>) -> ApplyResult {
        let context = &context.clone().with_level(self.user_level(context.level));
        let command = command.map(|bytes| {
            if self.old_level.is_none() {
                return decoded(COMMAND_RULE, bytes);
            }
            // A command of the other release need not encode to the same bytes.
            S::Command::decode(bytes)
                .map_err(|error| FailedCheck { rule: COMMAND_RULE, what: error.to_string() })
        });
        match command.transpose() {
            Ok(command) => self.apply_decoded(context, command),
            Err(broken) => ApplyResult { broken: Some(broken), ..ApplyResult::default() },
        }
    }

    fn max_feature_level(&self) -> u16 {
        self.machine.max_feature_level()
    }

    fn digest(&self) -> Option<Digest> {
        self.machine.digest()
    }

    fn state(&self) -> io::Result<Bytes> {
        self.state.as_ref().map_or_else(|| self.snapshot(), |state| Ok(state(&self.machine).into()))
    }

    fn wake_at_ms(&self) -> Option<u64> {
        self.machine.wake_at_ms()
    }

    fn snapshot(&self) -> io::Result<Bytes> {
        let mut snapshot = Vec::new();
        self.machine.snapshot(self.first_level())(&mut snapshot)?;
        Ok(snapshot.into())
    }

    fn restore(&mut self, mut snapshot: &[u8]) -> io::Result<()> {
        self.machine.restore(&mut snapshot)?;
        self.commit_scratch()
    }

    fn on_disk(&mut self) -> Option<&mut dyn OnDisk> {
        self.machine.on_disk()
    }

    fn database(&mut self) -> Option<&mut dyn Database> {
        self.machine.database()
    }

    fn open_scratch_database(&mut self) -> io::Result<()> {
        if let Some(database) = self.machine.database() {
            database.open(self.scratch.insert(DatabaseDir::new()).path())?;
        }
        Ok(())
    }

    fn capture(&self, level: u16) -> Snapshot {
        self.machine.snapshot(self.user_level(level))
    }
}

/// Decodes a command or a reply, and checks that encoding it again gives the same bytes.
fn decoded<C: Codec>(rule: &'static str, bytes: &Bytes) -> Result<C, FailedCheck> {
    match C::decode(bytes) {
        Ok(value) if encoded(&value) == *bytes => Ok(value),
        Ok(_) => Err(FailedCheck { rule, what: "re-encoding gives different bytes".into() }),
        Err(error) => Err(FailedCheck { rule, what: error.to_string() }),
    }
}

fn encoded<C: Codec>(value: &C) -> Bytes {
    let mut bytes = Vec::new();
    value.encode(&mut bytes);
    bytes.into()
}

fn debug_text<C: Codec + fmt::Debug>(bytes: &Bytes) -> String {
    C::decode(bytes)
        .map_or_else(|error| format!("undecodable ({error})"), |value| format!("{value:?}"))
}

/// The command line that repeats `seed`. The package and the test name are taken from the current
/// process, if they are known.
fn command_to_repeat(seed: u64) -> String {
    let package = std::env::var("CARGO_PKG_NAME")
        .map_or_else(|_| String::new(), |name| format!(" -p {name}"));
    // Debug assertions do not tell, because a profile can turn them off for this crate alone.
    let program = std::env::current_exe().unwrap_or_default();
    let release = if program.iter().any(|part| part == "release") { " --release" } else { "" };
    match std::thread::current().name() {
        None | Some("main") => format!("{SEED_VARIABLE}={seed} cargo run{release}{package}"),
        Some(test) => {
            format!(
                "{SEED_VARIABLE}={seed} cargo test{release}{package} {test} -- --exact --nocapture"
            )
        }
    }
}

const COMMITS_PER_HELD_SNAPSHOT: u64 = 16;

const COMMAND_RULE: &str = "a command survives encoding and decoding";
const REPLY_RULE: &str = "a reply survives encoding and decoding";

/// The variable of the environment that names the one seed to run.
const SEED_VARIABLE: &str = "QUORATE_SIM_SEED";

/// How many seeds are run when the user names none.
const SEEDS: u64 = 100;

/// The default length of the fault phase, in seconds of virtual time.
const SECONDS: u64 = 10;

const MAX_SECONDS: u64 = 3600;
