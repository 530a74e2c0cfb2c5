//! The operations of the OpenAPI document, for the tests that apply to all of them.

use std::sync::LazyLock;

use serde_json::{Value, json};

use crate::http::openapi;

pub(crate) static DOCUMENT: LazyLock<Value> =
    LazyLock::new(|| serde_json::from_str(openapi::DOCUMENT).unwrap());

#[derive(Clone, Copy)]
pub(crate) struct Operation {
    pub(crate) id: &'static str,
    pub(crate) method: &'static str,
    /// The pattern, such as `/v1/machines/{machine}`.
    pub(crate) path: &'static str,
    /// Its object in the document.
    pub(crate) spec: &'static Value,
}

pub(crate) fn operations() -> impl Iterator<Item = Operation> {
    openapi::OPERATIONS.iter().map(|operation| Operation {
        id: &operation.operation_id,
        method: operation.method.as_str(),
        path: operation.path,
        spec: &DOCUMENT["paths"][operation.path][operation.method.as_str().to_lowercase()],
    })
}

impl Operation {
    /// A path for a request. A node or a job is 0, and any other parameter has its name as its value.
    pub(crate) fn path_for(&self, machine: &str) -> String {
        self.path
            .replace("{machine}", machine)
            .replace("{node}", "0")
            .replace("jobs/{id}", "jobs/0")
            .replace(['{', '}'], "")
    }

    pub(crate) fn body_schema(&self) -> &'static Value {
        &self.spec["requestBody"]["content"]["application/json"]["schema"]
    }

    /// The smallest well-formed body.
    pub(crate) fn minimal_body(&self) -> String {
        let schema = self.body_schema();
        if schema.is_null() { String::new() } else { minimal_value(schema).to_string() }
    }
}

fn minimal_value(schema: &Value) -> Value {
    if let Some(reference) = schema["$ref"].as_str() {
        return minimal_value(DOCUMENT.pointer(&reference[1..]).unwrap());
    }
    match schema["type"].as_str() {
        _ if schema["enum"].is_array() => schema["enum"][0].clone(),
        Some("boolean") => json!(false),
        Some("integer") => json!(0),
        Some("string") => json!(""),
        Some("array") => json!([]),
        _ => {
            let names = schema["required"].as_array().into_iter().flatten().flat_map(Value::as_str);
            names.map(|name| (name, minimal_value(&schema["properties"][name]))).collect()
        }
    }
}
