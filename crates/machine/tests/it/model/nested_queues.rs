//! `take` skips instances by looking at the definition alone. On random nested charts, it must find
//! exactly the instances that accept the event when it is proposed to them.

use fastrand::Rng;
use quorate_machine::{Command, Limits, Registry, Reply, TakeCommand};

use crate::support::{Driver, propose};

const IDS: u32 = 14;

/// Each list has alternatives, of which a chart has at most one.
const PARTS: &[&[&str]] = &[
    &["Run.limit = { max = 1, per = 'ctx.key' }"],
    &["Run.states.A.limit = { max = 1, per = 'ctx.key' }", "Run.states.A.limit = { max = 1 }"],
    &["Run.states.B.limit = { max = 1, per = 'ctx.n' }", "Run.states.B.limit = { max = 1 }"],
    &["Wait.order = ['-ctx.n']"],
    &["Wait.states.A.order = ['ctx.key']"],
    &["Wait.states.A.on.'job.*' = 'Out'", "Wait.states.A.on.'job.go' = 'ignore'"],
    &["Wait.states.B.on.'job.go' = { target = 'Run.B', guard = 'ctx.n == 1' }"],
    &["Wait.on.'*' = { assign.n = '0' }", "Wait.on.'job.*' = 'Run.End'"],
    &["Wait.exit.key = 'ctx.n'", "Wait.states.B.exit.key = '2'"],
    &["Run.entry.key = '1 - ctx.key'", "Run.states.A.entry.key = 'ctx.n'"],
    &["Run.states.B.entry.key = '2'", "Run.states.A.exit.key = '2'"],
    &[
        "Run.states.A.always = { target = 'B', guard = 'ctx.n == 2' }",
        "Run.states.A.always = { target = 'Out', guard = 'ctx.n == 2' }",
        "Run.states.A.always = { target = 'End', guard = 'ctx.n == 2' }",
        "Run.always = { guard = 'ctx.n == 2', assign = { n = '0', key = '2' } }",
    ],
    &["Run.onDone = 'Out'"],
];

fn chart(rng: &mut Rng, version: u64) -> String {
    let mut text = format!(
        "format = 1\nmachine = 'm'\nversion = {version}\ninitial = 'Wait'
        context = {{ key = {{ type = 'int' }}, n = {{ type = 'int' }} }}
        [states]
        Wait.initial = 'A'
        Wait.on.'job.go' = 'Run'
        Wait.states.A.on.move = 'B'
        Wait.states.B.on.move = 'A'
        Run.initial = 'A'
        Run.on.move = 'Wait'
        Run.on.'job.go' = '.B'
        Run.states.A.on.end = 'End'
        Run.states.B.on.end = 'End'
        Run.states.End.type = 'final'
        Out.on.move = 'Wait'\n"
    );
    for (number, alternatives) in PARTS.iter().enumerate() {
        if rng.u8(..10) < if number == 0 { 8 } else { 3 } {
            text += &format!("{}\n", alternatives[rng.usize(..alternatives.len())]);
        }
    }
    text
}

fn check(driver: &Driver, state: &str) -> usize {
    let accepts = |id: &String| {
        let (registry, index) = (driver.registry.clone(), driver.index);
        let mut copy = Driver { registry, index, ..Driver::new(Limits::default()) };
        let reply = copy.apply(&propose(&format!("m/{id} job.go state={state}")));
        matches!(reply, Reply::Committed(_))
    };
    let mut expected: Vec<_> = (0..IDS).map(|id| id.to_string()).filter(accepts).collect();
    let take = TakeCommand::new("m", state, "job.go");
    let mut found = driver.scan(&take, None, 100_000);
    assert_eq!(driver.scan(&take, None, 60), found, "the size of the steps matters");
    found.sort();
    expected.sort();
    assert_eq!(found, expected, "in {state}");
    found.len()
}

#[test]
fn take_finds_exactly_the_instances_that_accept_its_event() {
    let (mut empty, mut found) = (0, 0);
    for seed in 0..std::env::var("QUEUE_SEEDS").map_or(120, |seeds| seeds.parse().unwrap()) {
        let (rng, mut driver) = (&mut Rng::with_seed(seed), Driver::new(Limits::default()));
        driver.registry = Registry::new();
        for version in 1..=2 {
            let text = chart(rng, version);
            println!("seed {seed}:\n{text}");
            assert_eq!(driver.define(&text), format!("m {version}: new"));
            for _ in 0..20 {
                let (id, event) = (rng.u32(..IDS), ["job.go", "move"][rng.usize(..2)]);
                let context = format!(r#"{{"key":{},"n":{}}}"#, rng.u8(..2), rng.u8(..3));
                let (machine, context) = ("m".into(), Some(context));
                driver.apply(&Command::Create { machine, id: id.to_string(), context });
                driver.apply(&propose(&format!("m/{id} {event}")));
            }
            let len = check(&driver, ["Wait", "Wait", "Wait.B", "Run"][rng.usize(..4)]);
            *(if len == 0 { &mut empty } else { &mut found }) += 1;
        }
    }
    assert!(empty > 20 && found > 20, "{empty} empty queues, {found} others");
}
