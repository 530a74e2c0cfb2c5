//! Prints the model as a Rust module with serde types, which implements `quorate_client::Machine`.

use heck::ToShoutySnakeCase;

use crate::codegen::model::{
    Body, CONTEXT, Event, INPUT, Member, Model, Task, Type, event_identifier,
};
use crate::codegen::names::{Scope, camel_identifier, snake_identifier};
use crate::codegen::source::{emit, quote, wrap};

/// The strict and the reserved keywords of all editions.
const KEYWORDS: &str = "abstract as async await become box break const continue crate do dyn else \
    enum extern false final fn for gen if impl in let loop macro match mod move mut override priv \
    pub ref return self static struct super trait true try type typeof unsafe unsized use virtual \
    where while yield";
/// The types that the module needs besides those of the model.
const TYPES: &str = "BTreeMap Deserialize Event Into Option Self Serialize State String Vec None";

const DERIVE_FOR_NAMES: &str =
    "#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]";

pub(super) fn print(model: &Model) -> String {
    let mut out = String::new();
    emit!(out, "//! {}\n", model.header);
    emit!(out, "#![cfg_attr(rustfmt, rustfmt::skip)]");
    emit!(out, "#![allow(dead_code, missing_docs, unreachable_pub, unused_imports)]");
    emit!(out, "#![allow(clippy::all, clippy::pedantic, rustdoc::all)]\n");
    emit!(out, "use std::collections::BTreeMap;\n\nuse serde::{{Deserialize, Serialize}};");
    machine(&mut out, model);

    let states = model.states.iter().map(|it| (it.path.as_str(), it.doc.as_str()));
    comment(&mut out, "The states. In a filter, a parent stands for its descendants.");
    let other_doc = match model.has_concurrent_states() {
        true => {
            "The leaves of all regions, joined by commas, or a state of another version. Test it \
             with `quorate_client::in_state`."
        }
        false => "A state of another version.",
    };
    names(&mut out, "State", states, other_doc);
    events(&mut out, &model.events);
    for task in &model.tasks {
        task_type(&mut out, task);
    }
    let mut constants = Scope::default();
    for stream in &model.streams {
        let constant = constants.claim(&stream.identifier.to_shouty_snake_case());
        comment(
            &mut out,
            &format!("{} Its items have the type `{}`.", stream.doc, kind(&stream.item)),
        );
        emit!(out, "pub const {constant}: &str = {};", quote(&stream.name));
    }
    for declaration in &model.declarations {
        comment(&mut out, &declaration.doc);
        match &declaration.body {
            Body::Enum(values) => {
                let values = values.iter().map(|value| (value.as_str(), ""));
                names(&mut out, &declaration.name, values, "A value of another version.");
            }
            Body::Object(members) => object(&mut out, &declaration.name, members),
        }
    }
    out
}

fn machine(out: &mut String, model: &Model) {
    let mut name = model.identifier.clone();
    let declared = model.declarations.iter().map(|it| it.name.as_str());
    let tasks = model.tasks.iter().map(|it| it.identifier.as_str());
    let taken: Vec<&str> = TYPES.split(' ').chain(declared).chain(tasks).collect();
    while taken.contains(&name.as_str()) {
        name.push_str("Machine");
    }
    comment(out, &model.usage);
    emit!(out, "#[derive(Clone, Copy, Debug)]\npub struct {name};\n");
    emit!(out, "impl quorate_client::Machine for {name} {{");
    for name in ["State", "Event", INPUT, CONTEXT] {
        emit!(out, "    type {name} = {name};");
    }
    emit!(out, "\n    fn name(&self) -> &str {{\n        {}\n    }}\n}}", quote(&model.name));
}

/// An enum of strings, given with their descriptions. Its last variant holds any other string.
fn names<'a>(
    out: &mut String,
    name: &str,
    values: impl Iterator<Item = (&'a str, &'a str)>,
    other_doc: &str,
) {
    let mut scope = Scope::reserving(&["Self"]);
    emit!(out, "{DERIVE_FOR_NAMES}\npub enum {name} {{");
    for (value, doc) in values {
        let variant = scope.claim(&camel_identifier(value, "Value"));
        member_comment(out, doc);
        rename(out, value, &variant);
        emit!(out, "    {variant},");
    }
    member_comment(out, other_doc);
    emit!(out, "    #[serde(untagged)]\n    {}(String),\n}}", scope.claim("Other"));
}

fn events(out: &mut String, all: &[Event]) {
    let mut scope = Scope::reserving(&["Self"]);
    let (wildcards, named): (Vec<_>, Vec<_>) = all.iter().partition(|event| event.is_wildcard());
    let mut variants = String::new();
    for event in named {
        let variant = scope.claim(&event_identifier(&event.name));
        let data = event.payload.as_ref().map(|name| format!("({name})")).unwrap_or_default();
        rename(&mut variants, &event.name, &variant);
        emit!(variants, "    {variant}{data},");
    }
    // serde wants untagged variants last.
    for event in wildcards {
        let variant = scope.claim(&event_identifier(&event.name));
        let data = event.payload.as_deref().unwrap_or("serde_json::Value");
        let start =
            format!("    /// An event that matches `{}`.\n    #[serde(untagged)]", event.name);
        emit!(variants, "{start}\n    {variant} {{ event: String, data: {data} }},");
    }
    comment(out, "The events with their data.");
    emit!(out, "#[derive(Clone, Debug, PartialEq, Serialize)]");
    emit!(out, "#[serde(tag = \"event\", content = \"data\")]\npub enum Event {{\n{variants}}}");
}

fn task_type(out: &mut String, task: &Task) {
    let name = &task.identifier;
    comment(out, &task.doc);
    emit!(out, "#[derive(Clone, Copy, Debug)]\npub struct {name};\n");
    emit!(out, "impl quorate_client::TaskType for {name} {{");
    emit!(out, "    type Input = {};", task.input);
    emit!(out, "    type Output = {};", task.output.as_deref().unwrap_or("()"));
    emit!(out, "\n    fn name(&self) -> &str {{\n        {}\n    }}\n}}", quote(&task.name));
}

fn object(out: &mut String, name: &str, members: &[Member]) {
    let mut scope = Scope::default();
    let fields = members.iter().map(|member| {
        let field = snake_identifier(&member.name);
        let is_keyword = KEYWORDS.split(' ').any(|word| word == field);
        (scope.claim(&if is_keyword { format!("{field}_") } else { field }), member)
    });
    let fields: Vec<(String, &Member)> = fields.collect();
    // With a required field, `Default` would let the user forget it.
    let required = members.iter().filter(|member| !member.may_be_absent).count();
    let default = if required == 0 { " Default," } else { "" };
    emit!(out, "#[derive(Clone, Debug,{default} PartialEq, Serialize, Deserialize)]");
    emit!(out, "pub struct {name} {{");
    for (field, member) in &fields {
        member_comment(out, &member.doc);
        rename(out, &member.name, field);
        if member.may_be_absent {
            emit!(out, "    #[serde(skip_serializing_if = \"Option::is_none\")]");
            emit!(out, "    pub {field}: Option<{}>,", kind(&member.kind));
        } else {
            emit!(out, "    pub {field}: {},", kind(&member.kind));
        }
    }
    emit!(out, "}}");
    if name != CONTEXT && (1..members.len()).contains(&required) {
        constructor(out, name, &fields);
    }
}

fn constructor(out: &mut String, name: &str, fields: &[(String, &Member)]) {
    let mut parameters = Vec::new();
    let mut values = String::new();
    for (field, member) in fields {
        if member.may_be_absent {
            emit!(values, "            {field}: None,");
        } else if member.kind == Type::String {
            parameters.push(format!("{field}: impl Into<String>"));
            emit!(values, "            {field}: {field}.into(),");
        } else {
            parameters.push(format!("{field}: {}", kind(&member.kind)));
            emit!(values, "            {field},");
        }
    }
    emit!(out, "\nimpl {name} {{\n    /// Sets the required fields, and leaves out the others.");
    emit!(out, "    pub fn new({}) -> Self {{", parameters.join(", "));
    emit!(out, "        Self {{\n{values}        }}\n    }}\n}}");
}

fn kind(of: &Type) -> String {
    match of {
        Type::String => "String".to_owned(),
        Type::Int => "i64".to_owned(),
        Type::Double => "f64".to_owned(),
        Type::Bool => "bool".to_owned(),
        Type::Json => "serde_json::Value".to_owned(),
        Type::List(item) => format!("Vec<{}>", kind(item)),
        Type::Map(item) => format!("BTreeMap<String, {}>", kind(item)),
        Type::Declared(name) => name.clone(),
    }
}

fn rename(out: &mut String, name: &str, identifier: &str) {
    if name != identifier {
        emit!(out, "    #[serde(rename = {})]", quote(name));
    }
}

/// Starts an item.
fn comment(out: &mut String, text: &str) {
    emit!(out);
    doc_lines(text, 4).iter().for_each(|line| emit!(out, "/// {line}"));
}

fn member_comment(out: &mut String, text: &str) {
    doc_lines(text, 8).iter().for_each(|line| emit!(out, "    /// {line}"));
}

/// `cargo test` would run a fenced block in a description.
fn doc_lines(text: &str, indent: usize) -> Vec<String> {
    wrap(&text.replace("```", r"\`\`\`").replace("~~~", r"\~\~\~"), indent)
}
