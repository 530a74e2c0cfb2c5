//! Parallel states. See "Parallel regions" in `docs/reference/statecharts.md`. The steps themselves are
//! compared with XState in `model::xstate`.

use quorate_machine::{BulkAction, BulkCommand, Command, Filter, Import};
use serde_json::json;

use super::Machines;

const SCOOTER: &str = r#"
    indexes = ["ctx.city"]
    context.city = { type = "string", default = "Oslo" }
    states.Retired.type = "final"

    [states.A]
    type = "parallel"
    on.retire = "Retired"

    [states.A.states.Link]
    initial = "Down"
    states.Down.on.ping = "Up"
    states.Up.after.1m = "Down"

    [states.A.states.Rental]
    initial = "Idle"
    states.Idle.on.rent = { guard = "stateIn('Link.Up')", target = "Rented" }
    states.Rented.on.return = "Idle"
"#;

/// Has `m/p` of [`SCOOTER`] rented, and `m/q` offline and idle.
fn fleet() -> Machines {
    let mut machines = Machines::start(&[("m", SCOOTER)]);
    machines.create("m/q", json!({}));
    machines.propose("m/p ping");
    machines.wait(10_000);
    machines.propose("m/p rent");
    machines
}

impl Machines {
    fn ids(&self, filter: &Filter) -> Vec<String> {
        let rows = self.driver.registry.list("m", filter, 100, None).unwrap().instances;
        rows.into_iter().map(|row| row.id).collect()
    }

    /// The times at which `m/p` entered the leaves of its regions.
    fn entered_ms(&self) -> Vec<u64> {
        self.get("m/p").regions.iter().map(|region| region.since_ms).collect()
    }
}

fn in_state(state: &str) -> Filter {
    Filter { state: Some(state.into()), ..Filter::default() }
}

#[test]
fn a_guard_reads_another_region() {
    let mut machines = Machines::start(&[("m", SCOOTER)]);
    assert!(machines.propose("m/p rent").starts_with("guard_failed"));
    machines.propose("m/p ping");
    machines.propose("m/p rent");
    assert_eq!(machines.state("m/p"), "A.Link.Up,A.Rental.Rented");
}

#[test]
fn a_move_in_one_region_keeps_the_timer_and_the_age_of_another() {
    let mut machines = fleet();
    machines.restart();
    assert_eq!(machines.entered_ms(), [1_000_000, 1_010_000]);
    machines.wait(50_000);
    assert_eq!(machines.state("m/p"), "A.Link.Down,A.Rental.Rented");
    assert_eq!(machines.entered_ms(), [1_060_000, 1_010_000]);
}

#[test]
fn the_leaves_of_each_region_add_up_to_the_parallel_state() {
    let machines = fleet();
    let count = machines.driver.registry.count("m").unwrap();
    assert_eq!(count.total, 2);
    assert_eq!(
        json!(count.states),
        json!({ "A.Link.Down": 1, "A.Link.Up": 1, "A.Rental.Idle": 1, "A.Rental.Rented": 1, "Retired": 0 })
    );
    assert_eq!(json!(count.parents), json!({ "A": 2, "A.Link": 2, "A.Rental": 2 }));

    let mut tally = machines.driver.registry.tally("m", "ctx.city == 'Oslo'".into(), 0).unwrap();
    while !tally.is_complete {
        machines.driver.registry.count_step(&mut tally).unwrap();
    }
    assert_eq!(tally.count, count);
}

#[test]
fn lists_select_by_the_state_of_any_region() {
    let machines = fleet();
    assert_eq!(machines.ids(&in_state("A.Rental.Rented")), ["p"]);
    assert_eq!(machines.ids(&in_state("A.Link")).len(), 2);

    let indexed =
        Filter { condition: Some("ctx.city == 'Oslo'".into()), ..in_state("A.Link.Down") };
    assert_eq!(machines.ids(&indexed), ["q"]);
    let condition = Some("stateIn('Up') && !stateIn('Idle')".into());
    assert_eq!(machines.ids(&Filter { condition, ..Filter::default() }), ["p"]);
}

#[test]
fn the_age_in_a_list_is_that_of_the_selected_region() {
    let machines = fleet();
    let older = |state| Filter { min_age_ms: Some(0), now_ms: 1_005_000, ..in_state(state) };
    assert_eq!(machines.ids(&older("A.Link.Up")), ["p"]);
    assert_eq!(machines.ids(&older("A.Rental")), ["q"]);
}

#[test]
fn a_bulk_job_measures_the_age_in_the_region_of_its_state() {
    let job = fleet().driver.start_job(&Command::Bulk(BulkCommand {
        state: Some("A.Rental.Rented".to_owned()),
        min_age_ms: 5_000,
        ..BulkCommand::new("m", BulkAction::Delete { force: true, skip_undo: false })
    }));
    assert_eq!(job.counts.changed, 0);
}

#[test]
fn statistics_count_a_move_between_the_leaves_of_its_region() {
    let mut machines = fleet();
    machines.propose("m/p retire");
    let edges = machines.driver.registry.statistics("m", 0).unwrap().edges;
    let mut edges: Vec<_> = edges.iter().map(|it| json!([it.from, it.to, it.count])).collect();
    edges.sort_by_key(ToString::to_string);
    assert_eq!(
        json!(edges),
        json!([
            ["A", "Retired", 1],
            ["A.Link.Down", "A.Link.Up", 1],
            ["A.Rental.Idle", "A.Rental.Rented", 1],
            [null, "A", 2]
        ])
    );
}

#[test]
fn forcing_moves_only_the_given_regions() {
    let mut machines = fleet();
    machines.propose("m/p !A.Rental.Idle");
    assert_eq!(machines.state("m/p"), "A.Link.Up,A.Rental.Idle");
    assert_eq!(machines.get("m/p").deadline_ms, Some(1_060_000));

    let refusal = machines.propose("m/p !A.Link.Up,A.Link.Down");
    assert!(refusal.contains("cannot be active together"), "{refusal}");
}

#[test]
fn a_target_state_selects_the_event_of_its_region() {
    let mut machines = fleet();
    let reply = machines.propose("m/p >A.Rental.Idle state=A.Link.Up");
    assert_eq!(reply, "A.Link.Up,A.Rental.Rented -return-> A.Link.Up,A.Rental.Idle r4");
}

#[test]
fn an_import_leaves_the_other_regions_in_their_initial_states() {
    let mut machines = Machines::new(&[("m", SCOOTER)]);
    let import = Import::in_state("A.Rental.Rented");
    machines.apply(&Command::creation("m".into(), "p".into(), None, Some(import)));
    assert_eq!(machines.state("m/p"), "A.Link.Down,A.Rental.Rented");
}

const TWO_TASKS: &str = r#"
    states.Done.type = "final"
    [states.A]
    type = "parallel"
    onDone = "Done"
    [states.A.states.L]
    initial = "Work"
    states.Work = { invoke = { task = "t", input.side = "'l'", onDone = "End" }, on.skip = "End" }
    states.End.type = "final"
    [states.A.states.R]
    initial = "Work"
    states.Work.invoke = { task = "t", input.side = "'r'", onDone = "End" }
    states.End.type = "final"
"#;

#[test]
fn a_result_completes_only_its_own_region_and_the_last_takes_on_done() {
    let mut machines = Machines::start(&[("m", TWO_TASKS)]);
    let tasks = machines.poll("m/t");
    machines.report("m", &tasks[1], json!({ "action": "complete" }));
    assert_eq!(machines.state("m/p"), "A.L.Work,A.R.End");
    machines.report("m", &tasks[0], json!({ "action": "complete" }));
    assert_eq!(machines.state("m/p"), "Done");
}

#[test]
fn forcing_cannot_finish_the_last_region() {
    let mut machines = Machines::start(&[("m", TWO_TASKS)]);
    machines.propose("m/p !A.L.End");
    let refusal = machines.propose("m/p !A.R.End");
    assert!(refusal.contains("forcing takes no `onDone`"), "{refusal}");
}

#[test]
fn leaving_a_state_cancels_no_task_of_another_region() {
    let mut machines = Machines::start(&[("m", TWO_TASKS)]);
    machines.propose("m/p skip");
    let inputs: Vec<_> = machines.poll("m/t").into_iter().map(|task| task.input).collect();
    assert_eq!(json!(inputs), json!([{ "side": "r" }]));
}

#[test]
fn an_incident_in_one_region_does_not_stop_another() {
    let mut machines = Machines::start(&[("m", TWO_TASKS)]);
    let tasks = machines.poll("m/t");
    machines.fail("m", &tasks[0], "broken");
    machines.report("m", &tasks[1], json!({ "action": "complete" }));
    assert_eq!(machines.state("m/p"), "A.L.Work,A.R.End");
    assert_eq!(machines.incidents("m"), "p task t: broken");
}

#[test]
fn a_failed_timeout_stops_only_its_own_region() {
    let chart = r#"
        context.n = { type = "int", default = 0 }
        [states.A]
        type = "parallel"
        states.R = { initial = "X", states = { X.on.right = "Y", Y = {} } }
        [states.A.states.L]
        initial = "X"
        states.X = { timeout = "1s", onTimeout = { target = "Y", assign.n = "1 / ctx.n" }, on.left = "Y" }
        states.Y = {}
    "#;
    let mut machines = Machines::start(&[("m", chart)]);
    machines.wait(1_000);
    assert!(machines.propose("m/p left").contains("the state has timed out"));
    machines.propose("m/p right");
    assert_eq!(machines.state("m/p"), "A.L.X,A.R.Y");
}

#[test]
fn an_event_that_one_region_defers_moves_no_region_until_it_is_replayed() {
    let chart = r#"
        [states.A]
        type = "parallel"
        states.L = { initial = "Busy", states = { Busy.on = { go = "defer", rest = "Free" }, Free = {} } }
        states.R = { initial = "X", states = { X.on.go = "Y", Y = {} } }
    "#;
    let mut machines = Machines::start(&[("m", chart)]);
    assert_eq!(machines.propose("m/p go"), "A.L.Busy,A.R.X defers go r1");
    machines.propose("m/p rest");
    assert_eq!(machines.state("m/p"), "A.L.Free,A.R.Y");
}

#[test]
fn a_migration_adds_a_region_and_keeps_the_others_running() {
    let mut machines = fleet();
    let firmware = "[states.A.states.Firmware]\ninitial = 'Current'\nstates.Current = {}";
    machines.wait(1_000);
    machines.upgrade("m", &format!("{SCOOTER}\n{firmware}"));
    assert_eq!(machines.state("m/p"), "A.Firmware.Current,A.Link.Up,A.Rental.Rented");
    assert_eq!(machines.entered_ms(), [1_011_000, 1_000_000, 1_010_000]);
    assert_eq!(machines.get("m/p").deadline_ms, Some(1_060_000));
}

#[test]
fn a_migration_runs_the_entry_of_a_new_region_only_through_always() {
    let mut machines = Machines::start(&[("m", SCOOTER)]);
    let survey = "[states.A.states.Survey]\nstates.Asked.entry.spawn = { task = 'ask' }";
    machines.define("m", 2, &format!("{SCOOTER}\n{survey}\ninitial = 'Asked'"));
    assert!(machines.migrate("m").contains(r#"would skip the `entry` of "A.Survey.Asked""#));

    let through_always = "initial = 'New'\nstates.New.always = 'Asked'";
    machines.define("m", 3, &format!("migrate.from = 1\n{SCOOTER}\n{survey}\n{through_always}"));
    machines.migrate("m");
    assert_eq!(machines.poll("m/ask").len(), 1);
}

#[test]
fn a_migration_drops_a_region_only_if_its_states_are_mapped() {
    let mut machines = fleet();
    let rental_only = r#"
        context.city = { type = "string", default = "Oslo" }
        states.A = { type = "parallel", states.Rental = { initial = "Idle", states = { Idle = {}, Rented = {} } } }
    "#;
    machines.define("m", 2, rental_only);
    assert!(machines.migrate("m").contains("has no state"));

    let mapping = "migrate = { from = 1, states = { 'A.Link.Up' = 'A', 'A.Link.Down' = 'A' } }";
    machines.define("m", 3, &format!("{mapping}\n{rental_only}"));
    machines.migrate("m");
    assert_eq!(machines.state("m/p"), "A.Rental.Rented");
}

#[test]
fn a_migration_keeps_each_task_in_its_region() {
    let mut machines = Machines::start(&[("m", TWO_TASKS)]);
    let tasks = machines.poll("m/t");
    let renamed = TWO_TASKS.replace("states.L", "states.S");
    machines.upgrade("m", &format!("migrate.states = {{ 'A.L' = 'A.S' }}\n{renamed}"));
    machines.report("m", &tasks[0], json!({ "action": "complete" }));
    assert_eq!(machines.state("m/p"), "A.R.Work,A.S.End");
}
