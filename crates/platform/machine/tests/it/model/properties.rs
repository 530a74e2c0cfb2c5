//! A property test with random commands. It checks that the number of instances in each state is
//! counted correctly, and that two nodes end with identical data.

use std::collections::BTreeMap;

use proptest::prelude::*;
use quorate_api::history::HistoryKind;
use quorate_machine::{Command, Filter, Limits, Registry};
use quorate_replica::state_machine::StateMachine;

use crate::apply::bulk;
use crate::store::snapshot::snapshot_bytes;
use crate::support::Driver;

const STATES: &str = "[states.A]\non.go = \"B\"\non.stay = \"A\"\n[states.B]\non.back = \"A\"\non.stay = \"ignore\"\non.end = \"C\"\n\
                      [states.C]\ntype = \"final\"\n";

fn limits() -> Limits {
    Limits { max_rejections_per_instance: 2, event_block_bytes: 200, ..Limits::default() }
}

fn line(verb: u8, id: u8, rest: u8) -> String {
    let triggers = [
        "go",
        "stay",
        "back",
        "end",
        "stya",
        ">A",
        ">B",
        ">C",
        ">D",
        "go rev=2",
        "back state=B",
        "go create={}",
        "back create={}",
        "stay data={\"a\":1}",
    ];
    let trigger = triggers[usize::from(rest) % triggers.len()];
    match verb {
        0 => format!("create job/{id}"),
        1 => format!("create lifecycle/{id}"),
        2 => {
            format!("propose lifecycle/{id} {}", ["start", "stop", "reset"][usize::from(rest) % 3])
        }
        _ => format!("propose job/{id} {trigger}"),
    }
}

/// Checks the registry's counters by recounting the instances. Also checks that each transition in
/// a history starts where the previous one ended.
fn check(registry: &Registry) {
    for machine in registry.machines() {
        let name = machine.machine;
        let rows = registry.list(&name, &Filter::default(), 100, None).unwrap().0;
        let mut states: BTreeMap<String, u64> =
            registry.count(&name).unwrap().states.into_keys().map(|state| (state, 0)).collect();
        for row in &rows {
            *states.get_mut(&row.state).unwrap() += 1;
            let page = registry.history(&name, &row.id, None, 100).unwrap();
            let most = if name == "job" { 4 } else { row.revision } + 2;
            assert!(page.records.len() as u64 <= most, "the history exceeds its limits");
            let mut at = None;
            let mut revision = page.oldest_revision - 1;
            for record in page.records {
                let next = record.revision;
                match record.kind {
                    HistoryKind::Created { to } => {
                        assert_eq!(next, 1, "only the first revision is a creation");
                        at = Some(to);
                        revision = 1;
                    }
                    HistoryKind::Committed { from, to, .. } => {
                        assert!(
                            at.is_none_or(|at| at == from),
                            "each move starts where the one before ended"
                        );
                        assert_eq!(next, revision + 1);
                        at = Some(to);
                        revision = next;
                    }
                    HistoryKind::TimedOut { .. }
                    | HistoryKind::Forced { .. }
                    | HistoryKind::Migrated { .. }
                    | HistoryKind::Deleted { .. }
                    | HistoryKind::Defined
                    | HistoryKind::Incident { .. }
                    | HistoryKind::Other => {
                        panic!("only events move these instances")
                    }
                    HistoryKind::Rejected { state, .. } => {
                        assert!(at.as_ref().is_none_or(|at| *at == state))
                    }
                }
            }
            assert_eq!((at.as_ref(), revision), (Some(&row.state), row.revision));
        }
        assert_eq!(registry.count(&name).unwrap().states, states);
        assert_eq!(registry.count(&name).unwrap().total, rows.len() as u64);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40 * crate::scale()))]

    #[test]
    fn replicas_agree_and_counts_are_exact(
        commands in prop::collection::vec((0..7u8, 0..4u8, any::<u8>()), 1..80),
        restart in any::<prop::sample::Index>(),
    ) {
        let mut one = Driver::new(limits());
        let mut other = Driver::new(limits());
        for driver in [&mut one, &mut other] {
            driver.define(&format!("format = 1\nmachine = \"job\"\nversion = 1\nhistory = 4\ninitial = \"A\"\n{STATES}"));
        }
        let operations = [bulk::propose("stay"), bulk::propose("go"), bulk::delete(true)];
        let restart = restart.index(commands.len());
        for (place, (verb, id, rest)) in commands.into_iter().enumerate() {
            if place == restart {
                // One of the nodes restarts from a snapshot.
                let bytes = snapshot_bytes(&other.registry);
                other.registry = Registry::with_limits(limits());
                other.registry.restore(&mut &bytes[..]).unwrap();
            }
            if verb == 6 {
                let command = Command::Bulk(operations[usize::from(rest) % operations.len()].clone());
                prop_assert_eq!(one.apply(&command), other.apply(&command));
            } else {
                let line = line(verb, id, rest);
                prop_assert_eq!(one.line(&line), other.line(&line));
            }
            check(&one.registry);
        }
        prop_assert!(snapshot_bytes(&one.registry) == snapshot_bytes(&other.registry));
    }
}
