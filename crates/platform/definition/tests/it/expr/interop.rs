//! Comparisons with Google's implementation of CEL (cel-cpp, through `cel-expr-python`) and with
//! cronsim, which follows Debian's cron. `.ci/install-tools` installs both.

use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

use fastrand::Rng;
use quorate_definition::Cron;
use quorate_definition::expr::{Expression, Timestamp};
use quorate_definition::meter::Meter;
use serde_json::{Value, json};

use super::generate::{marked, plain};
use super::invariants::{CREATED_MS, NOW_MS, compile, eval};

/// Sends the cases to `oracles.py`, which prints each disagreement and then a summary.
fn ask(oracle: &str, cases: &[Value]) -> String {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut python = Command::new(root.join("../../../target/interop/venv/bin/python"));
    python.arg(root.join("tests/it/expr/oracles.py")).arg(oracle);
    python.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut python = python.spawn().expect("Python is missing: run .ci/install-tools");
    python.stdin.take().unwrap().write_all(json!(cases).to_string().as_bytes()).unwrap();
    String::from_utf8(python.wait_with_output().unwrap().stdout).unwrap()
}

/// The value as JSON text, which keeps `1.0` and `-0.0` apart from `1` and `0.0`; or null.
fn answer(expression: &Expression, now_ms: u64) -> Option<String> {
    eval(expression, now_ms, &Meter::default()).ok().map(|value| value.to_string())
}

#[test]
#[ignore = "needs Python with cel-expr-python"]
fn random_expressions_have_the_same_values_and_errors_as_in_googles_cel() {
    let context = "{'n': ctx.n, 'vip': ctx.vip, 'price': ctx.price, 'name': ctx.name, \
        'due': ctx.due, 'grace': ctx.grace, 'ns': ctx.ns, 'stock': ctx.stock, \
        'address': ctx.address, 'items': ctx.items}";
    let context = answer(&compile(context).unwrap(), NOW_MS);
    let mut random = Rng::with_seed(1);
    let mut texts = std::collections::BTreeSet::new();
    while texts.len() < 10_000 {
        texts.insert(marked(&mut random));
    }
    let mut cases = vec![json!({ "ctx": context, "now": NOW_MS, "created": CREATED_MS })];
    for text in texts {
        let ours = plain(&text);
        let expression = compile(&ours).unwrap_or_else(|error| panic!("{error}: {ours}"));
        let theirs = text.replace('«', "finite(").replace('‹', "dyn(").replace(['»', '›'], ")");
        cases.push(json!([theirs, answer(&expression, NOW_MS)]));
    }
    let errors = cases[1..].iter().filter(|case| case[1].is_null()).count();
    assert!((1_000..5_000).contains(&errors), "{errors} errors: the grammar is out of balance");
    let summary = ask("cel", &cases);
    assert!(summary == "10000 agree\n", "{summary}");
}

#[test]
#[ignore = "needs Python with cronsim"]
fn random_schedules_fire_at_the_same_times_as_in_cronsim() {
    let mut random = Rng::with_seed(1);
    let mut cases = Vec::new();
    while cases.len() < 2_000 {
        let fields = [(0, 59), (0, 23), (1, 31), (1, 12), (0, 7)].map(|(min, max)| {
            let low = random.u8(min..max);
            let step = random.u8(2..8);
            let high = random.u8(low + 1..=max);
            match random.u8(..8) {
                0..3 => "*".to_owned(),
                3 => format!("*/{step}"),
                4 => format!("{low}-{high}"),
                5 => format!("{low}-{high}/{step}"),
                6 => format!("{high},{low}"),
                _ => high.to_string(),
            }
        });
        // The documented difference: to Debian's cron, `*/2` does not restrict a day field.
        let days = [&fields[2], &fields[4]];
        if days.iter().any(|it| it.starts_with("*/")) && days.iter().all(|it| *it != "*") {
            continue;
        }
        let schedule = fields.join(" ");
        let now_ms = random.u64(..150_000_000) * 30_000;
        let now = Timestamp::from_ms(now_ms);
        let cron = schedule.parse::<Cron>().ok();
        let next = cron.and_then(|cron| cron.next(now.seconds(), &Meter::default()));
        let next = next.map(|seconds| Timestamp::new(seconds, 0).unwrap().to_string());
        cases.push(json!([schedule, now.to_string(), next]));
    }
    let summary = ask("cron", &cases);
    assert!(summary == "2000 agree\n", "{summary}");
}
