//! The syntax tree of a checked expression, and what can be learned from it without evaluating it.

use std::sync::Arc;

use crate::expr::data::Data;
use crate::expr::field::Field;
use crate::expr::function::Function;
use crate::expr::parser::CompileError;
use crate::expr::types::Type;
use crate::foundation::quote::quoted;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Node {
    /// The byte offset of the operation in the text of the expression, for error messages.
    pub(super) at: usize,
    pub(super) what: Operation,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Operation {
    Value(Data),
    /// A field of the context, by its number.
    Context(usize),
    /// A field of the payload.
    Event(usize),
    /// The variable of an enclosing macro; 0 is the innermost.
    Local(usize),
    State,
    /// Whether the state with this full path is active.
    StateIn(Arc<str>),
    Now,
    Time,
    Created,
    Id,
    Actor,
    /// The number of items that were appended to a stream, given by its number.
    StreamLength(usize),
    /// Converts the parts of a value for which the type has `json`.
    ToJson(Box<Node>, Arc<Type>),
    Not(Box<Node>),
    Negate(Box<Node>),
    /// Whether an optional field is set.
    Has(Box<Node>),
    Size(Box<Node>),
    /// A member of an object, or null if it is not set.
    Member(Box<Node>, Arc<str>),
    BinaryOp(BinaryOp, Box<[Node; 2]>),
    If(Box<[Node; 3]>),
    List(Box<[Node]>),
    /// Keys and values in turn.
    Map(Box<[Node]>),
    /// The receiver of a method is its first argument.
    Call(Function, Box<[Node]>),
    /// The list or map, and then the arguments after the variable.
    Macro(Macro, Box<[Node]>),
}

impl Operation {
    /// Whether the operation reads the instance, its event or its caller.
    pub(super) fn reads_instance(&self) -> bool {
        use Operation::{Actor, Context, Created, Event, Id, State, StateIn, StreamLength};
        matches!(
            self,
            Context(_) | Event(_) | State | StateIn(_) | Created | Id | Actor | StreamLength(_)
        )
    }
}

/// The operations with two operands.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(super) enum BinaryOp {
    Or,
    And,
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    In,
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
    /// `list[index]` or `map[key]`.
    At,
    StartsWith,
    EndsWith,
    Contains,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(super) enum Macro {
    All,
    Exists,
    ExistsOne,
    Filter,
    Map,
}

#[expect(clippy::wildcard_enum_match_arm, reason = "each analysis concerns a few operations")]
impl Node {
    pub(super) fn operands(&self) -> &[Node] {
        use Operation as O;
        match &self.what {
            O::Value(_) | O::Context(_) | O::Event(_) | O::Local(_) | O::StreamLength(_) => &[],
            O::State | O::StateIn(_) | O::Now | O::Time | O::Created | O::Id | O::Actor => &[],
            O::Not(one)
            | O::Negate(one)
            | O::Has(one)
            | O::Size(one)
            | O::Member(one, _)
            | O::ToJson(one, _) => std::slice::from_ref(one),
            O::BinaryOp(_, two) => &two[..],
            O::If(three) => &three[..],
            O::List(all) | O::Map(all) | O::Call(_, all) | O::Macro(_, all) => all,
        }
    }

    /// The number of nodes in this tree.
    pub(super) fn len(&self) -> usize {
        1 + self.operands().iter().map(Node::len).sum::<usize>()
    }

    /// Whether `test` holds for this operation or for one below it.
    pub(super) fn any(&self, test: &impl Fn(&Operation) -> bool) -> bool {
        test(&self.what) || self.operands().iter().any(|operand| operand.any(test))
    }

    /// Appends the string literals that `state` is compared with.
    pub(super) fn compared_states<'a>(&'a self, names: &mut Vec<&'a str>) {
        if let Operation::BinaryOp(operator, operands) = &self.what {
            let [left, right] = &**operands;
            let others = match (operator, &left.what, &right.what) {
                (BinaryOp::Equal | BinaryOp::NotEqual, Operation::State, _) => &operands[1..],
                (BinaryOp::Equal | BinaryOp::NotEqual, _, Operation::State) => &operands[..1],
                (BinaryOp::In, Operation::State, Operation::List(items)) => &items[..],
                _ => &[],
            };
            for other in others {
                if let Operation::Value(Data::String(name)) = &other.what {
                    names.push(name);
                }
            }
        }
        self.operands().iter().for_each(|operand| operand.compared_states(names));
    }

    /// Appends the time zone of each call that has one: its name, or `None` if it is computed.
    pub(super) fn zones<'a>(&'a self, zones: &mut Vec<Option<&'a str>>) {
        if let Operation::Call(function, arguments) = &self.what {
            zones.extend(function.zone(arguments).map(|zone| match &zone.what {
                Operation::Value(Data::String(name)) => Some(&**name),
                _ => None,
            }));
        }
        self.operands().iter().for_each(|operand| operand.zones(zones));
    }

    pub(super) fn literal(&self) -> Option<Data> {
        match &self.what {
            Operation::Value(value) => Some(value.clone()),
            Operation::Negate(operand) => operand.literal()?.negate().ok(),
            _ => None,
        }
    }

    /// Checks that the string literals that become the value of an enum in `field` are among its
    /// `values`.
    pub(super) fn check_enums(&self, field: &Field) -> Result<(), CompileError> {
        match (&self.what, field.item()) {
            (Operation::Value(Data::String(text)), _) if !field.permits(text) => {
                let what = format!("{} is not a value of this enum", quoted(text));
                let error = CompileError::new(self.at..self.at + 1, what);
                Err(error.with_hint(format!("expected one of {}", field.listed_values())))
            }
            (Operation::ToJson(value, _), _) => value.check_enums(field),
            (Operation::If(parts), _) => parts[1..].iter().try_for_each(|it| it.check_enums(field)),
            (Operation::BinaryOp(BinaryOp::Add, parts), _) if !field.kind.is_scalar() => {
                parts.iter().try_for_each(|it| it.check_enums(field))
            }
            (Operation::List(items), Some(item)) => {
                items.iter().try_for_each(|it| it.check_enums(item))
            }
            (Operation::Map(parts), item) => parts.chunks(2).try_for_each(|entry| {
                let member = match &entry[0].what {
                    Operation::Value(Data::String(name)) => field.member(name),
                    _ => None,
                };
                member.or(item).map_or(Ok(()), |field| entry[1].check_enums(field))
            }),
            _ => Ok(()),
        }
    }
}
