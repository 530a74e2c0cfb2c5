//! The methods of the Rust client. They use the types of `quorate-api`, as the server does.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Result;

use super::operation::{Field, Operation, Retry, Type, WaitsFor};
use super::{HEADER, comment};

pub(super) fn module(root: &Path, operations: &[Operation]) -> Result<String> {
    let methods: Vec<_> = operations.iter().map(method).collect();
    let methods = methods.join("\n\n");
    // The document does not say which module has a type.
    let code = format!(
        "// {HEADER}

        use quorate_api::{{
            access::*, bulk::*, cluster::*, definition::*, incident::*, log::*, monitoring::*,
            statistics::*, storage::*, task::*, time_zones::*,
        }};

        use crate::http::Operation;
        use crate::{{Client, ClientError, Machine}};

        /// Administration.
        impl Client {{\n{methods}\n}}"
    );
    let file = tempfile::NamedTempFile::new()?;
    fs::write(&file, code)?;
    let mut rustfmt = Command::new("rustfmt");
    crate::output(rustfmt.arg("--edition=2024").current_dir(root).stdin(file.reopen()?))
}

/// The name of an operation's method. A getter has no prefix in Rust.
pub(super) fn name(id: &str) -> &str {
    id.trim_start_matches("get_").trim_start_matches("list_")
}

fn method(operation: &Operation) -> String {
    let mut arguments: Vec<_> = operation.path_parameters.iter().chain(&operation.query).collect();
    let mut body_parameter = String::new();
    let mut prelude = String::new();
    match (operation.body, &operation.body_fields[..]) {
        // The caller need not build a struct for a single value.
        (Some(schema), [field @ Field { name, kind, is_required, .. }]) => {
            arguments.push(field);
            let value = match (kind, is_required) {
                (Type::Machine, true) => format!("{name}: {name}.name().to_owned()"),
                (Type::String, true) => format!("{name}: {name}.to_owned()"),
                (Type::Machine | Type::String, _) => format!("{name}: {name}.map(str::to_owned)"),
                _ => (*name).to_owned(),
            };
            prelude = format!("let request = &{schema} {{ {value} }};");
        }
        (Some(schema), _) => body_parameter = format!("request: &{schema}"),
        (None, _) => {}
    }

    let mut docs = operation.docs.clone();
    let options = arguments.iter().skip(operation.path_parameters.len());
    docs.extend(options.map(|field| format!("`{}`: {}", field.name, field.description)));
    docs.push("# Errors".to_owned());
    docs.push(match operation.errors {
        Some(errors) => format!("{errors} See also the [common errors](Client#errors)."),
        None => "The [common errors](Client#errors).".to_owned(),
    });
    let (call, response) = match (&operation.response, operation.waits_for) {
        (Type::String, _) => ("call_text", "String".to_owned()),
        (response, Some(WaitsFor::Leader)) => ("call_admin", type_name(response)),
        (response, _) => ("call", type_name(response)),
    };
    format!(
        "{docs}
        pub async fn {name}(&self, {parameters}{body_parameter}) -> Result<{response}, ClientError> {{
            {prelude}
            let operation = {request};
            self.{call}(&operation).await
        }}",
        docs = comment(&docs, "    /// "),
        name = name(operation.id),
        parameters = arguments.into_iter().map(parameter).collect::<String>(),
        request = request(operation),
    )
}

fn request(operation: &Operation) -> String {
    let segments = operation.segments(|field| match (&field.kind, field.name) {
        (Type::Machine, name) => format!("{name}.name()"),
        (Type::String, name) => name.to_owned(),
        (_, name) => format!("&{name}.to_string()"),
    });
    let method = operation.method.to_lowercase();
    let mut code = format!("Operation::{method}(&[{}])", segments.join(", "));
    for Field { name, is_required, .. } in &operation.query {
        let value = if *is_required { &format!("Some({name})") } else { *name };
        code += &format!(".query({name:?}, {value})");
    }
    if operation.body.is_some() {
        code += ".json(request)?";
    }
    if !operation.has_timeout || operation.waits_for == Some(WaitsFor::Members) {
        code += ".without_timeout()";
    }
    match operation.retry {
        Retry::WithKey => code + ".random_key()?",
        Retry::IfSet(field) => format!("{code}.idempotent_if(request.{field}.is_some())"),
        Retry::Always if method != "get" => code + ".idempotent()",
        Retry::Always | Retry::Never => code,
    }
}

fn parameter(field: &Field) -> String {
    match (&field.kind, field.is_required) {
        (Type::Machine, true) => format!("{}: impl Machine, ", field.name),
        (kind, true) => format!("{}: {}, ", field.name, type_name(kind)),
        (kind, false) => format!("{}: Option<{}>, ", field.name, type_name(kind)),
    }
}

fn type_name(kind: &Type) -> String {
    match kind {
        // Only the server has a type for the index of its routes.
        Type::Any | Type::Map(_) | Type::Schema("Index") => "serde_json::Value".to_owned(),
        Type::Boolean => "bool".to_owned(),
        Type::Unsigned => "u64".to_owned(),
        Type::String | Type::Machine => "&str".to_owned(),
        Type::Schema(name) => (*name).to_owned(),
        Type::List(item) => format!("Vec<{}>", type_name(item).replace("&str", "String")),
    }
}
