//! Prints the model as type aliases for TypeScript. Only the machine's constant exists at run time.

use heck::ToLowerCamelCase;

use crate::codegen::model::{Body, CONTEXT, Event, INPUT, Member, Model, Stream, Task, Type};
use crate::codegen::source::{WIDTH, emit, quote, wrap};

/// What a constant of a module cannot be called.
const RESERVED: &str = "arguments await break case catch class const continue debugger default \
    delete do else enum eval export exports extends false finally for function globalThis if \
    implements import in instanceof interface let module new null package private protected \
    public require return static super switch this throw true try typeof undefined var void \
    while with yield";

pub(super) fn print(model: &Model) -> String {
    let prefix = &model.identifier;
    let mut out = String::new();
    emit!(out, "// {}\n\nimport type {{ Machine }} from \"quorate\";", model.header);
    let state_doc = match model.has_concurrent_states() {
        true => "The states that an instance can be in. Test those in regions with `inState`.",
        false => "The states that an instance can be in.",
    };
    for (name, is_leaf, doc) in [
        ("State", true, state_doc),
        ("Parent", false, "The parents. In a filter, each stands for its descendants."),
    ] {
        let states = model.states.iter().filter(|state| state.is_leaf == is_leaf);
        // The exact combinations of leaves could exceed the size that TypeScript allows a union.
        let types = states.map(|state| match is_leaf && state.is_concurrent {
            true => format!("`{},${{string}}`", state.path),
            false => quote(&state.path),
        });
        union(&mut out, &format!("{prefix}{name}"), doc, &Vec::from_iter(types));
    }
    for declaration in &model.declarations {
        let name = format!("{prefix}{}", declaration.name);
        match &declaration.body {
            Body::Enum(values) => {
                let values: Vec<String> = values.iter().map(|value| quote(value)).collect();
                union(&mut out, &name, &declaration.doc, &values);
            }
            Body::Object(members) => object(&mut out, prefix, &name, &declaration.doc, members),
        }
    }
    events(&mut out, prefix, &model.events);
    tasks(&mut out, prefix, &model.tasks);
    streams(&mut out, prefix, &model.streams);

    let mut constant = prefix.to_lower_camel_case();
    if RESERVED.split(' ').any(|word| word == constant) {
        constant.push_str("Machine");
    }
    emit!(out);
    comment(&mut out, "", &model.usage);
    emit!(out, "export const {constant}: Machine<{{");
    for name in ["State", "Parent", "Events", CONTEXT, INPUT, "Tasks"] {
        emit!(out, "  {}: {prefix}{name};", name.to_lowercase());
    }
    if !model.streams.is_empty() {
        emit!(out, "  streams: {prefix}Streams;");
    }
    emit!(out, "}}> = {{ name: {} }};", quote(&model.name));
    out
}

fn union(out: &mut String, name: &str, doc: &str, values: &[String]) {
    let short = if values.is_empty() { "never".to_owned() } else { values.join(" | ") };
    let line = format!("export type {name} = {short};");
    emit!(out);
    comment(out, "", doc);
    if values.is_empty() || line.len() <= WIDTH {
        emit!(out, "{line}");
    } else {
        emit!(out, "export type {name} =\n  | {};", values.join("\n  | "));
    }
}

fn object(out: &mut String, prefix: &str, name: &str, doc: &str, members: &[Member]) {
    emit!(out);
    comment(out, "", doc);
    if members.is_empty() {
        return emit!(out, "export type {name} = Record<string, never>;");
    }
    emit!(out, "export type {name} = {{");
    for member in members {
        let mark = if member.may_be_absent { "?" } else { "" };
        let null = if member.may_be_null && member.kind != Type::Json { " | null" } else { "" };
        comment(out, "  ", &member.doc);
        emit!(out, "  {}{mark}: {}{null};", member.name, kind(prefix, &member.kind));
    }
    emit!(out, "}};");
}

/// Wildcards are index signatures. Each has an object type of its own, because within one type the
/// data of an event would have to be compatible with that of the wildcards that match it.
fn events(out: &mut String, prefix: &str, all: &[Event]) {
    let data = |event: &Event| match &event.payload {
        Some(name) => format!("{prefix}{name}"),
        None => "Record<string, unknown>".to_owned(),
    };
    let mut named = String::new();
    let mut patterns = String::new();
    for event in all {
        let name = &event.name;
        let data = data(event);
        match name.strip_suffix(".*") {
            Some(start) => {
                // `invoice.*` also matches `invoice`.
                if !all.iter().any(|other| other.name == start) {
                    emit!(named, "  {}: {data};", key(start));
                }
                patterns += &format!(" & {{\n  [event: `{start}.${{string}}`]: {data};\n}}");
            }
            None if event.is_wildcard() => {
                patterns += &format!(" & {{\n  [event: string]: {data};\n}}")
            }
            None => emit!(named, "  {}: {data};", key(name)),
        }
    }
    emit!(out, "\n/** The events, each with the data that it takes. */");
    emit!(out, "export type {prefix}Events = {{\n{named}}}{patterns};");
}

fn tasks(out: &mut String, prefix: &str, all: &[Task]) {
    emit!(out, "\n/** The tasks, each with what its handler reads and returns. */");
    if all.is_empty() {
        return emit!(out, "export type {prefix}Tasks = Record<never, never>;");
    }
    emit!(out, "export type {prefix}Tasks = {{");
    for task in all {
        let output = match &task.output {
            Some(name) => format!("{prefix}{name}"),
            None => "unknown".to_owned(),
        };
        comment(out, "  ", &task.doc);
        emit!(out, "  {}: {{ input: {prefix}{}; output: {output} }};", key(&task.name), task.input);
    }
    emit!(out, "}};");
}

fn streams(out: &mut String, prefix: &str, all: &[Stream]) {
    if all.is_empty() {
        return;
    }
    emit!(out, "\n/** The streams, each with an item as it is read, and as it is appended. */");
    emit!(out, "export type {prefix}Streams = {{");
    for stream in all {
        let item = kind(prefix, &stream.item);
        let input = kind(prefix, &stream.input);
        comment(out, "  ", &stream.doc);
        emit!(out, "  {}: {{ item: {item}; input: {input} }};", key(&stream.name));
    }
    emit!(out, "}};");
}

fn key(name: &str) -> String {
    let is_plain = name.starts_with(char::is_alphabetic) && !name.contains(['.', ' ', '-']);
    if is_plain { name.to_owned() } else { quote(name) }
}

fn kind(prefix: &str, of: &Type) -> String {
    match of {
        Type::String => "string".to_owned(),
        Type::Int | Type::Double => "number".to_owned(),
        Type::Bool => "boolean".to_owned(),
        Type::Json => "unknown".to_owned(),
        Type::List(item) => format!("{}[]", kind(prefix, item)),
        Type::Map(item) => format!("Record<string, {}>", kind(prefix, item)),
        Type::Declared(name) => format!("{prefix}{name}"),
    }
}

fn comment(out: &mut String, indent: &str, text: &str) {
    // An `@` at the start of a word could be a directive such as `@ts-expect-error`.
    let words = text.split_whitespace().map(|word| format!(" {word}"));
    let text = words.collect::<String>().replace("*/", r"*\/").replace(" @", r" \@");
    match &wrap(&text, indent.len() + "/**  */".len())[..] {
        [] => {}
        [line] => emit!(out, "{indent}/** {line} */"),
        lines => {
            emit!(out, "{indent}/**");
            lines.iter().for_each(|line| emit!(out, "{indent} * {line}"));
            emit!(out, "{indent} */");
        }
    }
}
