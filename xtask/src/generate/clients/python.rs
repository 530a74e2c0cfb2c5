//! The methods of the asyncio client. The fields of a body become arguments.

use super::operation::{Field, Operation, Retry, Type, WaitsFor};
use super::{HEADER, comment, list, wrap};

const INDENT: &str = "        ";

pub(super) fn module(operations: &[Operation]) -> String {
    let methods: String = operations.iter().map(method).collect();
    format!(
        r#"# {HEADER}

from collections.abc import Mapping, Sequence
from typing import Any, cast

from .. import types
from .._machine import AnyMachine, name_of
from .._transport.request import path, present, random_id
from .base import AsyncBase


class AsyncGenerated(AsyncBase):
    """The plain administrative methods of a client."""
{methods}"#
    )
}

fn method(operation: &Operation) -> String {
    let Operation { id, path_parameters, body_fields, query, .. } = operation;
    let mut fields: Vec<_> = path_parameters.iter().chain(body_fields).chain(query).collect();
    fields.sort_by_key(|field| !field.is_required);
    let mut parameters = vec!["self".to_owned()];
    for field in &fields {
        let default = if field.is_required { "" } else { " | None = None" };
        parameters.push(format!("{}: {}{default}", name(field), type_name(&field.kind)));
    }
    // Options must be named, so that a new one cannot change the meaning of a call.
    if let Some(first) = fields.iter().position(|it| !it.is_required && it.kind != Type::Machine) {
        parameters.insert(first + 1, "*".to_owned());
    }

    let entry = |text: String| wrap(&text, &" ".repeat(12), &" ".repeat(16)) + "\n";
    let mut docs = comment(&operation.docs, INDENT).trim_start().to_owned() + "\n";
    if !fields.is_empty() {
        docs += &format!("\n{INDENT}Args:\n");
        docs.extend(fields.iter().map(|it| entry(format!("{}: {}", name(it), it.description))));
    }
    if let Some(errors) = operation.errors {
        docs += &format!("\n{INDENT}Raises:\n{}", entry(format!("QuorateError: {errors}")));
    }
    let response = type_name(&operation.response);
    format!(
        r#"
{signature}
        """{docs}        """
{statements}
        return cast({response}, result)
"#,
        signature =
            list(&format!("    async def {id}("), &parameters, &format!(") -> {response}:"), 4),
        statements = statements(operation).join("\n"),
    )
}

fn statements(operation: &Operation) -> Vec<String> {
    let route = match operation.path.starts_with("/v1/") {
        true => format!("path({})", operation.segments(value)[1..].join(", ")),
        false => format!("{:?}", operation.path),
    };
    let mut statements = Vec::new();
    let mut arguments = vec![format!("{:?}", operation.method), route];
    let entry = |field: &Field| format!("{:?}: {}", field.name, value(field));
    let mut query: Vec<_> = operation.query.iter().map(entry).collect();
    query.extend(operation.has_consistency.then(|| r#""consistency": self._consistency"#.into()));
    if !query.is_empty() {
        statements.push(list(&format!("{INDENT}query = {{"), &query, "}", 4));
        arguments.push("query=query".to_owned());
    }
    if operation.body.is_some() {
        let body: Vec<_> = operation.body_fields.iter().map(entry).collect();
        statements.push(list(&format!("{INDENT}body = {{"), &body, "}", 4));
        arguments.push("body=present(**body)".to_owned());
    }
    match operation.retry {
        Retry::Always => {}
        Retry::WithKey => arguments.push("key=random_id()".to_owned()),
        Retry::IfSet(field) => arguments.push(format!("idempotent={field} is not None")),
        Retry::Never => arguments.push("idempotent=False".to_owned()),
    }
    arguments.extend((operation.waits_for == Some(WaitsFor::Members)).then(|| "wait=1".into()));
    arguments.extend((operation.response == Type::String).then(|| "text=True".into()));
    statements.push(list(&format!("{INDENT}result = await self._call("), &arguments, ")", 4));
    statements
}

fn name<'a>(field: &Field<'a>) -> &'a str {
    if field.name == "from" { "from_" } else { field.name }
}

fn value(field: &Field) -> String {
    match (&field.kind, field.is_required) {
        (Type::Machine, true) => "name_of(machine)".to_owned(),
        (Type::Machine, false) => "None if machine is None else name_of(machine)".to_owned(),
        _ => name(field).to_owned(),
    }
}

fn type_name(kind: &Type) -> String {
    match kind {
        Type::Any => "Any".to_owned(),
        Type::Boolean => "bool".to_owned(),
        Type::Unsigned => "int".to_owned(),
        Type::String => "str".to_owned(),
        Type::Machine => "AnyMachine".to_owned(),
        Type::Schema(name) => format!("types.{name}"),
        Type::List(item) => format!("Sequence[{}]", type_name(item)),
        Type::Map(value) => format!("Mapping[str, {}]", type_name(value)),
    }
}
