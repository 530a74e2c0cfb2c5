//! The syntax of streams, of `append` and `send`, of a final `"ignore"`, and of time zones in
//! expressions.

use quorate_definition::Format;
use quorate_definition::meter::Meter;
use quorate_definition::stream::{MAX_ITEM_BYTES, MAX_STREAMS};
use quorate_xstate as xstate;

use crate::statecharts::{first_error, rendered, valid};

fn chart(rest: &str) -> String {
    format!(
        "initial = 'A'\nstates.A.on.end = 'B'\nstates.B.type = 'final'\nstreams.log.items = 'int'\n{rest}"
    )
}

const EVERYTHING: &str = "context.send = { type = 'int', default = 0 }
    streams.chat.items = { type = 'object', fields.text = { type = 'string', default = '' } }
    streams.chat.retention = { maxItems = 10, maxAge = '60m' }
    streams.chat.roles = ['support']
    streams.chat.description = 'What was said.'
    entry.append.log = '0'
    states.A.entry = [{ send = '1' }, { n = '2', send = { machine = 'x', id = 'id', event = 'e' } }]
    states.A.exit = { append.log = ['2', '1'], send = [{ machine = 'y', id = 'id', event = 'e' }] }
    states.A.on.say = [{ guard = 'streams.chat.length < 5', append = { log = '1', chat = '{}' } }, 'ignore']
    states.A.after.t = { every = '1h', append.log = 'int(event.scheduled)' }";

#[test]
fn actions_survive_the_canonical_form_and_xstate() {
    let definition = valid(&chart(EVERYTHING));
    let chat = definition.stream("chat").unwrap();
    assert_eq!((chat.max_items, chat.max_age_ms), (Some(10), Some(3_600_000)));
    assert!(definition.reached_machines().into_iter().eq(["x", "y"]));

    let exported = xstate::export(definition.canonical_json(), Format::Json);
    let warnings = exported.warnings.iter().filter(|it| it.message.contains("does not append"));
    assert_eq!(warnings.count(), 4);
    let imported = xstate::import(&exported.text.unwrap(), "m", None, Format::Toml);
    assert_eq!(imported.errors, []);
    assert_eq!(imported.definition.unwrap().canonical_json(), definition.canonical_json());
}

#[test]
fn the_longest_entry_has_a_canonical_form() {
    let tables = "{ n = '1' }, ".repeat(15);
    valid(&chart(&format!("entry = [{tables}{{ n = '1', append.log = '1' }}]")));
}

#[test]
fn each_mistake_is_named() {
    let table = r#"streams.s = {} => missing key `items`
        streams.a-b.items = 'int' => invalid stream name
        streams.s.items = { type = 'int', default = 1 } => unknown key "default"
        streams.log.retention.maxItems = 0 => `maxItems` must be a positive integer
        streams.log.retention.maxAge = '0s' => `maxAge` must be a duration
        streams.log.retention.max = 1 => unknown key "max"
        on.go.append.lag = '1' => unknown stream "lag"
        on.go.append.log = 'id' => expected an integer, found a string
        on.go.append.log = 'null' => expected an integer, found null
        on.go.append.log = [] => expected 1 to 16 items
        on.go.assign.append.log = '1' => `append` is not allowed here
        entry = [{ append.log = '1' }, { n = '1' }] => `append` is not allowed here
        on.go.guard = 'streams.log[0] > 1' => an expression can read only the length
        on.go.guard = 'streams.lag.length > 1' => unknown stream "lag"
        after.t = { every = 'streams.log.length', target = 'B' } => the schedule of a repeating timer
        after.1s.assign.n = 'event.n' => unknown payload field "n"
        on.go = ['B', 'ignore'] => unreachable "ignore"
        on.go = ['ignore', 'B'] => `ignore` is not a state
        on.go = [{ from = 'A', guard = 'ctx.n > 0' }, 'ignore'] => a list with `from` cannot end
        always = [{ guard = 'ctx.n > 0', target = 'B' }, 'ignore'] => `ignore` is not a state
        always.append.log = '1' => transitions without an event never end
        entry.n = "int(time.addDays(1, 'Europe/Bern'))" => unknown time zone "Europe/Bern""#;
    for (line, expected) in table.lines().map(|row| row.split_once(" => ").unwrap()) {
        let error = first_error(&chart(line));
        assert!(error.starts_with(expected), "{line}: {error}");
    }
    let streams: Vec<_> = (0..MAX_STREAMS).map(|n| format!("streams.s{n}.items = 'int'")).collect();
    assert!(first_error(&chart(&streams.join("\n"))).starts_with("too many streams"));
}

#[test]
fn an_always_that_waits_for_a_stream_gets_a_warning() {
    let full = "{ guard = 'streams.log.length > 9', target = 'B' }";
    let waiting = rendered(&chart(&format!("states.A.always = {full}")));
    assert!(waiting.contains("`always` is not evaluated when"), "{waiting}");
    assert_eq!(rendered(&chart(&format!("states.A.always = [{full}, 'B']"))), "");
}

#[test]
fn an_item_is_checked_and_normalized() {
    let definition = valid(&chart(EVERYTHING));
    let read = |json: &str| {
        let item = definition.stream("chat").unwrap().read_item(json, &Meter::default());
        item.unwrap_or_else(|error| error.to_string())
    };
    assert_eq!(read(" { } "), r#"{"text":""}"#);
    assert_eq!(read(r#"{"text":1}"#), r#"field "chat.text" must be a string"#);
    assert_eq!(read("{"), r#"field "chat" must be an object"#);
    let of_size =
        |bytes: usize| format!(r#"{{"text":"{}"}}"#, "x".repeat(bytes - read("{}").len()));
    assert_eq!(read(&of_size(MAX_ITEM_BYTES)).len(), MAX_ITEM_BYTES);
    assert!(read(&of_size(MAX_ITEM_BYTES + 1)).contains("size limit"));
}

#[test]
fn a_definition_asks_for_time_zones_wherever_it_uses_one() {
    for line in [
        "entry.n = 'int(time.addMonths(1, id))'",
        "context.t = { type = 'timestamp', defaultExpr = 'time.addDays(1, id)' }",
        "invoke = { task = 't', input.t = 'nextMonthly(time, 1, id)' }",
    ] {
        assert!(valid(&chart(line)).uses_time_zones(), "{line}");
        assert!(!valid(&chart(&line.replace(", id", ""))).uses_time_zones(), "{line}");
    }
    let filter = "created.addDays(1, 'UTC') < time";
    let error = valid(&chart("")).parse_filter(filter, &Meter::default()).unwrap_err();
    assert!(error.to_string().starts_with("a filter cannot use time zones"));
}

#[test]
fn a_final_ignore_hides_the_transitions_of_outer_states() {
    let definition =
        valid(&chart("on.go = 'B'\nstates.A.on.go = [{ guard = 'ctx.n > 0' }, 'ignore']"));
    assert_eq!(
        definition.transitions(&definition.configuration(definition.initial()), "go").len(),
        1
    );
}
