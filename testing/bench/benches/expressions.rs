//! Parsing and evaluation of expressions: `cargo bench --bench expressions`.

#![allow(missing_docs, reason = "criterion's macros generate public functions")]

use std::hint::black_box;

use criterion::{Criterion, criterion_group, criterion_main};
use quorate_definition::expr::{Data, Scope};
use quorate_definition::meter::Meter;
use quorate_definition::{Format, parse};

const MACHINE: &str = r#"
format = 1
machine = "order"
version = 1
initial = "New"
context.amount = { type = "int" }
context.customer = { type = "string" }
context.items = { type = "list", items = "int" }
states.New.type = "final"
"#;

const EXPRESSIONS: [(&str, &str); 3] = [
    ("comparison", "ctx.amount >= 100"),
    ("compound", "ctx.amount * 3 + 1 > 100 && ctx.customer.startsWith('eu-') && state == 'New'"),
    ("list", "999 in ctx.items"),
];

fn expressions(criterion: &mut Criterion) {
    let definition = parse(MACHINE, Format::Toml).definition.expect("the machine is valid");
    let context = [
        Data::Int(250),
        Data::String("eu-42".into()),
        Data::List((0..1_000).map(Data::Int).collect()),
    ];
    let meter = Meter::default();
    let scope = Scope { context: &context, state: "New", id: "1", ..Scope::empty(&meter) };
    for (name, text) in EXPRESSIONS {
        let compile = || definition.parse_filter(black_box(text), &Meter::default());
        criterion.bench_function(&format!("parse/{name}"), |bencher| bencher.iter(compile));

        let expression = compile().expect("the expression is valid");
        let eval = || {
            meter.start_instance();
            expression.eval(black_box(&scope))
        };
        assert_eq!(eval(), Ok(Data::Bool(true)));
        criterion.bench_function(&format!("eval/{name}"), |bencher| bencher.iter(eval));
    }
}

criterion_group!(benches, expressions);
criterion_main!(benches);
