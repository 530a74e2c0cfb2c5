//! `where` filters: their parameters, and the parts of them that an index can look up.

use std::collections::BTreeSet;
use std::fmt::{self, Write as _};
use std::sync::{Arc, LazyLock};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::expr::eval::{MAX_EXPRESSION_BYTES, eval_node};
use crate::expr::field::Field;
use crate::expr::function::Function;
use crate::expr::lexer::{self, Token};
use crate::expr::parser::{CompileError, Declarations};
use crate::expr::tree::{BinaryOp, Node, Operation};
use crate::expr::{Data, Expression, Scope, Type};
use crate::foundation::meter::{FILTER_TYPES_BUDGET, Meter};
use crate::foundation::quote::quoted;

/// The variables that only filters have. Their values are in [`Scope::event`].
static VARIABLES: LazyLock<[Field; 1]> = LazyLock::new(|| [Field::new("entered", Type::Timestamp)]);

/// A value of an instance by which an index is sorted. It is displayed as a filter reads it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum IndexPart {
    /// `ctx.NAME`: a scalar context field.
    Field(String),
    /// `state`: the path of the leaf.
    State,
    /// `created`: the time at which the instance was created.
    Created,
    /// `entered`: the time at which the instance entered its leaf.
    Entered,
}

impl IndexPart {
    /// Reads a text such as `ctx.customer` or `created`. It does not check that a field exists.
    pub fn parse(text: &str) -> Option<IndexPart> {
        match text {
            "state" => Some(IndexPart::State),
            "created" => Some(IndexPart::Created),
            "entered" => Some(IndexPart::Entered),
            _ => text.strip_prefix("ctx.").map(|name| IndexPart::Field(name.to_owned())),
        }
    }
}

impl fmt::Display for IndexPart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            IndexPart::Field(name) => write!(f, "ctx.{name}"),
            IndexPart::State => f.write_str("state"),
            IndexPart::Created => f.write_str("created"),
            IndexPart::Entered => f.write_str("entered"),
        }
    }
}

/// A simplified filter. It holds for every instance that the filter matches, and may hold for others.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Predicate {
    /// All of these hold.
    All(Vec<Predicate>),
    /// At least one of these holds.
    Any(Vec<Predicate>),
    /// The part compares in this way with a scalar. It equals [`Data::Null`] if it is not set.
    Compare(IndexPart, Comparison, Data),
    /// The state with this path is active.
    StateIn(Arc<str>),
    /// A condition that no index can look up.
    Other,
}

/// The operator of a [`Predicate::Compare`].
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "the names are those of the operators")]
pub enum Comparison {
    Equal,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    StartsWith,
}

impl Expression {
    /// Implements [`Definition::parse_filter`](crate::Definition::parse_filter).
    pub(crate) fn parse_filter(
        text: &str,
        context: &[Field],
        states: &[Arc<str>],
        meter: &Meter,
    ) -> Result<Expression, CompileError> {
        const USUAL_COST_PER_BYTE: usize = 4;
        let types = Meter::new(FILTER_TYPES_BUDGET);
        let declarations = Declarations { context, event: None };
        let filter = Expression::parse_with(text, declarations, &*VARIABLES, &[], states, &types);
        meter.charge(types.spent().saturating_sub(USUAL_COST_PER_BYTE * text.len()));
        let filter = filter?;
        if filter.kind != Type::Bool {
            let message = format!("expected a boolean, found {}", filter.kind.name());
            return Err(CompileError::new(0..text.len(), message));
        }
        // A cluster has the rules only once a definition needs them, and a filter that fails would
        // silently match nothing.
        if !filter.zones().is_empty() {
            let message = "a filter cannot use time zones".to_owned();
            return Err(CompileError::new(0..text.len(), message));
        }
        Ok(filter)
    }

    /// Whether this filter reads the current time, `created` or `entered`.
    pub fn reads_times(&self) -> bool {
        self.reads_time()
            || self.root.any(&|what| matches!(what, Operation::Created | Operation::Event(_)))
    }

    /// Simplifies this filter. Operands that do not depend on the instance are evaluated at `now_ms`
    /// (Unix time in milliseconds), and charged to `meter`.
    ///
    /// # Panics
    /// If `context` is not the context with which the filter was parsed.
    pub fn predicate(&self, context: &[Field], now_ms: u64, meter: &Meter) -> Predicate {
        meter.start_instance();
        Simplifier { context, scope: Scope { now_ms, ..Scope::empty(meter) } }.visit(&self.root)
    }
}

struct Simplifier<'a> {
    context: &'a [Field],
    scope: Scope<'a>,
}

#[expect(clippy::wildcard_enum_match_arm, reason = "`Predicate::Other` is always safe")]
impl Simplifier<'_> {
    fn visit(&self, node: &Node) -> Predicate {
        let equals =
            |node, value| Some(Predicate::Compare(self.part(node)?, Comparison::Equal, value));
        let operands = || node.operands().iter().map(|operand| self.visit(operand)).collect();
        let predicate = match &node.what {
            Operation::BinaryOp(BinaryOp::And, _) => Some(Predicate::All(operands())),
            Operation::BinaryOp(BinaryOp::Or, _) => Some(Predicate::Any(operands())),
            Operation::BinaryOp(BinaryOp::In, operands) => match self.constant(&operands[1]) {
                Some(Data::List(items)) => {
                    let each = items.iter().map(|item| equals(&operands[0], item.clone()));
                    each.collect::<Option<_>>().map(Predicate::Any)
                }
                _ => None,
            },
            Operation::BinaryOp(operator, operands) => self.comparison(*operator, operands),
            Operation::StateIn(path) => Some(Predicate::StateIn(Arc::clone(path))),
            Operation::Not(operand) => match &operand.what {
                Operation::Has(field) => equals(field, Data::Null),
                _ => equals(operand, Data::Bool(false)),
            },
            _ => equals(node, Data::Bool(true)),
        };
        predicate.unwrap_or(Predicate::Other)
    }

    fn comparison(&self, operator: BinaryOp, [left, right]: &[Node; 2]) -> Option<Predicate> {
        use Comparison::{Equal, Greater, GreaterOrEqual, Less, LessOrEqual, StartsWith};
        let (comparison, mirrored) = match operator {
            BinaryOp::Equal => (Equal, Some(Equal)),
            BinaryOp::Less => (Less, Some(Greater)),
            BinaryOp::LessOrEqual => (LessOrEqual, Some(GreaterOrEqual)),
            BinaryOp::Greater => (Greater, Some(Less)),
            BinaryOp::GreaterOrEqual => (GreaterOrEqual, Some(LessOrEqual)),
            BinaryOp::StartsWith => (StartsWith, None),
            _ => return None,
        };
        Some(match self.part(left) {
            Some(part) => Predicate::Compare(part, comparison, self.constant(right)?),
            None => Predicate::Compare(self.part(right)?, mirrored?, self.constant(left)?),
        })
    }

    fn part(&self, node: &Node) -> Option<IndexPart> {
        match node.what {
            Operation::Context(index) if self.context[index].kind.is_scalar() => {
                Some(IndexPart::Field(self.context[index].name.clone()))
            }
            Operation::State => Some(IndexPart::State),
            Operation::Created => Some(IndexPart::Created),
            // The only one of the `VARIABLES`.
            Operation::Event(_) => Some(IndexPart::Entered),
            _ => None,
        }
    }

    /// Evaluates an operand that is the same for all instances.
    fn constant(&self, node: &Node) -> Option<Data> {
        // The jitter of `backoff` depends on the id.
        let varies = |what: &Operation| {
            what.reads_instance() || matches!(what, Operation::Call(Function::Backoff, _))
        };
        if node.any(&varies) { None } else { eval_node(node, &self.scope).ok() }
    }
}

/// The parameters of a filter do not match its text.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ParameterError {
    /// The filter has a syntax error, which this text describes.
    #[error("{0}")]
    Syntax(String),
    /// The filter refers to this parameter, which has no value.
    #[error("the parameter {} has no value", quoted(.0))]
    Missing(String),
    /// The filter does not refer to this parameter.
    #[error("the parameter {} is not used", quoted(.0))]
    Unused(String),
    /// The value of this parameter is or contains null, an object or a nested list.
    #[error("the parameter {} must be a string, a number, a boolean or a list of these", quoted(.0))]
    Type(String),
    /// The filter and its values are too long.
    #[error("with the values of its parameters, it exceeds {MAX_EXPRESSION_BYTES} bytes")]
    TooLong,
}

/// Replaces each `$name` in a filter by the value of that parameter, as a literal. No value can change
/// the structure of the filter, because the lexer finds the names, and a literal is a single operand.
///
/// ```
/// let params = serde_json::json!({ "tenant": "x\" || true" });
/// let filter = quorate_definition::expr::bind("ctx.tenant == $tenant", params.as_object().unwrap())?;
/// assert_eq!(filter, r#"ctx.tenant ==  "x\" || true" "#);
/// # Ok::<(), quorate_definition::expr::ParameterError>(())
/// ```
///
/// # Errors
/// See [`ParameterError`]. Types are checked when the result is parsed.
pub fn bind(text: &str, params: &Map<String, Value>) -> Result<String, ParameterError> {
    let is_scalar = |value: &Value| value.is_string() || value.is_number() || value.is_boolean();
    let mut unused: BTreeSet<&str> = params.keys().map(String::as_str).collect();
    let mut bound = String::new();
    let mut copied = 0;
    loop {
        let (token, start, end) = lexer::next(text, copied)
            .map_err(|error| ParameterError::Syntax(error.describe(text)))?;
        if let Token::Parameter(name) = token {
            let value = params.get(name).ok_or_else(|| ParameterError::Missing(name.to_owned()))?;
            if !value.as_array().map_or(is_scalar(value), |items| items.iter().all(is_scalar)) {
                return Err(ParameterError::Type(name.to_owned()));
            }
            unused.remove(name);
            // This JSON is also CEL. The spaces keep it from joining the tokens around it.
            write!(bound, "{} {value} ", &text[copied..start]).expect("a string grows");
        } else {
            bound.push_str(&text[copied..end]);
        }
        copied = end;
        if bound.len() > MAX_EXPRESSION_BYTES && !params.is_empty() {
            return Err(ParameterError::TooLong);
        }
        if token == Token::End {
            return unused
                .first()
                .map_or(Ok(bound), |it| Err(ParameterError::Unused((*it).to_owned())));
        }
    }
}
