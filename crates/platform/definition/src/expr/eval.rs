//! Compiled expressions, and their evaluation.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::expr::field::Field;
use crate::expr::function::Function;
use crate::expr::object::check_opaque;
use crate::expr::parser::{CompileError, Declarations};
use crate::expr::tree::{BinaryOp, Macro, Node, Operation};
use crate::expr::{Data, Timestamp, Type, ZoneRules};
use crate::foundation::meter::{
    COPY_BYTES_PER_UNIT, FILTER_TYPES_BUDGET, JSON_BYTES_PER_UNIT, Meter,
};
use crate::foundation::names::is_within_path;

/// The maximum length of an expression, in bytes.
pub const MAX_EXPRESSION_BYTES: usize = 4 * 1024;
/// The maximum number of nested operations.
pub(crate) const MAX_EXPRESSION_DEPTH: u32 = 32;

/// A parsed and type-checked expression.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Expression {
    pub(crate) text: Arc<str>,
    pub(super) root: Node,
    pub(crate) kind: Type,
}

/// The variables that an expression can read, and the meter that pays for it.
#[derive(Copy, Clone, Debug)]
pub struct Scope<'a> {
    /// `ctx`: a valid value for each field in [`Declarations::context`].
    pub context: &'a [Data],
    /// `event`: a valid value for each field in [`Declarations::event`].
    pub event: &'a [Data],
    /// `state`: the [name](crate::Configuration::name) of the active states.
    pub state: &'a str,
    /// `id`: the id of the instance.
    pub id: &'a str,
    /// `actor`: the caller, if known.
    pub actor: Option<&'a str>,
    /// `now` and `time`: the time of the log entry, in milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// `created`: the time at which the instance was created, in milliseconds since the Unix epoch.
    pub created_ms: u64,
    /// `streams.NAME.length`, in the order of the streams of the definition. Missing ones are 0.
    pub streams: &'a [u64],
    /// The rules for the functions that take a time zone.
    pub zones: &'a dyn ZoneRules,
    /// Is charged one unit per operation, and more for the bytes that it reads or builds.
    pub meter: &'a Meter,
}

impl<'a> Scope<'a> {
    /// Returns a scope without fields, names, streams, time zones or a caller, at time 0.
    pub fn empty(meter: &'a Meter) -> Scope<'a> {
        let context = &[][..];
        let event = &[][..];
        Scope {
            context,
            event,
            state: "",
            id: "",
            actor: None,
            now_ms: 0,
            created_ms: 0,
            streams: &[],
            zones: &(),
            meter,
        }
    }
}

/// Why an evaluation failed. Replies store the discriminant, so add new variants at the end.
#[derive(Copy, Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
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
    #[error("result exceeds 256 KiB or 4096 items")]
    TooLong,
    /// Evaluating the expression would exceed the cost limit.
    #[error("expression exceeds the cost limit")]
    Cost,
    /// A map does not have the key.
    #[error("no such key (check it with `in`)")]
    NoSuchKey,
    /// A map literal has two equal keys.
    #[error("duplicate key")]
    DuplicateKey,
    /// A string does not spell a value of the requested type.
    #[error("cannot convert the string")]
    Conversion,
    /// A double would be NaN or infinite.
    #[error("result is not a finite number")]
    NotFinite,
    /// A timestamp would be outside the years 1 to 9999, or a duration longer than 292 years.
    #[error("timestamp or duration out of range")]
    TimeOutOfRange,
    /// The period of a repeating timer or of `nextMonthly` is not positive, or is too long.
    #[error("period must be positive, and at most 100 years")]
    Period,
    /// `math.least` or `math.greatest` got an empty list.
    #[error("list is empty")]
    EmptyList,
    /// The cluster has no time zone of this name.
    #[error("unknown time zone (use an IANA name, such as Europe/Berlin)")]
    UnknownTimeZone,
    /// A function with a time zone got a time for which there are no rules, or would yield one.
    #[error("the rules of time zones cover only the years 1970 to 2199")]
    NoZoneRules,
    /// A value cannot be converted to `json`.
    #[error("JSON value is nested too deeply, or has a reserved key")]
    InvalidJson,
}

/// A failed evaluation.
#[derive(Copy, Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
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
    /// nesting, or if its types take too much work to check.
    pub fn parse(text: &str, declarations: Declarations<'_>) -> Result<Expression, CompileError> {
        Expression::parse_with(text, declarations, &[], &[], &[], &Meter::new(FILTER_TYPES_BUDGET))
    }

    /// Like [`parse`](Self::parse), with further `variables`. Their values are in [`Scope::event`],
    /// so `declarations` must have no `event`. It can read the lengths of `streams`. `meter` limits
    /// the work on types.
    pub(crate) fn parse_with<'a>(
        text: &str,
        declarations: Declarations<'a>,
        variables: &'a [Field],
        streams: &'a [Arc<str>],
        states: &'a [Arc<str>],
        meter: &Meter,
    ) -> Result<Expression, CompileError> {
        let (root, kind) =
            super::parser::parse(text, declarations, variables, streams, states, meter)?;
        Ok(Expression { text: text.into(), root, kind })
    }

    /// Returns the static type.
    pub fn kind(&self) -> &Type {
        &self.kind
    }

    /// Returns the source text.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// The number of nodes in its tree.
    pub(crate) fn nodes(&self) -> usize {
        self.root.len()
    }

    /// Whether the value may depend on the time of evaluation.
    pub(super) fn reads_time(&self) -> bool {
        use Function::{Backoff, NextMonthly};
        use Operation::{Call, Now, Time};
        self.root.any(&|what| matches!(what, Now | Time | Call(Backoff | NextMonthly, _)))
    }

    /// Whether both expressions differ at most in their spacing.
    pub fn has_tokens_of(&self, other: &Expression) -> bool {
        super::lexer::have_same_tokens(self.text(), other.text())
    }

    /// Whether the expression reads a context field whose index passes `test`.
    pub(crate) fn reads_field(&self, test: impl Fn(usize) -> bool) -> bool {
        self.root.any(&|what| matches!(what, Operation::Context(field) if test(*field)))
    }

    pub(crate) fn reads_streams(&self) -> bool {
        self.root.any(&|what| matches!(what, Operation::StreamLength(_)))
    }

    /// The time zone of each call that has one: its name, or `None` if it is computed.
    pub(crate) fn zones(&self) -> Vec<Option<&str>> {
        let mut zones = Vec::new();
        self.root.zones(&mut zones);
        zones
    }

    pub(crate) fn reads_created(&self) -> bool {
        self.root.any(&|what| matches!(what, Operation::Created))
    }

    pub(crate) fn reads_actor(&self) -> bool {
        self.root.any(&|what| matches!(what, Operation::Actor))
    }

    /// Whether the expression is constant and does not evaluate to true.
    pub(crate) fn is_always_false(&self) -> bool {
        !self.reads_time()
            && self.zones().is_empty()
            && !self.root.any(&Operation::reads_instance)
            && self.eval(&Scope::empty(&Meter::default())) != Ok(Data::Bool(true))
    }

    /// The string literals that `state` is compared with by `==`, `!=` or `in`.
    pub fn compared_states(&self) -> Vec<&str> {
        let mut names = Vec::new();
        self.root.compared_states(&mut names);
        names
    }

    /// Checks the string literals that an assignment to `field` would store in an enum.
    pub(crate) fn check_enums(&self, field: &Field) -> Result<(), CompileError> {
        self.root.check_enums(field)
    }

    /// Declares a field called `name` that can hold the value of the expression.
    pub(crate) fn to_field(&self, name: &str, context: &[Field], event: &[Field]) -> Field {
        self.root.to_field(name, &self.kind, Declarations { context, event: Some(event) })
    }

    /// Evaluates the expression.
    ///
    /// # Errors
    /// See [`EvalErrorKind`].
    ///
    /// # Panics
    /// If `scope` does not match the declarations with which the expression was parsed.
    pub fn eval(&self, scope: &Scope<'_>) -> Result<Data, EvalError> {
        Evaluator { scope, local: None }.value(&self.root)
    }

    /// Like [`eval`](Self::eval), but yields [`Data::Null`] if the result is an optional field that
    /// is not set.
    ///
    /// # Errors
    /// See [`EvalErrorKind`].
    pub fn eval_optional(&self, scope: &Scope<'_>) -> Result<Data, EvalError> {
        eval_node(&self.root, scope)
    }
}

pub(super) fn eval_node(node: &Node, scope: &Scope<'_>) -> Result<Data, EvalError> {
    Evaluator { scope, local: None }.any_value(node)
}

struct Evaluator<'a> {
    scope: &'a Scope<'a>,
    /// The variable of the innermost macro, and the evaluator outside that macro.
    local: Option<(&'a Data, &'a Evaluator<'a>)>,
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the type check rules out other operands")]
impl Evaluator<'_> {
    #[inline]
    fn value(&self, node: &Node) -> Result<Data, EvalError> {
        match self.any_value(node) {
            Ok(Data::Null) if !matches!(node.what, Operation::Value(_)) => {
                Err(EvalError { at: node.at, kind: EvalErrorKind::Null })
            }
            result => result,
        }
    }

    /// Evaluates the expression `node`. Returns null if `node` is an optional field that is not
    /// set.
    fn any_value(&self, node: &Node) -> Result<Data, EvalError> {
        self.charge(1, node)?;
        Ok(match &node.what {
            Operation::Value(value) => value.clone(),
            Operation::Context(index) => self.scope.context[*index].clone(),
            Operation::Event(index) => self.scope.event[*index].clone(),
            Operation::Now => Data::Int(i64::try_from(self.scope.now_ms).unwrap_or(i64::MAX)),
            Operation::Has(field) => Data::Bool(!matches!(self.any_value(field)?, Data::Null)),
            Operation::Not(operand) => Data::Bool(!self.boolean(operand)?),
            Operation::BinaryOp(operator @ (BinaryOp::Or | BinaryOp::And), operands) => {
                let results = operands.iter().map(|operand| self.boolean(operand));
                Data::Bool(decide(*operator == BinaryOp::Or, results)?)
            }
            Operation::BinaryOp(operator, operands) => {
                return self.binary(node, *operator, operands);
            }
            _ => return self.less_common(node),
        })
    }

    /// The rest of `any_value`, kept apart so that its frame does not slow down simple guards.
    #[inline(never)]
    fn less_common(&self, node: &Node) -> Result<Data, EvalError> {
        let fail = |kind| EvalError { at: node.at, kind };
        Ok(match &node.what {
            Operation::Local(depth) => {
                let mut locals = std::iter::successors(self.local, |(_, outer)| outer.local);
                locals.nth(*depth).expect("the variable is in scope").0.clone()
            }
            Operation::State => Data::String(self.scope.state.into()),
            Operation::StateIn(path) => Data::Bool(is_within_path(self.scope.state, path)),
            Operation::Time => Data::Timestamp(Timestamp::from_ms(self.scope.now_ms)),
            Operation::Created => Data::Timestamp(Timestamp::from_ms(self.scope.created_ms)),
            Operation::Id => Data::String(self.scope.id.into()),
            Operation::Actor => {
                self.scope.actor.map_or(Data::Null, |actor| Data::String(actor.into()))
            }
            Operation::StreamLength(stream) => {
                let length = self.scope.streams.get(*stream).copied().unwrap_or(0);
                Data::Int(i64::try_from(length).unwrap_or(i64::MAX))
            }
            Operation::ToJson(value, kind) => self.convert(&self.any_value(value)?, kind, node)?,
            Operation::Negate(operand) => self.value(operand)?.negate().map_err(fail)?,
            Operation::Size(operand) => match self.value(operand)? {
                Data::String(text) => {
                    self.charge(text.len() / COPY_BYTES_PER_UNIT, node)?;
                    Data::Int(text.chars().count() as i64)
                }
                Data::List(items) => Data::Int(items.len() as i64),
                Data::Map(entries) => Data::Int(entries.len() as i64),
                _ => unreachable!("the type was checked"),
            },
            Operation::Member(object, name) => {
                self.charge(name.len() / COST_BYTES, node)?;
                self.value(object)?.get(name).cloned().unwrap_or(Data::Null)
            }
            Operation::If(parts) => {
                let [condition, yes, no] = &**parts;
                self.any_value(if self.boolean(condition)? { yes } else { no })?
            }
            Operation::List(items) => {
                let items = items.iter().map(|item| self.stored(self.value(item)?, node));
                Data::List(items.collect::<Result<Vec<_>, _>>()?.into())
            }
            Operation::Map(parts) => self.map(node, parts)?,
            Operation::Call(function, arguments) => {
                let arguments = arguments.iter().map(|argument| self.value(argument));
                let arguments = arguments.collect::<Result<Vec<_>, _>>()?;
                let mut cost = 0;
                let result = function.call(&arguments, self.scope, &mut cost);
                self.charge(cost, node)?;
                result.map_err(fail)?
            }
            Operation::Macro(kind, parts) => self.comprehension(node, *kind, parts)?,
            _ => unreachable!("`any_value` handles the other operations"),
        })
    }

    fn binary(
        &self,
        node: &Node,
        operator: BinaryOp,
        [left, right]: &[Node; 2],
    ) -> Result<Data, EvalError> {
        let (left, right) = match operator {
            BinaryOp::Equal | BinaryOp::NotEqual => (self.any_value(left)?, self.any_value(right)?),
            BinaryOp::In => (self.any_value(left)?, self.value(right)?),
            _ => (self.value(left)?, self.value(right)?),
        };
        let fail = |kind| EvalError { at: node.at, kind };
        let cost = match (operator, &left, &right) {
            (_, Data::Int(one), Data::Int(other)) => {
                return operator.apply_to_ints(*one, *other).map_err(fail);
            }
            // A lookup compares its key with a few others, and reads nothing else.
            (BinaryOp::At, _, key) | (BinaryOp::In, key, Data::Map(_)) => {
                key.bytes() / KEY_COST_BYTES
            }
            (BinaryOp::Add, Data::Map(one), Data::Map(other)) => {
                one.len() + other.len() + (left.bytes() + right.bytes()) / COST_BYTES
            }
            (BinaryOp::Contains, ..) => (left.bytes() + right.bytes()) / COST_BYTES,
            (BinaryOp::Add, Data::String(one), Data::String(other)) => {
                (one.len() + other.len()) / COPY_BYTES_PER_UNIT
            }
            // A comparison ends with its shorter operand, so `ctx.answer != ''` is cheap however
            // long the answer is.
            (_, Data::String(_) | Data::Null, Data::String(_) | Data::Null) => {
                2 * left.bytes().min(right.bytes()) / COST_BYTES
            }
            _ => (left.bytes() + right.bytes()) / COST_BYTES,
        };
        self.charge(cost, node)?;
        operator.apply(&left, &right).map_err(fail)
    }

    fn map(&self, node: &Node, parts: &[Node]) -> Result<Data, EvalError> {
        let entry = |entry: &[Node]| {
            let Data::String(key) = self.stored(self.value(&entry[0])?, node)? else {
                unreachable!("the type was checked")
            };
            Ok((key, self.stored(self.any_value(&entry[1])?, node)?))
        };
        let mut entries = parts.chunks(2).map(entry).collect::<Result<Vec<_>, EvalError>>()?;
        entries.sort_by(|a, b| a.0.cmp(&b.0));
        if entries.windows(2).any(|pair| pair[0].0 == pair[1].0) {
            return Err(EvalError { at: node.at, kind: EvalErrorKind::DuplicateKey });
        }
        Ok(Data::Map(entries.into()))
    }

    /// Converts the parts of `value` for which `kind` has `json`. What is not set stays so.
    fn convert(&self, value: &Data, kind: &Type, node: &Node) -> Result<Data, EvalError> {
        self.charge(1, node)?;
        Ok(match (value, kind) {
            (_, Type::Json) if !matches!(value, Data::Null | Data::Json(_)) => {
                let text = value.to_string();
                self.charge(value.parts() / 2 + text.len() / JSON_BYTES_PER_UNIT, node)?;
                check_opaque(&text)
                    .map_err(|_| EvalError { at: node.at, kind: EvalErrorKind::InvalidJson })?;
                Data::Json(text.into())
            }
            (Data::List(items), Type::List(kind)) => {
                let items = items.iter().map(|item| self.convert(item, kind, node));
                Data::List(items.collect::<Result<_, _>>()?)
            }
            (Data::Map(entries), _) => {
                let entries = entries.iter().map(|(key, value)| {
                    let kind = kind.under(key).unwrap_or(&Type::Never);
                    Ok((Arc::clone(key), self.convert(value, kind, node)?))
                });
                Data::Map(entries.collect::<Result<_, EvalError>>()?)
            }
            _ => value.clone(),
        })
    }

    fn comprehension(&self, node: &Node, kind: Macro, parts: &[Node]) -> Result<Data, EvalError> {
        let range = self.value(&parts[0])?;
        let (items, entries) = match &range {
            Data::List(items) => (&items[..], &[][..]),
            Data::Map(entries) => (&[][..], &entries[..]),
            _ => unreachable!("the type was checked"),
        };
        let items =
            items.iter().cloned().chain(entries.iter().map(|it| Data::String(it.0.clone())));
        let with = |item: &Data, body: &Node| {
            Evaluator { scope: self.scope, local: Some((item, self)) }.value(body)
        };
        let test = |item: &Data| Ok(matches!(with(item, &parts[1])?, Data::Bool(true)));
        if let Macro::All | Macro::Exists = kind {
            return decide(kind == Macro::Exists, items.map(|item| test(&item))).map(Data::Bool);
        }
        let mut kept = Vec::new();
        let mut count = 0;
        for item in items {
            let has_test = kind != Macro::Map || parts.len() == 3;
            if has_test && !test(&item)? {
                continue;
            }
            match kind {
                Macro::Filter => kept.push(self.stored(item, node)?),
                Macro::Map => kept.push(self.stored(with(&item, &parts[parts.len() - 1])?, node)?),
                _ => count += 1,
            }
        }
        Ok(if kind == Macro::ExistsOne { Data::Bool(count == 1) } else { Data::List(kept.into()) })
    }

    /// Charges for putting a value into a list or a map. The whole size counts, although the value
    /// is shared and not copied: otherwise nested literals would build values of exponential size.
    fn stored(&self, value: Data, node: &Node) -> Result<Data, EvalError> {
        self.charge(value.item_bytes() / COST_BYTES, node).map(|()| value)
    }

    #[inline]
    fn boolean(&self, node: &Node) -> Result<bool, EvalError> {
        match self.any_value(node)? {
            Data::Bool(value) => Ok(value),
            _ => Err(EvalError { at: node.at, kind: EvalErrorKind::Null }),
        }
    }

    #[inline]
    fn charge(&self, cost: usize, node: &Node) -> Result<(), EvalError> {
        let fail = EvalError { at: node.at, kind: EvalErrorKind::Cost };
        if self.scope.meter.charge_expression(cost) { Ok(()) } else { Err(fail) }
    }
}

/// Combines booleans with `||` if `decisive` is true, and with `&&` otherwise. As in CEL, a
/// decisive operand absorbs the errors of all others. Running out of budget is not absorbed.
#[inline]
fn decide(
    decisive: bool,
    operands: impl Iterator<Item = Result<bool, EvalError>>,
) -> Result<bool, EvalError> {
    let mut outcome = Ok(!decisive);
    for operand in operands {
        match operand {
            Ok(value) if value == decisive => return Ok(decisive),
            Ok(_) => {}
            Err(error) if error.kind == EvalErrorKind::Cost => return Err(error),
            Err(error) => outcome = outcome.and(Err(error)),
        }
    }
    outcome
}

/// The bytes of operands that cost one meter unit.
const COST_BYTES: usize = 64;
/// The bytes of a key that cost one meter unit to look up.
const KEY_COST_BYTES: usize = 16;
