//! Checks whether an expression is compatible with a declaration, without evaluating it.
//!
//! The analysis is conservative. It follows literals, conditionals and copies of declared fields.
//! Any other operation may yield every value of its type.

#![expect(clippy::wildcard_enum_match_arm, reason = "the default is always safe")]

use crate::expr::field::Field;
use crate::expr::field::compare::{Comparison, ITEMS, Mismatch};
use crate::expr::tree::{BinaryOp, Macro, Node, Operation};
use crate::expr::types::position;
use crate::expr::{Data, Expression, Type};

/// What is known about the variables at one place in an expression.
pub(crate) struct Sources<'a> {
    context: &'a [Field],
    /// The fields of `event`, or the variables of `forEach`.
    event: &'a [Field],
    /// The variables of the enclosing macros, innermost last.
    locals: Vec<Option<&'a Field>>,
    /// The values that an enclosing condition has shown to be set.
    set: Vec<Place<'a>>,
}

/// A variable, and the names of the members that lead to a part of it.
type Place<'a> = (Operation, Vec<&'a str>);

impl<'a> Sources<'a> {
    pub(crate) fn new(context: &'a [Field], event: &'a [Field]) -> Sources<'a> {
        Sources { context, event, locals: Vec::new(), set: Vec::new() }
    }

    /// Adds the ways in which the value of `given` can violate `declared` to `out`.
    pub(crate) fn compare(
        &mut self,
        out: &mut Comparison<'_>,
        given: &'a Expression,
        declared: &Field,
    ) {
        out.meter.charge(given.nodes());
        self.member(out, &given.root, &given.kind, declared);
    }

    /// Compares a value that is left out if it is not set.
    fn member(&mut self, out: &mut Comparison<'_>, node: &'a Node, kind: &Type, declared: &Field) {
        let is_required = out.requires(declared);
        if is_required && *kind == Type::Null {
            return out.report(Mismatch::Missing);
        }
        self.value(out, node, kind, declared, is_required);
    }

    /// `kind` covers the values of `node`, and perhaps those of its siblings too.
    fn value(
        &mut self,
        out: &mut Comparison<'_>,
        node: &'a Node,
        kind: &Type,
        declared: &Field,
        is_required: bool,
    ) {
        out.meter.charge(1 + self.set.len());
        if let Operation::ToJson(value, _) = &node.what {
            return self.value(out, value, kind, declared, is_required);
        }
        if let Operation::If(parts) = &node.what {
            let [condition, yes, no] = &**parts;
            for (branch, holds) in [(yes, true), (no, false)] {
                let known = self.set.len();
                self.assume(condition, holds);
                self.value(out, branch, kind, declared, is_required);
                self.set.truncate(known);
            }
            return;
        }
        if is_required && self.may_be_unset(node) {
            out.report(Mismatch::MayBeUnset);
        }
        if let Some(given) = self.declaration(node) {
            return out.value(given, declared);
        }
        match (&node.what, kind, &declared.kind) {
            (Operation::Value(Data::Null), ..) | (.., Type::Json) => {}
            (Operation::Map(parts), Type::Object(members), Type::Object(_) | Type::Map(_)) => {
                // A literal has the type of an object only if all its keys are constant.
                let entries = parts.chunks(2).filter_map(|entry| {
                    let Operation::Value(Data::String(name)) = &entry[0].what else { return None };
                    Some((&**name, (&entry[1], &members[position(members, name)?].kind)))
                });
                let Some(item) = declared.item() else {
                    return out.members(entries, declared.members(), |out, (node, kind), field| {
                        self.member(out, node, kind, field);
                    });
                };
                out.count(Some(parts.len() as i64 / 2), declared);
                for (_, (node, kind)) in entries {
                    out.within(ITEMS, |out| self.value(out, node, kind, item, false));
                }
            }
            (Operation::List(items), Type::List(kind), Type::List(_)) => {
                out.count(Some(items.len() as i64), declared);
                for item in items {
                    out.within(ITEMS, |out| self.value(out, item, kind, &declared.parts[0], false));
                }
            }
            (Operation::BinaryOp(BinaryOp::Add, lists), Type::List(_), Type::List(_)) => {
                out.count(None, declared);
                lists.iter().for_each(|list| self.value(out, list, kind, declared, false));
            }
            (Operation::Macro(Macro::Map, parts), Type::List(kind), Type::List(_)) => {
                let list = self.declaration(&parts[0]).filter(|range| !range.kind.is_keyed());
                out.count(list.and_then(|list| list.max_length), declared);
                self.locals.push(list.and_then(Field::item));
                let body = parts.last().expect("a macro has a body");
                out.within(ITEMS, |out| self.value(out, body, kind, &declared.parts[0], false));
                self.locals.pop();
            }
            _ => match node.literal().filter(|_| kind.is_scalar() && declared.kind.accepts(kind)) {
                Some(value) => out.constant(&value, declared),
                None => {
                    out.meter.charge(kind.cost());
                    out.value(&Field::of_type("", kind), declared);
                }
            },
        }
    }

    /// Returns the declaration of the value that `node` copies, if it does.
    fn declaration(&self, node: &Node) -> Option<&'a Field> {
        match &node.what {
            Operation::Context(index) => self.context.get(*index),
            Operation::Event(index) => self.event.get(*index),
            Operation::Local(depth) => *self.locals.iter().nth_back(*depth)?,
            Operation::Member(object, name) => self.declaration(object)?.member(name),
            Operation::BinaryOp(BinaryOp::At, parts) => self.declaration(&parts[0])?.item(),
            Operation::Macro(Macro::Filter, parts) => {
                self.declaration(&parts[0]).filter(|range| !range.kind.is_keyed())
            }
            _ => None,
        }
    }

    /// Whether any branch of an input can be without a value. The variables of `forEach` always have one.
    pub(super) fn may_omit(&mut self, node: &'a Node) -> bool {
        if let Operation::ToJson(value, _) = &node.what {
            return self.may_omit(value);
        }
        let Operation::If(parts) = &node.what else {
            return !matches!(node.what, Operation::Event(_)) && self.may_be_unset(node);
        };
        let [condition, yes, no] = &**parts;
        [(yes, true), (no, false)].into_iter().any(|(branch, holds)| {
            let known = self.set.len();
            self.assume(condition, holds);
            let may_omit = self.may_omit(branch);
            self.set.truncate(known);
            may_omit
        })
    }

    fn may_be_unset(&self, node: &'a Node) -> bool {
        let is_optional = match &node.what {
            Operation::Value(Data::Null) | Operation::Actor => true,
            Operation::Context(_)
            | Operation::Event(_)
            | Operation::Member(..)
            | Operation::BinaryOp(BinaryOp::At, _) => {
                self.declaration(node).is_none_or(Field::is_optional)
            }
            _ => false,
        };
        is_optional && self.place(node).is_none_or(|place| !self.set.contains(&place))
    }

    fn place(&self, node: &'a Node) -> Option<Place<'a>> {
        match &node.what {
            Operation::Context(_) | Operation::Event(_) | Operation::Actor => {
                Some((node.what.clone(), Vec::new()))
            }
            // Counted from the outside, a variable keeps its number within further macros.
            Operation::Local(depth) => {
                Some((Operation::Local(self.locals.len() - depth), Vec::new()))
            }
            Operation::Member(object, name) => self.place_within(object, name),
            _ => None,
        }
    }

    fn place_within(&self, object: &'a Node, name: &'a str) -> Option<Place<'a>> {
        let (variable, mut names) = self.place(object)?;
        names.push(name);
        Some((variable, names))
    }

    /// Notes what must be set if `condition` has the value `holds`.
    fn assume(&mut self, condition: &'a Node, holds: bool) {
        let place = match &condition.what {
            Operation::Not(operand) => return self.assume(operand, !holds),
            Operation::Has(value) if holds => self.place(value),
            Operation::BinaryOp(operator, operands) => {
                let [left, right] = &**operands;
                match (operator, holds, &left.what, &right.what) {
                    (BinaryOp::And, true, ..) | (BinaryOp::Or, false, ..) => {
                        return operands.iter().for_each(|operand| self.assume(operand, holds));
                    }
                    (BinaryOp::NotEqual, true, _, Operation::Value(Data::Null))
                    | (BinaryOp::Equal, false, _, Operation::Value(Data::Null)) => self.place(left),
                    // `has(a.b)` compiles to `'b' in a`.
                    (BinaryOp::In, true, Operation::Value(Data::String(name)), _) => {
                        self.place_within(right, name)
                    }
                    _ => None,
                }
            }
            _ => None,
        };
        self.set.extend(place);
    }
}
