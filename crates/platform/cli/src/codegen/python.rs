//! Prints the model as `Literal`s and `TypedDict`s for Python 3.10.

use heck::ToShoutySnakeCase;
use quorate_api::text::is_hidden;

use crate::codegen::model::{
    Body, CONTEXT, Declaration, INPUT, Member, Model, Type, event_identifier,
};
use crate::codegen::names::Scope;
use crate::codegen::source::{WIDTH, emit, wrap};

/// The keywords, and the built-in types that annotations use.
const RESERVED: &str = "and as assert async await break class continue def del elif else except \
    finally for from global if import in is lambda nonlocal not or pass raise return try while \
    with yield bool dict float int list str";

pub(super) fn print(model: &Model) -> String {
    let prefix = &model.identifier;
    let mut out = String::new();
    let (wildcards, names): (Vec<_>, Vec<_>) =
        model.events.iter().filter(|it| it.payload.is_none()).partition(|it| it.is_wildcard());

    let mut types =
        model.members().map(|it| &it.kind).chain(model.streams.iter().map(|it| &it.item));
    let has_any = types.any(|it| *it.innermost() == Type::Json);
    emit!(out, "# {}\n# fmt: off\n", model.header);
    import(
        &mut out,
        "typing",
        &[
            ("Any", has_any),
            ("Final", true),
            ("Literal", true),
            ("NewType", !wildcards.is_empty() || model.has_concurrent_states()),
            ("TypeAlias", true),
        ],
    );
    // Importing `TaskInput` by name would clash with the types of a machine called `task`.
    emit!(out, "\nimport quorate");
    import(
        &mut out,
        "typing_extensions",
        &[
            ("Never", model.events.is_empty()),
            ("NotRequired", model.members().any(|it| it.may_be_absent)),
            ("TypedDict", true),
        ],
    );

    let mut states = literal(model.states.iter().map(|state| state.path.as_str()));
    if model.has_concurrent_states() {
        let name = format!("{prefix}Configuration");
        emit!(out, "\n{name} = NewType(\"{name}\", str)");
        let doc = "The leaves of all regions, joined by commas. Test it with `quorate.in_state`.";
        docstring(&mut out, "", doc);
        states = format!("{states} | {name}");
    }
    alias(&mut out, &format!("{prefix}State"), &states, "The paths of all states.");
    for declaration in &model.declarations {
        let name = format!("{prefix}{}", declaration.name);
        match &declaration.body {
            Body::Enum(values) => {
                alias(
                    &mut out,
                    &name,
                    &literal(values.iter().map(String::as_str)),
                    &declaration.doc,
                );
            }
            Body::Object(_) if is_task_input(model, declaration) => {
                task_input(&mut out, prefix, declaration);
            }
            Body::Object(_) => typed_dict(&mut out, prefix, declaration),
        }
    }

    let mut events = event_classes(&mut out, model);
    if !names.is_empty() {
        events.push(literal(names.iter().map(|event| event.name.as_str())));
    }
    if !wildcards.is_empty() {
        // `Literal` has no patterns, and `str` would let every misspelling pass.
        let name = format!("{prefix}WildcardEvent");
        end_class(&mut out);
        emit!(out, "\n{name} = NewType(\"{name}\", str)");
        let keys: Vec<String> = wildcards.iter().map(|it| format!("`{}`", it.name)).collect();
        docstring(
            &mut out,
            "",
            &format!("The name of an event that matches {}.", keys.join(" or ")),
        );
        events.push(name);
    }
    let events = match &events[..] {
        [] => "Never".to_owned(),
        [one] => one.clone(),
        all => format!("(\n    {}\n)", all.join("\n| ").replace('\n', "\n    ")),
    };
    let doc = "An event: its class if it has a payload, and otherwise its name.";
    alias(&mut out, &format!("{prefix}Event"), &events, doc);

    let mut constants = Scope::reserving(&[&prefix.to_shouty_snake_case()]);
    let tasks = task_types(&mut out, model, &mut constants);
    stream_types(&mut out, model, &mut constants);

    emit!(out, "\n{}: Final[\n    quorate.Machine[", prefix.to_shouty_snake_case());
    for name in ["State", "Event", INPUT, CONTEXT] {
        emit!(out, "        {prefix}{name},");
    }
    if tasks.is_empty() {
        emit!(out, "    ]\n] = quorate.Machine({})", quote(&model.name));
    } else {
        emit!(out, "    ]\n] = quorate.Machine(\n    {},\n    tasks=(", quote(&model.name));
        emit!(out, "        {},\n    ),\n)", tasks.join(",\n        "));
    }
    docstring(&mut out, "", &model.usage);
    out
}

/// Declares a class for each event with a payload, and returns their names.
///
/// Python's types cannot make one argument depend on the value of another, so the name of an event
/// and its payload have to be one argument.
fn event_classes(out: &mut String, model: &Model) -> Vec<String> {
    let prefix = &model.identifier;
    let declared = model.declarations.iter().map(|it| it.name.as_str());
    let mut scope = Scope::reserving(&declared.chain(["WildcardEvent"]).collect::<Vec<_>>());
    let mut classes = Vec::new();
    for event in &model.events {
        let payload = model.declarations.iter().find(|it| event.payload.as_ref() == Some(&it.name));
        let Some(payload) = payload else { continue };
        let class = scope.claim(&format!("{}Event", event_identifier(&event.name)));
        let (doc, parameter, name) = if event.is_wildcard() {
            ("An event that matches", "name: str, ", "name".to_owned())
        } else {
            ("The event", "", quote(&event.name))
        };
        let is_optional = payload.body.members().iter().all(|it| it.may_be_absent);
        let default = if is_optional { " | None = None" } else { "" };
        let data = format!("data: {prefix}{}{default}", payload.name);
        emit!(out, "\n\nclass {prefix}{class}(quorate.EventWithData):");
        docstring(out, "    ", &format!("{doc} `{}`, with its data.", event.name));
        emit!(out, "\n    def __init__(self, {parameter}{data}) -> None:");
        emit!(out, "        super().__init__({name}, data)");
        classes.push(format!("{prefix}{class}"));
    }
    classes
}

/// Declares a constant for each task, and returns their names.
fn task_types(out: &mut String, model: &Model, scope: &mut Scope) -> Vec<String> {
    let prefix = &model.identifier;
    let mut constants = Vec::new();
    for task in &model.tasks {
        let constant = scope.claim(&task.identifier.to_shouty_snake_case());
        let input = format!("{prefix}{}", task.input);
        let output = task.output.as_ref().map_or("object".to_owned(), |it| format!("{prefix}{it}"));
        emit!(out, "\n{constant}: Final = quorate.TaskType[{input}, {output}](");
        emit!(out, "    {}, {input}\n)", quote(&task.name));
        docstring(out, "", &task.doc);
        constants.push(constant);
    }
    constants
}

/// Declares a constant for each stream.
fn stream_types(out: &mut String, model: &Model, scope: &mut Scope) {
    for stream in &model.streams {
        let constant = scope.claim(&stream.identifier.to_shouty_snake_case());
        let item = kind(&model.identifier, &stream.item);
        let input = kind(&model.identifier, &stream.input);
        emit!(out, "\n{constant}: Final = quorate.StreamType[{item}, {input}](");
        emit!(out, "    {}\n)", quote(&stream.name));
        docstring(out, "", &stream.doc);
    }
}

fn is_task_input(model: &Model, declaration: &Declaration) -> bool {
    model.tasks.iter().any(|task| task.input == declaration.name)
}

/// The input of a task has attributes, so it is a class and not a `TypedDict`.
fn task_input(out: &mut String, prefix: &str, declaration: &Declaration) {
    let members = declaration.body.members();
    emit!(out, "\n\nclass {prefix}{}(quorate.TaskInput):", declaration.name);
    docstring(out, "    ", &declaration.doc);
    if !members.is_empty() {
        emit!(out);
    }
    for member in members {
        let kind = kind(prefix, &member.kind);
        if suits_a_class(member) {
            let default = if member.may_be_absent { " | None = None" } else { "" };
            emit!(out, "    {}: {kind}{default}", member.name);
            docstring(out, "    ", &member.doc);
        } else {
            emit!(out, "    # input[{}]: {kind}", quote(&member.name));
        }
    }
}

/// In a class, a capital could hide a type, and `__` at the start changes the name.
fn suits_a_class(member: &Member) -> bool {
    member.name.starts_with(char::is_lowercase) && !RESERVED.split(' ').any(|it| it == member.name)
}

fn import(out: &mut String, module: &str, names: &[(&str, bool)]) {
    let used: Vec<&str> = names.iter().filter(|(_, is_used)| *is_used).map(|it| it.0).collect();
    if !used.is_empty() {
        emit!(out, "from {module} import {}", used.join(", "));
    }
}

fn alias(out: &mut String, name: &str, value: &str, doc: &str) {
    end_class(out);
    emit!(out, "\n{name}: TypeAlias = {value}");
    docstring(out, "", doc);
}

/// PEP 8 puts a second blank line after a class.
fn end_class(out: &mut String) {
    if out.lines().next_back().is_some_and(|line| line.starts_with(' ')) {
        emit!(out);
    }
}

fn literal<'a>(values: impl Iterator<Item = &'a str>) -> String {
    let lines = values.map(|value| format!("    {},\n", quote(value)));
    format!("Literal[\n{}]", lines.collect::<String>())
}

fn typed_dict(out: &mut String, prefix: &str, declaration: &Declaration) {
    let doc = &declaration.doc;
    let members = declaration.body.members();
    let name = format!("{prefix}{}", declaration.name);
    if members.iter().all(suits_a_class) {
        emit!(out, "\n\nclass {name}(TypedDict):");
        docstring(out, "    ", doc);
        if !members.is_empty() {
            emit!(out);
        }
        for member in members {
            emit!(out, "    {}: {}", member.name, annotation(prefix, member));
            docstring(out, "    ", &member.doc);
        }
    } else {
        end_class(out);
        emit!(out, "\n{name} = TypedDict(\n    \"{name}\",\n    {{");
        for member in members {
            // After a plain `#`, the text could be a directive such as `type: ignore`.
            wrap(&member.doc, 11).iter().for_each(|line| emit!(out, "        #: {line}"));
            emit!(out, "        \"{}\": {},", member.name, annotation(prefix, member));
        }
        emit!(out, "    }},\n)");
        docstring(out, "", doc);
    }
}

fn annotation(prefix: &str, member: &Member) -> String {
    let mut text = kind(prefix, &member.kind);
    if member.may_be_null && member.kind != Type::Json {
        text.push_str(" | None");
    }
    if member.may_be_absent { format!("NotRequired[{text}]") } else { text }
}

fn kind(prefix: &str, of: &Type) -> String {
    match of {
        Type::String => "str".to_owned(),
        Type::Int => "int".to_owned(),
        Type::Double => "float".to_owned(),
        Type::Bool => "bool".to_owned(),
        Type::Json => "Any".to_owned(),
        Type::List(item) => format!("list[{}]", kind(prefix, item)),
        Type::Map(item) => format!("dict[str, {}]", kind(prefix, item)),
        Type::Declared(name) => format!("{prefix}{name}"),
    }
}

fn docstring(out: &mut String, indent: &str, text: &str) {
    const QUOTES: &str = r#"""""#;
    let lines = wrap(text, indent.len() + QUOTES.len());
    let mut text = lines.join(&format!("\n{indent}")).replace('\\', r"\\");
    if text.contains(QUOTES) || text.ends_with('"') {
        text = text.replace('"', r#"\""#);
    }
    if indent.len() + text.len() + 2 * QUOTES.len() > WIDTH {
        emit!(out, "{indent}{QUOTES}{text}\n{indent}{QUOTES}");
    } else if !text.is_empty() {
        emit!(out, "{indent}{QUOTES}{text}{QUOTES}");
    }
}

fn quote(text: &str) -> String {
    let escaped = text.chars().map(|c| match c {
        '"' | '\\' => format!("\\{c}"),
        _ if is_hidden(c) => format!("\\U{:08x}", u32::from(c)),
        _ => c.to_string(),
    });
    format!("\"{}\"", escaped.collect::<String>())
}
