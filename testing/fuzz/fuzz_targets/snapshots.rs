//! Restores a corrupt snapshot of the declared machines. Restoring may fail; if it succeeds, the state
//! must survive another snapshot.
//!
//! The target runs no queries. Records are decoded only when they are read, and one that is invalid
//! despite the node's checksum is a bug by definition, for which the query panics.

#![no_main]

use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use quorate_api::proposal::Expect;
use quorate_fuzz::Edit;
use quorate_machine::{Command, Format, ProposeCommand, Registry, Trigger, parse};
use quorate_raft::types::EntryId;
use quorate_replica::state_machine::{Context, StateMachine};

const DEFINITION: &str = r#"
format = 1
machine = "job"
version = 1
initial = "Queued"

[context]
attempts = { type = "int", default = 0 }

[states.Queued]
on.start = { target = "Running", assign = { attempts = "ctx.attempts + 1" } }

[states.Running]
limit = { max = 2 }
timeout = "1s"
onTimeout = "Queued"
on.finish = "Done"

[states.Done]
type = "final"
"#;

static SNAPSHOT: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let checked = parse(DEFINITION, Format::Toml);
    let definition = checked.definition.unwrap_or_else(|| panic!("{:?}", checked.errors));
    let mut registry = Registry::new();
    registry.apply(&context(1), Command::force_define(&definition));
    run_jobs(&mut registry, 2);
    snapshot(&registry)
});

fuzz_target!(|edits: Vec<Edit>| {
    let mut bytes = SNAPSHOT.clone();
    edits.iter().for_each(|edit| edit.apply(&mut bytes));
    let mut registry = Registry::new();
    if registry.restore(&mut bytes.as_slice()).is_err() {
        assert!(!edits.is_empty(), "the intact snapshot was refused");
        return;
    }
    let bytes = snapshot(&registry);
    let mut copy = Registry::new();
    copy.restore(&mut bytes.as_slice()).expect("a new snapshot restores");
    assert!(snapshot(&copy) == bytes, "restoring changed the state");
});

/// Leaves a job in each state, with transitions and rejections in the histories.
fn run_jobs(registry: &mut Registry, mut index: u64) {
    for (id, events) in [("a", &["finish"][..]), ("b", &["start"]), ("c", &["start", "finish"])] {
        let machine = "job".to_owned();
        let id = id.to_owned();
        let create = Command::Create { machine: machine.clone(), id: id.clone(), context: None };
        let proposals = events.iter().map(|event| {
            Command::Propose(ProposeCommand {
                machine: machine.clone(),
                id: id.clone(),
                trigger: Trigger::Event((*event).to_owned()),
                data: Some(r#"{"by":"ann"}"#.to_owned()),
                expect: Expect::default(),
                roles: None,
                create: None,
            })
        });
        for command in std::iter::once(create).chain(proposals) {
            registry.apply(&context(index), command);
            index += 1;
        }
    }
}

fn context(index: u64) -> Context {
    Context::new(EntryId::new(1, index), index)
}

fn snapshot(registry: &Registry) -> Vec<u8> {
    let mut bytes = Vec::new();
    registry.snapshot(1)(&mut bytes).expect("writing to memory cannot fail");
    bytes
}
