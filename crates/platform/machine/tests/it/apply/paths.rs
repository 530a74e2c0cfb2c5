//! Nested states in filters, counts, limits and migrations.

use quorate_api::instance::ListPage;
use quorate_machine::{BulkCommand, Command, EventFilter, Filter, Limits, MigrateCommand, Reply};
use quorate_replica::state_machine::StateMachine;
use serde_json::{Value, json};

use crate::apply::bulk;
use crate::store::snapshot::snapshot_bytes;
use crate::support::{Driver, summary};

/// `Running-late` sorts between `Running` and its children, and is none of them.
const JOB: &str = r#"
states.Queued.initial = "New"
states.Queued.on.start = "Running"
states.Queued.states.New.on.defer = "Deferred"
states.Queued.states.Deferred.on.hide = "Running-late"
states.Running.initial = "Fetch"
states.Running.on.retry = "Queued"
states.Running.on."log.*" = { assign.n = "ctx.n + 1" }
states.Running.states.Fetch.on.next = "Encode"
states.Running.states.Encode.on.back = "Fetch"
states.Running-late.on.retry = "Queued"
"#;
const FLAT: &str = "states.Queued.on.start = 'Running'\nstates.Running.on.retry = 'Queued'\n";
const TIMEOUT: &str = "states.Running.timeout = '1h'\nstates.Running.onTimeout = 'Queued'\n";
const HOUR_MS: u64 = 3_600_000;

struct Jobs {
    driver: Driver,
    version: u64,
}

impl Jobs {
    fn new(parts: &[&str]) -> Jobs {
        let mut jobs = Jobs { driver: Driver::new(Limits::default()), version: 0 };
        jobs.define(parts);
        jobs
    }

    fn define(&mut self, parts: &[&str]) {
        self.version += 1;
        let version = self.version;
        let parts = parts.join("\n");
        let text = format!(
            "format = 1\nmachine = 'job'\nversion = {version}\ninitial = 'Queued'
            context.tenant = {{ type = 'string', default = 'a' }}
            context.n = {{ type = 'int', default = 0 }}\n{parts}"
        );
        assert_eq!(self.driver.define(&text), format!("job {version}: new"));
    }

    /// Creates a job, and proposes the events to it.
    fn add(&mut self, id: &str, context: &Value, events: &[&str]) {
        let machine = "job".into();
        let context = Some(context.to_string());
        let reply = self.driver.apply(&Command::Create { machine, id: id.into(), context });
        assert!(matches!(reply, Reply::Created(_)), "{reply:?}");
        events.iter().for_each(|event| assert_eq!(self.send(id, event), "ok", "{id} {event}"));
    }

    /// Returns the code of the rejection, or `ok`.
    fn send(&mut self, id: &str, proposal: &str) -> &'static str {
        match self.driver.reply(&format!("propose job/{id} {proposal}")) {
            Reply::Rejected(rejected) => rejected.reason.code().as_str(),
            _ => "ok",
        }
    }

    /// Reads all pages, of one instance each.
    fn list(&self, filter: &Filter) -> String {
        let mut ids = Vec::new();
        let mut after = None;
        loop {
            let ListPage { instances: rows, cursor: next, .. } =
                self.driver.registry.list("job", filter, 1, after.as_deref()).unwrap();
            ids.extend(rows.into_iter().map(|row| row.id));
            after = next;
            if after.is_none() {
                return ids.join(" ");
            }
        }
    }

    fn migrate(&mut self, parts: &[&str], states: &str) -> String {
        let rules = format!("migrate = {{ from = {}, states = {{ {states} }} }}", self.version);
        self.define(&[parts, &[&rules]].concat());
        let reply = self.driver.apply(&Command::Migrate(MigrateCommand::new("job")));
        self.restore();
        summary(&reply)
    }

    fn restore(&mut self) {
        let bytes = snapshot_bytes(&self.driver.registry);
        self.driver.registry.restore(&mut &bytes[..]).unwrap();
    }

    fn state(&self, id: &str) -> String {
        self.driver.registry.instance("job", id).unwrap().state
    }

    fn timers(&self, id: &str) -> Vec<(String, u64)> {
        let timers = self.driver.registry.instance("job", id).unwrap().timers.into_iter();
        timers.map(|timer| (timer.name, timer.deadline_ms)).collect()
    }
}

/// `d` is in the flat `Running` of version 1, and `c`, `b` and `a` have entered it in this order.
fn mixed() -> Jobs {
    let mut jobs = Jobs::new(&[FLAT]);
    jobs.add("d", &json!({}), &["start"]);
    jobs.define(&[JOB, "indexes = ['ctx.tenant']"]);
    jobs.add("c", &json!({}), &["start", "next"]);
    jobs.add("b", &json!({ "tenant": "b" }), &["start"]);
    jobs.add("a", &json!({}), &["start", "next"]);
    jobs.add("late", &json!({}), &["defer", "hide"]);
    jobs.add("new", &json!({}), &[]);
    jobs
}

#[test]
fn a_prefix_combines_with_a_parent_an_age_and_an_index() {
    let mut jobs = mixed();
    for id in ["b2", "b\u{10ffff}", "a\u{10ffff}z", "b1"] {
        jobs.add(id, &json!({ "tenant": "b" }), &[]);
    }
    assert_eq!(jobs.send("b1", "start"), "ok");
    let all = Filter { prefix: "b".into(), ..Filter::default() };
    let indexed = Filter { condition: Some("ctx.tenant == 'b'".into()), ..all.clone() };
    for filter in [all, indexed] {
        assert_eq!(jobs.list(&filter), "b b1 b2 b\u{10ffff}");
        let by_age = Filter { order_by: Some("entered".into()), ..filter.clone() };
        assert_eq!(jobs.list(&by_age), "b b2 b\u{10ffff} b1");
        let newest = Filter { order_by: Some("entered desc".into()), ..filter.clone() };
        assert_eq!(jobs.list(&newest), "b1 b\u{10ffff} b2 b");
        assert_eq!(jobs.list(&Filter { min_age_ms: Some(0), now_ms: 0, ..newest }), "");
        assert_eq!(jobs.list(&Filter { min_age_ms: Some(0), now_ms: 0, ..filter.clone() }), "");
        assert_eq!(jobs.list(&Filter { state: Some("Running".into()), ..by_age }), "b b1");
    }
}

#[test]
fn a_list_of_a_parent_has_its_descendants_in_all_versions() {
    let jobs = mixed();
    let within = |state: &str| Filter { state: Some(state.into()), ..Filter::default() };
    assert_eq!(jobs.list(&within("Running")), "d c b a");
    assert_eq!(jobs.list(&within("Running.Encode")), "c a");
    assert_eq!(jobs.list(&Filter { order_by: Some("id".into()), ..within("Running") }), "a b c d");
    let condition = Some("ctx.tenant == 'a'".into());
    assert_eq!(jobs.list(&Filter { condition, ..within("Running") }), "a c d");
    let condition = Some("state.startsWith('Running.')".into());
    assert_eq!(jobs.list(&Filter { condition, ..Filter::default() }), "a b c");
    let error = jobs.driver.registry.list("job", &within("Running.Encod"), 1, None).unwrap_err();
    assert!(error.to_string().ends_with(r#"did you mean "Running.Encode"?"#), "{error}");
}

#[test]
fn counts_and_metrics_are_by_leaf_and_parents_have_sums() {
    let mut jobs = mixed();
    jobs.restore();
    let view = jobs.driver.registry.view();
    let count = view.count("job").unwrap();
    let leaves = json!({
        "Queued.Deferred": 0, "Queued.New": 1,
        "Running": 1, "Running-late": 1, "Running.Encode": 2, "Running.Fetch": 1,
    });
    assert_eq!((count.total, json!(count.states)), (6, leaves.clone()));
    assert_eq!(json!(count.parents), json!({ "Queued": 1, "Running": 4 }));
    for condition in ["ctx.tenant == 'a'", "ctx.tenant != 'b'"] {
        let mut tally = view.tally("job", condition.into(), 0).unwrap();
        view.count_step(&mut tally).unwrap();
        assert_eq!(json!(tally.count.parents), json!({ "Queued": 1, "Running": 3 }));
    }
    let usage = view.state_usage().unwrap().into_iter().filter(|it| &*it.machine == "job");
    let usage = usage.map(|it| (it.state.to_string(), json!(it.instances)));
    assert_eq!(Value::Object(usage.collect()), leaves);
}

#[test]
fn preconditions_the_feed_and_bulk_operations_accept_a_parent() {
    let mut jobs = mixed();
    let filter = EventFilter { state: Some("Running".into()), ..EventFilter::default() };
    let view = jobs.driver.registry.view();
    let page = view.feed_after(view.feed_start(&filter).unwrap().log, &filter, 99).unwrap();
    assert!(page.events.iter().map(|it| &*it.id).eq(["d", "c", "c", "b", "a", "a"]));
    assert!(page.events.iter().all(|it| it.matches(&filter)));

    assert_eq!(jobs.send("a", "log state=Running"), "ok");
    assert_eq!(jobs.send("a", "log state=Running.Fetch"), "conflict");
    assert_eq!(jobs.send("late", "retry state=Running"), "conflict");

    let bulk = BulkCommand { state: Some("Running".into()), ..bulk::propose("log.disk full") };
    let Reply::Job(reply) = jobs.driver.apply(&Command::Bulk(bulk)) else { panic!() };
    assert_eq!((reply.counts.changed, reply.counts.failed), (3, 1));
}

#[test]
fn a_limit_on_a_parent_counts_each_descendant_once() {
    for per in ["", ", per = 'ctx.tenant'"] {
        let limit = format!("states.Running.limit = {{ max = 2{per} }}");
        let mut jobs = Jobs::new(&[FLAT, &limit]);
        jobs.add("old", &json!({}), &["start"]);
        jobs.define(&[JOB, &limit, "states.Running.states.Encode.limit = { max = 1 }"]);
        jobs.add("1", &json!({}), &["start", "next", "back", "log", "next"]);
        jobs.add("2", &json!({}), &[]);
        jobs.restore();
        assert!(jobs.driver.line("propose job/2 start").contains(r#""Running" has reached"#));
        assert_eq!(jobs.send("old", "retry"), "ok");
        assert_eq!(jobs.send("2", "start"), "ok");
        assert!(jobs.driver.line("propose job/2 next").contains(r#""Running.Encode" has reached"#));
        jobs.add("other", &json!({ "tenant": "b" }), &[]);
        assert_eq!(jobs.send("other", "start") == "ok", !per.is_empty());
    }
}

#[test]
fn a_change_of_the_key_within_a_parent_is_checked_against_its_limit() {
    let limit = "states.Running.limit = { max = 1, per = 'ctx.tenant' }";
    let mut jobs = Jobs::new(&[JOB, limit, "states.Running.states.Encode.entry.tenant = '\"a\"'"]);
    jobs.add("a", &json!({}), &["start"]);
    jobs.add("b", &json!({ "tenant": "b" }), &["start"]);
    assert_eq!(jobs.send("b", "next"), "limit_reached");
    assert_eq!((jobs.send("a", "retry"), jobs.send("b", "next")), ("ok", "ok"));
    jobs.add("b2", &json!({ "tenant": "b" }), &["start"]);
    assert_eq!(jobs.send("a", "start"), "limit_reached");
}

#[test]
fn the_longest_path_can_have_a_limit_per_key() {
    let name = "x".repeat(60);
    let mut table = String::new();
    let mut text = format!("states.Queued.on.start = '{name}'\n");
    for depth in 0..4 {
        text += &if depth > 0 { format!("{table}initial = '{name}'\n") } else { String::new() };
        table += &format!("states.{name}.");
    }
    let mut jobs =
        Jobs::new(&[&text, &format!("{table}limit = {{ max = 1, per = 'ctx.tenant' }}")]);
    jobs.add("1", &json!({ "tenant": "t".repeat(38) }), &["start"]);
    assert_eq!(jobs.state("1").len(), 243);
}

/// Otherwise it would jump ahead of timers that have waited longer.
#[test]
fn a_timer_in_the_past_is_not_due_before_it_has_started() {
    let mut jobs =
        Jobs::new(&[JOB, "states.Queued.after.t = { at = 'ctx.n', target = 'Running' }"]);
    jobs.add("1", &json!({}), &[]);
    assert_eq!(jobs.driver.registry.wake_at_ms(), Some(jobs.driver.now_ms()));
}

#[test]
fn a_migration_from_flat_to_nested_and_back_keeps_the_timeout() {
    let mut jobs = Jobs::new(&[FLAT, TIMEOUT]);
    jobs.add("1", &json!({}), &["start"]);
    let timers = jobs.timers("1");
    let entry = "states.Running.states.Fetch.entry.n = '7'";
    assert_eq!(jobs.migrate(&[JOB, TIMEOUT, entry], ""), "1 in version 2, 0 not");
    assert_eq!((jobs.state("1"), jobs.timers("1")), ("Running.Fetch".into(), timers.clone()));
    assert_eq!(jobs.driver.registry.instance("job", "1").unwrap().context["n"], 0);
    assert_eq!(jobs.send("1", "next"), "ok");
    assert_eq!(jobs.migrate(&[FLAT, TIMEOUT], ""), "1 in version 3, 0 not");
    assert_eq!((jobs.state("1"), jobs.timers("1")), ("Running".into(), timers.clone()));
    // The parent with the old name has the timeout, although the state is mapped to a child.
    jobs.migrate(&[JOB, TIMEOUT], "Running = 'Running.Encode'");
    assert_eq!((jobs.state("1"), jobs.timers("1")), ("Running.Encode".into(), timers));
    assert_eq!(jobs.send("1", "back"), "ok");
    assert_eq!(jobs.send("1", "retry"), "ok");
}

#[test]
fn renaming_a_parent_renames_its_descendants_unless_they_have_their_own_entry() {
    let renamed = JOB.replace("Running", "Busy");
    let other = "states.Running.initial = 'Encode'\nstates.Running.states.Encode = {}";
    for (states, expected) in [
        ("Running = 'Busy'", ["Busy.Fetch", "Busy.Encode"]),
        ("Running = 'Busy', 'Running.Encode' = 'Queued'", ["Busy.Fetch", "Queued.New"]),
        ("Running = 'Busy', 'Running.Encode' = 'Running.Encode'", ["Busy.Fetch", "Running.Encode"]),
        ("Running = 'Busy-late'", ["Busy-late", "Busy-late"]),
    ] {
        let mut jobs = Jobs::new(&[JOB]);
        jobs.add("1", &json!({}), &["start"]);
        jobs.add("2", &json!({}), &["start", "next"]);
        assert_eq!(jobs.migrate(&[&renamed, other], states), "2 in version 2, 0 not");
        assert_eq!([jobs.state("1"), jobs.state("2")], expected);
    }
}

#[test]
fn a_removed_child_blocks_the_migration_if_it_has_siblings_left() {
    let mut jobs = Jobs::new(&[JOB]);
    jobs.add("1", &json!({}), &["start", "next"]);
    jobs.add("2", &json!({}), &[]);
    let next = JOB
        .replace("Encode", "Pack")
        .replace("Queued.initial = \"New", "Queued.initial = \"Deferred");
    jobs.define(&[&next]);
    let plan = jobs.driver.plan_migration("job");
    let reason = plan[0].outcome.as_ref().unwrap_err().1.to_string();
    assert!(reason.starts_with(r#"version 2 has no state "Running.Encode""#), "{reason}");
    assert_eq!(plan[1].outcome.as_deref(), Ok("Queued.New"));
}

#[test]
fn timers_are_matched_by_their_state_and_their_key() {
    let timers = |parent: &str, delay: &str, child: &str| {
        let after = format!("states.{parent}.after");
        let none = "guard = 'ctx.n < 0', target = 'Queued'";
        format!(
            "{after}.spent = {{ delay = '1m', {none} }}\n{after}.kept = {{ delay = '{delay}', {none} }}
            states.{parent}.states.Fetch.after.{child} = 'Encode'"
        )
    };
    let mut jobs = Jobs::new(&[JOB, &timers("Running", "5h", "7h")]);
    jobs.add("1", &json!({}), &["start"]);
    let start_ms = jobs.driver.now_ms();
    jobs.driver.clock_offset_ms += HOUR_MS;
    jobs.migrate(
        &[&JOB.replace("Running", "Busy"), &timers("Busy", "2h", "8h")],
        "Running = 'Busy'",
    );
    let started = ("8h".to_owned(), jobs.driver.now_ms() + 8 * HOUR_MS);
    assert_eq!(jobs.timers("1"), [("kept".to_owned(), start_ms + 2 * HOUR_MS), started]);
}

#[test]
fn a_migration_is_followed_by_eventless_transitions() {
    let mut jobs = Jobs::new(&[FLAT]);
    for n in 0..3 {
        jobs.add(&n.to_string(), &json!({ "n": n }), &["start"]);
    }
    let choice = "states.Running.states.Fetch.always = { target = 'Encode', guard = 'ctx.n > 0' }
        states.Running.states.Encode.entry.n = '10 / (2 - ctx.n)'
        states.Running.states.Encode.after.1h = 'Queued'";
    assert!(jobs.migrate(&[JOB, choice], "").starts_with("2 in version 2, 1 not; 2: "));
    assert_eq!(
        ["0", "1", "2"].map(|id| jobs.state(id)),
        ["Running.Fetch", "Running.Encode", "Running"]
    );
    let moved = jobs.driver.registry.instance("job", "1").unwrap();
    assert_eq!((moved.revision, &moved.context["n"]), (3, &json!(10)));
    assert_eq!(moved.deadline_ms, Some(moved.since_ms + HOUR_MS));
}

#[test]
fn a_path_without_quotes_in_a_migration_gets_a_hint() {
    let text = "format = 1\nmachine = 'm'\nversion = 2\ninitial = 'A'\nstates.A = {}
        migrate = { from = 1, states = { B.C = 'A' } }";
    let errors = quorate_machine::parse(text, quorate_machine::Format::Toml).errors;
    assert!(errors[0].render("m.toml", text).contains("put a path in quotes"), "{errors:?}");
}
