//! Expressions: their values, their errors and their cost.

mod calendar;
mod generate;
mod interop;
mod invariants;
mod language;

use quorate_definition::expr::Expression;
use quorate_definition::meter::Meter;

use self::invariants::{compile, eval};

/// Returns the value as JSON, the run-time error after `fails: `, or the message of the checker
/// after `refused: `.
fn run(text: &str) -> String {
    match compile(text) {
        Ok(expression) => outcome(&expression, invariants::NOW_MS),
        Err(error) => format!("refused: {}", error.describe(text)),
    }
}

fn outcome(expression: &Expression, now_ms: u64) -> String {
    let value = eval(expression, now_ms, &Meter::default());
    value.map_or_else(|error| format!("fails: {}", error.kind), |value| value.to_string())
}

/// Checks lines of the form `EXPRESSION => OUTCOME`. Of an error, a prefix is enough.
#[track_caller]
fn check(table: &str) {
    let mut wrong = Vec::new();
    for line in table.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let (text, expected) = line.rsplit_once(" => ").unwrap();
        let found = run(text);
        let is_error = expected.starts_with("fails: ") || expected.starts_with("refused: ");
        if found != expected && !(is_error && found.starts_with(expected)) {
            wrong.push(format!("{line}\n    found {found}"));
        }
        invariants::check(text);
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
