//! Completes the OpenAPI document that the annotations of the server's handlers define, and rewrites
//! what client generators cannot read.

use std::collections::BTreeMap;

use quorate_api::problem;
use serde_json::{Value, json};

/// The properties that tell the variants of a union apart.
const TAG_PROPERTIES: [&str; 3] = ["outcome", "step", "action"];

pub(crate) fn document() -> Value {
    let mut document = quorate_server::annotated_openapi();
    document["components"]["securitySchemes"] =
        json!({ "token": { "type": "http", "scheme": "bearer" } });
    remove_fallbacks(&mut document["components"]["schemas"]);
    flatten_schemas(&mut document["components"]["schemas"]);
    for (_, methods) in members(&mut document["paths"]) {
        members(methods).for_each(|(_, operation)| add_common_responses(operation));
    }
    document
}

fn members(object: &mut Value) -> impl Iterator<Item = (&String, &mut Value)> {
    object.as_object_mut().into_iter().flatten()
}

/// Adds the error response and the response headers that come from shared code.
fn add_common_responses(operation: &mut Value) {
    let header = |kind: &str, description: &str| json!({ "schema": { "type": kind }, "description": description });
    let mut headers = serde_json::Map::new();
    if operation.get("security") != Some(&json!([{}])) {
        let leader = header("boolean", "Whether the responding node is the leader.");
        let election = header("integer", "The node's election timeout in milliseconds.");
        headers.insert("Quorate-Is-Leader".into(), leader);
        headers.insert("Quorate-Election-Ms".into(), election);
    }
    let mut parameters =
        operation.get("parameters").and_then(Value::as_array).into_iter().flatten();
    if parameters.any(|parameter| parameter["name"] == "consistency") {
        for (name, kind, description) in [
            ("Quorate-Applied", "string", "Stale reads: the last applied entry, as `term:index`."),
            (
                "Quorate-Applied-Ms",
                "integer",
                "Stale reads: the Unix time of that entry in milliseconds.",
            ),
            (
                "Quorate-Contact-Ms",
                "integer",
                "Stale reads: the milliseconds since contact with the leader.",
            ),
        ] {
            headers.insert(name.into(), header(kind, description));
        }
    }
    for (status, response) in members(&mut operation["responses"]) {
        if status.starts_with('2') && !headers.is_empty() {
            response["headers"] = headers.clone().into();
        }
    }
    operation["responses"]["default"] = json!({
        "description": "An error.",
        "headers": { "Retry-After": header("integer", "With 429 and 503: the seconds to wait before a retry.") },
        "content": { problem::MEDIA_TYPE: { "schema": { "$ref": "#/components/schemas/Problem" } } },
    });
}

/// Removes variants that the server never sends: Rust clients read unknown values as `other`.
fn remove_fallbacks(schemas: &mut Value) {
    for (name, list, tag) in [
        ("HistoryKind", "oneOf", "/properties/outcome/enum/0"),
        ("StepKind", "oneOf", "/properties/step/enum/0"),
        ("AttemptEnd", "enum", ""),
        ("FindingSeverity", "enum", ""),
    ] {
        if let Some(variants) = schemas[name][list].as_array_mut() {
            variants.retain(|variant| variant.pointer(tag).is_none_or(|tag| tag != "other"));
        }
    }
}

/// Rewrites each `allOf` as one plain object, or as a `oneOf` of plain objects.
///
/// utoipa describes `#[serde(flatten)]` and internally tagged enums with `allOf`, which
/// openapi-python-client 0.29 cannot combine with `oneOf`.
fn flatten_schemas(schemas: &mut Value) {
    let original = schemas.clone();
    let mut named_variants = Vec::new();
    for (name, schema) in members(schemas) {
        if schema.get("allOf").or(schema.get("oneOf")).is_none() {
            continue;
        }
        let description = schema.get("description").cloned();
        let mut variants = variants(schema, &original);
        *schema = if variants.len() == 1 {
            variants.remove(0)
        } else {
            // Each variant becomes a component, because a discriminator can only map to those.
            let union = union_of(name, &variants);
            named_variants.extend(variants.into_iter().map(|it| (variant_name(name, &it), it)));
            union
        };
        if let Some(description) = description {
            schema["description"] = description;
        }
    }
    for (name, variant) in named_variants {
        assert!(schemas.get(&name).is_none(), "two schemas are named {name}");
        schemas[name] = variant;
    }
}

/// Returns a `oneOf` that refers to the variants, with a discriminator if they all have a tag.
///
/// Without one, the Go code of OpenAPI Generator 7.26 ignores the value of the tag, and fails if the
/// names of the fields fit several variants.
fn union_of(name: &str, variants: &[Value]) -> Value {
    let path = |variant| format!("#/components/schemas/{}", variant_name(name, variant));
    let references: Vec<_> = variants.iter().map(|it| json!({ "$ref": path(it) })).collect();
    let mut union = json!({ "oneOf": references });
    for property in TAG_PROPERTIES {
        let mapping: Option<BTreeMap<_, _>> =
            variants.iter().map(|it| Some((tag(it, property)?, path(it)))).collect();
        if let Some(mapping) = mapping {
            union["discriminator"] = json!({ "propertyName": property, "mapping": mapping });
        }
    }
    union
}

/// A variant is named after its tag. Only errors and the end line of a batch have none.
fn variant_name(union: &str, variant: &Value) -> String {
    let untagged = if variant["properties"].get("complete").is_some() { "end" } else { "error" };
    let tag = TAG_PROPERTIES.iter().find_map(|property| tag(variant, property));
    format!("{union}_{}", tag.unwrap_or(untagged))
}

fn tag<'a>(variant: &'a Value, property: &str) -> Option<&'a str> {
    variant["properties"][property]["enum"][0].as_str()
}

/// Expands an object schema into its alternatives, none of which uses `$ref`, `oneOf` or `allOf` at
/// its top level.
fn variants(schema: &Value, schemas: &Value) -> Vec<Value> {
    if let Some(name) = schema["$ref"].as_str().and_then(|reference| reference.rsplit('/').next()) {
        return variants(&schemas[name], schemas);
    }
    if let Some(alternatives) = schema["oneOf"].as_array() {
        return alternatives
            .iter()
            .flat_map(|alternative| variants(alternative, schemas))
            .collect();
    }
    let Some(parts) = schema["allOf"].as_array() else { return vec![schema.clone()] };
    let empty = json!({ "type": "object", "properties": {}, "required": [] });
    parts.iter().fold(vec![empty], |objects, part| {
        let part = variants(part, schemas);
        objects
            .iter()
            .flat_map(|object| part.iter().map(|addition| merge(object.clone(), addition)))
            .collect()
    })
}

fn merge(mut object: Value, addition: &Value) -> Value {
    for (name, property) in addition["properties"].as_object().into_iter().flatten() {
        object["properties"][name] = property.clone();
    }
    if let (Some(required), Some(more)) =
        (object["required"].as_array_mut(), addition["required"].as_array())
    {
        required.extend_from_slice(more);
    }
    object
}
