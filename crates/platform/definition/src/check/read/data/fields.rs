//! Reads the field declarations of a context or a payload.

use std::sync::Arc;

use crate::check::read::annotations::description;
use crate::check::read::data::expressions::report_compile_error;
use crate::check::schema::keys::{FieldTable, ITEM_KEYS, TYPES, check_keys};
use crate::expr::field::{
    Field, FieldError, MAX_CONTEXT_BYTES, MAX_FIELDS, MAX_ITEMS, MAX_TYPE_DEPTH, MAX_TYPE_PARTS,
    is_identifier, position,
};
use crate::expr::{Data, Declarations, Expression, Kind, Type};
use crate::foundation::limits::MAX_VALUES;
use crate::foundation::meter::Meter;
use crate::foundation::names::MAX_NAME_BYTES;
use crate::foundation::quote::quoted;
use crate::syntax::diagnostic::{Report, Span};
use crate::syntax::format::Format;
use crate::syntax::members::{boolean, find, object, string, type_mismatch};
use crate::syntax::tree::{Item, Member, Value};
use crate::syntax::wording::{assignment, join};

/// The keys that only some types accept.
const TYPED_KEYS: [(&str, &[&str]); 6] = [
    ("min", &["int", "double", "timestamp", "duration"]),
    ("max", &["int", "double", "timestamp", "duration"]),
    ("maxLength", &["string", "list", "map"]),
    ("values", &["enum"]),
    ("items", &["list", "map"]),
    ("fields", &["object"]),
];
/// How many bytes a default value may grow when the defaults of its omitted members are filled in.
/// Without this limit, a short definition could describe huge values.
const MAX_FILLED_BYTES: usize = 4 * 1024;

/// Reads the field declarations in `found`, and sorts them by name. Only the top-level fields of
/// `context` may have a `defaultExpr`.
pub(crate) fn read(found: &Member, path: &str, report: &mut Report) -> Vec<Field> {
    let mut fields = read_level(found, path, 1, report);
    if let (Value::Object(members), "context") = (&found.item.value, path) {
        computed_defaults(members, &mut fields, report);
    }
    fields
}

fn read_level(found: &Member, path: &str, depth: usize, report: &mut Report) -> Vec<Field> {
    let Some(members) = object(&found.item, path, report) else { return Vec::new() };
    if members.len() > MAX_FIELDS {
        let message = format!("too many fields: {} (limit {MAX_FIELDS})", members.len());
        report.error(found.key_span, path, message, None);
        return Vec::new();
    }
    let mut fields: Vec<Field> =
        members.iter().filter_map(|member| field(member, path, depth, report)).collect();
    fields.sort_by(|a, b| a.name.cmp(&b.name));
    fields
}

fn field(found: &Member, parent: &str, depth: usize, report: &mut Report) -> Option<Field> {
    let name = found.key.as_str();
    let path = &join(parent, &found.key);
    check_field_name(found, path, report)?;
    let members = object(&found.item, path, report)?;
    check_keys(members, path, &FieldTable::KEYS, report);
    if let Some(found) = find(members, "defaultExpr").filter(|_| parent != "context") {
        let message = "`defaultExpr` applies only to the top-level fields of the context";
        let hint = Some("use `default`, or make the field optional and test it with has()".into());
        report.error(found.key_span, &join(path, "defaultExpr"), message, hint);
    }
    let mut field = declaration(name, (members, found.key_span), path, depth, report)?;
    default(members, path, &mut field, report);
    field.description = description(members, path, report);
    if let Some(found) = find(members, "internal") {
        field.is_internal = boolean(found, path, report);
        let has_default = field.default.is_some() || find(members, "defaultExpr").is_some();
        if field.is_internal && !(parent == "context" && has_default) {
            let message = "`internal` applies only to a context field with an initial value";
            let hint = Some("give it `default`, `defaultExpr` or `optional`".to_owned());
            report.error(found.key_span, &join(path, "internal"), message, hint);
        }
    }
    Some(field)
}

/// Reports the key of `found`, and returns `None`, unless it can be the name of a field.
pub(crate) fn check_field_name(found: &Member, path: &str, report: &mut Report) -> Option<()> {
    check_identifier("field", found, path, report)
}

/// The same for anything else that expressions name. `what` describes it in the message.
pub(super) fn check_identifier(
    what: &str,
    found: &Member,
    path: &str,
    report: &mut Report,
) -> Option<()> {
    if is_identifier(&found.key) && found.key.len() <= MAX_NAME_BYTES {
        return Some(());
    }
    let hint = "use up to 64 ASCII letters, digits and `_`, and do not start with a digit";
    report.error(found.key_span, path, format!("invalid {what} name"), Some(hint.to_owned()));
    None
}

/// Reads a type and its constraints. The name of the items of a list or a map is empty.
fn declaration(
    name: &str,
    (members, span): (&[Member], Span),
    path: &str,
    depth: usize,
    report: &mut Report,
) -> Option<Field> {
    let Some(written) = find(members, "type") else {
        report.error(span, path, "missing key `type`", Some(types_hint()));
        return None;
    };
    let keyword = type_name(&written.item, &join(path, "type"), report)?;
    for (key, types) in TYPED_KEYS.iter().filter(|(_, types)| !types.contains(&keyword)) {
        if let Some(found) = find(members, key) {
            let message = format!("`{key}` does not apply to the type {keyword:?}");
            let hint = Some(format!("it applies to {}", types.join(", ")));
            report.error(found.key_span, &join(path, key), message, hint);
        }
    }
    let mut field = of_type(name, (keyword, written.item.span), members, path, depth, report)?;
    if !field.kind.is_within(MAX_TYPE_DEPTH, &mut { MAX_TYPE_PARTS }) {
        let message = format!("too many declarations in one field (limit {MAX_TYPE_PARTS})");
        report.error(span, path, message, None);
        return None;
    }
    let applies = |key: &str| {
        let is_listed = TYPED_KEYS.iter().any(|it| it.0 == key && it.1.contains(&keyword));
        find(members, key).filter(|_| is_listed)
    };
    let [min, max] = ["min", "max"]
        .map(|key| applies(key).and_then(|it| literal(it, &field, path, "bound", report)));
    field.min = min;
    field.max = max;
    if let Some(found) = applies("maxLength") {
        let path = join(path, "maxLength");
        let max = if keyword == "string" { MAX_CONTEXT_BYTES } else { MAX_ITEMS };
        if let Value::Int(length) = found.item.value
            && (1..=max as i64).contains(&length)
        {
            field.max_length = Some(length);
        } else if found.item.value != Value::Invalid {
            let message = format!("`maxLength` must be between 1 and {max}");
            report.error(found.item.span, &path, message, None);
        }
    }
    Some(field)
}

fn type_name<'i>(item: &'i Item, path: &str, report: &mut Report) -> Option<&'i str> {
    let name = string(item, path, report)?;
    if !TYPES.contains(&name) {
        let hint = report.suggestion(name, TYPES).unwrap_or_else(types_hint);
        report.error(item.span, path, format!("unknown type {}", quoted(name)), Some(hint));
        return None;
    }
    Some(name)
}

fn types_hint() -> String {
    format!("expected one of {}", TYPES.join(", "))
}

/// Builds a field of the type `keyword`, with the parameters of that type from `members`.
fn of_type(
    name: &str,
    (keyword, span): (&str, Span),
    members: &[Member],
    path: &str,
    depth: usize,
    report: &mut Report,
) -> Option<Field> {
    let (key, example) = match keyword {
        "string" => return Some(Field::new(name, Type::String)),
        "int" => return Some(Field::new(name, Type::Int)),
        "double" => return Some(Field::new(name, Type::Double)),
        "bool" => return Some(Field::new(name, Type::Bool)),
        "timestamp" => return Some(Field::new(name, Type::Timestamp)),
        "duration" => return Some(Field::new(name, Type::Duration)),
        "json" => return Some(Field::new(name, Type::Json)),
        "enum" => ("values", r#"["low", "high"]"#),
        "object" if report.format == Format::Toml => ("fields", r#"{ qty = { type = "int" } }"#),
        "object" => ("fields", r#"{"qty": {"type": "int"}}"#),
        _ => ("items", r#""string""#),
    };
    let Some(found) = find(members, key) else {
        let hint = format!("declare this {keyword} as in {}", assignment(report, key, example));
        report.error(span, path, format!("missing key `{key}`"), Some(hint));
        return None;
    };
    let path = &join(path, key);
    if keyword == "enum" {
        return Some(Field::enumeration(name, values(found, path, report)?));
    }
    if depth == MAX_TYPE_DEPTH {
        let message = format!("types are nested too deeply (limit {MAX_TYPE_DEPTH} levels)");
        report.error(found.key_span, path, message, Some("use the type \"json\"".to_owned()));
        return None;
    }
    if keyword == "object" {
        return Some(Field::object(name, read_level(found, path, depth + 1, report)));
    }
    let item = items("", found, path, depth + 1, report)?;
    let container = if keyword == "list" { Type::List } else { Type::Map };
    Some(Field::container(name, container, item))
}

/// Reads the `items` of a list, a map or a stream, whose type is at the level `depth`.
pub(super) fn items(
    name: &str,
    found: &Member,
    path: &str,
    depth: usize,
    report: &mut Report,
) -> Option<Field> {
    if let Value::Object(members) = &found.item.value {
        check_keys(members, path, &ITEM_KEYS, report);
        return declaration(name, (members, found.key_span), path, depth, report);
    }
    let keyword = (type_name(&found.item, path, report)?, found.item.span);
    of_type(name, keyword, &[], path, depth, report)
}

/// Reads the `values` of an enum, and sorts them.
fn values(found: &Member, path: &str, report: &mut Report) -> Option<Vec<String>> {
    let Value::Array(items) = &found.item.value else {
        type_mismatch(&found.item, path, "an array of strings", report);
        return None;
    };
    if items.is_empty() || items.len() > MAX_VALUES {
        let message = format!("expected 1 to {MAX_VALUES} values, found {}", items.len());
        report.error(found.item.span, path, message, None);
        return None;
    }
    let mut values: Vec<String> = Vec::new();
    for item in items {
        let Some(value) = string(item, path, report) else { continue };
        match values.binary_search_by(|known| known.as_str().cmp(value)) {
            _ if value.len() > MAX_NAME_BYTES => {
                let message = format!("a value can be at most {MAX_NAME_BYTES} bytes long");
                report.error(item.span, path, message, None);
            }
            Ok(_) => {
                report.error(item.span, path, format!("duplicate value {}", quoted(value)), None)
            }
            Err(at) => values.insert(at, value.to_owned()),
        }
    }
    Some(values)
}

/// Reads the keys `default` and `optional` of a field declaration.
fn default(members: &[Member], path: &str, field: &mut Field, report: &mut Report) {
    let optional = find(members, "optional").is_some_and(|found| boolean(found, path, report));
    let mut defaults = ["default", "defaultExpr"].into_iter().filter_map(|key| find(members, key));
    match (defaults.next(), defaults.next()) {
        (Some(found), _) if optional => {
            let message = "an optional field cannot have a default";
            report.error(found.key_span, &join(path, &found.key), message, None);
        }
        (_, Some(found)) => {
            let message = "a field cannot have both `default` and `defaultExpr`";
            report.error(found.key_span, &join(path, &found.key), message, None);
        }
        (Some(found), _) if found.key == "default" => {
            field.default = literal(found, field, path, "default value", report);
        }
        _ => field.default = optional.then_some(Data::Null),
    }
}

/// Reads a value of `field` that is written in the definition. `what` names it in messages.
fn literal(
    found: &Member,
    field: &Field,
    path: &str,
    what: &str,
    report: &mut Report,
) -> Option<Data> {
    let written = data_of(&found.item.value)?;
    let path = join(path, &found.key);
    let limit = written.to_string().len() * 8 + MAX_FILLED_BYTES;
    let (message, hint) = match field.accept(written, &Meter::default()) {
        Ok(value) if value.bytes() <= limit => {
            return Some(value);
        }
        Ok(_) => (format!("{what} is too large with the defaults of its members"), None),
        Err(FieldError { field: inner, kind }) if inner != field.name => {
            (format!("invalid {what}: {inner} {kind}"), None)
        }
        Err(error) => {
            let is_text = matches!(found.item.value, Value::String(_));
            let is_expression =
                found.key == "default" && is_text && field.kind.kind() != Kind::String;
            let hint = is_expression.then(|| "for an expression, use `defaultExpr`".to_owned());
            (format!("{what} {}", error.kind), hint)
        }
    };
    report.error(found.item.span, &path, message, hint);
    None
}

/// Reads each `defaultExpr` of the context. Such an expression can read only the fields without a
/// `defaultExpr`.
fn computed_defaults(members: &[Member], fields: &mut [Field], report: &mut Report) {
    let written = |found: &'_ Member| -> Option<(usize, Item)> {
        let Value::Object(keys) = &found.item.value else { return None };
        Some((position(fields, &found.key)?, find(keys, "defaultExpr")?.item.clone()))
    };
    let written: Vec<(usize, Item)> = members.iter().filter_map(written).collect();
    for (index, item) in &written {
        let field = &fields[*index];
        let path = join(&join("context", &field.name), "defaultExpr");
        let Some(text) = string(item, &path, report) else { continue };
        let names = Declarations { context: fields, event: None };
        let parsed = Expression::parse_with(text, names, &[], &[], &[], &report.meter);
        match parsed.and_then(|it| it.check_enums(field).map(|()| it)) {
            Err(error) => report_compile_error(report, item, text, &path, error),
            Ok(found) if !field.kind.accepts(&found.kind) => {
                let message =
                    format!("expected {}, found {}", field.kind.name(), found.kind.name());
                let hint = (field.kind == Type::Timestamp && found.kind == Type::Int)
                    .then(|| "`now` is an integer; `time` is the same as a timestamp".to_owned());
                report.error(item.span, &path, message, hint);
            }
            Ok(found) if found.reads_field(|read| written.iter().any(|it| it.0 == read)) => {
                let message = "a `defaultExpr` cannot read a field that has one too";
                report.error(item.span, &path, message, Some("repeat its expression".to_owned()));
            }
            Ok(found) => fields[*index].computed_default = Some(Arc::new(found)),
        }
    }
}

/// Converts a value in a definition as the JSON reader would. Returns `None` if the parser has
/// already reported an error in the value.
fn data_of(value: &Value) -> Option<Data> {
    Some(match value {
        Value::Invalid => return None,
        Value::Null => Data::Null,
        Value::Bool(value) => Data::Bool(*value),
        Value::Int(number) => Data::Int(*number),
        Value::Double(number) => Data::Json(number.to_string().into()),
        Value::String(text) => Data::String(text.as_str().into()),
        Value::Array(items) => {
            Data::List(items.iter().map(|item| data_of(&item.value)).collect::<Option<_>>()?)
        }
        Value::Object(members) => {
            let entry = |it: &Member| Some((Arc::from(it.key.as_str()), data_of(&it.item.value)?));
            let mut entries: Vec<(Arc<str>, Data)> =
                members.iter().map(entry).collect::<Option<_>>()?;
            entries.sort();
            Data::Map(entries.into())
        }
    })
}
