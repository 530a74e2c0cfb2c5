//! Definitions are added together, and only if they are compatible with the versions in use.

use quorate_api::deployment::{Deployment, DeploymentFinding};
use quorate_machine::task::{FlowLimits, Operation};
use quorate_machine::{Command, DefineCommand, DefineOutcome, Defined, Limits, Reply};
use serde_json::json;

use super::Machines;
use crate::support::{definition, propose};

const BOX: &str = "states.A.on = { pack = 'Done', cancel = 'B' }
    states.B.on.pack = 'Done'
    states.Done = { type = 'final', output.grams = '1' }";
const BILL: &str = "events.paid.payload.lines = { type = 'list', items = { type = 'object', \
    fields = { cents.type = 'int' } } }
    states.A.on = { paid = 'Paid', hold = 'Held' }
    states.Held.on = { paid = 'defer', resume = 'A' }
    states.Paid.type = 'final'";

fn box_with(context: &str) -> String {
    format!("context = {{ {context} }}\n{BOX}")
}

fn delivery(field: &str) -> String {
    format!(
        "states.A.invoke = {{ machine = 'box', input.{field} = 'id', output.grams.type = 'int', \
         onDone = 'Done' }}\nstates.A.on.stop = 'Done'\nstates.Done.type = 'final'"
    )
}

fn payment(data: &str) -> String {
    format!(
        "states.Done.type = 'final'\nstates.A.on.capture = {{ target = 'Done', send = {{ \
         machine = 'bill', id = 'id', event = 'paid', data = {{ {data} }} }} }}"
    )
}

fn command(charts: &[(&str, u64, &str)], force: bool) -> DefineCommand {
    let compile = |(name, version, chart): &(&str, u64, &str)| {
        definition(&format!(
            "format = 1\nmachine = '{name}'\nversion = {version}\ninitial = 'A'\n{chart}"
        ))
    };
    let definitions: Vec<_> = charts.iter().map(compile).collect();
    DefineCommand::new(definitions.iter().map(|it| &**it), force)
}

impl Machines {
    /// Also checks that the dry run is right, and that a refusal adds nothing.
    fn deploy(&mut self, charts: &[(&str, u64, &str)]) -> (DefineOutcome, Deployment) {
        let command = command(charts, false);
        let before = self.driver.registry.machines();
        let (expected, plan) = self.driver.registry.plan_deployment(&command, None, &|_| true);
        let Reply::Defined(reply) = self.driver.apply(&Command::Define(command)) else { panic!() };
        assert_eq!(Defined { index: 0, term: 0, ..reply }, expected);
        assert_eq!(
            self.driver.registry.machines() != before,
            expected.outcome == DefineOutcome::New
        );
        (expected.outcome, plan)
    }

    #[track_caller]
    fn deploys(&mut self, charts: &[(&str, u64, &str)]) -> Deployment {
        let (outcome, plan) = self.deploy(charts);
        assert_eq!(outcome, DefineOutcome::New, "{plan:#?}");
        plan
    }

    #[track_caller]
    fn refuses(&mut self, charts: &[(&str, u64, &str)]) -> Deployment {
        let (outcome, plan) = self.deploy(charts);
        assert_eq!(outcome, DefineOutcome::Incompatible, "{plan:#?}");
        plan
    }

    fn with_delivery() -> Machines {
        let mut machines = Machines::new(&[]);
        machines.refuses(&[("delivery", 1, &delivery("sku"))]);
        machines.deploys(&[
            ("delivery", 1, &delivery("sku")),
            ("box", 1, &box_with("sku.type = 'string'")),
        ]);
        machines.create("delivery/d", json!({}));
        machines
    }
}

/// Expects that all findings have the same hint, with these steps.
#[track_caller]
fn expect_steps(findings: &[DeploymentFinding], steps: &[&str]) {
    let hint = &findings[0].hint;
    assert!(findings.iter().all(|it| it.hint == *hint), "{findings:#?}");
    assert!(steps.iter().all(|step| hint.contains(step)), "{hint}");
}

fn bill_with(fields: &[&str], keys: &str) -> String {
    let declare =
        |name: &&str| format!("events.paid.payload.{name} = {{ type = 'int', {keys} }}\n");
    fields.iter().map(declare).collect::<String>() + "states.A.on.paid = 'A'"
}

#[test]
fn a_field_of_a_message_is_renamed_as_the_hint_says() {
    let mut machines =
        Machines::new(&[("bill", &bill_with(&["c"], "min = 0")), ("payment", &payment("c = '5'"))]);
    machines.create("bill/a", json!({}));
    machines.create("payment/a", json!({}));
    let receiver = bill_with(&["amount"], "min = 0");
    let sender = payment("amount = '5'");
    let plan = machines.refuses(&[("bill", 2, &receiver), ("payment", 2, &sender)]);
    assert_eq!(plan.breaks.len(), 4);
    expect_steps(
        &plan.breaks,
        &[
            "1. Let bill accept both",
            "2. Migrate bill",
            "3. Let payment send",
            "4. Migrate payment",
            "5. Remove the old one from bill",
        ],
    );

    machines.deploys(&[("bill", 2, &bill_with(&["c", "amount"], "optional = true"))]);
    machines.migrate("bill");
    assert_eq!(machines.deploys(&[("payment", 2, &sender)]).warnings, []);
    machines.migrate("payment");
    assert_eq!(machines.deploys(&[("bill", 3, &receiver)]).warnings, []);
}

#[test]
fn an_output_is_renamed_as_the_hint_says() {
    let mut machines = Machines::with_delivery();
    let child = box_with("sku.type = 'string'").replace("grams", "mass");
    let parent = delivery("sku").replace("grams", "mass");
    let plan = machines.refuses(&[("box", 2, &child), ("delivery", 2, &parent)]);
    assert_eq!(plan.breaks.len(), 2);
    expect_steps(
        &plan.breaks,
        &[
            "1. Let delivery accept both",
            "let box return both",
            "2. Let the old runs of delivery and the old instances of box finish",
            "3. Remove the old one from both",
        ],
    );

    let optional = "{ type = 'int', optional = true }";
    let accepts_both = parent
        .replace("mass.type = 'int'", &format!("mass = {optional}, output.grams = {optional}"));
    let returns_both = child.replace("output.", "output.grams = '1', output.");
    machines.deploys(&[("box", 2, &returns_both), ("delivery", 2, &accepts_both)]);
    machines.migrate("delivery");
    machines.migrate("box");
    // The open run still has the output type of version 1.
    machines.refuses(&[("box", 3, &child), ("delivery", 3, &parent)]);
    machines.propose("box/d.1 pack");
    assert_eq!(machines.state("delivery/d"), "Done");
    assert_eq!(machines.deploys(&[("box", 3, &child), ("delivery", 3, &parent)]).warnings, []);
}

#[test]
fn a_rename_that_leaves_old_parents_with_a_default_is_a_warning() {
    let parent =
        delivery("sku").replace("grams.type = 'int'", "grams = { type = 'int', default = 0 }");
    let child = box_with("sku.type = 'string'");
    let mut machines = Machines::new(&[("box", &child), ("delivery", &parent)]);
    machines.create("delivery/d", json!({}));
    let plan = machines.deploys(&[
        ("box", 2, &child.replace("grams", "mass")),
        ("delivery", 2, &parent.replace("grams", "mass")),
    ]);
    let [warning] = &plan.warnings[..] else { panic!("{plan:#?}") };
    assert!(warning.message.contains(r#"no longer has "grams""#), "{warning:?}");
}

#[test]
fn a_rename_that_leaves_old_receivers_with_a_default_is_a_warning() {
    let bill = |field| bill_with(&["c", "never_passed", field], "default = 0");
    let mut machines = Machines::new(&[("bill", &bill("other")), ("payment", &payment("c = '5'"))]);
    machines.create("bill/a", json!({}));
    let added = [("bill", 2, &*bill("amount")), ("payment", 2, &payment("c = '5', amount = '5'"))];
    assert_eq!(machines.deploys(&added).warnings, []);
    let plan = machines.deploys(&[("payment", 3, &payment("amount = '5'"))]);
    let [warning] = &plan.warnings[..] else { panic!("{plan:#?}") };
    assert!(warning.message.ends_with(r#"left out, and "c" is no longer passed"#), "{warning:?}");
    expect_steps(&plan.warnings, &["2. Migrate bill"]);
}

#[test]
fn renaming_a_task_that_an_operator_holds_back_is_a_warning() {
    let update = |paused, max_running| Operation::Update {
        task: "pay".into(),
        paused: Some(paused),
        overrides: Some(FlowLimits { max_running, ..FlowLimits::default() }),
    };
    let renamed = "states.A.invoke.task = 'wire'";
    for (operation, chart, warnings) in [
        (update(true, None), renamed, 1),
        (update(false, Some(1)), renamed, 1),
        (update(false, None), renamed, 0),
        (Operation::Pause(true), renamed, 0),
        (update(true, None), BOX, 0),
        (update(true, None), "states.A.invoke = [{ task = 'pay' }, { task = 'wire' }]", 0),
    ] {
        let mut machines = Machines::new(&[("m", "states.A.invoke.task = 'pay'")]);
        machines.send_task_command("m", operation.clone());
        let plan = machines.deploys(&[("m", 2, chart)]);
        assert_eq!(plan.warnings.len(), warnings, "{operation:?}: {chart}");
    }
}

#[test]
fn a_field_of_a_child_is_renamed_in_two_steps() {
    let mut machines = Machines::with_delivery();
    let renamed = box_with("article.type = 'string'");
    let plan = machines.refuses(&[("box", 2, &renamed), ("delivery", 2, &delivery("article"))]);
    let found = &plan.breaks[0];
    assert_eq!((found.version, found.other_version, found.instances), (Some(1), Some(2), 1));
    assert_eq!(found.field.as_deref(), Some("sku"));
    expect_steps(
        &plan.breaks,
        &[
            "1. Let box accept both",
            "let delivery pass the new",
            "2. Migrate delivery",
            "3. Remove the old one from box",
        ],
    );
    assert!(
        plan.machines[0].changes.iter().map(|it| &it.path).eq(["context.article", "context.sku"])
    );

    let optional = "{ type = 'string', optional = true }";
    let both = box_with(&format!("sku = {optional}, article = {optional}"));
    machines.deploys(&[("box", 2, &both), ("delivery", 2, &delivery("article"))]);
    machines.refuses(&[("box", 3, &renamed)]);
    machines.propose("box/d.1 pack");
    assert_eq!(machines.deploys(&[("box", 3, &renamed)]).warnings, []);
}

#[test]
fn a_closed_run_keeps_its_version_in_use() {
    let mut machines = Machines::with_delivery();
    machines.propose("delivery/d stop");
    machines.restart();
    let [child, parent] =
        [box_with("sku.type = 'string'"), delivery("sku")].map(|it| it.replace("grams", "ounces"));
    let change = [("box", 2, &*child), ("delivery", 2, &parent)];
    let in_use = machines.refuses(&change).machines[1].in_use[0];
    assert_eq!((in_use.instances, in_use.work), (0, 1));
    machines.propose("box/d.1 pack");
    machines.deploys(&change);
}

#[test]
fn a_new_parent_must_fit_the_outputs_of_old_children() {
    let mut machines = Machines::with_delivery();
    let child = box_with("sku.type = 'string'").replace("output.", "output.size = '1', output.");
    let change = [("box", 2, &*child), ("delivery", 2, &delivery("sku").replace("grams", "size"))];
    machines.refuses(&change);
    machines.driver.apply(&propose("box/d.1 pack"));
    machines.refuses(&change);
    machines.wait(0);
    machines.deploys(&change);
}

#[test]
fn a_forced_incompatibility_is_an_incident_and_later_only_a_warning() {
    let mut machines = Machines::with_delivery();
    machines.define("box", 2, BOX);
    machines.create("delivery/e", json!({}));
    assert_eq!(machines.get("delivery/e").incidents.len(), 1);
    assert_eq!(machines.deploys(&[("box", 3, BOX)]).warnings.len(), 1);
    machines.refuses(&[("box", 4, &box_with("n.type = 'int'"))]);
    assert_eq!(machines.deploys(&[("box", 4, &box_with("sku.type = 'string'"))]).warnings, []);
    machines.refuses(&[("box", 5, BOX)]);
}

#[test]
fn a_constraint_that_cannot_be_proven_is_a_warning_whenever_it_changes() {
    let mut machines = Machines::with_delivery();
    for (version, max, warnings) in [(2, 9, 1), (3, 9, 0), (4, 8, 1)] {
        let chart = box_with(&format!("sku = {{ type = 'string', maxLength = {max} }}"));
        assert_eq!(machines.deploys(&[("box", version, &chart)]).warnings.len(), warnings);
    }
}

#[test]
fn old_receivers_get_a_message_without_its_newer_optional_fields() {
    let mut machines = Machines::new(&[("bill", BILL)]);
    machines.create("bill/now", json!({}));
    machines.create("bill/later", json!({}));
    machines.propose("bill/later hold");
    let sender = payment(r#"by = "id", lines = "[{'cents': 1, 'tax': 2}]""#);
    let bill = |optional: bool| {
        let nested = BILL
            .replace("cents.", &format!("tax = {{ type = 'int', optional = {optional} }}, cents."));
        format!("events.paid.payload.by = {{ type = 'string', optional = true }}\n{nested}")
    };
    machines.refuses(&[("bill", 2, &bill(false)), ("payment", 1, &sender)]);
    let plan = machines.deploys(&[("bill", 2, &bill(true)), ("payment", 1, &sender)]);
    assert!(plan.notes.iter().flat_map(|it| &it.field).eq(["by", "lines[].tax"]), "{plan:?}");

    let reply = machines.propose(r#"bill/now paid data={"by":"ann","lines":[]}"#);
    assert!(reply.starts_with("payload_invalid"), "{reply}");
    for id in ["now", "later"] {
        machines.create(&format!("payment/{id}"), json!({}));
        machines.propose(&format!("payment/{id} capture"));
    }
    machines.propose("bill/later resume");
    assert_eq!([machines.state("bill/now"), machines.state("bill/later")], ["Paid", "Paid"]);
}

#[test]
fn an_undelivered_message_keeps_its_version_in_use() {
    let mut machines = Machines::new(&[("bill", BILL), ("payment", &payment("lines = '[]'"))]);
    machines.create("payment/p", json!({}));
    machines.driver.apply(&propose("payment/p capture"));
    let change =
        [("bill", 2, &*BILL.replace("lines", "rows")), ("payment", 2, &payment("rows = '[]'"))];
    machines.refuses(&change);
    // The receiver does not exist, so the message becomes an incident.
    machines.wait(0);
    machines.refuses(&change);
    machines.discard("payment");
    machines.deploys(&change);
}

#[test]
fn one_refused_definition_refuses_all() {
    let mut machines =
        Machines::with_limits(&[("a", BOX)], Limits { max_definitions: 3, ..Limits::default() });
    let (outcome, _) = machines.deploy(&[("b", 1, BOX), ("c", 1, BOX)]);
    assert_eq!(outcome, DefineOutcome::LimitReached { max_definitions: 3 });
    let (outcome, _) = machines.deploy(&[("b", 1, BOX), ("a", 1, BILL)]);
    assert!(matches!(outcome, DefineOutcome::VersionTaken { .. }));
}

#[test]
#[ignore = "needs a long run"]
fn a_check_that_exceeds_its_budget_needs_force() {
    let states = |body: &str| -> String {
        (0..1_000).map(|n| format!("states.S{n} = {{ {body} }}\n")).collect()
    };
    let child = format!("{BOX}\n{}", states("type = 'final'"));
    let parent = format!("states.A = {{}}\n{}", states("invoke.machine = 'box'"));
    let mut machines = Machines::new(&[("box", &child)]);
    assert_eq!(machines.deploy(&[("parent", 1, &parent)]).0, DefineOutcome::TooExpensive);
    machines.define("parent", 1, &parent);
}

#[test]
fn a_machine_that_another_needs_is_deleted_only_by_force() {
    let mut machines = Machines::new(&[("bill", BILL), ("payment", &payment("lines = '[]'"))]);
    let deletion = Command::Drop { machine: "bill".into(), force: false };
    machines.create("payment/p", json!({}));
    machines.deploys(&[("payment", 2, BOX)]);
    assert!(machines.apply(&deletion).contains("other machines invoke it"));
    machines.delete("payment/p");
    assert_eq!(machines.apply(&deletion), "dropped");
}

#[test]
fn a_change_that_could_break_workers_is_a_warning() {
    let chart = |input: &str, output: &str| {
        format!(
            "context = {{ {input} }}\ntasks.t.output = {{ {output} }}\nstates.A.invoke.task = 't'"
        )
    };
    let int = "n.type = 'int'";
    let two = "n.type = 'int', m.type = 'int'";
    let optional = "n = { type = 'int', optional = true }";
    for (input, output, warnings) in [
        (two, optional, 0),
        (int, "", 0),
        ("", int, 1),
        (optional, int, 1),
        ("n.type = 'string'", int, 1),
        (int, two, 1),
        (int, "n = { type = 'int', min = 0 }", 1),
    ] {
        let mut machines = Machines::new(&[("m", &chart(int, int))]);
        let plan = machines.deploys(&[("m", 2, &chart(input, output))]);
        assert_eq!(plan.warnings.len(), warnings, "{input}; {output}");
        assert!(plan.warnings.iter().all(|it| it.hint.contains("a new name")));
    }
}

#[test]
fn a_renamed_field_or_a_changed_key_of_a_task_is_a_warning() {
    for (chart, warnings) in [
        ("tasks.t.output.NAME = { type = 'bool', default = false }", 1),
        ("context.NAME = { type = 'int', optional = true }", 1),
        (r#"tasks.t = { key = "'NAME'", ordered = true }"#, 1),
        (r#"tasks.t = { key = "'NAME'", concurrency.perKey = 1 }"#, 1),
        (r#"tasks.t = { key = "'NAME'", rate = { perKey = 1, per = "1s" } }"#, 1),
        (r#"tasks.t = { key = "id // NAME", ordered = true }"#, 0),
        (r#"tasks.t.key = "'NAME'""#, 0),
    ] {
        let with = |name| chart.replace("NAME", name) + "\nstates.A.invoke.task = 't'";
        let plan = Machines::new(&[("m", &with("a"))]).deploys(&[("m", 2, &with("b"))]);
        assert_eq!(plan.warnings.len(), warnings, "{chart}");
    }
}

/// Returns machines in which the instance `m/1` holds the only slot of the state `B`.
fn with_occupied_limit() -> Machines {
    let mut machines = Machines::new(&[("m", "states.A.always = 'B'\nstates.B.limit.max = 1")]);
    machines.create("m/1", json!({}));
    machines
}

#[test]
fn renaming_a_limited_state_is_a_break() {
    let renamed = "migrate.states.B = 'C'\nstates.A.always = 'C'\nstates.C.limit.max = 1";
    let plan = with_occupied_limit().refuses(&[("m", 2, renamed)]);
    assert!(plan.breaks[0].message.contains("would not count the instances in \"B\""), "{plan:?}");
}

#[test]
fn changing_the_field_of_a_limit_is_a_break() {
    let per_tenant = "context.tenant = { type = 'int', default = 0 }
        states.A.always = 'B'
        states.B.limit = { max = 1, per = 'ctx.tenant' }";
    with_occupied_limit().refuses(&[("m", 2, per_tenant)]);
}

#[test]
fn removing_a_limit_is_a_warning() {
    let plan = with_occupied_limit().deploys(&[("m", 2, "states.A.always = 'B'\nstates.B = {}")]);
    assert!(plan.warnings[0].hint.starts_with("migrate them"), "{plan:?}");
}

#[test]
fn a_limit_can_change_freely_without_instances() {
    let mut machines = Machines::new(&[("m", "states.A.always = 'B'\nstates.B.limit.max = 1")]);
    let plan = machines.deploys(&[("m", 2, "states.A.always = 'C'\nstates.C.limit.max = 2")]);
    assert_eq!(plan.warnings, []);
}

#[test]
fn renaming_an_undo_task_is_a_warning() {
    let saga = |undo: &str| {
        format!(
            "states.A.invoke = {{ task = 'charge', undo = '{undo}', onDone = 'B' }}
             states.B = {{ compensate = true, onDone = 'A' }}"
        )
    };
    let plan = Machines::new(&[("m", &saga("refund"))]).deploys(&[("m", 2, &saga("repay"))]);
    assert!(plan.warnings[0].message.contains("\"refund\" is dropped"), "{plan:?}");
}

#[test]
fn a_known_incompatibility_is_new_at_a_further_place() {
    let chart = |places: &[&str]| {
        let send = ".send = { machine = 'bill', id = 'id', event = 'refund' }\n";
        let sends: String = places.iter().flat_map(|place| ["states.", place, send]).collect();
        format!("states.A.on.go = 'B'\nstates.B.on.go = 'A'\n{sends}")
    };
    let mut machines = Machines::new(&[("bill", BILL), ("m", &chart(&["A.on.a"]))]);
    machines.refuses(&[("m", 2, &chart(&["A.on.a", "A.on.b"]))]);
    let plan = machines.refuses(&[("m", 2, &chart(&["A.on.a", "B.on.a"]))]);
    assert!(plan.breaks.iter().flat_map(|it| &it.path).eq(["states.B"]), "{plan:?}");
    machines.deploys(&[("m", 2, &chart(&["B.on.a"]))]);
}

#[test]
fn a_machine_is_needed_until_its_abandoned_children_exist() {
    let parent = "states.A.invoke = { machine = 'box', abandon = true, forEach = '2' }";
    let mut machines = Machines::new(&[("box", BOX), ("m", parent)]);
    machines.driver.apply(&super::creation("m/p"));
    machines.driver.set_quota(1);
    machines.delete("m/p");
    let deletion = Command::Drop { machine: "m".into(), force: false };
    assert!(machines.apply(&deletion).contains("abandoned children"));
    machines.driver.set_quota(u64::MAX);
    machines.retry_waiting();
    assert_eq!(machines.apply(&deletion), "dropped");
    assert_eq!(machines.count("box"), 2);
}

#[test]
fn cancelled_children_need_only_their_cancellation_and_their_output() {
    let mut machines = Machines::with_delivery();
    machines.propose("delivery/d stop");
    machines.deploys(&[("delivery", 2, BILL)]);
    machines.refuses(&[("box", 2, &box_with("sku.type = 'string'").replace("grams", "ounces"))]);
    machines.deploys(&[("box", 2, &box_with("article.type = 'string'"))]);
}

#[test]
fn the_children_of_a_deleted_machine_do_not_count_for_its_namesake() {
    let mut machines = Machines::with_delivery();
    machines.delete("delivery/d");
    let deletion = Command::Drop { machine: "delivery".into(), force: false };
    assert_eq!(machines.apply(&deletion), "dropped");
    machines.deploys(&[("delivery", 1, &delivery("sku"))]);
    machines.deploys(&[("delivery", 2, BILL)]);
    machines.deploys(&[("box", 2, &box_with("sku.type = 'string'").replace("grams", "ounces"))]);
}

/// Found by swarm seed 54005451: such a message can become an incident, and its retry must be
/// compatible.
#[test]
fn a_deferred_message_keeps_the_version_of_its_sender_in_use() {
    let mut machines = Machines::new(&[("bill", BILL), ("payment", &payment("lines = '[]'"))]);
    machines.create("bill/a", json!({}));
    machines.propose("bill/a hold");
    machines.create("payment/a", json!({}));
    machines.propose("payment/a capture");
    machines.deploys(&[("payment", 2, BOX)]);
    machines.restart();
    machines.refuses(&[("bill", 2, BOX)]);
    machines.delete("payment/a");
    let deletion = Command::Drop { machine: "payment".into(), force: false };
    assert_ne!(machines.apply(&deletion), "dropped");
    machines.propose("bill/a resume");
    machines.deploys(&[("bill", 2, BOX)]);
    assert_eq!(machines.apply(&deletion), "dropped");
}
