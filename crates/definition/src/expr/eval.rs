//! Expressions in guards, assignments and timeouts: a small subset of CEL (Common Expression Language). Types are checked when the definition is
//! parsed. A result depends only on the instance, the payload and the log entry, so every node computes the same result.

use std::sync::Arc;

use crate::data::{Data, Type};
use crate::meter::Meter;
use crate::parse_expression::{self, Mistake};

/// The maximum size of an expression, and of each text that it computes, in bytes.
pub(crate) const MAX_EXPRESSION_BYTES: usize = 4 * 1024;
/// The maximum number of nested operations.
pub(crate) const MAX_EXPRESSION_DEPTH: u32 = 32;

/// A parsed and type-checked expression.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Expression {
    pub(crate) text: Arc<str>,
    pub(crate) root: Node,
    pub(crate) kind: Type,
}

/// A node of the syntax tree of an expression.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Node {
    /// The byte offset of the operation in the text of the expression, for error messages.
    pub(crate) at: usize,
    pub(crate) what: Operation,
}

/// The operation in one node of an expression's syntax tree, such as a constant, a field access or an operator with its operands.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Operation {
    Value(Data),
    /// A field of the context, by its number.
    Context(usize),
    /// A field of the payload.
    Event(usize),
    State,
    Now,
    Id,
    Actor,
    Not(Box<Node>),
    Negate(Box<Node>),
    Has(Box<Node>),
    Size(Box<Node>),
    Binary(Binary, Box<[Node; 2]>),
    If(Box<[Node; 3]>),
    List(Vec<Node>),
}

/// The operations with two operands.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum Binary {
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
    /// Indexing into a list: `list[index]`.
    At,
    StartsWith,
    EndsWith,
    Contains,
}

/// The variables that an expression can read, and its evaluation budget.
#[derive(Copy, Clone, Debug)]
pub(crate) struct Scope<'a> {
    pub(crate) context: &'a [Data],
    pub(crate) event: &'a [Data],
    pub(crate) state: &'a str,
    pub(crate) id: &'a str,
    pub(crate) actor: Option<&'a str>,
    pub(crate) now_ms: u64,
    pub(crate) meter: &'a Meter,
}

/// The reason why the evaluation of an expression failed. The log stores variants by number, so add new variants at the end.
#[derive(Copy, Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ExpressionFault {
    /// The result does not fit 64 bits.
    #[error("a number does not fit 64 bits")]
    Overflow,
    /// A division by zero.
    #[error("a division by zero")]
    DivisionByZero,
    /// An optional field is not set.
    #[error("an optional field is not set: ask for it with has()")]
    Null,
    /// A list index is out of range.
    #[error("the list has no item at this place")]
    NoItem,
    /// A text or a list would be too long.
    #[error("a text or a list would have more than 4,096 bytes or items")]
    TooLong,
    /// Evaluating the expression would exceed the cost limit.
    #[error("the expression costs too much")]
    Cost,
}

impl ExpressionFault {
    pub(crate) const ALL: [ExpressionFault; 6] = [
        ExpressionFault::Overflow,
        ExpressionFault::DivisionByZero,
        ExpressionFault::Null,
        ExpressionFault::NoItem,
        ExpressionFault::TooLong,
        ExpressionFault::Cost,
    ];
}

/// A failed evaluation: the reason, and the byte offset of the failed operation in the text of the expression.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) struct NoValue {
    pub(crate) at: usize,
    pub(crate) error: ExpressionFault,
}

impl Expression {
    /// Parses an expression and checks its types.
    pub(crate) fn read(text: &str, names: parse_expression::Names<'_>) -> Result<Expression, Mistake> {
        let (root, kind) = parse_expression::parse(text, names)?;
        Ok(Expression { text: text.into(), root, kind })
    }

    /// Whether the expression is constant and does not evaluate to true.
    pub(crate) fn is_never_true(&self) -> bool {
        fn is_fixed(node: &Node) -> bool {
            match &node.what {
                Operation::Value(_) => true,
                Operation::Context(_)
                | Operation::Event(_)
                | Operation::State
                | Operation::Now
                | Operation::Id
                | Operation::Actor => false,
                Operation::Not(operand)
                | Operation::Negate(operand)
                | Operation::Has(operand)
                | Operation::Size(operand) => is_fixed(operand),
                Operation::Binary(_, operands) => operands.iter().all(is_fixed),
                Operation::If(parts) => parts.iter().all(is_fixed),
                Operation::List(items) => items.iter().all(is_fixed),
            }
        }
        let meter = Meter::default();
        let scope =
            Scope { context: &[], event: &[], state: "", id: "", actor: None, now_ms: 0, meter: &meter };
        is_fixed(&self.root) && self.value(&scope) != Ok(Data::Bool(true))
    }

    /// Evaluates the expression.
    pub(crate) fn value(&self, scope: &Scope<'_>) -> Result<Data, NoValue> {
        Evaluation { scope }.value(&self.root)
    }

    /// Evaluates the expression. Returns null if the expression is an optional field that is not set.
    pub(crate) fn optional_value(&self, scope: &Scope<'_>) -> Result<Data, NoValue> {
        Evaluation { scope }.any_value(&self.root)
    }
}

struct Evaluation<'a> {
    scope: &'a Scope<'a>,
}

impl Evaluation<'_> {
    fn value(&self, node: &Node) -> Result<Data, NoValue> {
        let value = self.any_value(node)?;
        if value == Data::Null && !matches!(node.what, Operation::Value(_)) {
            return Err(NoValue { at: node.at, error: ExpressionFault::Null });
        }
        Ok(value)
    }

    /// Evaluates the expression `node`. Returns null if `node` is an optional field that is not set.
    fn any_value(&self, node: &Node) -> Result<Data, NoValue> {
        let fail = |error| NoValue { at: node.at, error };
        self.pay(1, node)?;
        Ok(match &node.what {
            Operation::Value(value) => value.clone(),
            Operation::Context(place) => self.scope.context[*place].clone(),
            Operation::Event(place) => self.scope.event[*place].clone(),
            Operation::State => Data::Text(self.scope.state.into()),
            Operation::Now => Data::Int(i64::try_from(self.scope.now_ms).unwrap_or(i64::MAX)),
            Operation::Id => Data::Text(self.scope.id.into()),
            Operation::Actor => self.scope.actor.map_or(Data::Null, |actor| Data::Text(actor.into())),
            Operation::Has(field) => Data::Bool(self.any_value(field)? != Data::Null),
            Operation::Not(operand) => Data::Bool(!self.truth(operand)?),
            Operation::Negate(operand) => {
                Data::Int(self.number(operand)?.checked_neg().ok_or_else(|| fail(ExpressionFault::Overflow))?)
            }
            Operation::Size(operand) => match self.value(operand)? {
                Data::Text(text) => {
                    self.pay(text.len() / COST_BYTES, node)?;
                    Data::Int(text.chars().count() as i64)
                }
                Data::List(items) => Data::Int(items.len() as i64),
                Data::Null | Data::Bool(_) | Data::Int(_) => unreachable!("the type was checked"),
            },
            Operation::If(parts) => {
                let [condition, yes, no] = &**parts;
                let chosen = if self.truth(condition)? { yes } else { no };
                self.any_value(chosen)?
            }
            Operation::List(items) => {
                let items = items.iter().map(|item| self.value(item)).collect::<Result<Vec<_>, _>>()?;
                Data::List(items.into())
            }
            Operation::Binary(operator, operands) => self.binary(node, *operator, operands)?,
        })
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "each operator has the operands that its type check permits"
    )]
    fn binary(&self, node: &Node, operator: Binary, operands: &[Node; 2]) -> Result<Data, NoValue> {
        let fail = |error| NoValue { at: node.at, error };
        let [left, right] = operands;
        match operator {
            Binary::Or => return Ok(Data::Bool(self.truth(left)? || self.truth(right)?)),
            Binary::And => return Ok(Data::Bool(self.truth(left)? && self.truth(right)?)),
            _ => {}
        }
        let compares = matches!(operator, Binary::Equal | Binary::NotEqual);
        let operand = |node| if compares { self.any_value(node) } else { self.value(node) };
        let (left, right) = (operand(left)?, operand(right)?);
        self.pay((left.bytes() + right.bytes()) / COST_BYTES, node)?;
        let order = |ordering: std::cmp::Ordering| match operator {
            Binary::Less => ordering.is_lt(),
            Binary::LessOrEqual => ordering.is_le(),
            Binary::Greater => ordering.is_gt(),
            _ => ordering.is_ge(),
        };
        Ok(match (operator, left, right) {
            (Binary::Equal, left, right) => Data::Bool(left == right),
            (Binary::NotEqual, left, right) => Data::Bool(left != right),
            (Binary::In, item, Data::List(items)) => Data::Bool(items.contains(&item)),
            (Binary::At, Data::List(items), Data::Int(place)) => {
                let item = usize::try_from(place).ok().and_then(|place| items.get(place));
                item.cloned().ok_or_else(|| fail(ExpressionFault::NoItem))?
            }
            (Binary::StartsWith, Data::Text(text), Data::Text(part)) => Data::Bool(text.starts_with(&*part)),
            (Binary::EndsWith, Data::Text(text), Data::Text(part)) => Data::Bool(text.ends_with(&*part)),
            (Binary::Contains, Data::Text(text), Data::Text(part)) => Data::Bool(text.contains(&*part)),
            (Binary::Add, Data::Text(one), Data::Text(other)) => {
                if one.len() + other.len() > MAX_EXPRESSION_BYTES {
                    return Err(fail(ExpressionFault::TooLong));
                }
                Data::Text([&*one, &*other].concat().into())
            }
            (Binary::Add, Data::List(one), Data::List(other)) => {
                if one.len() + other.len() > MAX_EXPRESSION_BYTES {
                    return Err(fail(ExpressionFault::TooLong));
                }
                Data::List(one.iter().chain(other.iter()).cloned().collect())
            }
            (operator, Data::Int(one), Data::Int(other)) => {
                let result = match operator {
                    Binary::Add => one.checked_add(other),
                    Binary::Subtract => one.checked_sub(other),
                    Binary::Multiply => one.checked_mul(other),
                    Binary::Divide | Binary::Remainder if other == 0 => {
                        return Err(fail(ExpressionFault::DivisionByZero));
                    }
                    Binary::Divide => one.checked_div(other),
                    Binary::Remainder => one.checked_rem(other),
                    _ => return Ok(Data::Bool(order(one.cmp(&other)))),
                };
                Data::Int(result.ok_or_else(|| fail(ExpressionFault::Overflow))?)
            }
            (_, Data::Text(one), Data::Text(other)) => Data::Bool(order(one.cmp(&other))),
            _ => unreachable!("the types were checked"),
        })
    }

    fn truth(&self, node: &Node) -> Result<bool, NoValue> {
        Ok(self.value(node)? == Data::Bool(true))
    }

    fn number(&self, node: &Node) -> Result<i64, NoValue> {
        match self.value(node)? {
            Data::Int(number) => Ok(number),
            Data::Null | Data::Bool(_) | Data::Text(_) | Data::List(_) => {
                unreachable!("the type was checked")
            }
        }
    }

    fn pay(&self, cost: usize, node: &Node) -> Result<(), NoValue> {
        let fail = NoValue { at: node.at, error: ExpressionFault::Cost };
        if self.scope.meter.charge_expression(cost) { Ok(()) } else { Err(fail) }
    }
}

/// When an expression reads data, each block of this many bytes costs one unit of the evaluation budget (see `Meter`).
const COST_BYTES: usize = 64;
