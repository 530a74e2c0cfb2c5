//! `order`, `sequence`, `indexes` and per-key limits: what `take` gives out, and what that costs.

use std::path::Path;

use quorate_machine::{Command, Filter, Limits, Registry, Reply, Scan, TakeCommand};
use quorate_raft::types::EntryId;
use quorate_replica::state_machine::OnDisk;
use quorate_store::MemoryStore;
use serde_json::{Value, json};

use crate::support::{Driver, summary};

const BACKLOG: usize = 3_000;
const PER_TENANT: &str = "states.Running.limit = { max = 1, per = 'ctx.tenant' }\n";
const PRIORITY: &str = "states.Queued.order = ['-ctx.priority']\n";
const BY_TOPIC: &str = "indexes = ['ctx.topic']\n";
const SEQUENCE: &str = "sequence = { per = 'ctx.tenant', states = ['Queued', 'Running'] }\n";

struct Queue {
    driver: Driver,
    store: MemoryStore,
    version: u64,
}

impl Queue {
    fn new(keys: &[&str]) -> Queue {
        let (store, mut driver) = (MemoryStore::new(), Driver::new(Limits::default()));
        let limits = Limits { max_instances_per_build_step: 50, ..Limits::default() };
        driver.registry = Registry::with_store(store.clone(), 0, limits);
        driver.registry.open(Path::new("")).unwrap();
        let mut queue = Queue { driver, store, version: 0 };
        queue.define(keys);
        queue
    }

    fn text(&mut self, keys: &[&str]) -> String {
        self.version += 1;
        format!(
            "format = 1\nmachine = 'm'\nversion = {}\ninitial = 'Queued'\n{}
            context.tenant = {{ type = 'string', default = 'big' }}
            context.topic = {{ type = 'string', default = 'emails' }}
            context.priority = {{ type = 'int', default = 0 }}
            states.Queued.on.start = 'Running'
            states.Queued.on.cancel = 'Done'
            states.Queued.on.raise = {{ target = 'Queued', assign.priority = 'ctx.priority + 1' }}
            states.Running.on = {{ finish = 'Done', retry = 'Queued' }}
            states.Done.type = 'final'",
            self.version,
            keys.concat()
        )
    }

    fn define(&mut self, keys: &[&str]) {
        let text = self.text(keys);
        assert!(self.driver.define(&text).ends_with("new"));
    }

    /// Creates the jobs `PREFIX0`, `PREFIX1` and so on, many in each log entry.
    fn add(&mut self, prefix: &str, count: usize, context: impl Fn(usize) -> Value) {
        let create = |number| Command::Create {
            machine: "m".into(),
            id: format!("{prefix}{number}"),
            context: Some(context(number).to_string()),
        };
        for steps in (0..count).map(create).collect::<Vec<_>>().chunks(128) {
            let reply = summary(&self.driver.apply(&Command::Transact(steps.to_vec())));
            assert!(reply.starts_with("created"), "{reply}");
        }
    }

    /// Returns the id of the job, `nothing` or `undecided`.
    fn take(&mut self, event: &str, condition: Option<&str>) -> String {
        match self.driver.apply(&Command::Take(command(event, condition))) {
            Reply::Taken(taken) => taken.instances[0].id.clone(),
            reply => summary(&reply),
        }
    }

    fn start(&mut self) -> String {
        self.take("start", None)
    }

    fn propose(&mut self, id: &str, event: &str) {
        assert!(self.driver.line(&format!("propose m/{id} {event}")).contains("->"));
    }

    fn save(&mut self) {
        self.driver.registry.checkpoint(EntryId::new(1, self.driver.index))().unwrap();
    }

    /// Finds and takes the job `x0`. Returns the metered cost of finding it, and the number of
    /// stored entries that finding and taking it visit.
    fn cost_of_x0(&mut self, condition: Option<&str>) -> (usize, u64) {
        self.save();
        let (mut scan, before) = (Scan::default(), self.store.entries_read());
        while scan.candidates.is_empty() && !scan.is_complete {
            let take = command("start", condition);
            self.driver.registry.scan_queue(&take, None, 0, &mut scan, 1).unwrap();
        }
        assert_eq!(self.take("start", condition), "x0");
        (scan.cost, self.store.entries_read() - before)
    }
}

fn command(event: &str, condition: Option<&str>) -> TakeCommand {
    TakeCommand {
        condition: condition.map(str::to_owned),
        ..TakeCommand::new("m", "Queued", event)
    }
}

/// Compares taking the job with `context` from behind what `fill` adds with taking it alone.
fn assert_cheap(
    keys: &[&str],
    condition: Option<&str>,
    context: &Value,
    fill: impl Fn(&mut Queue),
) -> Queue {
    let (mut alone, mut behind) = (Queue::new(keys), Queue::new(keys));
    fill(&mut behind);
    // The first search after many deletions learns where their tombstones are.
    behind.add("x", 1, |_| context.clone());
    behind.cost_of_x0(condition);
    behind.driver.apply(&Command::Delete {
        machine: "m".into(),
        id: "x0".into(),
        force: true,
        etag: None,
    });
    let [(base, _), (cost, entries)] = [&mut alone, &mut behind].map(|queue| {
        queue.add("x", 1, |_| context.clone());
        queue.cost_of_x0(condition)
    });
    assert!(cost <= 2 * base && entries < 50, "{cost} units and {entries} entries; alone {base}");
    behind
}

#[test]
fn a_backlog_of_lower_priority_costs_nothing() {
    let fill = |queue: &mut Queue| queue.add("low", BACKLOG, |_| json!({}));
    assert_cheap(&[PRIORITY], None, &json!({ "priority": 1 }), fill);
}

#[test]
fn a_tenant_at_its_limit_costs_nothing() {
    let fill = |queue: &mut Queue| {
        queue.add("big", BACKLOG, |_| json!({}));
        assert_eq!(queue.start(), "big0");
    };
    let small = json!({ "tenant": "small" });
    assert_cheap(&[PER_TENANT], None, &small, fill);
    let emails = Some("ctx.topic == 'emails'");
    let mut queue = assert_cheap(&[PER_TENANT, PRIORITY, BY_TOPIC], emails, &small, fill);
    assert_eq!([queue.start(), queue.take("start", emails)], ["nothing", "nothing"]);
    assert_eq!([queue.take("cancel", None), queue.take("cancel", emails)], ["big1", "big2"]);
    queue.propose("big0", "finish");
    assert_eq!(queue.take("start", emails), "big3");
}

#[test]
fn many_blocked_keys_cost_nothing() {
    const KEYS: usize = 600;
    for keys in [&[PER_TENANT, BY_TOPIC], &[SEQUENCE, BY_TOPIC]] {
        let fill = |queue: &mut Queue| {
            queue.add("j", 2 * KEYS, |number| json!({ "tenant": format!("t{}", number / 2) }));
            queue.save();
            (0..KEYS).for_each(|key| queue.propose(&format!("j{}", 2 * key), "start"));
        };
        let mut queue = assert_cheap(keys, Some("ctx.topic == 'emails'"), &json!({}), fill);
        assert_eq!(queue.start(), "nothing");
        queue.propose("j500", "finish");
        assert_eq!([queue.start(), queue.start()], ["j501", "nothing"]);
    }
}

#[test]
fn an_equality_on_an_indexed_field_or_a_key_skips_all_other_jobs() {
    let fill = |queue: &mut Queue| queue.add("j", 500, |n| json!({ "tenant": format!("t{n}") }));
    let context = json!({ "tenant": "small", "topic": "sms" });
    assert_cheap(&[BY_TOPIC], Some("ctx.topic == 'sms' && ctx.priority < 5"), &context, fill);
    assert_cheap(&[PER_TENANT], Some("ctx.tenant == 'small'"), &context, fill);
    assert_cheap(&[SEQUENCE], Some("ctx.tenant == 'small'"), &context, fill);
}

#[test]
fn a_full_limit_without_per_ends_a_take_at_once() {
    let mut queue = Queue::new(&["states.Running.limit.max = 1\n"]);
    queue.add("j", 200, |_| json!({}));
    assert_eq!([queue.start(), queue.start(), queue.take("cancel", None)], ["j0", "nothing", "j1"]);
}

#[test]
fn a_new_limit_skips_the_jobs_of_each_version_by_their_own_limit() {
    let mut queue = Queue::new(&[PER_TENANT]);
    queue.add("old", 200, |_| json!({}));
    queue.define(&[&PER_TENANT.replace('1', "2")]);
    assert!(!queue.driver.registry.is_building_indexes("m"));
    queue.add("new", 200, |_| json!({}));
    assert_eq!([queue.start(), queue.start(), queue.start()], ["old0", "new0", "nothing"]);
}

#[test]
fn consumed_jobs_are_not_visited_again() {
    let mut queue = Queue::new(&[PER_TENANT, PRIORITY]);
    queue.add("low", 1_000, |number| json!({ "tenant": format!("t{}", number % 3) }));
    let before = queue.store.entries_read();
    for number in 0..1_000 {
        let urgent = format!("high{number}-");
        queue.add(&urgent, 1, |_| json!({ "priority": 1, "tenant": "t0" }));
        queue.save();
        for expected in [format!("{urgent}0"), format!("low{number}")] {
            assert_eq!(queue.start(), expected);
            queue.propose(&expected, "finish");
        }
    }
    let per_job = (queue.store.entries_read() - before) / 2_000;
    assert!(per_job < 40, "{per_job} entries per job");
}

/// Too many lanes to hide, and then too many heads to pass.
#[test]
fn a_scan_finds_every_job_among_many_lanes() {
    let mut queue = Queue::new(&[PER_TENANT, BY_TOPIC]);
    let job = |tenant: usize, topic: usize| json!({ "tenant": format!("t{tenant}"), "topic": format!("{topic}") });
    queue.add("j", 300 * 18, |number| job(number / 18, number % 18));
    let take = command("start", Some("ctx.topic == '7'"));
    let all: Vec<_> = (0..300).map(|tenant| format!("j{}", tenant * 18 + 7)).collect();
    assert_eq!(queue.driver.scan(&take, None, 2_000), all);
    (0..299).for_each(|tenant| queue.propose(&format!("j{}", tenant * 18), "start"));
    assert_eq!(queue.driver.scan(&take, None, 2_000), all[299..]);
}

#[test]
fn a_self_transition_sorts_a_job_again_but_keeps_its_age() {
    let mut queue = Queue::new(&[PRIORITY]);
    queue.add("j", 4, |number| json!({ "priority": i32::from(number == 3) }));
    queue.propose("j2", "raise");
    assert_eq!([(); 4].map(|()| queue.start()), ["j2", "j3", "j0", "j1"]);
}

#[test]
fn a_sequence_holds_across_a_retry_and_against_priorities_and_candidates() {
    let mut queue = Queue::new(&[SEQUENCE, PRIORITY]);
    queue.add("j", 2, |number| json!({ "priority": number }));
    let nominated = TakeCommand { candidates: Some(vec!["j1".into()]), ..command("start", None) };
    assert_eq!(summary(&queue.driver.apply(&Command::Take(nominated))), "undecided");
    assert_eq!([queue.start(), queue.start()], ["j0", "nothing"]);
    queue.propose("j0", "retry");
    assert_eq!([queue.start(), queue.start()], ["j0", "nothing"]);
    queue.propose("j0", "finish");
    assert_eq!(queue.start(), "j1");
}

#[test]
fn a_sequence_holds_across_renamed_states() {
    let mut queue = Queue::new(&[SEQUENCE]);
    queue.add("old", 2, |_| json!({}));
    let text = queue.text(&[SEQUENCE]).replace("Queued", "Waiting");
    queue.driver.define(&format!("{text}\n[migrate]\nfrom = 1\nstates.Queued = 'Waiting'"));
    queue.add("new", 1, |_| json!({}));
    let take = Command::Take(TakeCommand::new("m", "Waiting", "start"));
    assert_eq!(summary(&queue.driver.apply(&take)), "nothing");
    queue.driver.apply(&Command::Migrate { machine: "m".into(), after: None, version: None });
    assert!(summary(&queue.driver.apply(&take)).starts_with("took old0"));
    assert_eq!(summary(&queue.driver.apply(&take)), "nothing");
}

#[test]
fn a_build_proceeds_in_steps_and_only_a_new_sequence_holds_the_queue() {
    let mut queue = Queue::new(&[]);
    queue.add("j", 500, |number| json!({ "priority": number }));
    let used = |queue: &Queue| queue.driver.registry.storage().used_bytes;
    queue.define(&[PRIORITY]);
    assert!(queue.driver.registry.is_building_indexes("m"));
    assert_eq!(queue.start(), "j0");
    let before = used(&queue);
    assert_eq!(queue.driver.fire_timeouts(), 9);
    assert!(used(&queue) > before + 450 * 20, "index entries count towards the quota");
    assert_eq!(queue.start(), "j499");

    queue.define(&[PRIORITY, SEQUENCE]);
    assert_eq!(queue.start(), "undecided");
    queue.driver.fire_timeouts();
    // The job that was created first is running.
    assert_eq!(queue.start(), "nothing");
    queue.propose("j0", "finish");
    assert_eq!(queue.start(), "j1");
}

#[test]
fn lists_and_counts_read_only_the_instances_with_an_indexed_value() {
    let mut queue = Queue::new(&[BY_TOPIC]);
    queue.add("j", 1_000, |number| json!({ "topic": format!("t{}", number % 250) }));
    queue.propose("j257", "start");
    queue.save();
    let (view, before) = (queue.driver.registry.view(), queue.store.entries_read());
    let ids = |state: Option<&str>| {
        let (state, condition) = (state.map(str::to_owned), Some("ctx.topic == 't7'".to_owned()));
        let (rows, next) =
            view.list("m", &Filter { state, condition, ..Filter::default() }, 9, None).unwrap();
        assert_eq!(next, None);
        rows.into_iter().map(|row| row.id).collect::<Vec<_>>()
    };
    assert_eq!(ids(None), ["j257", "j507", "j7", "j757"]);
    assert_eq!(ids(Some("Running")), ["j257"]);
    for (condition, total) in [("ctx.topic == 't7'", 4), ("ctx.topic == 't7' && id != 'j7'", 3)] {
        let mut tally = view.tally("m", condition.to_owned(), 0).unwrap();
        view.count_step(&mut tally).unwrap();
        assert_eq!(
            (tally.is_complete, tally.count.total, tally.count.states["Running"]),
            (true, total, 1)
        );
    }
    assert!(queue.store.entries_read() - before < 30);
}

#[test]
fn a_list_reads_only_the_instances_with_its_prefix() {
    let mut queue = Queue::new(&[BY_TOPIC]);
    queue.add("j", 1_000, |_| json!({ "topic": "t" }));
    queue.save();
    let all = Filter { prefix: "j57".into(), ..Filter::default() };
    let indexed = Filter { condition: Some("ctx.topic == 't'".into()), ..all.clone() };
    for filter in [Filter { before_ms: Some(u64::MAX), ..all.clone() }, indexed, all] {
        let before = queue.store.entries_read();
        let (rows, next) = queue.driver.registry.list("m", &filter, 99, None).unwrap();
        assert_eq!((rows.len(), next), (11, None), "{filter:?}");
        assert!(queue.store.entries_read() - before < 40, "{filter:?}");
    }
}

#[test]
fn a_prefix_of_too_many_instances_to_sort_is_listed_from_the_age_index() {
    let mut queue = Queue::new(&[]);
    queue.add("a", 5, |_| json!({}));
    queue.add("j", 700, |_| json!({ "topic": "x".repeat(4_000) }));
    let filter = Filter { prefix: "j".into(), before_ms: Some(u64::MAX), ..Filter::default() };
    let (rows, next) = queue.driver.registry.list("m", &filter, 3, None).unwrap();
    assert!(rows.iter().map(|row| &row.id).eq(["j0", "j1", "j2"]) && next.is_some());
}

#[test]
fn a_count_takes_several_steps_and_a_page_of_contexts_is_bounded() {
    let mut queue = Queue::new(&[]);
    queue.add("j", 300, |_| json!({ "topic": "x".repeat(4_000) }));
    let view = queue.driver.registry.view();
    let expensive = ["ctx.topic == ctx.topic"; 8].join(" && ");
    let (mut tally, mut steps) = (view.tally("m", expensive, 0).unwrap(), 0);
    while !tally.is_complete {
        view.count_step(&mut tally).unwrap();
        steps += 1;
    }
    assert!(steps > 1 && tally.count.total == 300, "{steps} steps: {tally:?}");

    let filter = Filter { with_context: true, ..Filter::default() };
    let (rows, next) = view.list("m", &filter, 1_000, None).unwrap();
    assert!(rows.len() < 300 && next.is_some(), "{} rows", rows.len());
    assert_eq!(rows[0].context.as_ref().unwrap()["tenant"], "big");
}
