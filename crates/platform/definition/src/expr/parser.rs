//! Parses an expression and checks its types.
//!
//! ```text
//! expr    = binary [ "?" expr ":" expr ]
//! binary  = || , && , == != < <= > >= in , + - , * / %   (each binds tighter than the one before)
//! unary   = "!" unary | "-" unary | primary { "." NAME [ "(" expr, … ")" ] | "[" expr "]" }
//! primary = literal | ctx.NAME | event.NAME | streams.NAME.length | NAME | NAME "(" expr, … ")"
//!         | "[" expr, … "]" | "{" expr ":" expr, … "}" | "(" expr ")"
//! ```

#![expect(clippy::wildcard_enum_match_arm, reason = "each rule accepts a few tokens and types")]

use std::sync::Arc;

use crate::expr::eval::{MAX_EXPRESSION_BYTES, MAX_EXPRESSION_DEPTH};
use crate::expr::field::{Field, MAX_TYPE_DEPTH, MAX_TYPE_PARTS};
use crate::expr::function::{FUNCTIONS, Function, METHODS};
use crate::expr::lexer::{self, Token};
use crate::expr::tree::{BinaryOp, Macro, Node, Operation};
use crate::expr::types::{self, Member, Type};
use crate::expr::{Data, Duration, Timestamp};
use crate::foundation::duration::duration_ms;
use crate::foundation::meter::{ITEMS_PER_UNIT, Meter};
use crate::foundation::quote::quoted;
use crate::foundation::suggest::did_you_mean;

pub(crate) const TOO_MUCH_WORK: &str = "checking the types takes too much work";
pub(crate) const TOO_MUCH_WORK_HINT: &str =
    "use large objects in fewer places, or declare them as \"json\"";

/// The fields that an expression can refer to.
#[derive(Copy, Clone, Debug)]
pub struct Declarations<'a> {
    /// The fields of `ctx`.
    pub context: &'a [Field],
    /// The fields of `event`, or `None` where there is no event, as in a timeout.
    pub event: Option<&'a [Field]>,
}

/// A syntax or type error in an expression.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{what} at position {}", .start + 1)]
pub struct CompileError {
    pub(crate) start: usize,
    pub(crate) end: usize,
    pub(crate) what: String,
    pub(crate) hint: Option<String>,
    /// The valid names, if the error is an unknown name. The parser also runs in `apply`, so it
    /// leaves the search for a similar one to its caller.
    pub(crate) candidates: Vec<String>,
}

impl CompileError {
    pub(crate) fn new(span: std::ops::Range<usize>, what: String) -> CompileError {
        CompileError { start: span.start, end: span.end, what, hint: None, candidates: Vec::new() }
    }

    /// An error that points to the single character at the byte offset `at` of `text`.
    pub(super) fn at(text: &str, at: usize, what: impl Into<String>) -> CompileError {
        let end = text[at..].chars().next().map_or(at, |c| at + c.len_utf8());
        CompileError::new(at..end, what.into())
    }

    pub(super) fn with_hint(self, hint: impl Into<String>) -> CompileError {
        CompileError { hint: Some(hint.into()), ..self }
    }

    /// Formats the error with a hint, such as a similar name. `text` is the expression that failed
    /// to parse.
    pub fn describe(&self, text: &str) -> String {
        let word = text.get(self.start..self.end).unwrap_or("");
        match (did_you_mean(word, self.candidates.iter().map(String::as_str)), &self.hint) {
            (Some(name), _) => format!("{self}; did you mean {name:?}?"),
            (None, Some(hint)) => format!("{self}; {hint}"),
            (None, None) => self.to_string(),
        }
    }
}

/// Parses an expression. Returns its operations and its type. `variables` can be read by their bare
/// names, and get their values from `Scope::event`.
pub(super) fn parse<'n>(
    text: &str,
    names: Declarations<'n>,
    variables: &'n [Field],
    streams: &'n [Arc<str>],
    states: &'n [Arc<str>],
    meter: &Meter,
) -> Result<(Node, Type), CompileError> {
    if text.len() > MAX_EXPRESSION_BYTES {
        let what =
            format!("expression is too long: {} bytes (limit {MAX_EXPRESSION_BYTES})", text.len());
        return Err(CompileError::new(0..text.len(), what));
    }
    let (token, start, end) = lexer::next(text, 0)?;
    let mut parser = Parser {
        text,
        names,
        variables,
        streams,
        states,
        locals: Vec::new(),
        start,
        end,
        token,
        nesting: 0,
        meter,
    };
    let whole = parser.conditional()?;
    if parser.token != Token::End {
        return Err(parser.unexpected("an operator"));
    }
    // This pays for the caller's comparison of the result type with the expected type.
    parser.charge(0, &whole.kind)?;
    Ok((whole.node, whole.kind))
}

/// The binary operators by precedence, lowest first.
const PRECEDENCE: [&[(&str, BinaryOp)]; 5] = [
    &[("||", BinaryOp::Or)],
    &[("&&", BinaryOp::And)],
    &[
        ("==", BinaryOp::Equal),
        ("!=", BinaryOp::NotEqual),
        ("<", BinaryOp::Less),
        ("<=", BinaryOp::LessOrEqual),
        (">", BinaryOp::Greater),
        (">=", BinaryOp::GreaterOrEqual),
        ("in", BinaryOp::In),
    ],
    &[("+", BinaryOp::Add), ("-", BinaryOp::Subtract)],
    &[("*", BinaryOp::Multiply), ("/", BinaryOp::Divide), ("%", BinaryOp::Remainder)],
];

const VARIABLES: [&str; 8] = ["ctx", "event", "state", "now", "time", "created", "id", "actor"];
const STRING_METHODS: [(&str, BinaryOp); 3] = [
    ("startsWith", BinaryOp::StartsWith),
    ("endsWith", BinaryOp::EndsWith),
    ("contains", BinaryOp::Contains),
];
const MACROS: [(&str, Macro); 5] = [
    ("all", Macro::All),
    ("exists", Macro::Exists),
    ("exists_one", Macro::ExistsOne),
    ("filter", Macro::Filter),
    ("map", Macro::Map),
];

struct Parser<'a, 'n> {
    text: &'a str,
    names: Declarations<'n>,
    variables: &'n [Field],
    /// The names of the streams whose lengths can be read.
    streams: &'n [Arc<str>],
    /// The sorted paths of the states that `stateIn` can test.
    states: &'n [Arc<str>],
    /// The variables of the enclosing macros, innermost last.
    locals: Vec<(&'a str, Type, Option<&'n Field>)>,
    /// The byte offset at which the current token starts.
    start: usize,
    end: usize,
    token: Token<'a>,
    nesting: u32,
    /// Pays for the work on types, which the length of the text does not bound.
    meter: &'a Meter,
}

/// A node of the syntax tree, with its type and the depth of its subtree.
struct Typed<'n> {
    node: Node,
    kind: Type,
    depth: u32,
    /// The declaration of the value, if it is a field or a part of one.
    field: Option<&'n Field>,
}

type Parsed<'n> = Result<Typed<'n>, CompileError>;

impl<'n> Typed<'n> {
    fn leaf(at: usize, kind: Type, what: Operation) -> Typed<'n> {
        Typed { node: Node { at, what }, kind, depth: 1, field: None }
    }

    fn string(&self) -> Option<&Arc<str>> {
        if let Operation::Value(Data::String(text)) = &self.node.what { Some(text) } else { None }
    }

    /// Checks the literals of `other`, which is compared with this value, against the declaration.
    fn check_comparable(&self, other: &Typed<'_>) -> Result<(), CompileError> {
        self.field.map_or(Ok(()), |field| other.node.check_enums(field))
    }
}

impl<'a, 'n> Parser<'a, 'n> {
    fn conditional(&mut self) -> Parsed<'n> {
        self.descend()?;
        let condition = self.binary(0)?;
        let at = self.start;
        if !self.eat("?")? {
            self.nesting -= 1;
            return Ok(condition);
        }
        self.require_type(&condition, &Type::Bool, "`? :`")?;
        let yes = self.conditional()?;
        self.expect(":")?;
        let no = self.conditional()?;
        let Some(kind) = yes.kind.join(&no.kind, self.meter) else {
            let yes = yes.kind.name();
            let no = no.kind.name();
            let what = format!("the branches of `? :` have different types: {yes} and {no}");
            return Err(self.error_at(at, what));
        };
        self.nesting -= 1;
        let yes = self.converted(yes, &kind)?;
        let no = self.converted(no, &kind)?;
        let depth = condition.depth.max(yes.depth).max(no.depth);
        self.operation(
            at,
            kind,
            depth,
            Operation::If(Box::new([condition.node, yes.node, no.node])),
        )
    }

    /// Parses operands that are joined by operators of at least the precedence `lowest`.
    fn binary(&mut self, lowest: usize) -> Parsed<'n> {
        let mut left = self.unary()?;
        loop {
            let punct = match &self.token {
                Token::Punct(punct) => *punct,
                Token::Ident("in") => "in",
                _ => return Ok(left),
            };
            let found = (lowest..PRECEDENCE.len()).find_map(|level| {
                Some((level, PRECEDENCE[level].iter().find(|(known, _)| *known == punct)?.1))
            });
            let Some((level, operator)) = found else { return Ok(left) };
            let at = self.start;
            self.advance()?;
            let right = self.binary(level + 1)?;
            left = self.binary_operation(at, operator, left, right)?;
        }
    }

    fn binary_operation(
        &self,
        at: usize,
        operator: BinaryOp,
        mut left: Typed<'n>,
        mut right: Typed<'n>,
    ) -> Parsed<'n> {
        let Some(kind) = operator.result(&left.kind, &right.kind, self.meter) else {
            let one = left.kind.name();
            let other = right.kind.name();
            let error =
                self.error_at(at, format!("cannot apply this operator to {one} and {other}"));
            return Err(match (&left.kind, &right.kind) {
                (Type::Int, Type::Double) | (Type::Double, Type::Int) => {
                    error.with_hint("convert one of them with int() or double()")
                }
                (Type::Int, Type::Timestamp | Type::Duration)
                | (Type::Timestamp | Type::Duration, Type::Int) => error.with_hint(
                    "`now` is an integer; use `time`, and durations such as duration('1h')",
                ),
                (Type::String, time @ (Type::Timestamp | Type::Duration))
                | (time @ (Type::Timestamp | Type::Duration), Type::String) => {
                    error.with_hint(format!("convert the string with {time}()"))
                }
                _ => error,
            });
        };
        match (operator, &right.node.what) {
            (BinaryOp::Equal | BinaryOp::NotEqual, _) => {
                left.check_comparable(&right)?;
                right.check_comparable(&left)?;
            }
            (BinaryOp::Add, _) => {
                left = self.converted(left, &kind)?;
                right = self.converted(right, &kind)?;
            }
            (BinaryOp::In, Operation::List(items)) => {
                let check = |field| items.iter().try_for_each(|item| item.check_enums(field));
                left.field.map_or(Ok(()), check)?;
            }
            (BinaryOp::In, _) if !right.kind.is_keyed() => {
                right.field.and_then(Field::item).map_or(Ok(()), |it| left.node.check_enums(it))?;
            }
            _ => {}
        }
        let field = left.field.filter(|_| operator == BinaryOp::At).and_then(Field::item);
        let depth = left.depth.max(right.depth);
        let what = Operation::BinaryOp(operator, Box::new([left.node, right.node]));
        Ok(Typed { field, ..self.operation(at, kind, depth, what)? })
    }

    /// Gives `value` the type that [`Type::join`] has found for it and its siblings.
    fn converted(&self, value: Typed<'n>, joined: &Type) -> Parsed<'n> {
        if !value.kind.needs_json(joined) {
            return Ok(value);
        }
        let at = value.node.at;
        let what = Operation::ToJson(Box::new(value.node), joined.clone().into());
        self.operation(at, joined.clone(), value.depth, what)
    }

    fn unary(&mut self) -> Parsed<'n> {
        self.descend()?;
        let at = self.start;
        let operation = if self.eat("!")? {
            let operand = self.unary()?;
            self.require_type(&operand, &Type::Bool, "`!`")?;
            self.operation(at, Type::Bool, operand.depth, Operation::Not(Box::new(operand.node)))
        } else if self.eat("-")? {
            self.negation(at)
        } else {
            let primary = self.primary()?;
            self.postfix(primary)
        };
        self.nesting -= 1;
        operation
    }

    /// Parses what follows the `-` at `at`.
    fn negation(&mut self, at: usize) -> Parsed<'n> {
        if self.token == Token::Int(i64::MIN.unsigned_abs()) {
            self.advance()?;
            return Ok(Typed::leaf(at, Type::Int, Operation::Value(Data::Int(i64::MIN))));
        }
        // As in CEL, `--x` is `x`, and so does not overflow.
        let is_doubled = self.eat("-")?;
        let operand = self.unary()?;
        if operand.kind != Type::Double {
            self.require_type(&operand, &Type::Int, "`-`")?;
        }
        if is_doubled {
            return Ok(operand);
        }
        self.operation(at, operand.kind, operand.depth, Operation::Negate(Box::new(operand.node)))
    }

    /// Parses the members, method calls and indexes that follow a value.
    fn postfix(&mut self, mut value: Typed<'n>) -> Parsed<'n> {
        loop {
            let at = self.start;
            value = if self.eat("[")? {
                let index = self.conditional()?;
                self.expect("]")?;
                match (&value.kind, index.string()) {
                    (Type::Object(_), Some(name)) => self.member(index.node.at, value, name)?,
                    _ => self.binary_operation(at, BinaryOp::At, value, index)?,
                }
            } else if self.eat(".")? {
                let at = self.start;
                let name = self.ident("a member or a method")?;
                if self.eat("(")? {
                    self.method(at, value, name)
                } else {
                    self.member(at, value, name)
                }?
            } else {
                return Ok(value);
            };
        }
    }

    fn member(&self, at: usize, value: Typed<'n>, name: &str) -> Parsed<'n> {
        match &value.kind {
            Type::Map(_) => {
                let key =
                    Typed::leaf(at, Type::String, Operation::Value(Data::String(name.into())));
                self.binary_operation(at, BinaryOp::At, value, key)
            }
            Type::Object(members) => {
                let Some(index) = types::position(members, name) else {
                    let known = members.iter().map(|member| &*member.name);
                    return Err(self.unknown(at, "member", name, known));
                };
                let Member { name, kind, .. } = members[index].clone();
                let field = value.field.and_then(|field| field.member(&name));
                let what = Operation::Member(Box::new(value.node), name);
                Ok(Typed { field, ..self.operation(at, kind, value.depth, what)? })
            }
            Type::Json => Err(self
                .error_at(at, "a JSON value is opaque")
                .with_hint("declare the field as an \"object\" to read its members")),
            other => Err(self.error_at(at, format!("{} has no members", other.name()))),
        }
    }

    /// Parses a method call after its `(`.
    fn method(&mut self, at: usize, receiver: Typed<'n>, name: &str) -> Parsed<'n> {
        if let Some((_, kind)) = MACROS.iter().find(|(known, _)| *known == name) {
            self.comprehension(at, (name, *kind), receiver)
        } else if let Some((_, operator)) = STRING_METHODS.iter().find(|(known, _)| *known == name)
        {
            let part = self.last_argument()?;
            self.binary_operation(at, *operator, receiver, part)
        } else if let Some(method) = METHODS.iter().find(|(known, ..)| *known == name) {
            let arguments = self.arguments(vec![receiver])?;
            self.call(at, method, arguments)
        } else if name == "size" {
            self.expect(")")?;
            self.size(at, receiver)
        } else {
            let known = STRING_METHODS.iter().map(|it| it.0).chain(["size"]);
            let known = known.chain(MACROS.iter().map(|it| it.0));
            Err(self.unknown(at, "method", name, known.chain(METHODS.iter().map(|it| it.0))))
        }
    }

    fn comprehension(
        &mut self,
        at: usize,
        (name, kind): (&str, Macro),
        range: Typed<'n>,
    ) -> Parsed<'n> {
        let (item, field) = match &range.kind {
            Type::List(item) => (Type::clone(item), range.field.and_then(Field::item)),
            Type::Map(_) | Type::Object(_) => (Type::String, None),
            other => {
                let what = format!("{name}() expects a list or a map, found {}", other.name());
                return Err(self.error_at(at, what));
            }
        };
        let variable = self.ident("the name of a variable")?;
        self.expect(",")?;
        self.locals.push((variable, item.clone(), field));
        let mut parts = vec![range, self.conditional()?];
        if kind == Macro::Map && self.eat(",")? {
            parts.push(self.conditional()?);
        }
        self.locals.pop();
        self.expect(")")?;
        if kind != Macro::Map || parts.len() == 3 {
            self.require_type(&parts[1], &Type::Bool, &format!("{name}()"))?;
        }
        let result = match kind {
            Macro::Filter => Type::List(item.into()),
            Macro::Map => Type::List(self.item_type(&Type::Never, &parts[parts.len() - 1])?.into()),
            _ => Type::Bool,
        };
        let field = parts[0].field.filter(|it| kind == Macro::Filter && !it.kind.is_keyed());
        Ok(Typed {
            field,
            ..self.combine(at, result, parts, |parts| Operation::Macro(kind, parts))?
        })
    }

    fn primary(&mut self) -> Parsed<'n> {
        let at = self.start;
        let token = std::mem::replace(&mut self.token, Token::End);
        self.advance()?;
        let literal = |kind, value| Ok(Typed::leaf(at, kind, Operation::Value(value)));
        match token {
            Token::Int(number) => match i64::try_from(number) {
                Ok(number) => literal(Type::Int, Data::Int(number)),
                Err(_) => Err(self.error_at(at, "invalid 64-bit integer")),
            },
            Token::Double(number) => literal(Type::Double, Data::Double(number)),
            Token::String(text) => literal(Type::String, Data::String(text.into())),
            Token::Ident("true") => literal(Type::Bool, Data::Bool(true)),
            Token::Ident("false") => literal(Type::Bool, Data::Bool(false)),
            Token::Ident("null") => literal(Type::Null, Data::Null),
            Token::Ident(name) if self.eat("(")? => self.function(at, name),
            Token::Ident(name) => self.variable(at, name),
            Token::Punct("(") => self.last_argument(),
            Token::Punct("[") => self.list(at),
            Token::Punct("{") => self.map(at),
            Token::Punct(punct) => {
                Err(self.error_at(at, format!("expected a value, found `{punct}`")))
            }
            Token::Parameter(_) => {
                Err(self.error_at(at, "only the `where` of a request can have parameters"))
            }
            Token::End => Err(self.error_at(at, "expected a value, found end of expression")),
        }
    }

    fn variable(&mut self, at: usize, name: &str) -> Parsed<'n> {
        let leaf = |kind, what| Ok(Typed::leaf(at, kind, what));
        let mut locals = self.locals.iter().rev().enumerate();
        if let Some((depth, (_, kind, field))) = locals.find(|(_, local)| local.0 == name) {
            return Ok(Typed { field: *field, ..leaf(kind.clone(), Operation::Local(depth))? });
        }
        if let Some(index) = self.variables.iter().position(|field| field.name == name) {
            let field = &self.variables[index];
            return Ok(Typed {
                field: Some(field),
                ..leaf(field.kind.clone(), Operation::Event(index))?
            });
        }
        match name {
            "state" => leaf(Type::String, Operation::State),
            "now" => leaf(Type::Int, Operation::Now),
            "time" => leaf(Type::Timestamp, Operation::Time),
            "created" => leaf(Type::Timestamp, Operation::Created),
            "id" => leaf(Type::String, Operation::Id),
            "actor" => leaf(Type::String, Operation::Actor),
            "ctx" => self.field(at, self.names.context, ("context", "context"), Operation::Context),
            "event" => match self.names.event {
                Some(payload) => {
                    self.field(at, payload, ("payload", "events.EVENT.payload"), Operation::Event)
                }
                None => Err(self.error_at(at, "`event` is not available here")),
            },
            "streams" if self.eat(".")? => self.stream_length(at),
            "math" if self.eat(".")? => {
                let name = format!("math.{}", self.ident("a function")?);
                self.expect("(")?;
                self.function(at, &name)
            }
            _ if self.names.context.iter().any(|field| field.name == name) => {
                let mut error = self.unknown(at, "name", name, std::iter::empty());
                error.hint = Some(format!("to read the context field, write ctx.{name}"));
                Err(error)
            }
            _ => {
                let locals = self.locals.iter().map(|local| local.0);
                let mut error = self.unknown(at, "name", name, locals.chain(VARIABLES));
                error.hint =
                    error.hint.map(|it| format!("{it}; to write a string, quote it: '{name}'"));
                Err(error)
            }
        }
    }

    /// Parses `NAME.length` after the `streams.` at `at`.
    fn stream_length(&mut self, at: usize) -> Parsed<'n> {
        let start = self.start;
        let name = self.ident("the name of a stream")?;
        let Some(stream) = self.streams.iter().position(|known| **known == *name) else {
            let error = self.unknown(start, "stream", name, self.streams.iter().map(|it| &**it));
            return Err(error.with_hint(
                "declare it under `streams`; filters and defaults cannot read streams",
            ));
        };
        if !self.eat(".")? || self.token != Token::Ident("length") {
            let error = self.error_at(at, "an expression can read only the length of a stream");
            return Err(error.with_hint(format!("write streams.{name}.length")));
        }
        self.advance()?;
        Ok(Typed::leaf(at, Type::Int, Operation::StreamLength(stream)))
    }

    /// Parses the argument of `stateIn`: the path of a state, or an end that only one path has.
    fn state_in(&mut self, at: usize) -> Parsed<'n> {
        let argument = self.last_argument()?;
        let error = |what: String| self.error_at(argument.node.at, what);
        let Some(name) = argument.string() else {
            return Err(error("stateIn() expects the path of a state, in quotes".to_owned()));
        };
        self.meter.charge(self.states.len() / ITEMS_PER_UNIT);
        let has_end =
            |path: &&Arc<str>| path.strip_suffix(&**name).is_some_and(|it| it.ends_with('.'));
        let mut similar = self.states.iter().filter(has_end);
        let path = match (self.states.binary_search(name), similar.next(), similar.next()) {
            (Ok(_), ..) => name,
            (Err(_), Some(path), None) => path,
            (Err(_), Some(first), Some(second)) => {
                let hint = format!("write more of its path, as in '{first}' or '{second}'");
                return Err(error(format!("ambiguous state {}", quoted(name))).with_hint(hint));
            }
            (Err(_), None, _) => {
                let hint = "write its path, such as 'Connection.Online'; migrations and defaults \
                            cannot use stateIn()";
                return Err(error(format!("unknown state {}", quoted(name))).with_hint(hint));
            }
        };
        Ok(Typed::leaf(at, Type::Bool, Operation::StateIn(Arc::clone(path))))
    }

    /// Parses a call after its `(`.
    fn function(&mut self, at: usize, name: &str) -> Parsed<'n> {
        if name == "stateIn" {
            return self.state_in(at);
        }
        if let "size" | "has" = name {
            let operand = self.last_argument()?;
            return if name == "size" { self.size(at, operand) } else { self.has(at, operand) };
        }
        let Some(function) = FUNCTIONS.iter().find(|(known, ..)| *known == name) else {
            let known =
                ["size", "has", "stateIn"].into_iter().chain(FUNCTIONS.iter().map(|it| it.0));
            return Err(self.unknown(at, "function", name, known));
        };
        let arguments = match function.1 {
            Function::Backoff => self.backoff_arguments()?,
            _ => self.arguments(Vec::new())?,
        };
        self.call(at, function, arguments)
    }

    /// Appends the arguments of a call, up to its `)`.
    fn arguments(&mut self, mut all: Vec<Typed<'n>>) -> Result<Vec<Typed<'n>>, CompileError> {
        let given = all.len();
        while !self.eat(")")? {
            if all.len() > given {
                self.expect(",")?;
            }
            all.push(self.conditional()?);
        }
        Ok(all)
    }

    fn last_argument(&mut self) -> Parsed<'n> {
        let argument = self.conditional()?;
        self.expect(")")?;
        Ok(argument)
    }

    fn call(
        &self,
        at: usize,
        &(name, function, expected): &(&str, Function, &str),
        arguments: Vec<Typed<'n>>,
    ) -> Parsed<'n> {
        let kinds: Vec<Type> = arguments.iter().map(|argument| argument.kind.clone()).collect();
        let Some(kind) = function.result(&kinds) else {
            let found: Vec<_> = kinds.iter().take(4).map(Type::name).collect();
            let found = if found.is_empty() { "nothing".to_owned() } else { found.join(" and ") };
            return Err(self.error_at(at, format!("{name}() expects {expected}, found {found}")));
        };
        // A literal is checked now, rather than when an instance needs it.
        let checked = &arguments[usize::from(arguments.len() > 1)];
        let invalid = |what: &str, hint: &str| self.error_at(checked.node.at, what).with_hint(hint);
        let value = match (function, &checked.node.what) {
            (Function::Timestamp, Operation::Value(Data::String(text))) => {
                let hint = "use RFC 3339, as in '2030-01-31T09:00:00Z'";
                Data::Timestamp(
                    Timestamp::parse(text).ok_or_else(|| invalid("invalid timestamp", hint))?,
                )
            }
            (Function::Duration, Operation::Value(Data::String(text))) => {
                let hint = "use numbers with units, as in '1h30m', up to 292 years";
                Data::Duration(
                    Duration::parse(text).ok_or_else(|| invalid("invalid duration", hint))?,
                )
            }
            (Function::NextMonthly, Operation::Value(Data::Int(0))) => {
                return Err(invalid("this schedule never fires", "the period is at least 1 month"));
            }
            _ => {
                return self.combine(at, kind, arguments, |all| Operation::Call(function, all));
            }
        };
        Ok(Typed::leaf(at, kind, Operation::Value(value)))
    }

    fn list(&mut self, at: usize) -> Parsed<'n> {
        let mut items = Vec::new();
        let mut kind = Type::Never;
        while !self.eat("]")? {
            let item = self.conditional()?;
            kind = self.item_type(&kind, &item)?;
            items.push(item);
            self.separator("]")?;
        }
        let items = items.into_iter().map(|item| self.converted(item, &kind));
        let items = items.collect::<Result<_, _>>()?;
        self.combine(at, Type::List(kind.into()), items, Operation::List)
    }

    /// The type of the items of a list after adding `item` to some of the type `others`.
    fn item_type(&self, others: &Type, item: &Typed<'_>) -> Result<Type, CompileError> {
        if item.kind == Type::Null {
            return Err(self.error_at(item.node.at, "a list cannot contain null"));
        }
        let Some(kind) = others.join(&item.kind, self.meter) else {
            let others = others.name();
            let found = item.kind.name();
            let what = format!("list items must have one type, found {others} and {found}");
            return Err(self.error_at(item.node.at, what));
        };
        self.bounded(item.node.at, kind)
    }

    /// Parses a map literal. With constant keys it is an object, whose values may differ in type.
    fn map(&mut self, at: usize) -> Parsed<'n> {
        let mut parts = Vec::new();
        let mut members = Vec::new();
        while !self.eat("}")? {
            let key = self.conditional()?;
            self.require_type(&key, &Type::String, "a map key")?;
            self.expect(":")?;
            let value = self.conditional()?;
            if let Some(name) = key.string().cloned() {
                let Err(index) = members.binary_search_by(|it: &Member| it.name.cmp(&name)) else {
                    return Err(
                        self.error_at(key.node.at, format!("duplicate key {}", quoted(&name)))
                    );
                };
                members
                    .insert(index, Member { name, kind: value.kind.clone(), is_required: false });
            }
            parts.extend([key, value]);
            self.separator("}")?;
        }
        if 2 * members.len() == parts.len() {
            return self.combine(at, Type::Object(members.into()), parts, Operation::Map);
        }
        let mut values = parts.iter().skip(1).step_by(2);
        let kind = values.try_fold(Type::Never, |all, value| {
            let what = "the values of a map with computed keys must have one type";
            let kind = all
                .join(&value.kind, self.meter)
                .ok_or_else(|| self.error_at(value.node.at, what))?;
            self.bounded(value.node.at, kind)
        })?;
        let parts = parts.into_iter().enumerate().map(|(index, part)| {
            let is_key = index % 2 == 0;
            if is_key { Ok(part) } else { self.converted(part, &kind) }
        });
        let parts = parts.collect::<Result<_, _>>()?;
        self.combine(at, Type::Map(kind.into()), parts, Operation::Map)
    }

    /// Skips the comma after an item, which is optional before `close`.
    fn separator(&mut self, close: &'static str) -> Result<(), CompileError> {
        if self.token == Token::Punct(close) { Ok(()) } else { self.expect(",") }
    }

    /// Parses the arguments of `backoff(attempt, base, cap)`.
    fn backoff_arguments(&mut self) -> Result<Vec<Typed<'n>>, CompileError> {
        let attempt = self.conditional()?;
        self.require_type(&attempt, &Type::Int, "the attempt of backoff()")?;
        self.expect(",")?;
        let (base, base_ms) = self.delay()?;
        self.expect(",")?;
        let (cap, cap_ms) = self.delay()?;
        self.expect(")")?;
        if base_ms.zip(cap_ms).is_some_and(|(base_ms, cap_ms)| cap_ms < base_ms) {
            return Err(self.error_at(cap.node.at, "the cap of backoff() is shorter than its base"));
        }
        Ok(vec![attempt, base, cap])
    }

    /// Parses a duration, an integer in milliseconds, or a literal such as `'1m30s'`, which stands
    /// for its milliseconds. Also returns the milliseconds of a literal.
    fn delay(&mut self) -> Result<(Typed<'n>, Option<i64>), CompileError> {
        let span = self.start..self.end;
        let mut value = self.conditional()?;
        let literal_ms = match (&value.node.what, &value.kind) {
            (Operation::Value(Data::String(text)), _) => {
                duration_ms(text).and_then(|time_ms| i64::try_from(time_ms).ok())
            }
            (Operation::Value(literal), Type::Int | Type::Duration) => Some(literal.as_delay_ms()),
            (_, Type::Int | Type::Duration) => return Ok((value, None)),
            _ => None,
        };
        let Some(time_ms @ 1..) = literal_ms else {
            let hint = "use a literal such as '1h30m', a duration, or an integer in milliseconds";
            let error = CompileError::new(span, "expected a positive duration".to_owned());
            return Err(error.with_hint(hint));
        };
        if value.kind == Type::String {
            value.node.what = Operation::Value(Data::Int(time_ms));
            value.kind = Type::Int;
        }
        Ok((value, literal_ms))
    }

    fn size(&self, at: usize, operand: Typed<'n>) -> Parsed<'n> {
        if !matches!(operand.kind, Type::String | Type::List(_)) && !operand.kind.is_keyed() {
            let found = operand.kind.name();
            let what = format!("size() expects a string, a list or a map, found {found}");
            return Err(self.error_at(at, what));
        }
        self.operation(at, Type::Int, operand.depth, Operation::Size(Box::new(operand.node)))
    }

    fn has(&self, at: usize, operand: Typed<'n>) -> Parsed<'n> {
        let contains = |map, key| Operation::BinaryOp(BinaryOp::In, Box::new([key, map]));
        let what = match operand.node.what {
            Operation::Context(_) | Operation::Event(_) | Operation::Actor => {
                Operation::Has(Box::new(operand.node))
            }
            Operation::Member(object, name) => {
                contains(*object, Node { at, what: Operation::Value(Data::String(name)) })
            }
            Operation::BinaryOp(BinaryOp::At, parts)
                if matches!(parts[1].what, Operation::Value(Data::String(_))) =>
            {
                let [map, key] = *parts;
                contains(map, key)
            }
            _ => return Err(self.error_at(at, "has() expects a field, such as has(ctx.owner)")),
        };
        self.operation(at, Type::Bool, operand.depth, what)
    }

    /// Parses `.NAME` after the variable at `at`. `scope` names the fields in messages, and
    /// `section` is where a definition declares them.
    fn field(
        &mut self,
        at: usize,
        fields: &'n [Field],
        (scope, section): (&str, &str),
        read: fn(usize) -> Operation,
    ) -> Parsed<'n> {
        self.expect(".")?;
        let start = self.start;
        let name = self.ident("a field name")?;
        let Some(index) = fields.iter().position(|field| field.name == name) else {
            let known = fields.iter().map(|field| field.name.as_str());
            let error = self.unknown(start, &format!("{scope} field"), name, known);
            return Err(error.with_hint(format!("declare it under `{section}`")));
        };
        let field = &fields[index];
        Ok(Typed { field: Some(field), ..Typed::leaf(at, field.kind.clone(), read(index)) })
    }

    fn combine(
        &self,
        at: usize,
        kind: Type,
        operands: Vec<Typed<'n>>,
        what: impl FnOnce(Box<[Node]>) -> Operation,
    ) -> Parsed<'n> {
        let depth = operands.iter().map(|operand| operand.depth).max().unwrap_or(0);
        self.operation(at, kind, depth, what(operands.into_iter().map(|it| it.node).collect()))
    }

    fn operation(&self, at: usize, kind: Type, below: u32, what: Operation) -> Parsed<'n> {
        if below >= MAX_EXPRESSION_DEPTH {
            let what =
                format!("expression is nested too deeply (limit {MAX_EXPRESSION_DEPTH} levels)");
            return Err(self.error_at(at, what));
        }
        Ok(Typed { depth: below + 1, ..Typed::leaf(at, self.bounded(at, kind)?, what) })
    }

    /// Each macro can double the size of a type, and checking takes time in proportion to that
    /// size.
    fn bounded(&self, at: usize, kind: Type) -> Result<Type, CompileError> {
        if kind.is_within(2 * MAX_TYPE_DEPTH, &mut (2 * MAX_TYPE_PARTS)) {
            self.charge(at, &kind)?;
            Ok(kind)
        } else {
            Err(self.error_at(at, "the type of this value is too complex"))
        }
    }

    /// Charges for one pass over `kind`, and fails if the budget is spent.
    fn charge(&self, at: usize, kind: &Type) -> Result<(), CompileError> {
        self.meter.charge(kind.cost());
        if self.meter.is_exhausted() {
            return Err(self.error_at(at, TOO_MUCH_WORK).with_hint(TOO_MUCH_WORK_HINT));
        }
        Ok(())
    }

    /// Increments the nesting depth and fails above the limit, so that the recursive parser cannot
    /// overflow the stack.
    fn descend(&mut self) -> Result<(), CompileError> {
        self.nesting += 1;
        if self.nesting > 2 * MAX_EXPRESSION_DEPTH {
            return Err(self.error_at(self.start, "expression is nested too deeply"));
        }
        Ok(())
    }

    fn require_type(
        &self,
        operand: &Typed<'_>,
        kind: &Type,
        what: &str,
    ) -> Result<(), CompileError> {
        if operand.kind == *kind {
            return Ok(());
        }
        let what = format!("{what} expects {}, found {}", kind.name(), operand.kind.name());
        Err(self.error_at(operand.node.at, what))
    }

    fn eat(&mut self, punct: &str) -> Result<bool, CompileError> {
        if !matches!(&self.token, Token::Punct(found) if *found == punct) {
            return Ok(false);
        }
        self.advance()?;
        Ok(true)
    }

    fn expect(&mut self, punct: &str) -> Result<(), CompileError> {
        if self.eat(punct)? { Ok(()) } else { Err(self.unexpected(&format!("`{punct}`"))) }
    }

    fn ident(&mut self, what: &str) -> Result<&'a str, CompileError> {
        let Token::Ident(ident) = self.token else { return Err(self.unexpected(what)) };
        self.advance()?;
        Ok(ident)
    }

    fn advance(&mut self) -> Result<(), CompileError> {
        (self.token, self.start, self.end) = lexer::next(self.text, self.end)?;
        Ok(())
    }

    fn unexpected(&self, expected: &str) -> CompileError {
        let found = if self.token == Token::End {
            "end of expression".to_owned()
        } else {
            format!("`{}`", &self.text[self.start..self.end])
        };
        CompileError::new(self.start..self.end, format!("expected {expected}, found {found}"))
    }

    fn unknown<'k>(
        &self,
        at: usize,
        what: &str,
        name: &str,
        known: impl Iterator<Item = &'k str>,
    ) -> CompileError {
        let mut error = self.error_at(at, format!("unknown {what} {}", quoted(name)));
        if self.text[at..].starts_with(name) {
            error.end = at + name.len();
        }
        error.candidates = known.map(str::to_owned).collect();
        let known = error.candidates.join(", ");
        error.hint =
            (!known.is_empty()).then(|| format!("expected one of {}", known.escape_debug()));
        error
    }

    fn error_at(&self, at: usize, what: impl Into<String>) -> CompileError {
        CompileError::at(self.text, at, what)
    }
}
