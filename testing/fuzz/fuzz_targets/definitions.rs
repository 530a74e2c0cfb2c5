//! Parses a definition as TOML and as JSON. Errors must render, and the canonical form of a valid
//! definition must parse to the same hash. An instance of it must come to rest after every event
//! and timer, in a bounded number of revisions.

#![no_main]

use libfuzzer_sys::fuzz_target;
use quorate_machine::{
    Command, Definition, Expect, Format, ProposeCommand, Registry, Trigger, parse,
};
use quorate_raft::types::EntryId;
use quorate_replica::state_machine::{Context, StateMachine};

fuzz_target!(|source: &str| {
    for format in [Format::Toml, Format::Json] {
        let checked = parse(source, format);
        assert_eq!(checked.definition.is_some(), checked.errors.is_empty());
        for diagnostic in checked.errors.iter().chain(&checked.warnings) {
            diagnostic.render("fuzz", source);
        }
        if let Some(definition) = checked.definition {
            let canonical = parse(definition.canonical_json(), Format::Json).definition;
            assert_eq!(canonical.expect("the canonical form is valid").hash(), definition.hash());
            run(&definition);
        }
    }
});

/// Forces an instance into each of the first states, and tries events and timers there.
fn run(definition: &Definition) {
    let mut registry = Registry::new();
    let machine = definition.name();
    let mut index = 1;
    let mut now_ms = 0;
    let mut revision = 0;
    let context = |index, now_ms| Context::new(EntryId::new(1, index), now_ms);
    registry.apply(&context(index, now_ms), Command::force_define(definition));
    for state in definition.states().take(8) {
        let path = definition.state_name(state).to_owned();
        let configuration = definition.configuration(state);
        let events = definition.allowed(&configuration).take(4).map(|it| it.replace('*', "x"));
        let triggers =
            [Trigger::State(path.clone()), Trigger::Force { state: path, skip_undo: true }];
        for trigger in
            triggers.into_iter().chain(events.map(Trigger::Event)).map(Some).chain([None])
        {
            index += 1;
            if let Some(trigger) = trigger {
                let proposal = ProposeCommand {
                    machine: machine.to_owned(),
                    id: "1".to_owned(),
                    trigger,
                    data: None,
                    expect: Expect::default(),
                    roles: None,
                    create: Some("{}".to_owned()),
                };
                registry.apply(&context(index, now_ms), Command::Propose(proposal));
            } else {
                now_ms = now_ms.max(registry.wake_at_ms().unwrap_or(0));
                registry.wake(&context(index, now_ms));
                let next_ms = registry.instance(machine, "1").ok().and_then(|it| it.deadline_ms);
                assert!(next_ms.is_none_or(|at_ms| at_ms > now_ms), "a loop of timers spins");
            }
            let Ok(instance) = registry.instance(machine, "1") else { continue };
            let configuration = definition.parse_configuration(&instance.state);
            assert_eq!(configuration.expect("the states exist").name(), instance.state);
            assert!(instance.revision <= revision + 100 + 32 + 2);
            revision = instance.revision;
        }
    }
}
