//! The statistics of machines. `model::event_log` compares them with a recount.

use quorate_machine::{Command, Limits, MAX_TRIGGERS_PER_EDGE, MigrateCommand, Registry};
use quorate_replica::state_machine::StateMachine;
use quorate_store::{MemoryStore, Reader};

use crate::store::snapshot::snapshot_bytes;
use crate::support::{Driver, propose, summary};

fn door(name: &str, version: u64) -> String {
    format!(
        r#"
        format = 1
        machine = "{name}"
        version = {version}
        initial = "Shut"
        [states.Shut]
        on.open = "Open"
        on."knock.*" = "Shut"
        on.remove = "Gone"
        [states.Open]
        after.1h = "Shut"
        [states.Gone]
        type = "final"
        "#
    )
}

fn driver(limits: Limits) -> Driver {
    let mut driver = Driver::new(limits);
    driver.define(&door("door", 1));
    driver
}

/// Each edge with its triggers, and its median in whole seconds.
fn edges(registry: &Registry) -> Vec<String> {
    let edges = registry.statistics("door", 0).unwrap().edges.into_iter().map(|edge| {
        let median = edge.median_ms.map(|ms| format!(" {}s", (ms + 500) / 1_000));
        let from = edge.from.unwrap_or_default();
        let median = median.unwrap_or_default();
        format!("{from}>{} {:?}{median}", edge.to, edge.triggers)
    });
    edges.collect()
}

#[test]
fn edges_name_their_triggers_and_states_their_oldest_instance() {
    let mut driver = driver(Limits::default());
    let lines = ["create door/a", "create door/b", "create door/c", "propose door/a knock.twice"];
    lines.into_iter().for_each(|line| drop(driver.line(line)));
    driver.line("propose door/a open");
    driver.line("propose door/c !Gone");
    driver.clock_offset_ms = 3_598_000;
    driver.wake();
    assert_eq!(
        edges(&driver.registry),
        [
            r#">Shut {"(create)": 3}"#,
            r#"Open>Shut {"(after 1h)": 1} 3572s"#,
            r#"Shut>Gone {"(force)": 1} 3s"#,
            r#"Shut>Open {"open": 1} 4s"#,
            r#"Shut>Shut {"knock.*": 1}"#,
        ]
    );
    let statistics = driver.registry.statistics("door", 9).unwrap();
    let states = statistics.states.iter().map(|it| (&*it.state, it.instances, it.oldest_since_ms));
    assert!(states.eq([("Gone", 1, None), ("Open", 0, None), ("Shut", 2, Some(3_000))]));
    assert_eq!((statistics.time_ms, statistics.since_ms), (9, Some(2_000)));
}

#[test]
fn edges_are_limited_per_machine_and_in_all_even_after_a_restore() {
    let limits = Limits { max_edges_per_machine: 2, max_edges: 3, ..Limits::default() };
    let mut driver = driver(limits.clone());
    driver.define(&door("gate", 1));
    let mut walk = |machine: &str, id: &str| {
        let snapshot = snapshot_bytes(&driver.registry);
        driver.registry = Registry::with_limits(limits.clone());
        driver.registry.restore(&mut &snapshot[..]).unwrap();
        driver.line(&format!("create {machine}/{id}"));
        driver.line(&format!("propose {machine}/{id} open"));
        driver.line(&format!("propose {machine}/{id} !Gone"));
        let statistics = driver.registry.statistics(machine, 0).unwrap();
        (statistics.edges.iter().map(|edge| edge.count).collect::<Vec<_>>(), statistics.dropped)
    };
    assert_eq!(walk("door", "a"), (vec![1, 1], 1));
    assert_eq!(walk("gate", "a"), (vec![1], 2));
    assert_eq!(walk("gate", "b"), (vec![2], 4));

    driver.delete("door", "a", true);
    assert_eq!(
        summary(&driver.apply(&Command::Drop { machine: "door".into(), force: true })),
        "dropped"
    );
    driver.line("propose gate/a !Shut");
    assert_eq!(driver.registry.statistics("gate", 0).unwrap().edges.len(), 2);
    driver.define(&door("door", 1));
    assert_eq!(driver.registry.statistics("door", 0).unwrap().since_ms, None);
}

#[test]
fn triggers_beyond_the_limit_are_summed_up() {
    let mut driver = Driver::new(Limits::default());
    let events: String = (0..20).map(|number| format!("on.e{number} = 'A'\n")).collect();
    driver.define(&format!(
        "format = 1\nmachine = 'm'\nversion = 1\ninitial = 'A'\n[states.A]\n{events}"
    ));
    driver.line("create m/1");
    (0..20).chain([0]).for_each(|number| drop(driver.line(&format!("propose m/1 e{number}"))));
    let edge = &driver.registry.statistics("m", 0).unwrap().edges[1];
    assert_eq!((edge.count, edge.triggers.len()), (21, MAX_TRIGGERS_PER_EDGE + 1));
    assert_eq!((edge.triggers["e0"], edge.triggers["(other)"]), (2, 4));
}

#[test]
fn deleted_machines_and_instances_leave_no_statistics_behind() {
    /// The first bytes of the keys; see `store/key.rs`.
    const STATISTICS: u8 = 32;

    let store = MemoryStore::new();
    let mut driver = Driver::with_store(&store, Limits::default());
    let stored_keys = |driver: &mut Driver| {
        driver.checkpoint();
        store.range(&[STATISTICS], &[STATISTICS + 1]).count()
    };

    driver.define(&door("door", 1));
    driver.apply(&propose("door/a knock.once create={}"));
    driver.apply(&propose("door/a open"));
    driver.line("create door/b");
    driver.define(&door("door", 2));
    driver.apply(&Command::Migrate(MigrateCommand::new("door")));
    assert_eq!(stored_keys(&mut driver), 1);

    ["a", "b"].into_iter().for_each(|id| _ = driver.delete("door", id, true));
    assert_eq!(
        summary(&driver.apply(&Command::Drop { machine: "door".into(), force: true })),
        "dropped"
    );
    assert_eq!(stored_keys(&mut driver), 0);
}
