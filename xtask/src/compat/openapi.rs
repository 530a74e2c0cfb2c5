//! Finds changes to the OpenAPI document that would break a client of the old one: the server must
//! accept every request that it accepted, and respond with no less than it did (ADR 62).

use std::collections::BTreeSet;

use serde_json::Value;

/// The schemas that may gain values or variants in responses, because the clients tolerate that.
const OPEN: [&str; 9] = [
    "Event",
    "ExplainStep",
    "HintCode",
    "HistoryKind",
    "HistoryRecord",
    "ProblemCode",
    "RejectionCode",
    "StepKind",
    "WebhookState",
];
/// The keywords that have a rule of their own or no effect. Any other must not change.
const HANDLED: [&str; 11] = [
    "additionalProperties",
    "deprecated",
    "description",
    "enum",
    "example",
    "examples",
    "items",
    "oneOf",
    "properties",
    "required",
    "type",
];

#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Direction {
    Request,
    Response,
}

struct Comparison<'a> {
    old: &'a Value,
    new: &'a Value,
    /// The named schemas that have been compared.
    seen: BTreeSet<(&'a str, Option<&'a str>, Direction)>,
    problems: BTreeSet<String>,
}

pub(super) fn breaking_changes(old: &Value, new: &Value) -> BTreeSet<String> {
    let mut comparison = Comparison { old, new, seen: BTreeSet::new(), problems: BTreeSet::new() };
    for (path, methods) in entries(&old["paths"]) {
        for (method, old) in entries(methods) {
            let at = format!("{} {path}", method.to_uppercase());
            comparison.operation(&at, old, &new["paths"][path][method]);
        }
    }
    comparison.problems
}

impl<'a> Comparison<'a> {
    /// Records a problem unless `holds`, and returns `holds`.
    fn require(&mut self, holds: bool, at: &str, problem: &str) -> bool {
        if !holds {
            self.problems.insert(format!("HTTP API: {at}: {problem}"));
        }
        holds
    }

    fn remains(&mut self, at: &str, new: &Value) -> bool {
        self.require(!new.is_null(), at, "removed")
    }

    fn operation(&mut self, at: &str, old: &'a Value, new: &'a Value) {
        if !self.remains(at, new) {
            return;
        }
        self.require(old["operationId"] == new["operationId"], at, "another operationId");
        let find = |operation: &'a Value, wanted: &Value| {
            let is_same = |it: &&Value| it["name"] == wanted["name"] && it["in"] == wanted["in"];
            items(&operation["parameters"]).find(is_same).unwrap_or(&Value::Null)
        };
        for parameter in items(&old["parameters"]) {
            let at = format!("{at}: parameter {}", parameter["name"]);
            self.schema(
                &at,
                &parameter["schema"],
                &find(new, parameter)["schema"],
                Direction::Request,
            );
        }
        let parameters = items(&new["parameters"]).map(|new| (find(old, new), new));
        for (old, new) in parameters.chain([(&old["requestBody"], &new["requestBody"])]) {
            let problem = format!("{} is now required", new["name"].as_str().unwrap_or("a body"));
            self.require(new["required"] != true || old["required"] == true, at, &problem);
        }
        let (old_body, new_body) = (&old["requestBody"]["content"], &new["requestBody"]["content"]);
        self.schemas(at, old_body, new_body, Direction::Request);
        for (status, old) in entries(&old["responses"]) {
            let (at, new) = (format!("{at}: {status}"), &new["responses"][status]);
            if self.remains(&at, new) {
                self.schemas(&at, &old["content"], &new["content"], Direction::Response);
                self.schemas(&at, &old["headers"], &new["headers"], Direction::Response);
            }
        }
    }

    /// Compares media types or headers.
    fn schemas(&mut self, at: &str, old: &'a Value, new: &'a Value, direction: Direction) {
        for (name, old) in entries(old) {
            let at = format!("{at}: {name}");
            if self.remains(&at, &new[name]) && !old["schema"].is_null() {
                self.schema(&at, &old["schema"], &new[name]["schema"], direction);
            }
        }
    }

    fn schema(&mut self, at: &str, old: &'a Value, new: &'a Value, direction: Direction) {
        if !self.remains(at, new) {
            return;
        }
        if name(old).is_some_and(|old| !self.seen.insert((old, name(new), direction))) {
            return;
        }
        let at = name(old).unwrap_or(at);
        let (old, new) = (resolve(self.old, old), resolve(self.new, new));
        let is_request = direction == Direction::Request;
        let may_grow = is_request || OPEN.contains(&at);

        // What one side writes, the other must be able to read. An absent keyword allows anything.
        let (writer, reader) = if is_request { (old, new) } else { (new, old) };
        let allows = |key| {
            let (written, read) = (&writer[key], &reader[key]);
            read.is_null() || !written.is_null() && is_subset(written, read)
        };
        self.require(allows("type"), at, "another type");
        let is_present = is_subset(&reader["required"], &writer["required"]);
        self.require(is_present, at, "other fields are required");
        let has_values = new["enum"].is_null() || is_subset(&old["enum"], &new["enum"]);
        let has_known_values = allows("enum") || may_grow && !is_request;
        self.require(has_values && has_known_values, at, "other values");
        for (key, _) in entries(old).chain(entries(new)) {
            let is_same = old[key] == new[key] || HANDLED.contains(&key.as_str());
            self.require(is_same, at, &format!("another `{key}`"));
        }

        for (field, old) in entries(&old["properties"]) {
            self.schema(&format!("{at}.{field}"), old, &new["properties"][field], direction);
        }
        for key in ["items", "additionalProperties"] {
            if old[key].is_object() {
                self.schema(&format!("{at}[]"), &old[key], &new[key], direction);
            }
            let is_refused = is_request && new[key] == false && old[key] != false;
            self.require(!is_refused, at, "unknown fields are now refused");
        }
        let label = |variant: &'a Value| name(variant).or(variant["type"].as_str());
        for old in items(&old["oneOf"]) {
            let new = items(&new["oneOf"]).find(|new| label(new) == label(old));
            self.require(new.is_some(), at, "a variant was removed");
            new.into_iter().for_each(|new| self.schema(at, old, new, direction));
        }
        let has_grown = items(&new["oneOf"]).count() > items(&old["oneOf"]).count();
        self.require(may_grow || !has_grown, at, "a new variant");
    }
}

fn name(schema: &Value) -> Option<&str> {
    schema["$ref"].as_str()?.rsplit('/').next()
}

fn resolve<'a>(document: &'a Value, schema: &'a Value) -> &'a Value {
    name(schema).map_or(schema, |name| &document["components"]["schemas"][name])
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

/// The items of a list. A string counts as a list of one, as in `type`.
fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten().chain(list.is_string().then_some(list))
}

fn is_subset(part: &Value, whole: &Value) -> bool {
    items(part).all(|item| items(whole).any(|other| other == item))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Sets a part of the real document, removes it if `value` is null, or appends to it if it is
    /// `-`. Returns the problems that this causes.
    fn problems(pointer: &str, value: Value) -> BTreeSet<String> {
        let text = include_str!("../../../crates/server/openapi.json");
        let old: Value = serde_json::from_str(text).unwrap();
        let mut new = old.clone();
        let pointer = pointer
            .replace('#', "/components/schemas/")
            .replace("TAKE", "/paths/~1v1~1machines~1{machine}~1take/post");
        let (parent, key) = pointer.rsplit_once('/').unwrap();
        let parent = new.pointer_mut(parent).unwrap();
        match (key, value) {
            ("-", value) => parent.as_array_mut().unwrap().push(value),
            (_, Value::Null) => drop(parent.as_object_mut().unwrap().remove(key).unwrap()),
            (_, value) => parent[key] = value,
        }
        breaking_changes(&old, &new)
    }

    #[test]
    fn additions_pass() {
        let string = json!({ "type": "string" });
        for (pointer, value) in [
            ("/paths/new", json!({ "get": {} })),
            ("TAKE/parameters/-", json!({ "name": "new", "in": "query", "schema": string })),
            ("TAKE/description", json!("Reworded.")),
            ("#Take/properties/new", string.clone()),
            ("#Take/required", json!(["event"])),
            ("#Instance/properties/new", string),
            ("#Instance/required/-", json!("timers")),
            ("#RejectionCode/enum/-", json!("new")),
            ("#ProblemCode/enum/-", json!("new")),
            ("#HistoryRecord/oneOf/-", json!({ "type": "object" })),
        ] {
            assert_eq!(problems(pointer, value), BTreeSet::new(), "{pointer}");
        }
    }

    #[test]
    fn breaking_changes_fail() {
        let required = json!({ "name": "new", "in": "query", "required": true });
        for (pointer, value, problem) in [
            ("TAKE", Value::Null, "take: removed"),
            ("TAKE/operationId", json!("claim"), "another operationId"),
            ("TAKE/parameters", Value::Null, "parameter \"wait\": removed"),
            ("TAKE/parameters/-", required, "new is now required"),
            ("TAKE/responses/409", Value::Null, "409: removed"),
            ("TAKE/responses/200/headers", Value::Null, "Quorate-Is-Leader: removed"),
            ("#Take/properties/max", Value::Null, "Take.max: removed"),
            ("#Take/properties/max/maximum", json!(10), "Take.max: another `maximum`"),
            ("#Take/properties/state/enum", json!(["A"]), "Take.state: other values"),
            ("#Take/required/-", json!("max"), "Take: other fields are required"),
            ("#Instance/properties/deadline_ms", Value::Null, "Instance.deadline_ms: removed"),
            ("#Instance/properties/revision/type", json!("string"), "another type"),
            ("#Instance/properties/id/type", json!(["string", "null"]), "another type"),
            ("#Instance/properties/allowed/items/type", json!("object"), "allowed[]: another type"),
            ("#Instance/required", json!(["id"]), "Instance: other fields are required"),
            ("#Taken/properties/lease", Value::Null, "Taken.lease: removed"),
            ("#RejectionCode/enum", json!(["conflict"]), "RejectionCode: other values"),
            ("#WasApplied/enum/-", json!("partly"), "WasApplied: other values"),
            ("#TakeOutcome/oneOf/-", json!({ "type": "object" }), "TakeOutcome: a new variant"),
            ("#HistoryRecord/oneOf", json!([]), "a variant was removed"),
        ] {
            let problems = problems(pointer, value);
            assert!(problems.iter().any(|it| it.ends_with(problem)), "{pointer}: {problems:?}");
        }
    }
}
