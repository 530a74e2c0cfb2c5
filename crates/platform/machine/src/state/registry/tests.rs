//! Tests that need private parts of the registry: metered costs, and store migrations.

use quorate_api::proposal::Expect;
use quorate_definition::meter::Meter;
use quorate_raft::types::EntryId;
use quorate_replica::state_machine::{Context, StateMachine};

use crate::storage::key::{Key, text_of};
use crate::upgrade::StoreMigration;
use crate::{Command, Format, Limits, ProposeCommand, Registry, Reply, Trigger, parse};

fn apply(registry: &mut Registry, command: Command) -> (Reply, usize) {
    let context = Context::new(EntryId::new(1, 1), 1_000);
    let meter = Meter::default();
    registry.begin(&context);
    (registry.dispatch(&context, command, &meter), meter.spent())
}

fn define(version: u64, extra_field: &str) -> Command {
    let text = format!(
        r#"
        format = 1
        machine = "m"
        version = {version}
        initial = "A"
        context.owner = {{ type = "string" }}
        context.count = {{ type = "int", default = 0 }}
        context.{extra_field} = {{ type = "bool", default = true }}
        events.go.payload.by = {{ type = "int", default = 1 }}
        [states.A]
        limit = {{ max = 9, per = "ctx.owner" }}
        on.go = {{ target = "A", guard = "ctx.count < 99", assign.count = "ctx.count + event.by" }}
        "#
    );
    let definition = parse(&text, Format::Toml).definition.unwrap();
    Command::force_define(&definition)
}

fn propose(event: &str) -> Command {
    Command::Propose(ProposeCommand {
        machine: "m".into(),
        id: "1".into(),
        trigger: Trigger::Event(event.into()),
        data: Some(r#"{"by":2}"#.into()),
        expect: Expect::default(),
        roles: None,
        create: None,
    })
}

/// Worst case for cost: a loop of transitions exits and enters 16 nested states until it hits the
/// microstep limit, for each of 16 transitions of 32 overdue timers, and then for the proposal.
#[test]
fn the_cost_of_a_chart_that_never_rests_is_bounded() {
    let timers = r#"after = { 0 = { target = "Deep" }, 1h = {} }"#;
    let deep = (1..16).fold(format!("{{ {timers}, always = '#Choice' }}"), |child, _| {
        format!("{{ initial = 'X', {timers}, states.X = {child} }}")
    });
    let retry = vec!["{ guard = 'true', target = 'Deep' }"; 16].join(", ");
    let after: String =
        (0..32).map(|ms| format!("after.0{}ms = [{retry}]\n", "0".repeat(ms))).collect();
    let text = format!(
        "format = 1\nmachine = 'm'\nversion = 1\ninitial = 'A'\nstates.Deep = {deep}\n\
         states.Choice.always = {{ guard = 'true', target = 'Deep' }}\n\
         [states.A]\non.go = 'Deep'\n{after}"
    );
    let definition = parse(&text, Format::Toml).definition.unwrap();
    let registry = &mut Registry::new();
    apply(registry, Command::force_define(&definition));
    apply(registry, Command::Create { machine: "m".into(), id: "1".into(), context: None });
    let (reply, cost) = apply(registry, propose("go"));
    assert!(matches!(reply, Reply::Rejected(_)), "{reply:?}");
    assert!(cost < 6 * crate::cost::MACROSTEP_BUDGET, "{cost}");
}

/// Pins the costs of commands, because all releases must exhaust a budget at the same point.
#[test]
fn costs_are_stable() {
    let registry = &mut Registry::new();
    apply(registry, define(1, "old"));
    let context = Some(format!(r#"{{"owner":"{}"}}"#, "x".repeat(200)));
    let create = Command::Create { machine: "m".into(), id: "1".into(), context };
    assert!(matches!(apply(registry, create), (Reply::Created(_), _)));
    for _ in 0..20 {
        assert!(matches!(apply(registry, propose("go")), (Reply::Committed(_), _)));
        assert!(matches!(apply(registry, propose("stop")), (Reply::Rejected(_), _)));
    }
    apply(registry, define(2, "new"));
    apply(registry, define(3, "new"));
    let context = Some(r#"{"owner":"ann"}"#.into());
    let costs = [
        Command::Create { machine: "m".into(), id: "2".into(), context },
        propose("go"),
        propose("stop"),
        Command::Transact(vec![propose("go"); 2]),
        Command::Migrate(crate::MigrateCommand::new("m")),
        Command::Delete {
            machine: "m".into(),
            id: "1".into(),
            force: true,
            skip_undo: false,
            etag: None,
        },
    ]
    .map(|command| apply(registry, command).1);
    assert_eq!(costs, [55, 107, 40, 214, 238, 222]);
}

/// An unused kind of key, whose values a fake migration converts to upper case.
const OLD_KIND: u8 = 200;
const TO_UPPER_CASE: &[StoreMigration] = &[StoreMigration {
    level: 2,
    kind: OLD_KIND,
    convert: |storage, key, value| storage.put(key.clone(), value.to_ascii_uppercase().into()),
}];

fn new_binary() -> Registry {
    let limits = Limits { max_instances_per_bulk_step: 2, ..Limits::default() };
    Registry { migrations: TO_UPPER_CASE, ..Registry::with_limits(limits) }
}

fn snapshot_of(registry: &Registry) -> Vec<u8> {
    let mut bytes = Vec::new();
    registry.snapshot(0)(&mut bytes).unwrap();
    bytes
}

#[test]
fn a_store_migration_runs_in_steps_once_the_cluster_has_its_level() {
    let entry = |index, level| Context::new(EntryId::new(1, index), 1_000).with_level(level);
    let values = |registry: &Registry| -> String {
        let entries = registry.db.storage.scan(&Key::new(OLD_KIND));
        entries.map(|(_, value)| text_of(&value).to_owned()).collect()
    };
    let mut old = Registry::new();
    for (number, value) in (0..).zip(["a", "b", "c", "d", "e"]) {
        old.view.db.storage.put(Key::new(OLD_KIND).number(number), value.into());
    }
    let mut first = new_binary();
    first.restore(&mut &snapshot_of(&old)[..]).unwrap();

    // At feature level 1 the migration does not start, so an old binary can still read the state.
    first.apply(&entry(1, 1), propose("go"));
    assert_eq!(first.wake_at_ms(), None);
    old.restore(&mut &snapshot_of(&first)[..]).unwrap();

    first.apply(&entry(2, 2), propose("go"));
    assert_eq!(first.wake_at_ms(), Some(1_000));
    first.wake(&entry(3, 2));
    assert_eq!(values(&first), "ABcde");
    let half_way = snapshot_of(&first);
    let refusal = old.restore(&mut &half_way[..]).unwrap_err();
    assert_eq!(refusal.to_string(), "migration 1 of the store requires a newer binary");

    // A node that restarts mid-migration ends with the same state as a node that keeps running.
    let mut second = new_binary();
    second.restore(&mut &half_way[..]).unwrap();
    for registry in [&mut first, &mut second] {
        registry.wake(&entry(4, 2));
        registry.wake(&entry(5, 2));
        assert_eq!(values(registry), "ABCDE");
        assert_eq!(registry.wake_at_ms(), None);
    }
    assert_eq!(snapshot_of(&first), snapshot_of(&second));
}
