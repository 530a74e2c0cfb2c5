//! The context: initial values in XState, typed fields in a definition.

use std::collections::BTreeMap;

use quorate_definition::field::MAX_FIELDS;
use quorate_definition::internal::{Item, Member, Report, Value, canonical, is_identifier, join};
use quorate_definition::{MAX_NAME_BYTES, Span, quoted};

use crate::table::{Table, as_object, get, get_bool, has_function, text};
use crate::tree::Names;

/// Objects that are nested deeper than this become `json`.
const MAX_INFERRED_DEPTH: usize = 3;

/// Declares a field for each initial value. `declared` has the declarations that [`export`] saved.
/// Also returns the names of the fields.
pub(crate) fn import(
    values: &[Member],
    declared: &[Member],
    report: &mut Report,
) -> (Table, Names) {
    let mut names = Names::new(values.iter().map(|value| value.key.as_str()), is_field_name);
    let mut unused: BTreeMap<_, _> = declared.iter().map(|field| (&field.key, field)).collect();
    let mut fields = Table::new(Span::default());
    for Member { key, key_span, item } in values {
        let place = join("context", key);
        let name = names.get("field", key, *key_span, &place, report);
        let mut field = Table::new(item.span);
        let mut default = item.clone();
        if let Some(members) = unused.remove(key).and_then(|field| as_object(&field.item)) {
            field.members = members.to_vec();
        } else if has_function(item) {
            let hint = Some("replace its `TODO` by a type and a default".to_owned());
            report.error(item.span, &place, "a field cannot hold a JavaScript function", hint);
            fields.put(&name, field.with("TODO", item.clone()).item());
            continue;
        } else {
            field = infer(item, 0);
            remove_unset(&mut default, &field.members);
            if item.value == Value::Null || item.value == Value::Array(Vec::new()) {
                let message = format!("cannot infer the type of {}; using `json`", quoted(key));
                let hint = Some("declare its type if expressions read it".to_owned());
                report.warning(item.span, &place, message, hint);
            }
        }
        if item.value != Value::Null {
            field.put("default", default);
        }
        fields.put(&name, field.item());
    }
    let required = declared.iter().filter(|field| unused.contains_key(&field.key));
    fields.members.extend(required.cloned());
    (fields, names)
}

/// Returns the initial values, and the declarations that cannot be inferred from them.
pub(crate) fn export(fields: &[Member], report: &mut Report) -> (Table, Table) {
    let mut values = Table::new(Span::default());
    let mut declared = Table::new(Span::default());
    for Member { key, key_span, item } in fields {
        let members = as_object(item).unwrap_or_default();
        let mut field = Table::new(item.span);
        field.members.extend(members.iter().filter(|member| member.key != "default").cloned());
        let field = field.item();
        let unset = (get_bool(members, "optional") == Some(true)).then(|| Value::Null.into());
        let value = get(members, "default").cloned().or(unset);
        let is_inferred = value.as_ref().is_some_and(|value| {
            !has_function(value)
                && canonical(&infer(value, 0).item().value) == canonical(&field.value)
        });
        if !is_inferred {
            declared.put(key, field);
        }
        let place = join("context", key);
        match value {
            Some(value) => values.put(key, value),
            None => {
                let message = format!("the field {} has no initial value in XState", quoted(key));
                let hint = Some("add it to the `context` that you pass to XState".to_owned());
                report.warning(*key_span, &place, message, hint);
            }
        }
        if ["min", "max", "maxLength", "values"].iter().any(|key| get(members, key).is_some()) {
            let message = format!("XState does not validate the field {}", quoted(key));
            report.warning(*key_span, &place, message, None);
        }
        if get_bool(members, "internal") == Some(true) {
            let message = format!("XState does not treat the field {} as internal", quoted(key));
            report.warning(*key_span, &place, message, None);
        }
    }
    (values, declared)
}

/// The declaration of a field that can hold `item`, without a default.
fn infer(item: &Item, depth: usize) -> Table {
    let kind = |name| Table::new(item.span).with("type", text(name, item.span));
    if let Some(name) = scalar(item) {
        kind(name)
    } else if item.value == Value::Null {
        kind("json").with("optional", Item { value: Value::Bool(true), span: item.span })
    } else if let Value::Array(items) = &item.value {
        let all = |names: &[&str]| {
            !items.is_empty()
                && items.iter().all(|item| scalar(item).is_some_and(|name| names.contains(&name)))
        };
        let name = ["string", "bool", "int"].into_iter().find(|name| all(&[name]));
        let name = name.unwrap_or(if all(&["int", "double"]) { "double" } else { "json" });
        kind("list").with("items", text(name, item.span))
    } else if let Some(members) = as_object(item)
        && (1..=MAX_FIELDS).contains(&members.len())
        && members.iter().all(|member| is_field_name(&member.key))
        && depth < MAX_INFERRED_DEPTH
    {
        let mut fields = Table::new(item.span);
        for member in members {
            fields.put(&member.key, infer(&member.item, depth + 1).item());
        }
        kind("object").with("fields", fields.item())
    } else {
        kind("json")
    }
}

fn scalar(item: &Item) -> Option<&'static str> {
    match item.value {
        Value::Bool(_) => Some("bool"),
        Value::Int(_) => Some("int"),
        Value::Double(_) => Some("double"),
        Value::String(_) => Some("string"),
        Value::Null | Value::Array(_) | Value::Object(_) | Value::Invalid => None,
    }
}

/// Removes the `null`s for which [`infer`] has declared optional fields.
fn remove_unset(item: &mut Item, declaration: &[Member]) {
    let fields = get(declaration, "fields").and_then(as_object);
    if let (Value::Object(members), Some(fields)) = (&mut item.value, fields) {
        for (member, field) in members.iter_mut().zip(fields) {
            remove_unset(&mut member.item, as_object(&field.item).unwrap_or_default());
        }
        members.retain(|member| member.item.value != Value::Null);
    }
}

fn is_field_name(name: &str) -> bool {
    name.len() <= MAX_NAME_BYTES && is_identifier(name)
}
