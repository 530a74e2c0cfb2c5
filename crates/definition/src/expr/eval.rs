//! The syntax tree of an expression, and its evaluation.

use std::sync::Arc;

use crate::expr::backoff::{BACKOFF_COST, backoff};
use crate::expr::data::{Data, Type};
use crate::expr::parser::{CompileError, Declarations};
use crate::field::Field;
use crate::meter::Meter;

/// The maximum length of an expression and of each string that it computes, in bytes. Also the
/// maximum number of items in a computed list.
pub const MAX_EXPRESSION_BYTES: usize = 4 * 1024;
/// The maximum number of nested operations.
pub(crate) const MAX_EXPRESSION_DEPTH: u32 = 32;

/// A parsed and type-checked expression.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Expression {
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
    BinaryOp(BinaryOp, Box<[Node; 2]>),
    If(Box<[Node; 3]>),
    List(Vec<Node>),
    /// `backoff(attempt, base, cap)`, with all three as integers.
    Backoff(Box<[Node; 3]>),
}

/// The operations with two operands.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum BinaryOp {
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

/// The variables that an expression can read, and the meter that pays for it.
#[derive(Copy, Clone, Debug)]
pub struct Scope<'a> {
    /// `ctx`: a valid value for each field in [`Declarations::context`].
    pub context: &'a [Data],
    /// `event`: a valid value for each field in [`Declarations::event`].
    pub event: &'a [Data],
    /// `state`: the name of the current state.
    pub state: &'a str,
    /// `id`: the id of the instance.
    pub id: &'a str,
    /// `actor`: the caller, if known.
    pub actor: Option<&'a str>,
    /// `now`: the time of the log entry, in milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// Is charged one unit per operation, and one per 64 bytes of operands.
    pub meter: &'a Meter,
}

/// Why an evaluation failed. Replies store the discriminant, so add new variants at the end.
#[derive(Copy, Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum EvalErrorKind {
    /// The result does not fit in 64 bits.
    #[error("integer overflow")]
    Overflow,
    /// A division by zero.
    #[error("division by zero")]
    DivisionByZero,
    /// An optional field is not set.
    #[error("optional field is not set (check it with has())")]
    Null,
    /// A list index is out of range.
    #[error("list index out of range")]
    IndexOutOfRange,
    /// A string or a list would be too long.
    #[error("result exceeds 4096 bytes or items")]
    TooLong,
    /// Evaluating the expression would exceed the cost limit.
    #[error("expression exceeds the cost limit")]
    Cost,
}

/// A failed evaluation.
#[derive(Copy, Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{kind} at position {}", .at + 1)]
pub struct EvalError {
    /// The byte offset of the failed operation in the expression.
    pub at: usize,
    /// What went wrong.
    pub kind: EvalErrorKind,
}

impl Expression {
    /// Parses and type-checks an expression.
    ///
    /// # Errors
    /// Returns the first syntax or type error, or an error if `text` exceeds 4 KiB or 32 levels of
    /// nesting.
    pub fn parse(text: &str, declarations: Declarations<'_>) -> Result<Expression, CompileError> {
        let (root, kind) = super::parser::parse(text, declarations)?;
        Ok(Expression { text: text.into(), root, kind })
    }

    /// Parses a `where` filter: a boolean expression over the fields in `context`.
    ///
    /// # Errors
    /// As [`Expression::parse`], and if the type is not boolean.
    pub fn parse_filter(text: &str, context: &[Field]) -> Result<Expression, CompileError> {
        let filter = Expression::parse(text, Declarations { context, event: None })?;
        if filter.kind != Type::Bool {
            let message = format!("expected a boolean, found {}", filter.kind.name());
            return Err(CompileError::new(0..text.len(), message));
        }
        Ok(filter)
    }

    /// Returns the source text.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns the fields that must have a certain value for this boolean expression to be true:
    /// its conjuncts of the forms `ctx.f == literal`, `ctx.f`, `!ctx.f` and `!has(ctx.f)`. An index
    /// can look them up. The values are never lists; [`Data::Null`] means that the field is not set.
    ///
    /// # Panics
    /// If `context` is not the context with which the expression was parsed.
    pub fn equalities<'f>(&self, context: &'f [Field]) -> Vec<(&'f str, Data)> {
        let (mut found, mut conjuncts) = (Vec::new(), vec![&self.root]);
        while let Some(node) = conjuncts.pop() {
            if let Operation::BinaryOp(BinaryOp::And, operands) = &node.what {
                conjuncts.extend(operands.iter().rev());
            } else if let Some((field, value)) = node.equality() {
                found.push((context[field].name.as_str(), value));
            }
        }
        found
    }

    /// Whether the whole expression is one of its [equalities](Self::equalities).
    pub fn is_equality(&self) -> bool {
        self.root.equality().is_some()
    }

    /// Whether the expression is constant and does not evaluate to true.
    pub(crate) fn is_always_false(&self) -> bool {
        fn is_constant(node: &Node) -> bool {
            match &node.what {
                Operation::Value(_) => true,
                Operation::Context(_)
                | Operation::Event(_)
                | Operation::State
                | Operation::Now
                | Operation::Id
                | Operation::Actor
                | Operation::Backoff(_) => false,
                Operation::Not(operand)
                | Operation::Negate(operand)
                | Operation::Has(operand)
                | Operation::Size(operand) => is_constant(operand),
                Operation::BinaryOp(_, operands) => operands.iter().all(is_constant),
                Operation::If(parts) => parts.iter().all(is_constant),
                Operation::List(items) => items.iter().all(is_constant),
            }
        }
        let meter = Meter::default();
        let scope = Scope {
            context: &[],
            event: &[],
            state: "",
            id: "",
            actor: None,
            now_ms: 0,
            meter: &meter,
        };
        is_constant(&self.root) && self.eval(&scope) != Ok(Data::Bool(true))
    }

    /// Evaluates the expression.
    ///
    /// # Errors
    /// See [`EvalErrorKind`].
    ///
    /// # Panics
    /// If `scope` does not match the declarations with which the expression was parsed.
    pub fn eval(&self, scope: &Scope<'_>) -> Result<Data, EvalError> {
        Evaluator { scope }.value(&self.root)
    }

    /// Like [`eval`](Self::eval), but yields [`Data::Null`] if the result is an optional field that
    /// is not set.
    ///
    /// # Errors
    /// See [`EvalErrorKind`].
    pub fn eval_optional(&self, scope: &Scope<'_>) -> Result<Data, EvalError> {
        Evaluator { scope }.any_value(&self.root)
    }
}

impl Node {
    /// Returns the field that this condition fixes, and its value.
    fn equality(&self) -> Option<(usize, Data)> {
        if let Operation::BinaryOp(BinaryOp::Equal, operands) = &self.what {
            let [left, right] = &**operands;
            return left.field().zip(right.literal()).or_else(|| right.field().zip(left.literal()));
        }
        let Operation::Not(operand) = &self.what else {
            return Some((self.field()?, Data::Bool(true)));
        };
        if let Operation::Has(operand) = &operand.what {
            return Some((operand.field()?, Data::Null));
        }
        Some((operand.field()?, Data::Bool(false)))
    }

    fn field(&self) -> Option<usize> {
        if let Operation::Context(field) = self.what { Some(field) } else { None }
    }

    fn literal(&self) -> Option<Data> {
        if let Operation::Negate(operand) = &self.what
            && let Operation::Value(Data::Int(number)) = operand.what
        {
            return number.checked_neg().map(Data::Int);
        }
        if let Operation::Value(value) = &self.what { Some(value.clone()) } else { None }
    }
}

struct Evaluator<'a> {
    scope: &'a Scope<'a>,
}

impl Evaluator<'_> {
    fn value(&self, node: &Node) -> Result<Data, EvalError> {
        let value = self.any_value(node)?;
        if value == Data::Null && !matches!(node.what, Operation::Value(_)) {
            return Err(EvalError { at: node.at, kind: EvalErrorKind::Null });
        }
        Ok(value)
    }

    /// Evaluates the expression `node`. Returns null if `node` is an optional field that is not
    /// set.
    fn any_value(&self, node: &Node) -> Result<Data, EvalError> {
        let fail = |kind| EvalError { at: node.at, kind };
        self.charge(1, node)?;
        Ok(match &node.what {
            Operation::Value(value) => value.clone(),
            Operation::Context(index) => self.scope.context[*index].clone(),
            Operation::Event(index) => self.scope.event[*index].clone(),
            Operation::State => Data::String(self.scope.state.into()),
            Operation::Now => Data::Int(i64::try_from(self.scope.now_ms).unwrap_or(i64::MAX)),
            Operation::Id => Data::String(self.scope.id.into()),
            Operation::Actor => {
                self.scope.actor.map_or(Data::Null, |actor| Data::String(actor.into()))
            }
            Operation::Has(field) => Data::Bool(self.any_value(field)? != Data::Null),
            Operation::Not(operand) => Data::Bool(!self.boolean(operand)?),
            Operation::Negate(operand) => Data::Int(
                self.number(operand)?.checked_neg().ok_or_else(|| fail(EvalErrorKind::Overflow))?,
            ),
            Operation::Size(operand) => match self.value(operand)? {
                Data::String(text) => {
                    self.charge(text.len() / COST_BYTES, node)?;
                    Data::Int(text.chars().count() as i64)
                }
                Data::List(items) => Data::Int(items.len() as i64),
                Data::Null | Data::Bool(_) | Data::Int(_) => unreachable!("the type was checked"),
            },
            Operation::If(parts) => {
                let [condition, yes, no] = &**parts;
                let chosen = if self.boolean(condition)? { yes } else { no };
                self.any_value(chosen)?
            }
            Operation::List(items) => {
                let items =
                    items.iter().map(|item| self.value(item)).collect::<Result<Vec<_>, _>>()?;
                Data::List(items.into())
            }
            Operation::Backoff(arguments) => {
                let [attempt, base, cap] = &**arguments;
                let (attempt, base_ms, cap_ms) =
                    (self.number(attempt)?, self.number(base)?, self.number(cap)?);
                self.charge(BACKOFF_COST, node)?;
                Data::Int(backoff(attempt, base_ms, cap_ms, self.scope.now_ms, self.scope.id))
            }
            Operation::BinaryOp(operator, operands) => self.binary(node, *operator, operands)?,
        })
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "each operator has the operands that its type check permits"
    )]
    fn binary(
        &self,
        node: &Node,
        operator: BinaryOp,
        operands: &[Node; 2],
    ) -> Result<Data, EvalError> {
        let fail = |kind| EvalError { at: node.at, kind };
        let [left, right] = operands;
        match operator {
            BinaryOp::Or => return Ok(Data::Bool(self.boolean(left)? || self.boolean(right)?)),
            BinaryOp::And => return Ok(Data::Bool(self.boolean(left)? && self.boolean(right)?)),
            _ => {}
        }
        let compares = matches!(operator, BinaryOp::Equal | BinaryOp::NotEqual);
        let operand = |node| if compares { self.any_value(node) } else { self.value(node) };
        let (left, right) = (operand(left)?, operand(right)?);
        self.charge((left.bytes() + right.bytes()) / COST_BYTES, node)?;
        let order = |ordering: std::cmp::Ordering| match operator {
            BinaryOp::Less => ordering.is_lt(),
            BinaryOp::LessOrEqual => ordering.is_le(),
            BinaryOp::Greater => ordering.is_gt(),
            _ => ordering.is_ge(),
        };
        Ok(match (operator, left, right) {
            (BinaryOp::Equal, left, right) => Data::Bool(left == right),
            (BinaryOp::NotEqual, left, right) => Data::Bool(left != right),
            (BinaryOp::In, item, Data::List(items)) => Data::Bool(items.contains(&item)),
            (BinaryOp::At, Data::List(items), Data::Int(index)) => {
                let item = usize::try_from(index).ok().and_then(|index| items.get(index));
                item.cloned().ok_or_else(|| fail(EvalErrorKind::IndexOutOfRange))?
            }
            (BinaryOp::StartsWith, Data::String(text), Data::String(part)) => {
                Data::Bool(text.starts_with(&*part))
            }
            (BinaryOp::EndsWith, Data::String(text), Data::String(part)) => {
                Data::Bool(text.ends_with(&*part))
            }
            (BinaryOp::Contains, Data::String(text), Data::String(part)) => {
                Data::Bool(text.contains(&*part))
            }
            (BinaryOp::Add, Data::String(one), Data::String(other)) => {
                if one.len() + other.len() > MAX_EXPRESSION_BYTES {
                    return Err(fail(EvalErrorKind::TooLong));
                }
                Data::String([&*one, &*other].concat().into())
            }
            (BinaryOp::Add, Data::List(one), Data::List(other)) => {
                if one.len() + other.len() > MAX_EXPRESSION_BYTES {
                    return Err(fail(EvalErrorKind::TooLong));
                }
                Data::List(one.iter().chain(other.iter()).cloned().collect())
            }
            (operator, Data::Int(one), Data::Int(other)) => {
                let result = match operator {
                    BinaryOp::Add => one.checked_add(other),
                    BinaryOp::Subtract => one.checked_sub(other),
                    BinaryOp::Multiply => one.checked_mul(other),
                    BinaryOp::Divide | BinaryOp::Remainder if other == 0 => {
                        return Err(fail(EvalErrorKind::DivisionByZero));
                    }
                    BinaryOp::Divide => one.checked_div(other),
                    BinaryOp::Remainder => one.checked_rem(other),
                    _ => return Ok(Data::Bool(order(one.cmp(&other)))),
                };
                Data::Int(result.ok_or_else(|| fail(EvalErrorKind::Overflow))?)
            }
            (_, Data::String(one), Data::String(other)) => Data::Bool(order(one.cmp(&other))),
            _ => unreachable!("the types were checked"),
        })
    }

    fn boolean(&self, node: &Node) -> Result<bool, EvalError> {
        Ok(self.value(node)? == Data::Bool(true))
    }

    fn number(&self, node: &Node) -> Result<i64, EvalError> {
        match self.value(node)? {
            Data::Int(number) => Ok(number),
            Data::Null | Data::Bool(_) | Data::String(_) | Data::List(_) => {
                unreachable!("the type was checked")
            }
        }
    }

    fn charge(&self, cost: usize, node: &Node) -> Result<(), EvalError> {
        let fail = EvalError { at: node.at, kind: EvalErrorKind::Cost };
        if self.scope.meter.charge_expression(cost) { Ok(()) } else { Err(fail) }
    }
}

/// The bytes of operands that cost one meter unit.
const COST_BYTES: usize = 64;
