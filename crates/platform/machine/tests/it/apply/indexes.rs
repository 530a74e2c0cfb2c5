//! `indexes`: how they are built, and what lists and counts read.

use quorate_api::instance::ListPage;
use quorate_machine::{Command, Filter, Limits, QueryError};
use quorate_store::{MemoryStore, Reader};
use serde_json::{Value, json};

use crate::support::{Driver, summary};

const BY_TOPIC: &str = "indexes = ['ctx.topic']\n";

struct Jobs {
    driver: Driver,
    store: MemoryStore,
    version: u64,
}

impl Jobs {
    fn new(keys: &[&str]) -> Jobs {
        let store = MemoryStore::new();
        let limits = Limits { max_instances_per_build_step: 50, ..Limits::default() };
        let driver = Driver::with_store(&store, limits);
        let mut jobs = Jobs { driver, store, version: 0 };
        jobs.define(keys);
        jobs
    }

    fn text(&mut self, keys: &[&str]) -> String {
        self.version += 1;
        format!(
            "format = 1\nmachine = 'm'\nversion = {}\ninitial = 'Queued'\n{}
            context.tenant = {{ type = 'string', default = 'big' }}
            context.topic = {{ type = 'string', default = 'emails' }}
            states.Queued.on.start = 'Running'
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

    fn propose(&mut self, id: &str, event: &str) {
        assert!(self.driver.line(&format!("propose m/{id} {event}")).contains("->"));
    }
}

#[test]
fn a_build_proceeds_in_steps_and_counts_towards_the_quota() {
    let mut jobs = Jobs::new(&[]);
    jobs.add("j", 500, |_| json!({}));
    jobs.define(&[BY_TOPIC]);
    assert!(jobs.driver.registry.is_building_indexes("m"));
    let before = jobs.driver.registry.storage_usage().used_bytes;
    assert_eq!(jobs.driver.fire_timeouts(), 9);
    assert!(jobs.driver.registry.storage_usage().used_bytes > before + 450 * 12);
    jobs.define(&[BY_TOPIC]);
    assert!(!jobs.driver.registry.is_building_indexes("m"), "the indexes have not changed");
}

fn filter(condition: &str, order_by: Option<&str>) -> Filter {
    let order_by = order_by.map(str::to_owned);
    Filter { condition: Some(condition.to_owned()), order_by, ..Filter::default() }
}

/// Returns 1,000 jobs of two tenants with 250 topics. Only `j257` is running.
fn indexed_jobs(indexes: &str) -> Jobs {
    let mut jobs = Jobs::new(&[&format!("indexes = {indexes}\n")]);
    jobs.add(
        "j",
        1_000,
        |n| json!({ "topic": format!("t{}", n % 250), "tenant": format!("{}", n % 2) }),
    );
    jobs.propose("j257", "start");
    jobs.driver.checkpoint();
    jobs
}

#[test]
fn a_page_reads_only_the_instances_that_it_returns() {
    let jobs = indexed_jobs("['ctx.topic', ['ctx.tenant', 'state', 'entered']]");
    let by_tenant = "ctx.tenant, state, entered";
    for (condition, order_by, ids, index) in [
        ("ctx.topic == 't7'", None, "j257 j507", "ctx.topic"),
        ("ctx.topic in ['t8', 't7'] || ctx.topic == 't9'", Some("id desc"), "j9 j8", "ctx.topic"),
        ("ctx.tenant in []", None, "", by_tenant),
        ("ctx.topic < 't99'", Some("ctx.topic desc"), "j98 j848", "ctx.topic"),
        ("ctx.topic.startsWith('t24')", None, "j24 j274", "ctx.topic"),
        ("stateIn('Running')", None, "j257", "state, entered"),
        ("ctx.tenant == '1' && state == 'Running'", None, "j257", by_tenant),
        ("ctx.tenant == '1'", Some("entered desc"), "j257 j999", by_tenant),
    ] {
        let before = jobs.store.entries_read();
        let page = jobs.driver.registry.list("m", &filter(condition, order_by), 2, None).unwrap();
        let found: Vec<_> = page.instances.iter().map(|row| row.id.as_str()).collect();
        assert_eq!((found.join(" "), page.index.join(", ")), (ids.into(), index.into()));
        assert_eq!(page.scanned, found.len() as u64, "{condition}");
        assert!(jobs.store.entries_read() - before < 60, "{condition}");
    }
}

#[test]
fn a_few_instances_from_one_index_are_sorted_for_another() {
    let jobs = indexed_jobs("['ctx.topic']");
    let newest = filter("ctx.topic == 't7'", Some("entered desc"));
    let page = jobs.driver.registry.list("m", &newest, 9, None).unwrap();
    assert!(page.instances.iter().map(|row| &row.id).eq(["j257", "j757", "j507", "j7"]));
    assert_eq!((page.scanned, page.cursor), (8, None));
}

#[test]
fn an_index_with_the_state_counts_without_reading_the_instances() {
    let jobs = indexed_jobs("[['ctx.tenant', 'state']]");
    let view = jobs.driver.registry.view();
    // A step that read an instance would fail.
    jobs.store.set_damaged_key(Some(jobs.store.range(&[3], &[4]).next().unwrap().unwrap().0));
    let mut tally = view.tally("m", "ctx.tenant == '0'".to_owned(), 0).unwrap();
    view.count_step(&mut tally).unwrap();
    assert_eq!((tally.is_complete, tally.count.states["Queued"]), (true, 500));
}

#[test]
fn an_order_without_an_index_is_refused_with_the_index_to_add() {
    let jobs = indexed_jobs("[['ctx.tenant', 'created']]");
    for (condition, order_by, expected) in [
        ("true", "created", r#"["created"]"#),
        ("ctx.tenant > '0'", "created desc", r#"["created"]"#),
        (
            "ctx.tenant == '0' && state == 'Done'",
            "ctx.topic",
            r#"["ctx.tenant", "state", "ctx.topic"]"#,
        ),
    ] {
        let error = jobs.driver.registry.list("m", &filter(condition, Some(order_by)), 9, None);
        assert!(matches!(&error, Err(QueryError::MissingIndex { index, .. }) if index == expected));
    }
    for order_by in ["ctx.topik", "newest", "id up", ""] {
        let error = jobs.driver.registry.list("m", &filter("true", Some(order_by)), 9, None);
        assert!(matches!(error, Err(QueryError::InvalidOrder { .. })), "{order_by}");
    }
}

#[test]
fn a_cursor_is_refused_by_every_other_query() {
    let jobs = indexed_jobs("['ctx.topic']");
    let own = filter("true", Some("id"));
    let cursor = jobs.driver.registry.list("m", &own, 1, None).unwrap().cursor;
    let list =
        |machine, filter: Filter| jobs.driver.registry.list(machine, &filter, 5, cursor.as_deref());
    assert!(list("m", Filter { now_ms: 7, with_context: true, ..own.clone() }).is_ok());
    for result in [
        list("lifecycle", own.clone()),
        list("m", filter("!false", Some("id"))),
        list("m", filter("true", Some("id desc"))),
        list("m", Filter { prefix: "j".into(), ..own.clone() }),
        list("m", Filter { state: Some("Queued".into()), ..own.clone() }),
        list("m", Filter { min_age_ms: Some(1), ..own }),
    ] {
        assert_eq!(result, Err(QueryError::InvalidCursor));
    }
}

#[test]
fn a_list_reads_only_the_instances_with_its_prefix() {
    let mut jobs = Jobs::new(&[BY_TOPIC]);
    jobs.add("j", 1_000, |_| json!({ "topic": "t" }));
    jobs.driver.checkpoint();
    let all = Filter { prefix: "j57".into(), ..Filter::default() };
    let indexed = Filter { condition: Some("ctx.topic == 't'".into()), ..all.clone() };
    for filter in [Filter { order_by: Some("entered".into()), ..all.clone() }, indexed, all] {
        let before = jobs.store.entries_read();
        let ListPage { instances: rows, cursor: next, .. } =
            jobs.driver.registry.list("m", &filter, 99, None).unwrap();
        assert_eq!((rows.len(), next), (11, None), "{filter:?}");
        assert!(jobs.store.entries_read() - before < 50, "{filter:?}");
    }
}

#[test]
fn a_prefix_of_too_many_instances_to_sort_is_listed_from_the_age_index() {
    let mut jobs = Jobs::new(&[]);
    jobs.add("a", 5, |_| json!({}));
    jobs.add("j", 700, |_| json!({ "topic": "x".repeat(4_000) }));
    let filter =
        Filter { prefix: "j".into(), order_by: Some("entered".into()), ..Filter::default() };
    let ListPage { instances: rows, cursor: next, .. } =
        jobs.driver.registry.list("m", &filter, 3, None).unwrap();
    assert!(rows.iter().map(|row| &row.id).eq(["j0", "j1", "j2"]) && next.is_some());
}

#[test]
fn a_count_takes_several_steps_and_a_page_of_contexts_is_bounded() {
    let mut jobs = Jobs::new(&[]);
    jobs.add("j", 300, |_| json!({ "topic": "x".repeat(4_000) }));
    let view = jobs.driver.registry.view();
    let expensive = ["ctx.topic == ctx.topic"; 8].join(" && ");
    let mut tally = view.tally("m", expensive, 0).unwrap();
    let mut steps = 0;
    while !tally.is_complete {
        view.count_step(&mut tally).unwrap();
        steps += 1;
    }
    assert!(steps > 1 && tally.count.total == 300, "{steps} steps: {tally:?}");

    let filter = Filter { with_context: true, ..Filter::default() };
    let ListPage { instances: rows, cursor: next, .. } =
        view.list("m", &filter, 1_000, None).unwrap();
    assert!(rows.len() < 300 && next.is_some(), "{} rows", rows.len());
    assert_eq!(rows[0].context.as_ref().unwrap()["tenant"], "big");
}
