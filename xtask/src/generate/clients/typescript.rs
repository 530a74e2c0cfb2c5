//! The methods of the TypeScript client: a base class for each group, such as `client.cluster`.
//! Query parameters and the fields of a body become options.

use heck::{ToLowerCamelCase, ToUpperCamelCase};

use super::operation::{Field, Operation, Retry, Type, WaitsFor};
use super::{HEADER, comment, list};

pub(super) fn module(operations: &[Operation]) -> String {
    let mut code = format!(
        r#"// {HEADER}

import {{ Group, keyed, path, split }} from "../transport/api.js";
import type {{ CallOptions, MachineRef, ReadOptions, Schemas, WriteOptions }} from "../types.js";
import {{ nameOf }} from "../types.js";
import {{ toJson }} from "../util.js";
"#
    );
    for group in operations.chunk_by(|one, next| one.group == next.group) {
        let name = group[0].group.to_upper_camel_case();
        let methods: String = group.iter().map(method).collect();
        code += &format!("\nexport class Generated{name} extends Group {{{methods}}}\n");
    }
    code
}

fn method(operation: &Operation) -> String {
    let Operation { path_parameters, query, body_fields, .. } = operation;
    let mut docs = operation.docs.clone();
    docs.extend(query.iter().map(|it| format!("@param options.{} {}", name(it), it.description)));
    docs.extend(operation.errors.map(|errors| format!("@throws {{QuorateError}} {errors}")));

    let mut options = match (operation.retry, operation.has_consistency) {
        (Retry::WithKey, _) => "options: WriteOptions".to_owned(),
        (_, true) => "options: ReadOptions".to_owned(),
        (_, false) => "options: CallOptions".to_owned(),
    };
    options.extend(operation.body.map(|schema| format!(" & Schemas[{schema:?}]")));
    options.extend(query.iter().map(|field| format!(" & {{ {} }}", declaration(field))));
    if query.iter().chain(body_fields).all(|field| !field.is_required) {
        options += " = {}";
    }
    let parameters: Vec<_> = path_parameters.iter().map(declaration).chain([options]).collect();
    let result = format!("): Promise<{}> {{", type_name(&operation.response));
    format!(
        "\n  /**\n{docs}\n   */\n{signature}\n{statements}\n  }}\n",
        docs = comment(&docs, "   * "),
        signature = list(&format!("  async {}(", operation.name), &parameters, &result, 2),
        statements = statements(operation).join("\n"),
    )
}

fn statements(operation: &Operation) -> Vec<String> {
    let path = match operation.path_parameters.is_empty() {
        true => format!("{:?}", operation.path),
        false => format!("path`{}`", operation.path.replace('{', "${")),
    };
    let mut request = vec![format!("method: {:?}", operation.method), format!("path: {path}")];
    let mut statements = Vec::new();
    let mut options = "options".to_owned();
    let mut query = "";
    if !operation.query.is_empty() {
        let names: Vec<_> = operation.query.iter().map(name).collect();
        let entries: Vec<_> = operation.query.iter().map(query_entry).collect();
        statements.push(format!("    const {{ {}, ...rest }} = options;", names.join(", ")));
        statements.push(list("    const parameters = { ", &entries, " };", 2));
        options = "rest".to_owned();
        query = ", parameters";
    }
    if operation.body.is_some() {
        statements.push(format!("    const {{ call, fields }} = split({options});"));
        request.push("body: toJson(fields)".to_owned());
        options = "call".to_owned();
    }
    match operation.retry {
        Retry::Always => {}
        Retry::WithKey => options = format!("keyed({options})"),
        Retry::IfSet(field) => request.push(format!("once: options.{field} == null")),
        Retry::Never => request.push("once: true".to_owned()),
    }
    match (operation.waits_for, operation.retry) {
        (Some(WaitsFor::Members), _) => request.push("waitMs: 1000".to_owned()),
        (Some(WaitsFor::Leader), _) | (_, Retry::Never) => {
            request.push("waitMs: options.timeoutMs ?? this.api.transport.timeoutMs".to_owned());
        }
        (None, _) => {}
    }
    let send = match operation.response == Type::String {
        true => "text".to_owned(),
        false => format!("send<{}>", type_name(&operation.response)),
    };
    statements.push(list("    const request = { ", &request, " } as const;", 2));
    statements.push(format!("    return this.api.{send}(request, {options}{query});"));
    statements
}

fn name(field: &Field) -> String {
    field.name.to_lower_camel_case()
}

fn query_entry(field: &Field) -> String {
    match field.kind == Type::Machine {
        true => "machine: machine && nameOf(machine)".to_owned(),
        false => format!("{}: {}", field.name, name(field)),
    }
}

fn declaration(field: &Field) -> String {
    match field.is_required {
        true => format!("{}: {}", name(field), type_name(&field.kind)),
        false => format!("{}?: {} | undefined", name(field), type_name(&field.kind)),
    }
}

fn type_name(kind: &Type) -> String {
    match kind {
        Type::Any => "unknown".to_owned(),
        Type::Boolean => "boolean".to_owned(),
        Type::Unsigned => "number".to_owned(),
        Type::String => "string".to_owned(),
        Type::Machine => "MachineRef".to_owned(),
        Type::Schema(name) => format!("Schemas[{name:?}]"),
        Type::List(item) => format!("{}[]", type_name(item)),
        Type::Map(value) => format!("Record<string, {}>", type_name(value)),
    }
}
