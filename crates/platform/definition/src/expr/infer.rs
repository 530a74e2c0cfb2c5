//! Describes the value of an expression as a field, for the input of a task that declares none.
//!
//! A static type alone would make poor generated code: it knows neither the values of an enum nor
//! whether a value can be absent. So where an expression only copies from the context, we copy the
//! declaration too.

#![expect(clippy::wildcard_enum_match_arm, reason = "the other operations compute a new value")]

use crate::expr::field::Field;
use crate::expr::fit::Sources;
use crate::expr::tree::{BinaryOp, Macro, Node, Operation};
use crate::expr::{Data, Declarations, Member, Type};

impl Node {
    /// Declares a field for the value of this node, whose static type is `kind`.
    pub(super) fn to_field(&self, name: &str, kind: &Type, names: Declarations<'_>) -> Field {
        if let Some(declared) = self.declaration(names) {
            let mut field = declared.clone();
            field.name = name.to_owned();
            return field;
        }
        if let (Operation::Map(parts), Type::Object(members)) = (&self.what, kind) {
            let member = |member: &Member| {
                let key = Operation::Value(Data::String(member.name.clone()));
                let entry = parts.chunks(2).find(|entry| entry[0].what == key)?;
                Some(entry[1].to_field(&member.name, &member.kind, names))
            };
            return Field::object(name, members.iter().filter_map(member).collect());
        }
        let field = Field::of_type(name, kind);
        let mut sources = Sources::new(names.context, names.event.unwrap_or_default());
        if sources.may_omit(self) { field.into_optional() } else { field }
    }

    /// Returns the declaration of the part of the context or of the event that this node copies, if it does.
    fn declaration<'f>(&self, names: Declarations<'f>) -> Option<&'f Field> {
        match &self.what {
            Operation::Context(index) => Some(&names.context[*index]),
            Operation::Event(index) => names.event?.get(*index),
            Operation::Member(object, name) => object.declaration(names)?.member(name),
            Operation::BinaryOp(BinaryOp::At, parts) => parts[0].declaration(names)?.item(),
            Operation::Macro(Macro::Filter, parts) => {
                parts[0].declaration(names).filter(|range| !range.kind.is_keyed())
            }
            _ => None,
        }
    }
}
