//! Compares every indexed list, count and live list with a scan, while instances change and migrate,
//! and while versions change the indexes, the types of the fields and the regions.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use quorate_api::instance::InstanceSummary;
use quorate_machine::{
    ChangeFilter, Command, EventFilter, Filter, Limits, LogPosition, MigrateCommand, QueryError,
    Timestamp, View,
};
use serde_json::{Map, Value, json};

use crate::support::{Driver, propose};

const FIELDS: [&str; 5] = ["number", "text", "flag", "due", "pause"];
const PARTS: [&str; 8] =
    ["ctx.number", "ctx.text", "ctx.flag", "ctx.due", "ctx.pause", "state", "created", "entered"];
const STATES: [&str; 6] = ["New", "Open", "Open.Pay", "Open.Pay.Due", "Open.Pay.Paid", "Done"];

/// Returns the values of a field, at the boundaries of its type and of its encoding.
fn values(field: &str) -> Value {
    let long = |len: usize, end: &str| "x".repeat(len) + end;
    let exact = 1_i64 << 53;
    match field {
        "number" => json!([
            i64::MIN,
            -exact - 1,
            -1,
            0,
            1,
            256,
            exact,
            exact + 1,
            exact + 2,
            i64::MAX - 1,
            i64::MAX,
            -1.7e308,
            -0.5,
            -0.0,
            5e-324,
            1.0,
            9_007_199_254_740_992.0,
            1.7e308
        ]),
        "text" => json!([
            "",
            "\0",
            "a",
            "a\0",
            "ab",
            "b",
            "é",
            "\u{10ffff}",
            long(255, ""),
            long(256, ""),
            long(255, "é"),
            long(256, "a"),
            long(256, "b")
        ]),
        "flag" => json!([false, true]),
        "due" => json!([
            "0001-01-01T00:00:00Z",
            "1969-12-31T23:59:59.999999999Z",
            "1970-01-01T00:00:00Z",
            "2030-01-01T00:00:00Z",
            "2030-01-01T00:00:00.000000001Z",
            "9999-12-31T23:59:59.999999999Z"
        ]),
        _ => json!(["-9223372036s", "-0.000000001s", "0s", "1s", "9223372036s"]),
    }
}

struct World {
    rng: Rng,
    driver: Driver,
    version: u64,
    /// The indexes of the newest version.
    indexes: Vec<Vec<&'static str>>,
    live: Option<LiveList>,
    /// How many lists have used each index.
    used: BTreeMap<Vec<String>, u32>,
}

/// What a client knows after it has listed the instances, and applied the feed up to `position`.
struct LiveList {
    filter: Filter,
    ids: BTreeSet<String>,
    position: LogPosition,
}

impl World {
    fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        items[self.rng.usize(..items.len())].clone()
    }

    fn value(&mut self, field: &str) -> Value {
        self.pick(values(field).as_array().unwrap())
    }

    fn define(&mut self) {
        let index = |rng: &mut Rng| {
            let mut parts = PARTS.to_vec();
            rng.shuffle(&mut parts);
            parts[..rng.usize(1..=3)].to_vec()
        };
        let indexes: BTreeSet<_> = (0..6).map(|_| index(&mut self.rng)).collect();
        self.indexes = indexes.into_iter().collect();
        self.version += 1;
        let number = self.pick(&["int", "double"]);
        let due = self.pick(&["timestamp", "timestamp", "string"]);
        let types = FIELDS.into_iter().zip([number, "string", "bool", due, "duration"]);
        let fields: Map<_, _> = types
            .map(|(name, kind)| (name.into(), json!({ "type": kind, "optional": true })))
            .collect();
        let assign: BTreeMap<_, _> = FIELDS.map(|name| (name, format!("event.{name}"))).into();
        let pay = json!({ "initial": "Due", "states": {
            "Due": { "on": { "pay": "Paid" } }, "Paid": { "on": { "pay": "Due" } },
        } });
        let ship = json!({ "initial": "Packing", "states": { "Packing": {} } });
        let mut open = match self.rng.bool() {
            true => json!({ "type": "parallel", "states": { "Pay": pay, "Ship": ship } }),
            false => json!({ "initial": "Pay", "states": { "Pay": pay } }),
        };
        open["on"] = json!({ "next": "Done" });
        let source = json!({
            "format": 1, "machine": "m", "version": self.version, "initial": "New",
            "indexes": self.indexes, "history": self.pick(&[1, 100]), "context": fields,
            "events": { "edit": { "payload": fields } }, "on": { "edit": { "assign": assign } },
            "states": { "New": { "on": { "next": "Open" } }, "Open": open, "Done": { "on": { "next": "New" } } },
        });
        let checked = quorate_machine::parse(&source.to_string(), quorate_machine::Format::Json);
        let definition = checked.definition.unwrap_or_else(|| panic!("{:?}", checked.errors));
        self.driver.apply(&Command::force_define(&definition));
    }

    /// Creates, changes or deletes an instance. Many of these commands are rejected.
    fn write(&mut self) {
        let id = self.rng.u8(..60).to_string();
        let mut fields = Map::new();
        for field in FIELDS {
            let value = self.value(field);
            fields.extend((self.rng.u8(..5) > 0).then(|| (field.to_owned(), value)));
        }
        let fields = Value::Object(fields);
        let command = match self.rng.u8(..16) {
            0 => return drop(self.driver.delete("m", &id, true)),
            1..6 => Command::Create { machine: "m".into(), id, context: Some(fields.to_string()) },
            6..9 => propose(&format!("m/{id} edit data={fields}")),
            _ => propose(&format!("m/{id} {}", self.pick(&["next", "pay"]))),
        };
        self.driver.apply(&command);
    }

    fn literal(&mut self, part: &str) -> String {
        match part.trim_start_matches("ctx.") {
            "created" | "entered" => {
                let time = Timestamp::from_ms(
                    self.driver.now_ms().saturating_sub(1_000 * self.rng.u64(..200)),
                );
                let offset = self.pick(&["0s", "0s", "1ns", "-1ns", "1ms", "-900000h"]);
                format!("timestamp('{time}') + duration('{offset}')")
            }
            "due" if self.rng.u8(..4) > 0 => format!("timestamp({})", self.value("due")),
            "pause" => format!("duration({})", self.value("pause")),
            field => self.value(field).to_string(),
        }
    }

    fn term(&mut self, part: &str) -> String {
        if part == "state" {
            let state = self.pick(&STATES);
            return self.pick(&[format!("stateIn('{state}')"), "state in ['New', 'Done']".into()]);
        }
        let [one, other] = [self.literal(part), self.literal(part)];
        let operator = self.pick(&["<", "<=", ">", ">="]);
        match self.rng.u8(..12) {
            0..3 => format!("{part} == {one}"),
            3 => format!("{part} in [{}]", self.pick(&[String::new(), format!("{one}, {other}")])),
            4 => format!("({part} == {one} || {other} == {part} || {part} == null)"),
            5 => format!("!has({part})"),
            6 => format!("{one} {operator} {part} && {part} <= {other}"),
            7 => format!("({part} {operator} {one} || {part} == {other})"),
            8 if part == "ctx.text" => format!("{part}.startsWith({one})"),
            _ => format!("{part} {operator} {one}"),
        }
    }

    /// Returns a filter that is aimed at one of the indexes.
    fn filter(&mut self) -> Filter {
        let index = self.pick(&self.indexes.clone());
        let mut parts = index[..self.rng.usize(..=index.len())].to_vec();
        parts.extend(Some(self.pick(&PARTS)).filter(|_| self.rng.u8(..4) == 0));
        let terms: Vec<_> = parts.iter().map(|part| self.term(part)).collect();
        let order = self.pick(&[&index[..], &["id", "entered"]].concat());
        let direction = self.pick(&["", " desc"]);
        Filter {
            prefix: self.pick(&["", "", "", "1"]).to_owned(),
            state: Some(self.pick(&STATES).to_owned()).filter(|_| self.rng.u8(..3) == 0),
            min_age_ms: Some(1_000 * self.rng.u64(..200)).filter(|_| self.rng.u8(..8) == 0),
            condition: Some(terms.join(" && ")).filter(|_| !terms.is_empty()),
            order_by: Some(format!("{order}{direction}")).filter(|_| self.rng.u8(..4) > 0),
            now_ms: self.driver.now_ms(),
            with_context: true,
        }
    }

    fn check_list_and_count(&mut self) {
        let (filter, view) = (self.filter(), self.driver.registry.view());
        let mut page = match view.list("m", &filter, self.rng.usize(1..9), None) {
            Err(QueryError::Condition { .. } | QueryError::MissingIndex { .. }) => return,
            result => result.unwrap(),
        };
        *self.used.entry(page.index).or_default() += 1;
        let mut rows = page.instances;
        while let Some(cursor) = page.cursor {
            page = view.list("m", &filter, self.rng.usize(1..9), Some(&cursor)).unwrap();
            rows.append(&mut page.instances);
        }
        if let Some(order_by) = &filter.order_by {
            let keys: Vec<_> = rows.iter().map(|row| sort_key(&view, row, order_by)).collect();
            let is_descending = order_by.ends_with("desc");
            let are_in_order = |one: &Option<_>, other: &Option<_>| match (one, other) {
                (Some(one), Some(other)) => {
                    if is_descending {
                        one >= other
                    } else {
                        one <= other
                    }
                }
                _ => other.is_none(),
            };
            assert!(keys.is_sorted_by(are_in_order), "{filter:?}: {keys:?}");
        }
        let mut ids: Vec<_> = rows.into_iter().map(|row| row.id).collect();
        ids.sort();
        assert!(ids.iter().eq(&scan(&view, &filter)), "{filter:?}: {ids:?}");

        let Some(condition) = filter.condition else { return };
        let [indexed, scanned] = [condition.clone(), format!("!!({condition})")].map(|condition| {
            let mut tally = view.tally("m", condition, filter.now_ms).unwrap();
            view.count_step(&mut tally).unwrap();
            tally.count
        });
        assert_eq!(indexed, scanned, "{condition}");
    }

    /// Applies the feed to the live list, compares it with a scan, and sometimes starts another one.
    fn check_live_list(&mut self) {
        let view = self.driver.registry.view();
        let filters = |Filter { prefix, state, condition, .. }: Filter| {
            let events = EventFilter { machine: Some("m".into()), state, ..EventFilter::default() };
            (events, ChangeFilter { prefix, condition, with_departures: true })
        };
        let end = view.feed_end().unwrap().log;
        if let Some(LiveList { filter, ids, position }) = &mut self.live {
            let (events, changes) = filters(filter.clone());
            while *position < end {
                let page = view.changes_after(*position, (&events, &changes), 5, 1 << 20).unwrap();
                for event in page.events {
                    ids.remove(&*event.id);
                    ids.extend((!event.is_departure).then(|| event.id.to_string()));
                }
                *position = page.through.log;
            }
            if view.check_changes("m", &changes).is_ok() {
                assert_eq!(*ids, scan(&view, filter), "{filter:?}");
            }
        }
        let filter = Filter { min_age_ms: None, ..self.filter() };
        if self.rng.u8(..4) == 0 && view.check_changes("m", &filters(filter.clone()).1).is_ok() {
            self.live = Some(LiveList { ids: scan(&view, &filter), filter, position: end });
        }
    }
}

/// Returns the ids that match `filter`, by reading all instances. No index looks behind `!!`.
fn scan(view: &View, filter: &Filter) -> BTreeSet<String> {
    let condition = filter.condition.as_ref().map(|text| format!("!!({text})"));
    // The state selects the region whose time is `entered`.
    let state = filter.state.clone().filter(|_| condition.iter().any(|it| it.contains("entered")));
    let all = Filter { state, condition, now_ms: filter.now_ms, ..Filter::default() };
    let page = view.list("m", &all, usize::MAX, None).unwrap();
    assert!(page.cursor.is_none() && (page.index == ["id"] || all.state.is_some()));
    let is_selected = |row: &InstanceSummary| {
        let state = filter.state.as_deref().unwrap_or(&row.state);
        let regions = view.instance("m", &row.id).unwrap().regions;
        let region =
            regions.first().filter(|_| filter.state.as_ref().is_some_and(|it| it.contains(".Pay")));
        let since_ms = region.map_or(row.since_ms, |region| region.since_ms);
        row.id.starts_with(&filter.prefix)
            && quorate_machine::is_within_path(&row.state, state)
            && filter
                .min_age_ms
                .is_none_or(|min_ms| since_ms <= filter.now_ms.saturating_sub(min_ms))
    };
    page.instances.into_iter().filter(is_selected).map(|row| row.id).collect()
}

/// Returns a number and a text by which `row` must be sorted, or `None` if the field is not set.
#[expect(
    clippy::cast_possible_truncation,
    reason = "the integer only breaks ties between equal doubles"
)]
fn sort_key(view: &View, row: &InstanceSummary, order_by: &str) -> Option<((f64, i128), Vec<u8>)> {
    let number = |number: i128| ((number as f64, number), Vec::new());
    // Strings sort after timestamps, and only by their first bytes.
    let text = |text: &str| ((f64::MAX, 0), text.bytes().take(256).collect());
    let field = match order_by.trim_end_matches(" desc") {
        "id" => return Some(text(&row.id)),
        // Which of its states sorts an instance with regions depends on the filter.
        "state" => return Some(text(row.state.split('.').next().unwrap())),
        "created" => return Some(number(row.created_ms.into())),
        "entered" => return Some(number(row.since_ms.into())),
        part => part.trim_start_matches("ctx."),
    };
    let value = row.context.as_ref().unwrap().get(field)?;
    let definition = view.definition("m", Some(row.version)).unwrap();
    let kind = &definition.context().iter().find(|it| it.name == field).unwrap().kind;
    let rank = || values(field).as_array().unwrap().iter().position(|it| it == value).unwrap();
    Some(match (value, kind.kind().keyword()) {
        (Value::Null, _) => return None,
        (_, "string") => text(value.as_str().unwrap()),
        (_, "int") => number(value.as_i64().unwrap().into()),
        (_, "double") => ((value.as_f64().unwrap(), value.as_f64().unwrap() as i128), Vec::new()),
        _ => number(rank() as i128),
    })
}

#[test]
#[ignore = "needs a long run"]
fn indexed_queries_and_live_lists_match_a_scan() {
    let (mut used, mut while_building) = (BTreeMap::new(), 0);
    for seed in 0..2 * u64::from(crate::scale()) {
        println!("seed {seed}");
        let limits = Limits {
            max_instances_per_build_step: 8,
            max_instances_per_bulk_step: 8,
            event_block_bytes: 4_096,
            ..Limits::default()
        };
        let driver = Driver::new(limits);
        let rng = Rng::with_seed(seed);
        let mut world = World { rng, driver, version: 0, indexes: Vec::new(), live: None, used };
        world.define();
        for _ in 0..1_500 {
            match world.rng.u8(..200) {
                0 => world.define(),
                1 => {
                    let migrate =
                        MigrateCommand { allow_data_loss: true, ..MigrateCommand::new("m") };
                    world.driver.apply(&Command::Migrate(migrate));
                }
                2..5 => world.driver.checkpoint(),
                5..25 => world.driver.wake(),
                25..35 => world.check_live_list(),
                35..100 => {
                    world.check_list_and_count();
                    while_building += u32::from(world.driver.registry.is_building_indexes("m"));
                }
                _ => world.write(),
            }
        }
        used = world.used;
    }
    let composite = used.keys().filter(|parts| parts.len() == 3).count();
    assert!(composite > 3 && while_building > 0, "{while_building} during a build; {used:?}");
}
