//! A migration loses a value only if the definition or the operator says so.

use quorate_machine::{MigrateCommand, Reason};
use serde_json::{Value, json};

use super::{Machines, plain};

const INT: &str = "{ type = 'int', default = 7 }";

fn chart(field: &str) -> String {
    let context = if field.is_empty() { String::new() } else { format!("context.v = {field}") };
    format!("states.A = {{}}\n{context}\n")
}

fn holding(field: &str, value: &Value) -> Machines {
    let mut machines = Machines::new(&[("child", super::CHILD), ("m", &chart(field))]);
    machines.create("m/p", json!({ "v": value }));
    machines
}

fn object(members: &[&str]) -> String {
    let members: Vec<_> = members.iter().map(|name| format!("{name} = {INT}")).collect();
    format!("{{ type = 'object', fields = {{ {} }} }}", members.join(", "))
}

fn list(members: &[&str]) -> String {
    format!("{{ type = 'list', items = {} }}", object(members))
}

#[track_caller]
fn expect_loss(machines: &mut Machines, from: u64, field: &str) {
    let done = machines.checked_step(MigrateCommand { restart: true, force: true, ..plain() });
    let loss = Reason::DataLoss { from, to: from + 1, field: field.into() };
    assert_eq!(done.refusal(), Some(&("p".into(), loss)));
}

#[test]
fn losing_a_value_needs_the_flag_or_a_declaration() {
    for (old, value, new, path) in [
        (INT, json!(0), "", "v"),
        (INT, json!(1), "{ type = 'string', default = '' }", "v"),
        (&list(&["a", "b"]), json!([{}, { "b": 1 }]), &list(&["a"]), "v[].b"),
        ("{ type = 'map', items = 'int' }", json!({ "secret": 1 }), &object(&["a"]), "v[]"),
    ] {
        for is_declared in [false, true] {
            let mut machines = holding(old, &value);
            for field in [old, new, new] {
                machines.revise(&chart(field));
            }
            expect_loss(&mut machines, 2, path);
            if is_declared {
                machines
                    .revise(&format!("{}migrate = {{ from = 2, context.v = {old} }}", chart(new)));
            }
            machines.accepts(MigrateCommand { allow_data_loss: !is_declared, ..plain() });
        }
    }
}

#[test]
fn defaults_and_converted_values_are_no_loss() {
    for (old, value, new) in [
        (INT, json!(7), ""),
        ("{ type = 'int', optional = true }", Value::Null, ""),
        (INT, json!(1), "{ type = 'double' }"),
        (&list(&["a", "b"]), json!([{ "a": 1 }]), &list(&["a"])),
        (&list(&["a"]), json!([{ "a": 1 }]), "{ type = 'json' }"),
        (&object(&["a"]), json!({ "a": 1 }), "{ type = 'map', items = 'int' }"),
    ] {
        holding(old, &value).migrate_to(&chart(new));
    }
}

#[test]
fn a_declaration_that_cannot_read_the_value_excuses_nothing() {
    for declared in ["type = 'string', default = '0'", "type = 'int', max = 5, default = 0"] {
        let mut machines = holding(INT, &json!(9));
        let rules =
            format!("[migrate]\nfrom = 1\ncontext.v = {{ {declared} }}\nassign.x = 'int(ctx.v)'");
        machines.revise(&(chart("") + &rules));
        expect_loss(&mut machines, 1, "v");
    }
}

#[test]
fn the_reply_names_the_rules_on_the_way() {
    for (last, rules, value) in [("", vec![2], 0), ("migrate.from = 1", vec![], 9)] {
        let mut machines = holding(INT, &json!(9));
        machines.revise(&(chart(INT) + "migrate = { from = 1, assign.v = '0' }"));
        machines.revise(&(chart(INT) + last));
        assert_eq!(machines.checked_step(plain()).groups[0].rules, rules);
        assert_eq!(machines.field("m/p", "v"), value);
    }
}
