//! Definitions are added together, and only if they fit the versions in use.

use quorate_api::deployment::Deployment;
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

#[test]
fn a_field_of_a_child_is_renamed_in_two_steps() {
    let mut machines = Machines::with_delivery();
    let renamed = box_with("article.type = 'string'");
    let plan = machines.refuses(&[("box", 2, &renamed), ("delivery", 2, &delivery("article"))]);
    let found = &plan.breaks[0];
    assert_eq!((found.version, found.other_version, found.instances), (Some(1), Some(2), 1));
    assert_eq!(found.field.as_deref(), Some("sku"));
    assert!(found.hint.contains("First, let box accept both forms"), "{found:?}");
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
    let renamed = box_with("article.type = 'string'");
    let change = [("box", 2, &*renamed), ("delivery", 2, &delivery("article"))];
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
fn a_forced_misfit_is_an_incident_and_later_only_a_warning() {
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
