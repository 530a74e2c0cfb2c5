//! The key `indexes`, and the equalities of a filter.

use quorate_definition::expr::Data;
use quorate_definition::meter::Meter;
use quorate_definition::{Checked, Definition, Format, parse};

/// Parses a machine with `top` as its first line.
fn machine(top: &str) -> Checked {
    let rest = r#"
format = 1
machine = "job"
version = 1
initial = "Queued"
context.priority = { type = "int" }
context.tags = { type = "list", items = "string" }
context.tenant = { type = "string", optional = true }
context.urgent = { type = "bool" }
states.Queued.on.start = "Running"
states.Running.on.finish = "Done"
states.Done.type = "final"
"#;
    parse(&format!("{top}{rest}"), Format::Toml)
}

#[test]
fn indexes_are_part_of_the_canonical_form() {
    let with = |indexes: &str| machine(&format!("indexes = {indexes}")).definition.unwrap();
    let one = with("['ctx.urgent', 'ctx.tenant']");
    assert_eq!(one, with("['ctx.tenant', 'ctx.urgent']"));
    assert_eq!(Definition::from_canonical_json(one.canonical_json()).unwrap(), *one);
    assert_eq!(one.indexes(), [2, 3]);
    assert_eq!(with("[]"), machine("").definition.unwrap());
}

#[test]
fn errors_point_to_the_offending_item() {
    for (line, marked, message) in [
        ("indexes = ['ctx.tenat']".to_owned(), "'ctx.tenat'", "unknown context field \"tenat\""),
        ("indexes = ['ctx.tags']".to_owned(), "'ctx.tags'", "context field \"tags\" is a list"),
        ("indexes = ['id']".to_owned(), "'id'", "expected a context field, found \"id\""),
        (
            "indexes = ['-ctx.a']".to_owned(),
            "'-ctx.a'",
            "expected a context field, found \"-ctx.a\"",
        ),
        ("indexes = 'a'".to_owned(), "'a'", "expected an array of strings, found a string"),
        ("indexes = [7]".to_owned(), "7", "expected a string, found an integer"),
        (format!("indexes = [{}]", "'a', ".repeat(9)), "indexes", "too many fields: 9 (limit 8)"),
        (
            "indexes = [\"ctx.urgent\", 'ctx.urgent']".to_owned(),
            "'ctx.urgent'",
            "duplicate field \"ctx.urgent\"",
        ),
    ] {
        let errors = machine(&line).errors;
        let found: Vec<_> = errors
            .iter()
            .map(|error| (error.line, &line[error.span.start..error.span.end], &*error.message))
            .collect();
        assert_eq!(found, [(1, marked, message)], "{line}");
    }
}

#[test]
fn equalities_are_the_conjuncts_that_fix_a_field() {
    let definition = machine("").definition.unwrap();
    let fields = definition.context();
    let of = |text| definition.parse_filter(text, &Meter::default()).unwrap().equalities(fields);
    let acme = || ("tenant", Data::String("acme".into()));
    assert_eq!(of("ctx.tenant == 'acme'"), [acme()]);
    assert_eq!(
        of("now > 5 && ('acme' == ctx.tenant && ctx.priority == -3) && ctx.urgent"),
        [acme(), ("priority", Data::Int(-3)), ("urgent", Data::Bool(true))]
    );
    assert_eq!(
        of("!ctx.urgent && !has(ctx.tenant) && ctx.tenant == null"),
        [("urgent", Data::Bool(false)), ("tenant", Data::Null), ("tenant", Data::Null)]
    );
    for text in [
        "ctx.tenant == 'acme' || ctx.urgent",
        "!(ctx.tenant == 'acme')",
        "ctx.tenant != 'acme'",
        "ctx.tenant == id",
        "ctx.tags == ['a']",
        "ctx.urgent ? ctx.priority == 1 : true",
    ] {
        assert_eq!(of(text), [], "{text}");
    }
}
