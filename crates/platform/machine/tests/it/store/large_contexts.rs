//! Events store a large context as its difference from an earlier one, and readers still get all of it.

use quorate_machine::{Command, EventFilter, Limits, Reply, StorageChange};
use serde_json::{Map, Value, json};

use crate::support::Driver;

const DOCUMENT: &str = r#"
    format = 1
    machine = "doc"
    version = 1
    initial = "A"
    context.body = { type = "string" }
    context.count = { type = "int", default = 0 }
    context.note = { type = "string", optional = true }
    context.zero = { type = "double", default = 0.0 }
    context.lines = { type = "list", items.type = "string", default = [] }
    context.tags = { type = "map", items = "int", default = {} }
    events.extend.payload.body = { type = "string" }
    events.push.payload.body = { type = "string" }
    events.tag.payload.tags = { type = "map", items = "int" }
    events.write.payload.body = { type = "string" }
    events.annotate.payload.note = { type = "string", optional = true }
    [states.A.on]
    count.assign.count = "ctx.count + 1"
    write.assign.body = "event.body"
    extend.assign.body = "ctx.body + event.body"
    push.assign.lines = "ctx.lines + [event.body]"
    restart.assign.lines = "['first']"
    tag.assign.tags = "event.tags"
    annotate.assign.note = "event.note"
    negate.assign.zero = "-ctx.zero"
"#;

fn create(driver: &mut Driver) {
    let context = Some(json!({ "body": "x".repeat(16_000) }).to_string());
    let create = Command::Create { machine: "doc".into(), id: "1".into(), context };
    assert!(matches!(driver.apply(&create), Reply::Created(_)));
}

/// As text, because `0.0` and `-0.0` are equal values.
fn text(context: Option<Map<String, Value>>) -> String {
    Value::Object(context.unwrap_or_default()).to_string()
}

#[test]
#[ignore = "needs a long run"]
fn a_small_change_to_a_large_context_adds_little_to_the_log() {
    let mut driver = Driver::new(Limits::default());
    driver.define(DOCUMENT);
    create(&mut driver);
    let before = driver.registry.storage_usage().feed_bytes;
    for _ in 0..3_000 {
        driver.line("propose doc/1 count");
    }
    let average = (driver.registry.storage_usage().feed_bytes - before) / 3_000;
    println!("{average} bytes for each transition");
    assert!(average < 160, "{average} bytes for each transition");
}

/// Regression test: each event had the whole list, so 200 messages cost 103 times their size.
#[test]
fn a_field_that_grows_is_stored_and_charged_once_in_the_history() {
    // The instance has one copy, the base another, and the data of the retained events a third.
    for (event, history, copies) in [("push", 100, 3), ("extend", 100, 3), ("push", 1, 2)] {
        let mut driver = Driver::new(Limits::default());
        driver.define(&format!("history = {history}\n{DOCUMENT}"));
        create(&mut driver);
        let before = driver.registry.storage_usage().used_bytes;
        let line = format!(r#"propose doc/1 {event} data={{"body":"{}"}}"#, "m".repeat(1_000));
        for _ in 0..40 {
            let reply = driver.line(&line);
            assert!(reply.starts_with("A -"), "{reply}");
        }
        let average = (driver.registry.storage_usage().used_bytes - before) / 40;
        assert!(average.abs_diff(copies * 1_000) < 200, "{event}, {history}: {average} bytes each");
    }
}

/// Retention runs all the time, so a base that is deleted too early fails a read, and one that is
/// never deleted remains at the end.
#[test]
#[ignore = "needs a long run"]
fn the_history_and_the_feed_have_whole_contexts_while_retention_removes_old_ones() {
    for (seed, history) in [(1, 1), (2, 5), (3, 100)] {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut driver = Driver::new(Limits { event_block_bytes: 300, ..Limits::default() });
        let feed_of = |bytes| StorageChange { feed_max_bytes: Some(bytes), ..Default::default() };
        driver.apply(&Command::Configure(feed_of(20_000)));
        driver.define(&format!("history = {history}\n{DOCUMENT}"));
        create(&mut driver);
        let current =
            |driver: &Driver| text(Some(driver.registry.instance("doc", "1").unwrap().context));
        let mut contexts = vec![String::new(), current(&driver)];
        for step in 0..300 {
            let body =
                random.alphabetic().to_string().repeat([10, 1_100, 3_000][random.usize(..3)]);
            let event = match random.u8(..15) {
                0 => format!(r#"write data={{"body":"{body}"}}"#),
                1 | 2 => {
                    format!(r#"annotate data={{"note":"{}"}}"#, "n".repeat(random.usize(..200)))
                }
                3 => "annotate".to_owned(),
                4 => "negate".to_owned(),
                5 => r#"extend data={"body":"é"}"#.to_owned(),
                6 | 7 => format!(r#"push data={{"body":"{}"}}"#, &body[..10]),
                8 => "restart".to_owned(),
                9 | 10 => {
                    let tags = ["{}", r#"{"b":1}"#, r#"{"a":1,"b":1}"#, r#"{"b":2,"c":1}"#];
                    format!(r#"tag data={{"tags":{}}}"#, tags[random.usize(..4)])
                }
                _ => "count".to_owned(),
            };
            assert!(driver.line(&format!("propose doc/1 {event}")).starts_with("A -"));
            contexts.push(current(&driver));
            driver.fire_timeouts();
            // Most events are still retained a few steps later, and reading them all is slow.
            if step % 4 != 0 {
                continue;
            }

            let filter = EventFilter { id: Some("1".into()), ..EventFilter::default() };
            let start = driver.registry.feed_start(&filter).unwrap();
            let feed = driver.registry.feed_after(start.log, &filter, 1_000).unwrap().events;
            let history = driver.registry.history("doc", "1", None, 1_000).unwrap().records;
            for record in feed.iter().map(|event| event.record()).chain(history) {
                let expected = &contexts[usize::try_from(record.revision).unwrap()];
                assert!(text(record.context) == *expected, "revision {}", record.revision);
            }
        }

        driver.delete("doc", "1", true);
        driver.clock_offset_ms += 1 << 40;
        driver.apply(&Command::Configure(feed_of(0)));
        driver.fire_timeouts();
        assert_eq!(driver.registry.event_log_bytes(), 0);
    }
}
