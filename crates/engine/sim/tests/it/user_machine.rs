//! Tests of a user's state machine in the simulator: a correct machine passes, each deliberate bug
//! fails the expected check, and the failure message says where the run failed and how to repeat
//! it.

use std::collections::BTreeSet;
use std::io;
use std::panic::catch_unwind;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use quorate_replica::state_machine::{Codec, Context, DecodeError, Snapshot, StateMachine};
use quorate_sim::runner::outcome::RunOutcome;
use quorate_sim::runner::profile::Profile;
use quorate_sim::world::trace::TraceMode;
use quorate_sim::{Failure, Rng, Simulation};

/// A deliberate bug in the test state machine.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
enum Bug {
    None,
    /// The reply differs between instances of the state machine, as if it depended on the order of
    /// a hash map.
    NondeterministicReply,
    /// The state differs between instances of the state machine, but no reply shows the difference.
    NondeterministicState,
    /// The snapshot omits the command counter. Every reply contains that counter, so a restored
    /// state machine gives wrong replies.
    IncompleteSnapshot,
    /// The state machine fails to restore any snapshot.
    NoRestore,
    /// The state machine panics at its fifth command.
    Panics,
    /// Decoding a command truncates the command's `coins` field to eight bits.
    LossyCommand,
    /// Decoding a reply fails if the reply's `commands` field is 7.
    LossyReply,
    /// `wake` changes the state differently on each instance of the state machine.
    NondeterministicWake,
    /// `wake_at_ms` returns different times on different nodes.
    NondeterministicTimer,
    /// The state machine loses its timer when it restores a snapshot.
    TimerForgotten,
}

/// The test state machine: a jar to which each command adds coins.
struct Jar {
    bug: Bug,
    number: u64,
    coins: u64,
    commands: u64,
    secret: u64,
    /// The time at which the state machine's timer fires next, or 0 before the first command.
    empty_at_ms: u64,
}

/// The command of the test state machine `Jar`: adds `coins` to its total.
#[derive(Debug)]
struct Put {
    coins: u64,
    forgets: bool,
}

/// The reply of the test state machine: the number of commands applied so far.
#[derive(Debug)]
struct Count {
    commands: u64,
    refuses_seven: bool,
}

impl StateMachine for Jar {
    type Command = Put;
    type Reply = Count;

    fn apply(&mut self, context: &Context, put: Put) -> Count {
        self.empty_at_ms = context.timestamp_ms + put.coins;
        self.coins += put.coins;
        self.commands += 1;
        assert!(self.bug != Bug::Panics || self.commands < 5, "the jar is full");
        let own = self.number % 2;
        self.secret += if self.bug == Bug::NondeterministicState { own } else { 0 };
        let shown = if self.bug == Bug::NondeterministicReply { own } else { 0 };
        Count { commands: self.commands + shown, refuses_seven: self.bug == Bug::LossyReply }
    }

    fn wake_at_ms(&self) -> Option<u64> {
        let own = if self.bug == Bug::NondeterministicTimer { self.number % 2 } else { 0 };
        (self.empty_at_ms > 0).then_some(self.empty_at_ms + own)
    }

    fn wake(&mut self, context: &Context) {
        assert!((1..=context.timestamp_ms).contains(&self.empty_at_ms), "the timer is due");
        self.empty_at_ms = context.timestamp_ms + 20;
        self.coins = if self.bug == Bug::NondeterministicWake { self.number % 2 } else { 0 };
    }

    fn snapshot(&self, _level: u16) -> Snapshot {
        let commands = if self.bug == Bug::IncompleteSnapshot { 0 } else { self.commands };
        let words = [self.coins, commands, self.secret, self.empty_at_ms];
        Box::new(move |out| words.iter().try_for_each(|word| out.write_all(&word.to_le_bytes())))
    }

    fn restore(&mut self, source: &mut dyn io::Read) -> io::Result<()> {
        if self.bug == Bug::NoRestore {
            return Err(io::Error::other("not now"));
        }
        for field in [&mut self.coins, &mut self.commands, &mut self.secret, &mut self.empty_at_ms]
        {
            let mut word = [0; 8];
            source.read_exact(&mut word)?;
            *field = u64::from_le_bytes(word);
        }
        if self.bug == Bug::TimerForgotten {
            self.empty_at_ms = 0;
        }
        Ok(())
    }
}

impl Codec for Put {
    fn encode(&self, out: &mut Vec<u8>) {
        (self.coins << 1 | u64::from(self.forgets)).encode(out);
    }

    fn decode(bytes: &Bytes) -> Result<Put, DecodeError> {
        let word = u64::decode(bytes)?;
        let forgets = word & 1 == 1;
        Ok(Put { coins: if forgets { word >> 1 & 255 } else { word >> 1 }, forgets })
    }
}

impl Codec for Count {
    fn encode(&self, out: &mut Vec<u8>) {
        (self.commands << 1 | u64::from(self.refuses_seven)).encode(out);
    }

    fn decode(bytes: &Bytes) -> Result<Count, DecodeError> {
        let word = u64::decode(bytes)?;
        let count = Count { commands: word >> 1, refuses_seven: word & 1 == 1 };
        if count.refuses_seven && count.commands == 7 {
            return Err(DecodeError::new("seven is not taken"));
        }
        Ok(count)
    }
}

/// A simulation of the state machine `Jar` with the given bug. The instances of `Jar` are numbered
/// from 0.
fn jars(bug: Bug) -> Simulation<Jar> {
    let made = Arc::new(AtomicU64::new(0));
    let jar = move || {
        let number = made.fetch_add(1, Ordering::Relaxed);
        Jar { bug, number, coins: 0, commands: 0, secret: 0, empty_at_ms: 0 }
    };
    let put =
        move |rng: &mut Rng| Put { coins: rng.below(1000), forgets: bug == Bug::LossyCommand };
    Simulation::new(jar, put).seeds(1..=8)
}

/// Runs the simulation with the given bug and returns the first failure, which must break `rule`.
fn check(bug: Bug, exit_code: u8, rule: &str) -> Failure {
    let failure = jars(bug).run().expect_err("the bug is caught");
    assert!(failure.message.contains(rule), "{bug:?} breaks \"{rule}\", not this: {failure}");
    assert_eq!(failure.exit_code, exit_code, "{failure}");
    failure
}

#[test]
#[ignore = "needs a long run"]
fn a_correct_state_machine_passes() {
    let report = jars(Bug::None).run().expect("the state machine is correct");
    assert!(report.acknowledged > 500, "clients get responses: {report:?}");
    let kills = ["kill", "power loss", "partition"].map(|fault| report.counters.get(fault));
    assert!(kills.iter().flatten().count() > 1, "faults happen: {:?}", report.counters);
}

/// Regression test: the simulator never called `wake_at_ms` and `wake` of a user's state machine,
/// and reported success.
#[test]
#[ignore = "needs a long run"]
fn timer_bugs_are_caught() {
    check(Bug::NondeterministicWake, 11, "wake(): both replied nothing");
    check(Bug::NondeterministicTimer, 11, "`wake_at_ms` of ");
    let forgetful = jars(Bug::TimerForgotten).state(|jar| jar.commands.to_string());
    let rule = |seed| forgetful.replay(seed, TraceMode::Off).0.rule().to_owned();
    assert!((1..=8).any(|seed| rule(seed) == "a snapshot keeps the timers"));
}

#[test]
fn replies_that_differ_are_caught() {
    let failure =
        check(Bug::NondeterministicReply, 11, "safety: every node gives the same reply: at ");
    assert!(failure.message.contains("Put { coins: "), "the command is named: {failure}");
    assert!(
        failure.message.contains("replied Count { commands: 1, "),
        "so are the replies: {failure}"
    );
}

#[test]
fn hidden_state_divergence_is_caught() {
    check(Bug::NondeterministicState, 11, "every node has the same state");
    let shown = jars(Bug::NondeterministicState).state(|jar| format!("secret {}", jar.secret));
    let failure = shown.run().expect_err("the bug is caught");
    assert!(failure.message.contains("then had secret 1"), "the states are shown: {failure}");
    let blind = jars(Bug::NondeterministicState).state(|jar| format!("{} coins", jar.coins));
    blind.seeds(1..=2).run().expect("nobody looks at the secret");
}

#[test]
fn a_single_node_is_compared_with_a_replay() {
    let jars = jars(Bug::NondeterministicReply).seconds(2);
    let alone = (1..=50).filter(|seed| Profile::draw(*seed).nodes == 1);
    let rules: BTreeSet<String> =
        alone.map(|seed| jars.replay(seed, TraceMode::Off).0.rule().to_owned()).collect();
    // Even with a single node, two checks detect nondeterministic replies. One compares the node's
    // replies before and after a restart; the other compares them with a final replay of the log.
    let expected = ["every node gives the same reply", "replaying the log gives the same replies"];
    assert!(expected.iter().all(|rule| rules.contains(*rule)), "{rules:?}");
}

#[test]
#[ignore = "needs a long run"]
fn an_incomplete_snapshot_is_caught() {
    // The simulator can detect an incomplete snapshot at a restart, when a node installs a
    // snapshot, or in the final check. The first violation differs between these cases, so the test
    // accepts any rule in the list `rules`.
    let failure = check(Bug::IncompleteSnapshot, 11, "");
    let rules = [
        "a restored state machine behaves like the original",
        "every node gives the same reply",
        "every node has the same state",
    ];
    assert!(rules.iter().any(|rule| failure.message.contains(rule)), "{failure}");
    assert!(failure.repeats, "{failure}");
    check(Bug::NoRestore, 11, "a snapshot can be restored");
}

#[test]
fn a_lossy_codec_is_caught() {
    check(Bug::LossyCommand, 11, "a command survives encoding and decoding");
    let failure = check(Bug::LossyReply, 11, "a reply survives encoding and decoding");
    assert!(failure.message.contains("seven is not taken"), "{failure}");
}

#[test]
fn a_panic_names_the_node_and_the_command() {
    let failure = check(Bug::Panics, 10, "panic: the jar is full");
    assert!(failure.message.contains("the state machine of n"), "the node is named: {failure}");
    assert!(failure.message.contains("applying Put { coins: "), "so is the command: {failure}");
}

#[test]
fn the_invariant_is_checked_after_each_command() {
    let few = |jar: &Jar| {
        if jar.commands < 4 { Ok(()) } else { Err(format!("{} commands", jar.commands).into()) }
    };
    let failure = jars(Bug::None).invariant(few).run().expect_err("more commands come");
    assert_eq!(failure.exit_code, 11);
    assert!(failure.message.contains("safety: the invariant holds: at "), "{failure}");
    assert!(failure.message.contains(": 4 commands\n  preceding commands:\n"), "{failure}");
    assert_eq!(failure.message.matches(" -> Count").count(), 3, "three came before it: {failure}");
}

#[test]
#[ignore = "needs a long run"]
fn a_failure_names_the_seed_first_and_last_and_how_to_repeat_it() {
    let failed = catch_unwind(|| jars(Bug::IncompleteSnapshot).seeds(3..=40).check());
    let words = failed.expect_err("the bug is caught");
    let words = words.downcast_ref::<String>().expect("the panic has a message");
    let seed = words
        .strip_prefix("seed ")
        .and_then(|rest| rest.split_once(':'))
        .expect("the seed is first")
        .0;
    assert!(words.ends_with(&format!("\nfailing seed {seed}")), "{words}");
    assert!(seed.parse::<u64>().is_ok_and(|seed| (3..=40).contains(&seed)), "{words}");
    let repeat = format!("QUORATE_SIM_SEED={seed} cargo test ");
    let this = "user_machine::a_failure_names_the_seed_first_and_last_and_how_to_repeat_it -- --exact --nocapture";
    assert!(words.contains(&repeat) && words.contains(this), "{words}");
    assert!(words.contains("the failure is reproducible; "), "{words}");
}

#[test]
fn an_unreproducible_failure_is_reported_as_such() {
    let failure = check(Bug::NondeterministicReply, 11, "same reply");
    let record = failure.to_string().contains("the failure is not reproducible");
    assert_eq!(record, !failure.repeats, "{failure}");
}

#[test]
#[ignore = "needs a long run"]
fn a_replay_traces_every_command() {
    let jars = jars(Bug::None);
    let [one, two] = [(); 2].map(|()| jars.replay(5, TraceMode::Keep));
    assert!(matches!((&one.0, &two.0), (RunOutcome::Passed(_), RunOutcome::Passed(_))));
    assert_eq!(one.1.lines(), two.1.lines());
    let says = |line: &&String| line.contains(" applied ") && line.contains("Put { coins: ");
    assert!(one.1.lines().iter().filter(says).count() > 20, "each command of each node is a line");
}
