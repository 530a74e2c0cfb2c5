//! Tests of the limits on the memory and CPU time that commands can use.

use quorate_machine::{BulkCommand, Command, Definition, Limits, MigrateCommand, Reply};
use quorate_replica::state_machine::StateMachine;

use crate::apply::contexts::{MINUTE_MS, ORDER, create, driver};
use crate::store::snapshot::snapshot_bytes;
use crate::support::{Driver, definition};

/// A thousand instances with expensive guards must not block all other commands.
#[test]
#[ignore = "needs a long run"]
fn a_command_stops_before_its_expressions_cost_too_much() {
    let mut driver = Driver::new(Limits::default());
    let guard = ["-1 in ctx.l"; 8].join(" || ");
    let many = vec![format!(r#"{{ target = "Never", guard = "{guard}" }}"#); 15].join(", ");
    driver.define(&format!(
        r#"
        format = 1
        machine = "heavy"
        version = 1
        initial = "New"
        context.l = {{ type = "list", items = "int" }}
        [states.New]
        on.go = [{many}, "Never"]
        timeout = "1h"
        onTimeout = [{many}, "Never"]
        [states.Never]
        type = "final"
        "#
    ));
    let list = serde_json::json!({ "l": vec![7; 4_000] }).to_string();
    for id in 0..100 {
        let machine = "heavy".to_owned();
        let id = id.to_string();
        driver.apply(&Command::Create { machine, id, context: Some(list.clone()) });
    }
    let response = driver.line("propose heavy/1 go");
    assert!(response.starts_with("cost_exceeded: expression exceeds the cost limit"), "{response}");
    let bulk = BulkCommand { machine: "heavy".into(), ..super::bulk::propose("go") };
    let Reply::Job(step) = driver.apply(&Command::Bulk(bulk)) else { panic!() };
    assert!((1..20).contains(&step.counts.scanned), "{step:?}");
    driver.finish_job(step.id);
    driver.clock_offset_ms += 60 * MINUTE_MS;
    let entries = driver.fire_timeouts();
    assert!((5..20).contains(&entries), "100 timeouts took {entries} entries");
    assert_eq!(driver.registry.blocked_counts()[0].incidents, 100);
}

/// The size of a context is limited. Otherwise a list field that grows with each event would make
/// snapshots and responses too large.
#[test]
fn a_context_has_a_limited_size() {
    let mut driver = Driver::new(Limits::default());
    driver.define(
        r#"
        format = 1
        machine = "notes"
        version = 1
        initial = "Open"
        context.all = { type = "list", items = "string", default = [] }
        events.add.payload.text = { type = "list", items = "string" }
        [states.Open]
        on.add = { target = "Open", assign.all = "ctx.all + event.text" }
        "#,
    );
    driver.line("create notes/1");
    let data = serde_json::json!({ "text": ["x".repeat(60_000)] }).to_string();
    let add = format!("propose notes/1 add data={data}");
    let added = (0..10).take_while(|_| driver.line(&add).starts_with("Open")).count();
    assert_eq!(added, 4);
    assert!(
        driver.line(&add).starts_with("invariant_violated: invalid assignment: ctx.all exceeds")
    );
}

/// A new version of a machine limits the number of instances in a state. Instances of the old
/// version, which had no limit, also count towards the new limit.
#[test]
fn a_new_limit_counts_the_instances_of_older_versions() {
    let mut driver = driver();
    for id in ["1", "2"] {
        create(&mut driver, id, r#"{"customer":"c1"}"#);
    }
    let limited = ORDER
        .replace("[states.New]", "[states.New]\nlimit = { max = 3 }")
        .replace("version = 1", "version = 2");
    assert_eq!(driver.define(&limited), "order 2: new");
    assert!(create(&mut driver, "3", r#"{"customer":"c1"}"#).starts_with("created"));
    assert_eq!(
        create(&mut driver, "4", r#"{"customer":"c1"}"#),
        "limit_reached: state \"New\" has reached its limit of 3 instances"
    );
}

/// Threat: one `definer` exhausts the limit on the number of definitions.
#[test]
fn each_principal_gets_half_of_the_definitions_that_are_left() {
    let mut driver = Driver::new(Limits { max_definitions: 17, ..Limits::default() });
    let fill = |driver: &mut Driver, actor: &str, machine: &str| {
        driver.actor = Some(actor.to_owned());
        let source = |version| {
            format!(
                "format = 1\nmachine = '{machine}'\nversion = {version}\ninitial = 'A'\n[states.A]"
            )
        };
        (1..).map(|version| driver.define(&source(version))).find(|r| !r.ends_with("new")).unwrap()
    };
    assert_eq!(fill(&mut driver, "ann", "a"), "a 9: share of 8 reached");
    assert_eq!(fill(&mut driver, "bob", "b"), "b 5: share of 4 reached");

    // Neither a restart nor another name for the history gives a new share, but a deletion does.
    let bytes = snapshot_bytes(&driver.registry);
    driver.registry.restore(&mut &bytes[..]).unwrap();
    assert_eq!(fill(&mut driver, "ann for cy", "c"), "c 1: share of 8 reached");
    driver.apply(&Command::Drop { machine: "a".to_owned(), force: true });
    assert_eq!(fill(&mut driver, "ann", "c"), "c 7: share of 6 reached");
}

#[test]
fn definitions_have_a_total_size() {
    let mut driver = Driver::new(Limits { max_definitions_bytes: 1_000, ..Limits::default() });
    assert_eq!(driver.define(ORDER), "order 1: limit of 1000 bytes reached");
    let bytes = Definition::lifecycle().footprint() + definition(ORDER).footprint();
    let mut driver = Driver::new(Limits { max_definitions_bytes: bytes, ..Limits::default() });
    assert_eq!(driver.define(ORDER), "order 1: new");
    let second = ORDER.replace("version = 1", "version = 2");
    assert_eq!(driver.define(&second), format!("order 2: limit of {bytes} bytes reached"));
    driver.apply(&Command::Drop { machine: "order".to_owned(), force: true });
    assert_eq!(driver.define(ORDER), "order 1: new");
}

/// Each of 60 fields gets its own copy of 60 KB.
#[test]
fn fields_are_not_converted_beyond_the_size_limit() {
    let each = |line: &str| -> String {
        (0..60).map(|n| line.replace('#', &n.to_string()) + "\n").collect()
    };
    let source = |version: u64, body: &str| {
        let rest = "machine = 'm'\ninitial = 'A'\ncontext.t.type = 'string'\nstates.A.tags = []";
        format!("format = 1\nversion = {version}\n{rest}\n{body}")
    };
    let fields = each("context.j# = { type = 'json', optional = true }");
    let input = each("tasks.w.input.j#.type = 'json'\nstates.A.invoke.input.j# = 'ctx.t'");
    for body in [
        each("context.j# = { type = 'json', defaultExpr = 'ctx.t' }"),
        fields.clone() + &each("states.A.entry.j# = 'ctx.t'"),
        fields + "migrate.from = 1\n" + &each("migrate.assign.j# = 'ctx.t'"),
        input + "states.A.invoke.task = 'w'",
    ] {
        let mut driver = Driver::new(Limits::default());
        let create = |id: &str| Command::Create {
            machine: "m".to_owned(),
            id: id.to_owned(),
            context: Some(serde_json::json!({ "t": "x".repeat(60_000) }).to_string()),
        };
        driver.define(&source(1, ""));
        driver.apply(&create("old"));
        driver.define(&source(2, &body));
        let memory = allocation_counter::measure(|| {
            driver.apply(&create("new"));
            driver.apply(&Command::Migrate(MigrateCommand::new("m")));
        });
        assert!(memory.bytes_max < 2 << 20, "{} bytes for {body}", memory.bytes_max);
    }
}
