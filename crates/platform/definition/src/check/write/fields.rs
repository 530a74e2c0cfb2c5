//! The canonical form of field declarations.

use crate::check::schema::keys::FieldTable;
use crate::expr::field::Field;
use crate::expr::{Data, Type};
use crate::syntax::diagnostic::Report;
use crate::syntax::format::Format;
use crate::syntax::json;
use crate::syntax::tree::{Value, member};

/// Converts field declarations to their form in the canonical definition.
pub(crate) fn to_value(fields: &[Field]) -> Value {
    Value::Object(fields.iter().map(|field| member(&field.name, field_value(field))).collect())
}

/// The declaration of the field in normalized form.
fn field_value(field: &Field) -> Value {
    let keyword = if field.values.is_empty() { field.kind.kind().keyword() } else { "enum" };
    let is_optional = matches!(field.default, Some(Data::Null));
    FieldTable {
        kind: Some(Value::string(keyword)),
        items: field.item().map(items_value),
        fields: matches!(field.kind, Type::Object(_)).then(|| to_value(&field.parts)),
        values: Value::strings(field.values.iter()).non_empty(),
        default: field.default.as_ref().filter(|_| !is_optional).map(source_of),
        default_expr: field.computed_default.as_ref().map(|it| Value::string(it.text())),
        optional: is_optional.then_some(Value::Bool(true)),
        internal: field.is_internal.then_some(Value::Bool(true)),
        min: field.min.as_ref().map(source_of),
        max: field.max.as_ref().map(source_of),
        max_length: field.max_length.map(Value::Int),
        description: field.description.as_deref().map(Value::string),
    }
    .into_value()
}

/// The `items` of a list, a map or a stream: only the name of the type, if that says everything.
pub(crate) fn items_value(item: &Field) -> Value {
    let declaration = field_value(item);
    let is_plain = matches!(&declaration, Value::Object(keys) if keys.len() == 1);
    if is_plain { Value::string(item.kind.kind().keyword()) } else { declaration }
}

fn source_of(data: &Data) -> Value {
    let item = json::read(&data.to_string(), &mut Report::new(Format::Json));
    item.expect("a valid value is shallow enough to be read back").value
}
