//! `GET /openapi.json`: the description of the HTTP interface (OpenAPI 3.1). It is made from the table of routes and from the messages of the gRPC interface, which
//! have the same fields. A test compares it with real answers.

use std::sync::LazyLock;

use axum_core::response::{IntoResponse, Response};
use hyper::http::{HeaderValue, header};
use prost_reflect::{Cardinality, FieldDescriptor, Kind, MessageDescriptor};
use serde_json::{Map, Value, json};

use crate::call::Call;
use crate::problem::Failure;
use crate::proto::{OBJECTS, POOL, SERVICE, Unary};
use crate::routes::{self, Route};

/// Handles `GET /openapi.json`.
pub(crate) async fn get(call: Call) -> Result<Response, Failure> {
    call.allow(&[])?;
    static PAGE: LazyLock<String> = LazyLock::new(|| page().to_string());
    let json = HeaderValue::from_static("application/json");
    Ok(([(header::CONTENT_TYPE, json)], PAGE.as_str()).into_response())
}

fn page() -> Value {
    let mut paths = Map::new();
    for route in routes::all() {
        let path = paths.entry(route.path).or_insert_with(|| json!({}));
        path[route.method.to_lowercase()] = operation(route);
    }
    let messages = POOL.all_messages().filter(|message| message.package_name() == "quorate.v1");
    let mut schemas: Map<String, Value> =
        messages.map(|message| (name(&message), object(message.fields(), &[]))).collect();
    schemas.insert("Problem".to_owned(), problem());
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Quorate",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "Replicated state machines. docs/http.md describes the meaning of all fields.",
            "license": { "name": "Apache-2.0", "identifier": "Apache-2.0" },
        },
        "paths": paths,
        "components": {
            "schemas": schemas,
            "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } },
        },
        "security": [{ "token": [] }, {}],
    })
}

/// The OpenAPI operation of one route. The schemas come from the route's gRPC method; without such a method the answer has no schema.
fn operation(route: &Route) -> Value {
    let service =
        POOL.get_service_by_name(SERVICE.trim_matches('/')).expect("the descriptor has the service");
    let wanted = format!("{} {}", route.method, route.path);
    let unary = service.methods().find_map(|method| {
        let unary = Unary::find(method.name())?;
        let target = unary.route.split(['?', '<']).next().unwrap_or_default().trim();
        (target == wanted).then(|| (method.name().to_owned(), unary))
    });
    let in_path = route.path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
    let in_path: Vec<&str> = in_path.collect();
    let problem =
        json!({ "application/problem+json": { "schema": { "$ref": "#/components/schemas/Problem" } } });
    let mut operation = json!({
        "summary": route.does,
        "responses": { "default": { "description": "an error", "content": problem } },
    });
    let parameter = |place: &str, name: &str, schema: Value| json!({ "name": name, "in": place, "required": place == "path", "schema": schema });
    let mut parameters: Vec<Value> =
        in_path.iter().map(|name| parameter("path", name, json!({ "type": "string" }))).collect();
    let answer = match &unary {
        None => json!({ "description": "the answer" }),
        Some((id, unary)) => {
            operation["operationId"] = json!(id);
            let (target, body) =
                unary.route.split_once(" <").map_or((&*unary.route, None), |(a, b)| (a, Some(b)));
            let query: Vec<&str> =
                target.split_once('?').map_or(Vec::new(), |(_, query)| query.split(',').collect());
            let in_query = unary.input.fields().filter(|field| query.contains(&field.name()));
            parameters.extend(in_query.map(|field| parameter("query", field.name(), schema(&field))));
            let elsewhere = [in_path, query].concat();
            // Streams and backups have their own media types, and a definition may be JSON or TOML.
            let media_types: &[&str] = match (id.as_str(), body) {
                ("ProposeAll", _) => &["application/x-ndjson"],
                ("Watch", _) => &["text/event-stream"],
                ("Backup", _) => &["application/octet-stream"],
                (_, Some("definition")) => &["application/json", "application/toml"],
                _ => &["application/json"],
            };
            let content = |schema: Value| -> Map<String, Value> {
                media_types.iter().map(|name| ((*name).to_owned(), json!({ "schema": schema }))).collect()
            };
            let has_body = unary.input.fields().any(|field| !elsewhere.contains(&field.name()));
            if has_body && matches!(route.method, "POST" | "PUT") {
                let fields = match body {
                    Some(_) => json!({ "type": "object" }),
                    None => object(unary.input.fields(), &elsewhere),
                };
                operation["requestBody"] = json!({ "content": content(fields) });
            }
            let answer = json!({ "$ref": format!("#/components/schemas/{}", name(&unary.output)) });
            let answers = match body {
                Some(_) => json!({ "application/json": { "schema": answer } }),
                None if id == "ProposeAll" => {
                    Value::Object(content(json!({ "anyOf": [answer, batch_end()] })))
                }
                None => Value::Object(content(answer)),
            };
            json!({ "description": "the answer", "content": answers })
        }
    };
    operation["responses"]["2XX"] = answer;
    if route.method != "GET" {
        parameters.push(parameter("header", "Idempotency-Key", json!({ "type": "string" })));
    }
    if !parameters.is_empty() {
        operation["parameters"] = json!(parameters);
    }
    operation
}

/// The schema name of a protobuf message: `InstanceList.Row` becomes `InstanceListRow`.
fn name(message: &MessageDescriptor) -> String {
    message.full_name().trim_start_matches("quorate.v1.").replace('.', "")
}

fn object(fields: impl Iterator<Item = FieldDescriptor>, without: &[&str]) -> Value {
    let (mut properties, mut required) = (Map::new(), Vec::new());
    for field in fields.filter(|field| !without.contains(&field.name())) {
        if !field.supports_presence() && field.cardinality() != Cardinality::Repeated {
            required.push(field.name().to_owned());
        }
        properties.insert(field.name().to_owned(), schema(&field));
    }
    json!({ "type": "object", "properties": properties, "required": required })
}

fn schema(field: &FieldDescriptor) -> Value {
    let kind = field.kind();
    if field.is_map() {
        let value = kind.as_message().map(MessageDescriptor::map_entry_value_field);
        return json!({ "type": "object", "additionalProperties": value.map(|value| schema(&value)) });
    }
    let one = if let Some(message) = kind.as_message() {
        json!({ "$ref": format!("#/components/schemas/{}", name(message)) })
    } else if matches!(kind, Kind::Bool) {
        json!({ "type": "boolean" })
    } else if matches!(kind, Kind::Int32 | Kind::Int64) {
        json!({ "type": "integer" })
    } else if matches!(kind, Kind::Uint32 | Kind::Uint64) {
        json!({ "type": "integer", "minimum": 0 })
    } else if OBJECTS.contains(&field.name()) {
        json!({ "type": "object" })
    } else {
        json!({ "type": "string" })
    };
    if field.is_list() { json!({ "type": "array", "items": one }) } else { one }
}

/// The last line of a batch response. gRPC has the status of the stream instead.
fn batch_end() -> Value {
    json!({
        "type": "object",
        "properties": {
            "complete": { "type": "boolean" },
            "responses": { "type": "integer", "minimum": 0 },
            "error": { "$ref": "#/components/schemas/Problem" },
        },
        "required": ["complete", "responses"],
    })
}

fn problem() -> Value {
    let text = json!({ "type": "string" });
    json!({
        "type": "object",
        "properties": {
            "code": text, "detail": text, "hint": text,
            "applied": { "type": "string", "enum": ["no", "unknown", "yes"] },
            "place": { "type": "object" },
            "errors": { "type": "array", "items": { "$ref": "#/components/schemas/DefinitionError" } },
            "checks": { "type": "array", "items": { "type": "object" } },
        },
        "required": ["code", "detail", "hint", "applied"],
    })
}
