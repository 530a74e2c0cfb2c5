//! The rules of `docs/reference/streams.md`.

use quorate_api::stream::{MAX_ITEM_BYTES, StreamPage};
use quorate_api::task::Lease;
use quorate_machine::task::{Operation, Output};
use quorate_machine::{Command, DefineCommand, Limits, QueryError, StreamStart, Topic};
use quorate_replica::request::RequestId;
use quorate_replica::state_machine::StateMachine;
use serde_json::{Value, json};

use super::{Changes, Jobs, failure, permanent, read};
use crate::support::{definition, propose};

/// A task that may append to `log`, followed by further `keys`.
fn chart(keys: &str) -> String {
    format!(
        r#"
        streams.log.items = "string"
        states.A.invoke.task = "work"
        states.A.invoke.onDone = {{ target = "Done", append.log = "'done'" }}
        states.A.on.cancel = {{ target = "Cancelled", append.log = "'bye'" }}
        states.Cancelled = {{ type = "final", error = "cancelled" }}
        tasks.work.lease = "10s"
        tasks.work.timeout = "15s"
        {keys}
        "#
    )
}

/// Has the instance `a` of [`chart`].
fn with_instance(keys: &str) -> Jobs {
    let mut jobs = Jobs::new(&chart(keys));
    jobs.add("a");
    jobs
}

fn append(body: Value) -> Command {
    Command::append("m".into(), "a".into(), "log".into(), read(body)).unwrap()
}

#[track_caller]
fn assert_starts(text: &str, prefix: &str) {
    assert!(text.starts_with(prefix), "{text}");
}

impl Jobs {
    fn audited(&mut self, command: &Command) -> String {
        let reply = self.driver.apply(command);
        assert_eq!(self.driver.registry.audit(), Vec::<String>::new());
        self.driver.describe(&reply)
    }

    /// Appends each word as an item.
    fn append(&mut self, words: &str, lease: Option<Lease>) -> String {
        self.audited(&append(json!({ "items": Vec::from_iter(words.split(' ')), "lease": lease })))
    }

    fn page(&self, start: StreamStart, limit: usize) -> Result<StreamPage, QueryError> {
        self.driver.registry.read_stream("m", "a", "log", start, limit)
    }

    /// The retained records and the end. `@` is followed by the first offset of a record's attempt.
    fn log(&self) -> String {
        assert_eq!(self.driver.registry.audit(), Vec::<String>::new());
        let page = self.page(StreamStart::Oldest, 100).unwrap();
        let records = page.records.into_iter().map(|record| {
            let text = match record.ended {
                Some(end) => format!("({})", end.as_str()),
                None => record.item.unwrap().to_string().replace('"', ""),
            };
            text + &record.attempt.map(|it| format!("@{}", it.first_offset)).unwrap_or_default()
        });
        let end = page.end.map(|end| format!("[{}]", end.state));
        records.chain(end).collect::<Vec<_>>().join(" ")
    }

    fn repair_only_incident(&mut self, mut body: Value) {
        body["ids"] = json!([self.get("a").incidents[0].id]);
        assert_eq!(self.repair(body).counts.changed, 1);
    }

    fn quota_used(&self) -> u64 {
        self.driver.registry.storage_usage().used_bytes
    }
}

#[test]
fn an_append_makes_no_revision_and_the_end_follows_the_last_record() {
    let mut jobs = with_instance("");
    let before = jobs.get("a").etag;
    assert_eq!(jobs.append("x y", None), "appended at 0, length 2");
    assert_eq!(jobs.get("a").etag, before);
    jobs.propose("a cancel");
    assert_starts(&jobs.append("z", None), "final");

    let first = jobs.page(StreamStart::Offset(0), 2).unwrap();
    assert!(first.more && first.end.is_none());
    let cursor = first.cursor.to_string().parse().unwrap();
    let last = jobs.page(StreamStart::After(cursor), 2).unwrap();
    assert_eq!((last.records.len(), last.records[0].offset, last.more), (1, 2, false));
    let end = json!({ "state": "Cancelled", "error": "cancelled" });
    assert_eq!(json!(last.end), end);
    let beyond = QueryError::OffsetBeyondEnd { offset: 4, next_offset: 3 };
    assert_eq!(jobs.page(StreamStart::Offset(4), 1), Err(beyond));
}

#[test]
fn a_rejected_append_or_transaction_stores_nothing() {
    let mut jobs = with_instance("streams.log.roles = ['support']");
    let lease = jobs.start();
    let wrong_type = append(json!({ "items": ["x", 1], "lease": lease }));
    assert_starts(&jobs.audited(&wrong_type), "payload_invalid: item 1 is invalid: log ");
    assert_starts(&jobs.append(&"x".repeat(MAX_ITEM_BYTES), None), "too_large");
    assert_starts(&jobs.audited(&append(json!({}))), "payload_invalid");

    let valid = append(json!({ "items": ["x"], "lease": lease }));
    let steps = vec![valid.clone(), propose("m/a unknown")];
    assert_starts(&jobs.audited(&Command::Transact(steps)), "step 1");
    let Command::Append(mut command) = valid else { panic!() };
    command.roles = Some(vec!["worker".into()]);
    assert_starts(&jobs.audited(&Command::Append(command.clone())), "forbidden");
    command.stream = "logs".into();
    assert!(jobs.audited(&Command::Append(command)).ends_with("did you mean \"log\"?"));
    jobs.add("b");
    let other = jobs.start();
    assert_starts(&jobs.append("x", Some(other)), "lease_lost");

    jobs.complete(lease);
    assert_eq!(jobs.log(), "done [Done]");
}

#[test]
fn every_end_of_an_attempt_is_written_even_above_the_quota() {
    type End = fn(&mut Jobs, Lease) -> String;
    let cases: [(End, &str); 7] = [
        (|jobs, lease| jobs.complete(lease), "(completed)@0 done [Done]"),
        (
            |jobs, lease| {
                let step = jobs.command(Operation::Complete {
                    lease,
                    output: Output::None,
                    append_failed: false,
                });
                jobs.audited(&Command::Transact(vec![step]))
            },
            "(completed)@0 done [Done]",
        ),
        (|jobs, lease| jobs.report(lease, failure("no")), "(failed)@0"),
        (|jobs, lease| jobs.report(lease, permanent("no")), "(failed)@0"),
        (|jobs, lease| jobs.report(lease, json!({ "action": "release" })), "(released)@0"),
        (|jobs, _| jobs.wait(10_000).to_string(), "(lease_expired)@0"),
        (|jobs, _| jobs.propose("a cancel"), "(cancelled)@0 bye [Cancelled]"),
    ];
    for (end, expected) in cases {
        let mut jobs = with_instance("");
        let lease = jobs.start();
        jobs.append("x", Some(lease));
        jobs.driver.set_quota(1);
        end(&mut jobs, lease);
        assert_starts(&jobs.append("late", Some(lease)), "lease_lost");
        jobs.complete(lease);
        assert_eq!(jobs.log(), format!("x@0 {expected}"));
    }
}

#[test]
fn each_attempt_has_an_allowance_above_the_quota() {
    let mut jobs = with_instance("");
    let first = jobs.start();
    let large = "x".repeat(150_000);
    assert_starts(&jobs.append(&large, Some(first)), "appended");
    jobs.driver.set_quota(1);
    assert_starts(&jobs.append("caller", None), "quota_exceeded");
    assert_starts(&jobs.append(&large, Some(first)), "appended");
    assert_starts(&jobs.append(&large, Some(first)), "appended");
    assert_starts(&jobs.append("x", Some(first)), "quota_exceeded");

    jobs.report(first, json!({ "action": "release" }));
    let second = jobs.start();
    assert_starts(&jobs.append("x", Some(second)), "appended");
}

#[test]
fn a_success_after_a_failed_append_completes_the_task_with_incomplete_records() {
    let mut jobs = with_instance("");
    let lease = jobs.start();
    jobs.append("x", Some(lease));
    jobs.report(lease, json!({ "action": "complete", "append_failed": true }));
    assert_eq!(jobs.log(), "x@0 (incomplete)@0 done [Done]");
}

/// Has the instance `a`, whose attempt has appended and then returned an invalid output.
fn with_invalid_output(append_failed: bool) -> Jobs {
    let mut jobs = with_instance("tasks.work.output.n = { type = 'int', default = 0 }");
    let lease = jobs.start();
    jobs.append("x", Some(lease));
    let output = json!({ "n": "text" });
    jobs.report(
        lease,
        json!({ "action": "complete", "output": output, "append_failed": append_failed }),
    );
    assert_eq!(jobs.log(), "x@0");
    jobs
}

#[test]
fn resolving_an_invalid_output_ends_the_attempt_as_completed() {
    let mut jobs = with_invalid_output(false);
    jobs.repair_only_incident(json!({ "action": "resolve", "output": {} }));
    assert_eq!(jobs.log(), "x@0 (completed)@0 done [Done]");
}

#[test]
fn a_repair_remembers_that_the_records_are_incomplete() {
    let mut jobs = with_invalid_output(true);
    jobs.repair_only_incident(json!({ "action": "resolve", "output": {} }));
    assert_eq!(jobs.log(), "x@0 (incomplete)@0 done [Done]");
}

#[test]
fn a_rerun_ends_the_attempt_with_the_invalid_output_as_failed() {
    let mut jobs = with_invalid_output(true);
    jobs.repair_only_incident(json!({ "action": "retry", "rerun": true }));
    let lease = jobs.start();
    jobs.append("y", Some(lease));
    jobs.complete(lease);
    assert_eq!(jobs.log(), "x@0 (failed)@0 y@2 (completed)@2 done [Done]");
}

#[test]
fn a_cancellation_ends_the_attempt_that_awaits_a_repair() {
    let mut jobs = with_invalid_output(false);
    jobs.propose("a cancel");
    assert_eq!(jobs.log(), "x@0 (cancelled)@0 bye [Cancelled]");
}

#[test]
fn an_attempt_that_has_timed_out_cannot_append_and_ends_before_the_next() {
    let mut jobs = with_instance("");
    let first = jobs.start();
    jobs.append("x", Some(first));
    jobs.wait(9_000);
    jobs.renew(first, None);
    jobs.append("y", Some(first));
    jobs.wait(6_000);
    assert_starts(&jobs.append("late", Some(first)), "lease_lost");
    jobs.wait(10_000);
    jobs.wait(60_000);
    let second = jobs.start();
    assert_eq!(jobs.append("z", Some(second)), "appended at 3, length 3");
    assert_eq!(jobs.log(), "x@0 y@0 (timed_out)@0 z@3");
}

#[test]
fn overdue_timers_fire_before_an_append() {
    let mut jobs = with_instance("states.A.after.1s = 'Cancelled'");
    let lease = jobs.start();
    jobs.driver.clock_offset_ms += 1_000;
    assert_starts(&jobs.append("x", Some(lease)), "lease_lost");
}

#[test]
fn the_end_waits_for_the_attempts_that_a_fan_out_cancels_later() {
    let mut jobs = with_instance("states.A.invoke.forEach = '2'\nstates.A.invoke.input.n = 'item'");
    jobs.wait(0);
    let lease = jobs.poll(2)[1].lease;
    jobs.append("x", Some(lease));
    jobs.propose("a cancel");
    assert_starts(&jobs.append("late", Some(lease)), "lease_lost");
    assert_eq!(jobs.log(), "x@0 bye");
    jobs.wait(0);
    assert_eq!(jobs.log(), "x@0 bye (cancelled)@0 [Cancelled]");
}

#[test]
fn retention_removes_the_oldest_records_and_shows_that_an_attempt_was_cut() {
    let mut jobs = with_instance("streams.log.retention = { maxItems = 2, maxAge = '5s' }");
    let lease = jobs.start();
    jobs.append("x y", Some(lease));
    let used = jobs.quota_used();
    jobs.wait(2_000);
    jobs.append("z", Some(lease));
    assert_eq!((jobs.log().as_str(), jobs.quota_used()), ("y@0 z@0", used));
    let expired = QueryError::OffsetExpired { offset: 0, first_offset: 1 };
    assert_eq!(jobs.page(StreamStart::Offset(0), 1), Err(expired));

    let snapshot = jobs.snapshot();
    jobs.driver.registry.restore(&mut &snapshot[..]).unwrap();
    for (delay_ms, expected) in [(2_999, "y@0 z@0"), (1, "z@0"), (2_000, "")] {
        jobs.wait(delay_ms);
        assert_eq!(jobs.log(), expected);
    }
    assert_eq!(jobs.append("w", None), "appended at 3, length 4");
}

#[test]
fn a_cursor_continues_neither_in_rewritten_history_nor_in_another_instance() {
    let mut jobs = with_instance("");
    let at_end =
        |jobs: &Jobs| StreamStart::After(jobs.page(StreamStart::Oldest, 9).unwrap().cursor);
    jobs.append("x", None);
    let kept = at_end(&jobs);
    let backup = jobs.snapshot();
    jobs.append("y", None);
    let undone = at_end(&jobs);

    jobs.driver.registry.restore(&mut &backup[..]).unwrap();
    jobs.driver.index -= 1;
    jobs.driver.epoch += 1;
    jobs.append("v w", None);
    assert_eq!(jobs.page(undone, 9), Err(QueryError::UnknownPosition));
    assert_eq!(jobs.page(kept, 9).unwrap().records.len(), 2);

    jobs.delete("a");
    assert!(matches!(jobs.page(kept, 9), Err(QueryError::InstanceNotFound { .. })));
    jobs.add("a");
    jobs.append("p q", None);
    assert_eq!(jobs.page(kept, 9), Err(QueryError::ForeignCursor));
    assert_eq!(jobs.log(), "p q");
}

#[test]
fn an_attempt_that_outlives_a_restore_completes_with_incomplete_records() {
    let mut jobs = with_instance("");
    let lease = jobs.start();
    // The backup does not show that the attempt appends at all.
    let backup = jobs.snapshot();
    jobs.append("not", Some(lease));

    jobs.driver.registry.restore(&mut &backup[..]).unwrap();
    jobs.driver.epoch += 1;
    jobs.audited(&Command::PauseCluster);
    jobs.audited(&Command::ResumeCluster);
    jobs.append("pay", Some(lease));
    jobs.complete(lease);
    assert_eq!(jobs.log(), "pay@0 (incomplete)@0 done [Done]");
}

#[test]
fn a_purge_removes_records_in_steps_and_its_compaction_waits_for_them() {
    let mut jobs = Jobs::with_limits(&chart(""), Limits { sweep_budget: 1, ..Limits::default() });
    let empty = jobs.quota_used();
    jobs.add("a");
    let lease = jobs.start();
    jobs.append(&["secret"; 20].join(" "), Some(lease));
    jobs.audited(&Command::Purge {
        machine: "m".into(),
        id: "a".into(),
        force: true,
        skip_undo: false,
        etag: None,
    });
    jobs.audited(&Command::Compact);
    let steps = (1..100).find(|_| {
        jobs.driver.wake();
        jobs.driver.registry.storage_usage().compaction_index > 0
    });
    assert!(steps >= Some(20), "{steps:?}");
    assert!(!jobs.snapshot().windows(6).any(|bytes| bytes == b"secret"));
    assert_eq!(jobs.quota_used(), empty);
}

/// A machine without tasks, followed by further `keys`.
fn plain(keys: &str) -> String {
    format!("states.A.on.end = 'Done'\n{keys}")
}

#[test]
fn an_older_instance_uses_a_new_stream() {
    let mut jobs = Jobs::new(&plain(""));
    jobs.add("a");
    assert_starts(&jobs.append("x", None), "stream_not_found");
    jobs.define(&plain("streams.log.items = 'string'"));
    assert_eq!(jobs.log(), "");
    jobs.append("x", None);
    assert_eq!((jobs.log().as_str(), jobs.get("a").streams["log"].length), ("x", 1));
    jobs.delete("a");
    assert_eq!(jobs.driver.registry.audit(), Vec::<String>::new());
}

#[test]
fn a_stream_continues_after_a_migration_to_a_version_without_it() {
    let mut jobs = with_instance("");
    let lease = jobs.start();
    jobs.append("x", Some(lease));
    jobs.define(&chart("").replace(".log", ".renamed"));
    assert_eq!(jobs.migrate().counts.changed, 1);
    jobs.append("y", Some(lease));
    jobs.complete(lease);
    assert_eq!(jobs.log(), "x@0 y@0 (completed)@0 [Done]");
}

#[test]
fn a_new_retention_applies_from_the_next_append() {
    let mut jobs = Jobs::new(&plain("streams.log.items = 'string'"));
    jobs.add("a");
    jobs.append("x y", None);
    jobs.define(&plain("streams.log = { items = 'string', retention.maxItems = 1 }"));
    assert_eq!(jobs.log(), "x y");
    jobs.append("z", None);
    assert_eq!(jobs.log(), "z");
}

/// The breaking findings of a next version of [`plain`] that declares `log` with these `items`.
fn breaks(jobs: &Jobs, items: &str) -> Vec<String> {
    let header =
        "format = 1\nmachine = 'm'\nversion = 2\ninitial = 'A'\nstates.Done.type = 'final'";
    let new = definition(&format!("{header}\n{}", plain(&format!("streams.log.items = {items}"))));
    let command = DefineCommand::new([&*new], false);
    let (_, plan) = jobs.driver.registry.plan_deployment(&command, None, &|_| true);
    plan.breaks.into_iter().filter_map(|it| it.path).collect()
}

#[test]
fn another_type_breaks_a_deployment_once_the_machine_has_instances() {
    let mut jobs = Jobs::new(&plain("streams.log.items = 'string'"));
    assert!(breaks(&jobs, "'int'").is_empty());
    jobs.add("a");
    assert_eq!(breaks(&jobs, "'int'"), ["streams.log"]);
}

#[test]
fn a_new_member_of_the_items_must_be_optional() {
    let with = |member| format!("{{ type = 'object', fields = {{ a.type = 'int' {member} }} }}");
    let mut jobs = Jobs::new(&plain(&format!("streams.log.items = {}", with(""))));
    jobs.add("a");
    assert_eq!(breaks(&jobs, &with(", b = { type = 'int', default = 0 }")), ["streams.log"]);
    assert!(breaks(&jobs, &with(", b = { type = 'int', optional = true }")).is_empty());
}

#[test]
fn an_import_refuses_a_stream_that_no_version_declares() {
    let mut jobs = Jobs::new(&chart(""));
    let streams = read(json!({ "old": { "first_offset": 0, "next_offset": 1, "length": 1 } }));
    let import = quorate_machine::Import { streams, ..quorate_machine::Import::in_state("A") };
    let creation = Command::creation("m".into(), "a".into(), None, Some(import));
    assert_starts(&jobs.audited(&creation), "stream_not_found");
}

#[test]
fn records_from_before_a_reset_of_the_time_do_not_keep_later_ones_from_expiring() {
    let mut jobs = with_instance("streams.log.retention.maxAge = '5s'");
    jobs.append("x y", None);
    jobs.driver.clock_offset_ms -= 500_000;
    jobs.append("z", None);
    for (delay_ms, expected) in [(4_999, "x y z"), (1, "")] {
        jobs.wait(delay_ms);
        assert_eq!(jobs.log(), expected);
    }
}

#[test]
fn imported_records_come_before_what_is_appended_meanwhile() {
    let mut jobs = Jobs::new(&chart(""));
    let in_session = |session| Some(RequestId::Session { session, sequence: 1, acknowledged: 0 });
    jobs.driver.request_id = in_session(1);
    let extent = json!({ "first_offset": 5, "next_offset": 7, "length": 6 });
    let streams = read(json!({ "log": extent }));
    let import = quorate_machine::Import { streams, ..quorate_machine::Import::in_state("A") };
    jobs.audited(&Command::creation("m".into(), "a".into(), None, Some(import)));
    jobs.propose("a cancel");
    assert_eq!(jobs.get("a").streams["log"].length, 7);

    let import = |offsets: &[u64]| {
        let record =
            |offset: u64| json!({ "offset": offset, "time_ms": 1, "item": offset.to_string() });
        append(json!({ "records": Vec::from_iter(offsets.iter().copied().map(record)) }))
    };
    assert_starts(&jobs.audited(&import(&[6])), "conflict");
    let wrong_type = append(json!({ "records": [{ "offset": 5, "time_ms": 1, "item": 5 }] }));
    assert_starts(&jobs.audited(&wrong_type), "payload_invalid");
    jobs.audited(&import(&[5]));
    assert_eq!(jobs.log(), "5");
    assert_eq!(
        jobs.page(StreamStart::Offset(6), 9),
        Err(QueryError::StreamImporting { offset: 6 })
    );
    assert_starts(&jobs.audited(&import(&[6, 7])), "conflict");
    assert_starts(&jobs.audited(&import(&[5, 6])), "conflict");
    jobs.driver.request_id = in_session(2);
    assert!(jobs.audited(&import(&[6])).contains("another import"));
    jobs.driver.request_id = in_session(1);
    jobs.audited(&import(&[6]));
    assert_eq!(jobs.log(), "5 6 bye [Cancelled]");

    jobs.delete("a");
    jobs.wait(0);
    assert_eq!(jobs.driver.registry.audit(), Vec::<String>::new());
}

#[test]
fn a_page_is_bounded_in_bytes() {
    let mut jobs = with_instance("");
    for _ in 0..6 {
        assert_starts(&jobs.append(&"x".repeat(250_000), None), "appended");
    }
    let page = jobs.page(StreamStart::Oldest, 100).unwrap();
    assert_eq!((page.records.len(), page.more), (5, true));
}

#[test]
fn a_transcript_costs_its_size_once_unless_the_history_keeps_it_too() {
    let text = "x".repeat(1_000);
    let direct = append(json!({ "items": [text] }));
    let event = propose(&format!("m/a say data={}", json!({ "text": text })));
    let cases =
        [(&direct, "", 100..105), (&event, "history = 10", 100..115), (&event, "", 200..225)];
    for (command, history, expected) in cases {
        let mut jobs = with_instance(&format!(
            "{history}\nevents.say.payload.text.type = 'string'\nstates.A.on.say.append.log = 'event.text'"
        ));
        let before = jobs.quota_used();
        for _ in 0..200 {
            jobs.driver.apply(command);
        }
        let percent = (jobs.quota_used() - before) * 100 / 200_000;
        assert!(expected.contains(&percent), "{percent}% with {history:?}");
    }
}

#[test]
fn observers_learn_of_records_ends_and_deletions() {
    let mut jobs = with_instance("");
    let changes = Changes::of(&mut jobs);
    let woken = || {
        let topics = changes.take();
        let ids = ["a", "b", "c", "d"].into_iter();
        Vec::from_iter(ids.filter(|id| topics.contains(&Topic::streams("m", id))))
    };
    let lease = jobs.start();
    jobs.add("b c d");
    jobs.append("x", Some(lease));
    assert_eq!(woken(), ["a"]);
    jobs.wait(10_000);
    assert_eq!(woken(), ["a"]);
    jobs.propose("b !Done");
    jobs.delete("c");
    assert_eq!(woken(), ["b", "c"]);
}
