//! Writes the reference pages of the HTTP API from the OpenAPI document.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

const OPERATIONS_INTRODUCTION: &str = "# HTTP operations

This page lists every operation of the OpenAPI document, which each node serves at
`GET /openapi.json`. [HTTP API](http.md) explains the concepts and the response headers, with
examples. Bodies are JSON unless a media type is given. See also [Schemas](http-schemas.md) and
[Errors](errors.md).
";

const SCHEMAS_INTRODUCTION: &str = "# HTTP schemas

These are the JSON bodies of the [HTTP operations](http-reference.md). Later versions may add fields
to responses, so ignore those that you do not know.
";

/// The tags of the operations with their headings, in the order of the page.
const SECTIONS: [(&str, &str); 13] = [
    ("machines", "Machines"),
    ("instances", "Instances"),
    ("proposals", "Proposals"),
    ("tasks", "Tasks"),
    ("incidents", "Incidents"),
    ("bulk jobs", "Bulk jobs"),
    ("streams", "Streams"),
    ("feed", "The feed"),
    ("access", "Access"),
    ("cluster", "Cluster"),
    ("node", "Node"),
    ("probes", "Probes"),
    ("console", "Console"),
];

/// Returns the page of operations, and that of schemas.
pub(crate) fn pages(document: &Value) -> [String; 2] {
    let mut reference = Reference { document, linked: BTreeSet::new() };
    let operations = OPERATIONS_INTRODUCTION.to_owned() + &reference.operations();
    [operations, SCHEMAS_INTRODUCTION.to_owned() + &reference.schemas()]
}

struct Reference<'a> {
    document: &'a Value,
    /// The schemas that the text so far links to.
    linked: BTreeSet<&'a str>,
}

impl<'a> Reference<'a> {
    fn operations(&mut self) -> String {
        let mut sections =
            SECTIONS.map(|(_, heading)| (format!("\n## {heading}\n"), String::new()));
        for (path, methods) in fields(&self.document["paths"]) {
            for (method, operation) in fields(methods) {
                let section = SECTIONS.iter().position(|(tag, _)| operation["tags"][0] == *tag);
                let section = section.unwrap_or_else(|| panic!("SECTIONS lacks the tag of {path}"));
                let route = format!("{} {path}", method.to_uppercase());
                sections[section].1 += &self.operation(&route, operation);
            }
        }
        sections.into_iter().flat_map(<[String; 2]>::from).collect()
    }

    fn operation(&mut self, route: &str, operation: &'a Value) -> String {
        let mut page = format!("\n### {}\n\n`{route}`\n", text(&operation["summary"]));
        page += &paragraph(&description(operation));
        let access = match operation["x-role"].as_str() {
            Some(role) => format!("Role: `{role}`."),
            None => "It needs no credentials.".to_owned(),
        };
        page += &paragraph(&access);

        let mut parameters = Vec::new();
        for parameter in items(&operation["parameters"]) {
            let (name, place) = (text(&parameter["name"]), text(&parameter["in"]));
            let required =
                if parameter["required"] == true && place != "path" { ", required" } else { "" };
            let kind = self.type_of(&parameter["schema"]);
            parameters.push(format!(
                "`{name}` | {place}{required} | {kind} | {}",
                description(parameter)
            ));
        }
        page += &table(&["Parameter", "In", "Type", "Description"], &parameters);

        if let Some(body) = operation.get("requestBody") {
            let optional = if body["required"] == true { "" } else { " (optional)" };
            let line = format!("Body{optional}: {}. {}", self.content(body), description(body));
            page += &paragraph(line.trim_end());
        }

        let mut responses = Vec::new();
        for (status, response) in fields(&operation["responses"]) {
            let status = if status == "default" { "other" } else { status };
            responses.push(format!(
                "{status} | {} | {}",
                self.content(response),
                description(response)
            ));
        }
        page + &table(&["Status", "Body", "Description"], &responses)
    }

    /// The type of a body, with its media types unless they are all JSON.
    fn content(&mut self, body: &'a Value) -> String {
        let mut types = Vec::new();
        for (media_type, content) in fields(&body["content"]) {
            let kind = self.type_of(&content["schema"]);
            let is_json = matches!(media_type, "application/json" | "application/problem+json");
            types.push(if is_json { kind } else { format!("{kind} as `{media_type}`") });
        }
        types.dedup();
        types.join(", or ")
    }

    fn type_of(&mut self, schema: &'a Value) -> String {
        if let Some(name) = referenced(schema) {
            self.linked.insert(name);
            return format!("[{name}](http-schemas.md#{})", name.to_lowercase());
        }
        let alternatives: Vec<String> = if schema["oneOf"].is_array() {
            let schemas = items(&schema["oneOf"]).filter(|schema| schema["type"] != "null");
            schemas.map(|schema| self.type_of(schema)).collect()
        } else if schema["enum"].is_array() {
            items(&schema["enum"]).map(|value| format!("`{value}`")).collect()
        } else {
            let names = items(&schema["type"]).chain([&schema["type"]]).filter_map(Value::as_str);
            let values = &schema["additionalProperties"];
            let describe = |name| match name {
                "array" => format!("array of {}", self.type_of(&schema["items"])),
                "object" if fields(values).next().is_some() => {
                    format!("map of {}", self.type_of(values))
                }
                name => name.to_owned(),
            };
            names.map(describe).collect()
        };
        let alternatives: Vec<_> = alternatives.into_iter().filter(|it| it != "null").collect();
        if alternatives.is_empty() { "any".to_owned() } else { alternatives.join(" or ") }
    }

    /// Describes all schemas that can be reached from the operations.
    fn schemas(&mut self) -> String {
        let mut sections = BTreeMap::new();
        while let Some(name) = self.linked.iter().copied().find(|it| !sections.contains_key(it)) {
            sections.insert(name, self.schema(name));
        }
        // In their own page, links need no file name.
        sections.into_values().collect::<String>().replace("(http-schemas.md#", "(#")
    }

    fn schema(&mut self, name: &str) -> String {
        const COLUMNS: [&str; 3] = ["Field", "Type", "Description"];
        let schemas = &self.document["components"]["schemas"];
        let schema = &schemas[name];
        let mut page = format!("\n## {name}\n{}", paragraph(&description(schema)));
        if schema["properties"].is_object() {
            return page + &table(&COLUMNS, &self.properties(schema));
        }
        if !schema["oneOf"].is_array() {
            return page + &paragraph(&format!("Type: {}.", self.type_of(schema)));
        }

        let mut variants = Vec::new();
        for variant in items(&schema["oneOf"]) {
            let full_name = referenced(variant).expect("variants have names");
            let label = full_name.trim_start_matches(name).trim_start_matches('_');
            let variant = &schemas[full_name];
            variants.push((label, description(variant), self.properties(variant)));
        }
        let mut common = variants[0].2.clone();
        common.retain(|row| variants.iter().all(|(.., rows)| rows.contains(row)));
        if !common.is_empty() {
            page += &format!("\nAll variants have these fields:\n{}", table(&COLUMNS, &common));
        }
        for (label, description, mut rows) in variants {
            rows.retain(|row| !common.contains(row));
            page += &paragraph(format!("**Variant `{label}`.** {description}").trim_end());
            page += &table(&COLUMNS, &rows);
        }
        page
    }

    /// One row for each field of an object, the required ones first.
    fn properties(&mut self, schema: &'a Value) -> Vec<String> {
        let is_optional = |name: &str| !items(&schema["required"]).any(|it| it == name);
        let mut properties: Vec<_> = fields(&schema["properties"]).collect();
        properties.sort_by_key(|(name, field)| (is_optional(name), !field["enum"].is_array()));
        let row = |(name, field)| {
            let optional = if is_optional(name) { ", optional" } else { "" };
            format!("`{name}` | {}{optional} | {}", self.type_of(field), description(field))
        };
        properties.into_iter().map(row).collect()
    }
}

fn referenced(schema: &Value) -> Option<&str> {
    schema["$ref"].as_str()?.rsplit('/').next()
}

/// The description of an item on one line, without the links of rustdoc.
fn description(item: &Value) -> String {
    // The description of an optional reference is inside its `oneOf`.
    let mut places = [item].into_iter().chain(items(&item["oneOf"]));
    let found = places.find_map(|place| place["description"].as_str()).unwrap_or_default();
    let mut line = found.split_whitespace().collect::<Vec<_>>().join(" ");
    while let Some(start) = line.find("](crate::") {
        let end = start + line[start..].find(')').expect("the document is valid");
        line.replace_range(start + 1..=end, "");
    }
    line.replace("[`", "`").replace("`]", "`").replace('|', "\\|")
}

fn paragraph(text: &str) -> String {
    if text.is_empty() { String::new() } else { format!("\n{text}\n") }
}

fn table(columns: &[&str], rows: &[String]) -> String {
    if rows.is_empty() {
        return String::new();
    }
    let header = columns.join(" | ");
    let rule = "---|".repeat(columns.len());
    format!("\n| {header} |\n|{rule}\n| {} |\n", rows.join(" |\n| "))
}

fn text(value: &Value) -> &str {
    value.as_str().expect("the document is valid")
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

/// The fields of an object, sorted by name whatever the features of `serde_json`.
fn fields(object: &Value) -> impl Iterator<Item = (&str, &Value)> {
    let fields = object.as_object().into_iter().flatten();
    let mut fields: Vec<_> = fields.map(|(name, value)| (name.as_str(), value)).collect();
    fields.sort_by_key(|(name, _)| *name);
    fields.into_iter()
}
