//! Invocations are matched by name, and their runs never change.

use quorate_machine::Mismatch;
use serde_json::json;

use super::{Machines, OUTPUT, inputs, invoke, mismatch, plain, start};

/// An invocation that squares `n` into the context field `into`.
fn square(work: &str, name: &str, n: u32, into: &str) -> String {
    format!(
        "{{ {work}, name = '{name}', input.n = '{n}', onDone.assign.{into} = 'event.output.square' }}"
    )
}

fn results(machines: &Machines) -> [serde_json::Value; 2] {
    ["x", "y"].map(|name| machines.field("m/p", name))
}

#[test]
fn a_fan_out_keeps_its_items_when_its_settings_or_its_list_change() {
    let chart = |keys| invoke(&format!("task = 't', input.n = 'item', onDone = 'Done', {keys}"));
    for keys in ["forEach = '4', maxConcurrency = 1", "forEach = '[7, 8]'"] {
        let mut machines = start(&chart("forEach = '4', maxConcurrency = 2"));
        let tasks = machines.poll("m/t");
        machines.finish(&tasks[..1]);
        assert_eq!(machines.migrate_to(&chart(keys)), "3 kept");
        machines.finish(&tasks[1..]);
        assert_eq!(inputs(&machines.work_off("m/t")), json!([{ "n": 2 }, { "n": 3 }]));
        assert_eq!(machines.state("m/p"), "Done");
    }
}

#[test]
fn items_that_start_after_a_migration_have_the_arguments_of_their_run() {
    let chart = |task, n| {
        invoke(&format!(
            "name = 'a', task = '{task}', forEach = '3', maxConcurrency = 1, input.n = '{n}'"
        )) + &format!("tasks.{task} = {{ key = 'string({n})' }}\n")
    };
    let mut machines = start(&chart("t", "ctx.n"));
    machines.propose("m/p bump");
    let next = chart("u", "ctx.n * 10") + "migrate.assign.n = '7'";
    assert_eq!(machines.migrate_to(&next), "3 kept");

    assert_eq!(machines.poll("m/u"), []);
    let tasks = machines.work_off("m/t");
    assert_eq!(inputs(&tasks), json!(vec![json!({ "n": 1 }); 3]));
    assert!(tasks.iter().all(|it| it.version == 1 && it.key.as_deref() == Some("1")));
}

#[test]
fn children_that_start_after_a_migration_have_the_arguments_of_their_run() {
    let chart =
        |keys| invoke(&format!("machine = 'child', forEach = '2', maxConcurrency = 1, {keys}"));
    let mut machines = start(&chart("input.n = 'ctx.n'"));
    machines.migrate_to(&chart("input.n = 'ctx.n * 10', id = 'string(item)'"));
    machines.propose("child/p.1.0 finish");
    assert_eq!(["child/p.1.0", "child/p.1.1"].map(|id| machines.field(id, "n")), [1, 1]);
}

#[test]
fn the_new_version_supplies_the_handlers() {
    for (keys, output) in [("task = 't'", "output"), ("task = 't', forEach = '1'", "outputs[0]")] {
        let mut machines = start(&(invoke(&format!("{keys}, input.n = '3'")) + OUTPUT));
        let tasks = machines.poll("m/t");
        let keys = format!("{keys}, input.n = '3', onDone.assign.x = 'event.{output}.square'");
        machines.migrate_to(&(invoke(&keys) + OUTPUT));
        machines.finish(&tasks);
        assert_eq!(machines.field("m/p", "x"), 9);
    }
}

#[test]
fn an_open_run_keeps_its_version_in_use() {
    let chart = invoke("task = 't', onDone = 'Done'");
    let mut machines = start(&chart);
    for _ in 0..3 {
        machines.migrate_to(&chart);
    }
    assert_eq!(machines.work_off("m/t")[0].version, 1);
    assert_eq!(machines.state("m/p"), "Done");
}

#[test]
fn results_follow_their_invocations_through_reordering_and_renaming() {
    let swap = "migrate = { from = 1, invocations = { a = 'b', b = 'a' } }";
    let shift = "migrate = { from = 1, invocations = { a = 'b', b = 'c' } }";
    let again = "migrate = { from = 2, invocations = { b = 'd' } }";
    for (work, declarations) in
        [("task = 't'", OUTPUT), ("machine = 'child', output.square.type = 'int'", "")]
    {
        let chart = |list: [String; 2]| {
            format!(
                "{declarations}states.A = {{ invoke = [{}], onDone = 'Done' }}\n",
                list.join(", ")
            )
        };
        for versions in
            [&[("a", "b", "")][..], &[("b", "a", swap)], &[("b", "c", shift), ("d", "c", again)]]
        {
            let mut machines =
                start(&chart([square(work, "a", 2, "x"), square(work, "b", 3, "y")]));
            for (first, second, section) in versions {
                machines.revise(
                    &(chart([square(work, second, 3, "y"), square(work, first, 2, "x")]) + section),
                );
            }
            assert_eq!(machines.accepts(plain()), "2 kept");
            if declarations.is_empty() {
                machines.propose("child/p.1 finish");
                machines.propose("child/p.2 finish");
            } else {
                assert_eq!(machines.work_off("m/t").len(), 2);
            }
            assert_eq!(results(&machines), [4, 9]);
            assert_eq!(machines.state("m/p"), "Done");
        }
    }
}

#[test]
fn namesakes_in_nested_states_are_told_apart_by_their_paths() {
    let outer = format!("{OUTPUT}states.A.invoke = {}\n", square("task = 't'", "a", 2, "x"));
    let inner = square("task = 't'", "a", 3, "y");
    let chart = |leaf| {
        format!("{outer}states.A.initial = '{leaf}'\nstates.A.states.{leaf}.invoke = {inner}\n")
    };
    let mut machines = start(&chart("B"));
    let renamed = chart("C") + "migrate = { from = 1, states = { 'A.B' = 'A.C' } }";
    assert_eq!(machines.migrate_to(&renamed), "2 kept");
    machines.work_off("m/t");
    assert_eq!(results(&machines), [4, 9]);

    // Here both runs would have the same path, so neither may take the place of the other.
    let mut machines = start(&chart("B"));
    machines.revise(&format!("{outer}migrate = {{ from = 1, states = {{ 'A.B' = 'A' }} }}"));
    assert_eq!(machines.hazard(plain()), mismatch("a", Mismatch::Removed));
}
