//! The rules of the language, and the rows about CEL in the table of semantics.

use fastrand::Rng;
use proptest::prelude::*;
use quorate_definition::expr::EvalErrorKind;
use quorate_definition::meter::Meter;

use super::invariants::{self, NOW_MS, compile, eval};
use super::{check, generate, run};

#[test]
fn logical_operators_absorb_errors_on_either_side() {
    check(
        "ctx.o > 1 || ctx.vip => true
        ctx.vip || ctx.o > 1 => true
        ctx.o > 1 && !ctx.vip => false
        ctx.o > 1 || !ctx.vip => fails: optional field is not set
        ctx.vip && 1 / 0 > 1 => fails: division by zero
        1 / 0 > 1 || ctx.o > 1 => fails: division by zero
        ctx.o > 1 ? true : true => fails: optional field is not set
        [0, 1].all(x, 1 / x > 5) => false
        [0, 1].exists(x, 1 / x == 1) => true
        [0, 1].all(x, 1 / x == 1) => fails: division by zero
        [0, 1].exists_one(x, 1 / x == 1) => fails: division by zero",
    );
}

#[test]
fn valid_cel_that_used_to_be_refused_has_its_value() {
    check(
        r#"[1, 2,] => [1,2]
        -9223372036854775808 => -9223372036854775808
        false < true => true
        '\r' => "\r"
        '\u00e9' => "é"
        r'\d' + """ "x" """ // a comment => "\\d \"x\" "
        9223372036854775808 => refused: invalid 64-bit integer
        '\ud800' => refused: invalid escape sequence
        [,] => refused: expected a value"#,
    );
}

/// As in cel-expr-python 0.1.4. Rust's own parsers refuse these.
#[test]
fn conversions_to_numbers_ignore_surrounding_whitespace() {
    check(r"int(' 12\n') == double('\t12.0 ') => true");
}

#[test]
fn an_unset_optional_field_equals_null() {
    check(
        "ctx.o == null && ctx.address.floor == null && actor == null => true
        ctx.o == 1 || ctx.o in [1] || has(ctx.address.floor) => false
        ctx.vip ? null : 1 => null
        (ctx.vip ? null : 1) + 1 => fails: optional field is not set
        [ctx.o] => fails: optional field is not set
        ctx.stock.c == null => fails: no such key",
    );
}

#[test]
fn a_result_that_is_nan_or_infinite_is_an_error() {
    check(
        "1.0 / 0.0 > 1.0 => fails: result is not a finite number
        0.0 / 0.0 => fails: result is not a finite number
        1e308 * 10.0 => fails: result is not a finite number
        double('NaN') => fails: result is not a finite number
        1e999 => refused: number out of range
        -0.0 == 0.0 => true",
    );
}

#[test]
fn macros_visit_map_keys_in_sorted_order() {
    check(
        r#"ctx.stock.map(k, k) => ["a","ab","b"]
        {'é': 1, 'z': 2, id: 3}.filter(k, true) => ["7","z","é"]"#,
    );
}

/// These texts are stored, so every release must write the same.
#[test]
fn the_texts_of_doubles_timestamps_and_durations_are_stable() {
    check(
        r#"[1.0, 0.1 + 0.2, 1e15, 1e16, 1e-6, 1e-7, 123.456] => [1.0,0.30000000000000004,1000000000000000.0,1e+16,0.000001,1e-7,123.456]
        [5e-324, 1.7976931348623157e308, -1e23] => [5e-324,1.7976931348623157e+308,-1e+23]
        1e15 + 0.25 => 1000000000000000.2
        [1.0, 100000.0, 1e6, 0.0001, 0.00001, -0.0].map(x, string(x)) => ["1","100000","1e+06","0.0001","1e-05","-0"]
        [time, created] => ["2027-03-15T10:20:30.400Z","2027-01-31T09:00:00Z"]
        timestamp('0001-01-01t01:00:00.0000012349+01:00') => "0001-01-01T00:00:00.000001234Z"
        timestamp('9999-12-31T23:59:59.9999z') => "9999-12-31T23:59:59.999900Z"
        [duration('1d1ms'), duration('-.5s'), duration('1.5µs'), duration('0')] => ["86400.001s","-0.500s","0.000001500s","0s"]
        duration('-9223372036.854775808s') => "-9223372036.854775808s""#,
    );
}

#[test]
fn extensions_of_the_standard_operators() {
    check(
        r#"duration('1h') * ctx.n == 7 * duration('60m') => true
        duration('100000d') * 2 => fails: timestamp or duration out of range
        math.least(time, created, ctx.due) == created => true
        ctx.address + {'floor': 3} => {"city":"Oslo","floor":3}
        ctx.stock + {id: 1, 'a': null, 'b': 9} => {"7":1,"ab":-5,"b":9}
        ctx.price > 19 && ctx.n == 7.0 => true
        now == int(time) * 1000 + time.getMilliseconds() => true
        ctx.args == ctx.args && ctx.args != null => true"#,
    );
}

#[test]
fn mistakes_are_found_before_evaluation() {
    check(
        r#"ctx.address.ctiy => refused: unknown member "ctiy" at position 13; did you mean "city"?
        ctx.items.all(i, i.qyt > 0) => refused: unknown member "qyt"
        ctx.tier == 'glod' => refused: "glod" is not a value of this enum at position 13; expected one of "free", "gold"
        ctx.tier in ['free', 'pro'] => refused: "pro" is not a value
        ctx.items.exists(i, 'c' != i.sku) => refused: "c" is not a value
        ctx.args.to => refused: a JSON value is opaque
        ctx.price * 2 => refused: cannot apply this operator to a double and an integer at position 11; convert
        ctx.due < now => refused: cannot apply this operator to a timestamp and an integer at position 9; `now` is
        timestamp('2027-02-29T00:00:00Z') => refused: invalid timestamp
        timestamp('2016-12-31T23:59:60Z') => refused: invalid timestamp
        timestamp('2027-01-01T00:00:00') => refused: invalid timestamp
        duration('15') => refused: invalid duration
        duration('300000d') => refused: invalid duration
        time.getHours('Europe/Oslo') => refused: getHours() expects a timestamp or a duration, and no time zone
        math.lest(1, 2) => refused: unknown function "math.lest"
        math.least(1, 2.0) => refused: math.least() expects
        [1, 'a'] => refused: list items must have one type
        {'a': 1, 'a': 2} => refused: duplicate key "a"
        {'7': 1, id: 2} => fails: duplicate key
        {1: 2} => refused: a map key expects a string
        ctx.address[id] => refused: cannot apply this operator to an object {city: string, floor: int} and a string
        ctx.ns.all(x, x) => refused: all() expects a boolean
        ctx.ns.all(x, true) && x > 1 => refused: unknown name "x"
        ctx.name.matches('a') => refused: unknown method "matches""#,
    );
}

/// Nodes of different releases must run out of budget at the same point.
#[test]
fn the_costs_of_expressions_are_stable() {
    let costs = [
        "ctx.n * 3 + 1 > 100 || state == 'A'",
        "999 in ctx.many",
        "ctx.many[999] + ctx.stock['a'] + ctx.address.city.size()",
        "ctx.many.all(x, x >= 0)",
        "ctx.items.map(i, {'sku': i.sku, 'all': ctx.many})",
        "ctx.stock + {'c': math.least(ctx.many)}",
        "string(timestamp(string(time)).addMonths(1))",
    ]
    .map(|text| {
        let meter = Meter::default();
        eval(&compile(text).unwrap(), NOW_MS, &meter).unwrap();
        meter.spent()
    });
    assert_eq!(costs, [11, 128, 11, 3002, 514, 261, 28]);
}

#[test]
fn time_and_memory_are_bounded_by_the_budget() {
    let doubled = |step: &str, times| format!("[ctx.many]{}", step.repeat(times));
    for text in [
        "ctx.many.all(a, ctx.many.all(b, ctx.many.all(c, true)))".to_owned(),
        "ctx.many.all(a, ctx.many.all(b, true)) || true".to_owned(),
        "ctx.many.exists(a, nextMonthly(created) < time.addMonths(-1))".to_owned(),
        "ctx.many.map(a, ctx.many)".to_owned(),
        doubled(".map(x, [x, x, x, x, x, x, x, x])", 12),
        format!("[[]]{}", ".map(x, [x, x, x, x, x, x, x, x])".repeat(12)),
    ] {
        let error = eval(&compile(&text).unwrap(), NOW_MS, &Meter::default()).unwrap_err();
        assert_eq!(error.kind, EvalErrorKind::Cost, "{text}");
        invariants::check(&text);
    }
    let refusal = run(&doubled(".map(x, {'a': x, 'b': x, 'c': x})", 25));
    assert!(refusal.starts_with("refused: the type of this value is too complex"), "{refusal}");
    for open in ["(", "[", "{'a':", "-", "!", "int(", "[1].map(x,", "true?1:"] {
        assert!(run(&open.repeat(400)).starts_with("refused: expression is nested too"), "{open}");
    }
}

#[test]
fn a_value_beside_json_becomes_json() {
    check(
        r#"([ctx.args] + [{'a': 1}])[1] => {"a":1}
        (['a'] + [ctx.args])[0] => "a"
        [ctx.args, 1, ctx.grace][2] => "129600s"
        ([{'j': ctx.args, 'n': 1}] + [{'j': [2], 'n': 3}])[1] => {"j":[2],"n":3}
        {id: ctx.args} + {'7': null, 'a': 1, 'b': 'x'} => {"a":1,"b":"x"}
        {id: ctx.args, 'a': 1}['a'] => 1
        {'j': ctx.args} + {'j': true} => {"j":true}
        false ? ctx.args : ctx.o => null
        false ? ctx.args : ctx.ns => [3,0,-2]
        [ctx.args, {'$serde_json::private::Number': 1}] => fails: JSON value is nested too deeply, or has a reserved key
        [ctx.args, 1][1] + 1 => refused: cannot apply this operator
        [1] + ['a'] => refused: cannot apply this operator"#,
    );
}

/// Pieces that turn a valid expression into a nearby one, which is often still valid.
#[rustfmt::skip]
const PIECES: &[&str] = &[
    "null", "[]", "{}", "ctx.o", "ctx.args", "ctx.many", "ctx.address", "ctx.stock", "actor", "x",
    "1", "1.5", "'a'", "time", "ctx.grace", "{'a': null}", "{id: null}", "[[]]", "[{}]", "ctx.items",
    "(true ? null : ctx.n)", "nextMonthly(ctx.due, ctx.n)",
    "time.addMonths(now)", "backoff(ctx.n, ctx.grace, now)", "+", "*", "-", "==", " in ", ".", "é", "\\",
];

proptest! {
    #![proptest_config(ProptestConfig::with_cases(5_000))]

    #[test]
    #[ignore = "needs a long run"]
    fn no_text_breaks_the_invariants(seed: u64) {
        let mut random = Rng::with_seed(seed);
        let text = generate::plain(&generate::marked(&mut random));
        let mut words: Vec<&str> = text.split_inclusive([' ', '(', '[', ',']).collect();
        let at = random.usize(..words.len());
        let piece = *random.choice(PIECES).unwrap();
        let end = words[at].find([' ', ',', ')', ']']).unwrap_or(words[at].len());
        let changed = format!("{piece}{}", &words[at][end..]);
        words[at] = &changed;
        invariants::check(&text);
        invariants::check(&words.concat());
    }
}

#[test]
fn no_pair_of_operands_breaks_the_invariants() {
    let operands = || PIECES.iter().filter(|piece| compile(piece).is_ok());
    for form in [
        "A + B",
        "A - B",
        "A * B",
        "A < B",
        "A == B",
        "A in B",
        "A[B]",
        "[A, B]",
        "{id: A, 'b': B}",
        "(false ? A : B).map(x, x)",
        "math.least(A, B)",
    ] {
        for (a, b) in operands().flat_map(|a| operands().map(move |b| (a, b))) {
            invariants::check(&form.replace('A', "\0").replace('B', b).replace('\0', a));
        }
    }
}

/// Checks the rows of the tables in `docs/reference/expressions.md` that have an expression and its
/// value.
#[test]
fn documented_values_are_accurate() {
    let page = include_str!("../../../../../../docs/reference/expressions.md");
    let tables = page.split("\n\n").filter(|block| block.starts_with("| Expression | Value |"));
    let rows: Vec<&str> = tables.flat_map(|table| table.lines().skip(2)).collect();
    assert_eq!(rows.len(), 12, "the page lost its examples");
    for row in rows {
        let cells: Vec<&str> = row.split('`').collect();
        assert_eq!(run(&cells[1].replace("\\|", "|")), cells[3]);
    }
}
