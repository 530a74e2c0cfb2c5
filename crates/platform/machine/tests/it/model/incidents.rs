//! Replays a part of a real incident log. An independent program has computed the expected counts.

use std::collections::BTreeMap;
use std::path::Path;

use quorate_api::proposal::Expect;
use quorate_machine::{Command, Limits, ProposeCommand, Reply, Trigger};

use crate::support::Driver;

#[test]
#[ignore = "needs a long run"]
fn a_real_log_of_incidents_ends_in_the_states_that_an_independent_program_computed() {
    let rows = Path::new(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../../testing/e2e/data/incidents-sample.csv"
    ));
    check(rows, "incident.toml");
    // This second definition adds a guard, a context and a timeout. It must give the same results
    // as `incident.toml`, such as the number of instances in each state.
    check(rows, "incident-counted.toml");
}

fn check(rows: &Path, definition: &str) {
    let read = |path: &Path| std::fs::read_to_string(path).unwrap();
    let expected: serde_json::Value =
        serde_json::from_str(&read(&rows.with_file_name("incidents-sample-expected.json")))
            .unwrap();
    let mut driver = Driver::new(Limits::default());
    assert_eq!(driver.define(&read(&rows.with_file_name(definition))), "incident 1: new");

    let mut events = 0;
    let mut committed = 0;
    let mut rejected = 0;
    for row in read(rows).lines().skip(1) {
        let mut fields = row.split(',');
        let id = fields.next().unwrap();
        let to = fields.next().unwrap();
        if driver.registry.instance("incident", id).is_err() {
            driver.apply(&Command::Create {
                machine: "incident".to_owned(),
                id: id.to_owned(),
                context: None,
            });
        }
        let proposal = ProposeCommand {
            machine: "incident".to_owned(),
            id: id.to_owned(),
            trigger: Trigger::State(to.to_owned()),
            data: None,
            expect: Expect::default(),
            roles: None,
            create: None,
        };
        events += 1;
        match driver.apply(&Command::Propose(proposal)) {
            Reply::Committed(_) => committed += 1,
            Reply::Rejected(_) => rejected += 1,
            other => panic!("{other:?}"),
        }
    }

    let counts = driver.registry.count("incident").unwrap();
    assert_eq!(counts.states.len(), 14, "every declared state is counted, empty ones too");
    let occupied: BTreeMap<_, _> =
        counts.states.into_iter().filter(|(_, count)| *count > 0).collect();
    assert_eq!(serde_json::to_value(occupied).unwrap(), expected["final_states"]);
    assert_eq!(
        [events, committed, rejected],
        ["events", "committed", "rejected"].map(|key| expected[key].as_u64().unwrap())
    );
    assert_eq!(Some(counts.total), expected["instances"].as_u64());
}
