//! A compatible release of a user's state machine passes, and the report names any other change.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::marker::PhantomData;

use bytes::Bytes;
use quorate_replica::serde_state::SerdeStateMachine;
use quorate_replica::state_machine::{Codec, Context, DecodeError, Digest};
use quorate_sim::{Rng, Simulation};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The fields that a release adds to a command or a reply.
trait Fields: Serialize + DeserializeOwned + Clone + Default + Debug + Send + 'static {}
impl<T: Serialize + DeserializeOwned + Clone + Default + Debug + Send + 'static> Fields for T {}

#[derive(Serialize, Deserialize, Clone, Default, Debug)]
struct Nothing {}

#[derive(Serialize, Deserialize, Clone, Default, Debug)]
struct Optional {
    #[serde(default)]
    note: String,
}

#[derive(Serialize, Deserialize, Clone, Default, Debug)]
struct Required {
    note: String,
}

#[derive(Serialize, Deserialize, Debug)]
struct Money<F> {
    amount: u64,
    #[serde(flatten)]
    more: F,
}

impl<F: Fields> Codec for Money<F> {
    fn encode(&self, out: &mut Vec<u8>) {
        serde_json::to_writer(out, self).expect("it is plain data");
    }

    fn decode(bytes: &Bytes) -> Result<Self, DecodeError> {
        serde_json::from_slice(bytes).map_err(|error| DecodeError::new(error.to_string()))
    }
}

fn deposit<F: Fields>(rng: &mut Rng) -> Money<F> {
    Money { amount: rng.between(1, 9), more: F::default() }
}

#[derive(Serialize, Deserialize, Clone, Default)]
struct First {
    balance: u64,
}

impl SerdeStateMachine for First {
    type Command = Money<Nothing>;
    type Reply = Money<Nothing>;

    fn apply(&mut self, _: &Context, deposit: Self::Command) -> Self::Reply {
        self.balance += deposit.amount;
        Money { amount: self.balance, more: Nothing {} }
    }

    fn digest(&self) -> Option<Digest> {
        Some(Digest::State { version: 1, hash: self.balance })
    }
}

/// Its default is not empty.
#[derive(Serialize, Deserialize, Clone, Default)]
enum Plan {
    #[default]
    Basic,
    Premium,
}

// What the second release changes besides its types. This cannot be a field, which `restore` replaces.
const NO_CHANGE: u8 = 0;
const OTHER_REPLY: u8 = 1;
const OTHER_DIGEST: u8 = 2;
const COUNTS_AT_ONCE: u8 = 3;
const COUNTS_AT_LEVEL_2: u8 = 4;
const HASHES_REPLIES: u8 = 5;

#[derive(Serialize, Deserialize, Clone, Default)]
struct Second<const CHANGE: u8, C, R> {
    balance: u64,
    #[serde(default)]
    counts: BTreeMap<u64, u64>,
    #[serde(default)]
    plan: Plan,
    #[serde(skip)]
    types: PhantomData<(C, R)>,
}

impl<const CHANGE: u8, C: Fields, R: Fields> SerdeStateMachine for Second<CHANGE, C, R> {
    type Command = Money<C>;
    type Reply = Money<R>;

    fn max_feature_level(&self) -> u16 {
        if CHANGE == COUNTS_AT_LEVEL_2 { 2 } else { 1 }
    }

    fn apply(&mut self, context: &Context, deposit: Money<C>) -> Money<R> {
        self.balance += deposit.amount;
        if CHANGE == COUNTS_AT_ONCE || context.level >= 2 {
            *self.counts.entry(deposit.amount).or_default() += 1;
        }
        Money { amount: self.balance + u64::from(CHANGE == OTHER_REPLY), more: R::default() }
    }

    fn digest(&self) -> Option<Digest> {
        if CHANGE == HASHES_REPLIES {
            return Some(Digest::Replies);
        }
        Some(Digest::State { version: 1, hash: self.balance + u64::from(CHANGE == OTHER_DIGEST) })
    }
}

/// `UPGRADE_SEEDS` sets the number of seeds.
fn first() -> Simulation<First> {
    let seeds = std::env::var("UPGRADE_SEEDS").map_or(4, |text| text.parse().expect("a number"));
    Simulation::new(First::default, deposit).seeds(1..=seeds)
}

fn upgrade<const CHANGE: u8, C: Fields, R: Fields>() -> Simulation<Second<CHANGE, C, R>> {
    first().upgrade_to(Simulation::new(Second::default, deposit))
}

#[track_caller]
fn assert_fails<const CHANGE: u8, C: Fields, R: Fields>(rule: &str, detail: &str) {
    let failure = upgrade::<CHANGE, C, R>().run().expect_err("the releases are incompatible");
    assert!(failure.message.contains(rule) && failure.message.contains(detail), "{failure}");
    assert!(failure.repeats, "{failure}");
}

#[test]
#[ignore = "needs a long run"]
fn new_fields_in_the_command_the_reply_and_the_state_pass() {
    let report = upgrade::<NO_CHANGE, Optional, Optional>().check();
    assert!(report.counters.keys().any(|name| name.contains("encode a command differently")));
    for event in ["node upgraded", "node rolled back", "replies differ"] {
        assert!(report.counters.contains_key(format!("upgrade: {event}").as_str()), "{event}");
    }
}

#[test]
#[ignore = "needs a long run"]
fn a_new_field_may_be_filled_only_at_a_new_level() {
    let simulation = upgrade::<COUNTS_AT_LEVEL_2, Optional, Optional>();
    simulation.check();
    let unused = simulation
        .invariant(|bank| if bank.counts.is_empty() { Ok(()) } else { Err("level 2".into()) });
    assert!(unused.run().expect_err("the level rises").message.contains("level 2"));

    assert_fails::<COUNTS_AT_ONCE, Nothing, Nothing>("have the same state", r#""counts": {}"#);
}

#[test]
#[ignore = "needs a long run"]
fn a_changed_reply_fails_unless_that_part_is_left_out() {
    assert_fails::<OTHER_REPLY, Nothing, Nothing>("give the same reply", "old release replied");
    let second = Simulation::new(Second::<OTHER_REPLY, Nothing, Nothing>::default, deposit);
    first().reply(|reply| format!("{:?}", reply.more)).upgrade_to(second).check();
}

#[test]
fn a_field_without_a_default_fails() {
    assert_fails::<NO_CHANGE, Required, Nothing>("reads the old commands", "missing field `note`");
    assert_fails::<NO_CHANGE, Nothing, Required>("reads the old replies", "missing field `note`");
}

#[test]
fn a_changed_digest_needs_a_new_version() {
    assert_fails::<OTHER_DIGEST, Nothing, Nothing>("have the same digest", "raise its version");
    assert_fails::<HASHES_REPLIES, Nothing, Optional>("have the same digest", "Digest::Replies");
}

#[test]
fn a_simulation_that_acknowledges_nothing_fails() {
    let run = |seed| first().seconds(1).seeds(seed..=seed).run();
    let failure = (1..=200).find_map(|seed| run(seed).err()).expect("some run is too short");
    assert!(failure.message.contains("no command was acknowledged"), "{failure}");
}

/// Its deposits of 9 need the second feature level.
#[derive(Serialize, Deserialize, Clone, Default)]
struct Guarded {}

impl SerdeStateMachine for Guarded {
    type Command = u64;
    type Reply = u64;

    fn max_feature_level(&self) -> u16 {
        2
    }

    fn required_level(amount: &u64) -> u16 {
        if *amount == 9 { 2 } else { 1 }
    }

    fn apply(&mut self, context: &Context, amount: u64) -> u64 {
        assert!(context.level >= Self::required_level(&amount));
        amount
    }
}

#[test]
#[ignore = "needs a long run"]
fn no_command_is_applied_before_its_level_or_after_its_term() {
    let report = Simulation::new(Guarded::default, |rng| rng.between(1, 9)).seeds(1..=8).check();
    for counter in ["before its feature level", "after its term"] {
        assert!(report.counters.keys().any(|name| name.ends_with(counter)), "{counter}");
    }
}
