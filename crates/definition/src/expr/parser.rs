//! Parses an expression and checks its types.
//!
//! ```text
//! expr    = binary [ "?" expr ":" expr ]
//! binary  = || , && , == != < <= > >= in , + - , * / %   (each level binds tighter than the one before)
//! unary   = "!" unary | "-" unary | primary { "." method "(" expr ")" | "[" expr "]" }
//! primary = number | string | true | false | null | ctx.NAME | event.NAME | state | now | id | actor
//!         | size(expr) | has(expr) | backoff(expr, expr, expr) | "[" expr, … "]" | "(" expr ")"
//! ```

use crate::check::transitions::duration_ms;
use crate::expr::data::{Data, Type};
use crate::expr::eval::{BinaryOp, MAX_EXPRESSION_BYTES, MAX_EXPRESSION_DEPTH, Node, Operation};
use crate::field::Field;
use crate::suggest::did_you_mean;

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

/// Parses an expression. Returns its operations and its type.
pub(crate) fn parse(text: &str, names: Declarations<'_>) -> Result<(Node, Type), CompileError> {
    if text.len() > MAX_EXPRESSION_BYTES {
        let what =
            format!("expression is too long: {} bytes (limit {MAX_EXPRESSION_BYTES})", text.len());
        return Err(CompileError::new(0..text.len(), what));
    }
    let mut parser = Parser { text, names, start: 0, end: 0, token: Token::End, nesting: 0 };
    parser.advance()?;
    let whole = parser.conditional()?;
    if parser.token != Token::End {
        return Err(parser.unexpected("an operator"));
    }
    Ok((whole.node, whole.kind))
}

#[derive(Clone, PartialEq, Debug)]
enum Token<'a> {
    Number(i64),
    String(String),
    Ident(&'a str),
    Punct(&'static str),
    End,
}

/// The operators and punctuation tokens. Longer tokens come first, so that `<=` is not read as `<`.
const PUNCTUATION: [&str; 23] = [
    "||", "&&", "==", "!=", "<=", ">=", "<", ">", "+", "-", "*", "/", "%", "!", "?", ":", "(", ")",
    "[", "]", ",", ".", "=",
];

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

struct Parser<'a, 'n> {
    text: &'a str,
    names: Declarations<'n>,
    /// The byte offset at which the current token starts.
    start: usize,
    end: usize,
    token: Token<'a>,
    nesting: u32,
}

/// A node of the syntax tree, with its type and the depth of its subtree.
struct Typed {
    node: Node,
    kind: Type,
    depth: u32,
}

impl<'a> Parser<'a, '_> {
    fn conditional(&mut self) -> Result<Typed, CompileError> {
        self.descend()?;
        let condition = self.binary(0)?;
        let at = self.start;
        if !self.eat("?")? {
            self.nesting -= 1;
            return Ok(condition);
        }
        self.require_type(&condition, Type::Bool, "`? :`")?;
        let yes = self.conditional()?;
        self.expect(":")?;
        let no = self.conditional()?;
        let kind = match yes.kind.unify(no.kind) {
            Some(kind) => kind,
            None => {
                return Err(self.error_at(
                    at,
                    format!(
                        "the branches of `? :` have different types: {} and {}",
                        yes.kind.name(),
                        no.kind.name()
                    ),
                ));
            }
        };
        self.nesting -= 1;
        let depth = condition.depth.max(yes.depth).max(no.depth);
        self.operation(
            at,
            kind,
            depth,
            Operation::If(Box::new([condition.node, yes.node, no.node])),
        )
    }

    fn binary(&mut self, level: usize) -> Result<Typed, CompileError> {
        let Some(operators) = PRECEDENCE.get(level) else { return self.unary() };
        let mut left = self.binary(level + 1)?;
        loop {
            let punct = match &self.token {
                Token::Punct(punct) => *punct,
                Token::Ident("in") => "in",
                Token::Ident(_) | Token::Number(_) | Token::String(_) | Token::End => {
                    return Ok(left);
                }
            };
            let Some((_, operator)) = operators.iter().find(|(known, _)| *known == punct) else {
                return Ok(left);
            };
            let at = self.start;
            self.advance()?;
            let right = self.binary(level + 1)?;
            left = self.binary_operation(at, *operator, left, right)?;
        }
    }

    fn binary_operation(
        &self,
        at: usize,
        operator: BinaryOp,
        left: Typed,
        right: Typed,
    ) -> Result<Typed, CompileError> {
        let both = left.kind.unify(right.kind);
        let kind = match operator {
            BinaryOp::Or | BinaryOp::And => both.filter(|kind| *kind == Type::Bool),
            BinaryOp::Equal | BinaryOp::NotEqual => {
                let with_null = left.kind == Type::Null || right.kind == Type::Null;
                (with_null || both.is_some()).then_some(Type::Bool)
            }
            BinaryOp::Less
            | BinaryOp::LessOrEqual
            | BinaryOp::Greater
            | BinaryOp::GreaterOrEqual => {
                both.filter(|kind| matches!(kind, Type::Int | Type::String)).map(|_| Type::Bool)
            }
            BinaryOp::In => {
                let item = right.kind.item();
                item.filter(|item| *item == left.kind || *item == Type::Null).map(|_| Type::Bool)
            }
            BinaryOp::Add => both.filter(|kind| !matches!(kind, Type::Bool | Type::Null)),
            BinaryOp::Subtract | BinaryOp::Multiply | BinaryOp::Divide | BinaryOp::Remainder => {
                both.filter(|kind| *kind == Type::Int)
            }
            BinaryOp::At => {
                left.kind.item().filter(|item| *item != Type::Null && right.kind == Type::Int)
            }
            BinaryOp::StartsWith | BinaryOp::EndsWith | BinaryOp::Contains => {
                both.filter(|kind| *kind == Type::String).map(|_| Type::Bool)
            }
        };
        let Some(kind) = kind else {
            let what = format!(
                "cannot apply this operator to {} and {}",
                left.kind.name(),
                right.kind.name()
            );
            return Err(self.error_at(at, what));
        };
        let depth = left.depth.max(right.depth);
        self.operation(
            at,
            kind,
            depth,
            Operation::BinaryOp(operator, Box::new([left.node, right.node])),
        )
    }

    fn unary(&mut self) -> Result<Typed, CompileError> {
        self.descend()?;
        let at = self.start;
        let operation = if self.eat("!")? {
            let operand = self.unary()?;
            self.require_type(&operand, Type::Bool, "`!`")?;
            self.operation(at, Type::Bool, operand.depth, Operation::Not(Box::new(operand.node)))
        } else if self.eat("-")? {
            let operand = self.unary()?;
            self.require_type(&operand, Type::Int, "`-`")?;
            self.operation(at, Type::Int, operand.depth, Operation::Negate(Box::new(operand.node)))
        } else {
            let primary = self.primary()?;
            self.postfix(primary)
        };
        self.nesting -= 1;
        operation
    }

    /// Parses the method calls and list indexes (`[i]`) that follow a value.
    fn postfix(&mut self, mut value: Typed) -> Result<Typed, CompileError> {
        loop {
            let at = self.start;
            if self.eat("[")? {
                let index = self.conditional()?;
                self.expect("]")?;
                value = self.binary_operation(at, BinaryOp::At, value, index)?;
            } else if self.eat(".")? {
                let (at, method) = (self.start, self.ident("a method name")?);
                let operator = match method {
                    "startsWith" => BinaryOp::StartsWith,
                    "endsWith" => BinaryOp::EndsWith,
                    "contains" => BinaryOp::Contains,
                    "size" => {
                        self.expect("(")?;
                        self.expect(")")?;
                        value = self.size(at, value)?;
                        continue;
                    }
                    other => {
                        let known = ["startsWith", "endsWith", "contains", "size"];
                        return Err(Self::unknown(at, "method", other, &known));
                    }
                };
                self.expect("(")?;
                let part = self.conditional()?;
                self.expect(")")?;
                value = self.binary_operation(at, operator, value, part)?;
            } else {
                return Ok(value);
            }
        }
    }

    fn primary(&mut self) -> Result<Typed, CompileError> {
        let (at, token) = (self.start, self.token.clone());
        self.advance()?;
        let leaf = |kind, what| Ok(Typed { node: Node { at, what }, kind, depth: 1 });
        match token {
            Token::Number(number) => leaf(Type::Int, Operation::Value(Data::Int(number))),
            Token::String(text) => leaf(Type::String, Operation::Value(Data::String(text.into()))),
            Token::Ident("true") => leaf(Type::Bool, Operation::Value(Data::Bool(true))),
            Token::Ident("false") => leaf(Type::Bool, Operation::Value(Data::Bool(false))),
            Token::Ident("null") => leaf(Type::Null, Operation::Value(Data::Null)),
            Token::Ident("state") => leaf(Type::String, Operation::State),
            Token::Ident("now") => leaf(Type::Int, Operation::Now),
            Token::Ident("id") => leaf(Type::String, Operation::Id),
            Token::Ident("actor") => leaf(Type::String, Operation::Actor),
            Token::Ident("ctx") => {
                let (index, kind) = self.field(self.names.context, "context", "context")?;
                leaf(kind, Operation::Context(index))
            }
            Token::Ident("event") => {
                let Some(payload) = self.names.event else {
                    return Err(self.error_at(at, "`event` is not available here".to_owned()));
                };
                let (index, kind) = self.field(payload, "payload", "events.EVENT.payload")?;
                leaf(kind, Operation::Event(index))
            }
            Token::Ident(function @ ("size" | "has")) => {
                self.expect("(")?;
                let operand = self.conditional()?;
                self.expect(")")?;
                if function == "size" {
                    return self.size(at, operand);
                }
                if !matches!(
                    operand.node.what,
                    Operation::Context(_) | Operation::Event(_) | Operation::Actor
                ) {
                    return Err(self
                        .error_at(at, "has() expects a field, such as has(ctx.owner)".to_owned()));
                }
                self.operation(
                    at,
                    Type::Bool,
                    operand.depth,
                    Operation::Has(Box::new(operand.node)),
                )
            }
            Token::Ident("backoff") => self.backoff(at),
            Token::Ident(other) => {
                let known = [
                    "ctx", "event", "state", "now", "id", "actor", "size", "has", "backoff",
                    "true", "false", "null",
                ];
                Err(Self::unknown(at, "name", other, &known))
            }
            Token::Punct("(") => {
                let inner = self.conditional()?;
                self.expect(")")?;
                Ok(inner)
            }
            Token::Punct("[") => self.list(at),
            Token::Punct(punct) => {
                Err(self.error_at(at, format!("expected a value, found `{punct}`")))
            }
            Token::End => {
                Err(self.error_at(at, "expected a value, found end of expression".to_owned()))
            }
        }
    }

    fn list(&mut self, at: usize) -> Result<Typed, CompileError> {
        let (mut items, mut kind, mut depth) = (Vec::new(), Type::EmptyList, 0);
        while !self.eat("]")? {
            if !items.is_empty() {
                self.expect(",")?;
            }
            let item = self.conditional()?;
            let fits = item.kind.list().and_then(|list| kind.unify(list));
            let Some(fits) = fits else {
                let what = format!(
                    "list items must be all booleans, all integers or all strings, found {}",
                    item.kind.name()
                );
                return Err(self.error_at(item.node.at, what));
            };
            (kind, depth) = (fits, depth.max(item.depth));
            items.push(item.node);
        }
        self.operation(at, kind, depth, Operation::List(items))
    }

    /// Parses the arguments of `backoff(attempt, base, cap)`.
    fn backoff(&mut self, at: usize) -> Result<Typed, CompileError> {
        self.expect("(")?;
        let attempt = self.conditional()?;
        self.require_type(&attempt, Type::Int, "the attempt of backoff()")?;
        self.expect(",")?;
        let (base, base_ms) = self.duration()?;
        self.expect(",")?;
        let (cap, cap_ms) = self.duration()?;
        self.expect(")")?;
        if base_ms.zip(cap_ms).is_some_and(|(base_ms, cap_ms)| cap_ms < base_ms) {
            let what = "the cap of backoff() is shorter than its base".to_owned();
            return Err(self.error_at(cap.node.at, what));
        }
        let depth = attempt.depth.max(base.depth).max(cap.depth);
        let arguments = Box::new([attempt.node, base.node, cap.node]);
        self.operation(at, Type::Int, depth, Operation::Backoff(arguments))
    }

    /// Parses an integer expression in milliseconds, or a literal such as `'1m30s'`. Also returns
    /// the milliseconds of a literal.
    fn duration(&mut self) -> Result<(Typed, Option<i64>), CompileError> {
        let span = self.start..self.end;
        let mut value = self.conditional()?;
        let literal_ms = if let Operation::Value(Data::String(text)) = &value.node.what {
            duration_ms(text).and_then(|time_ms| i64::try_from(time_ms).ok())
        } else if let Operation::Value(Data::Int(time_ms)) = value.node.what {
            Some(time_ms)
        } else if value.kind == Type::Int {
            return Ok((value, None));
        } else {
            None
        };
        let Some(time_ms @ 1..) = literal_ms else {
            let hint = "use a literal such as '500ms' or '1h30m', or an integer in milliseconds";
            let error = CompileError::new(span, "expected a positive duration".to_owned());
            return Err(CompileError { hint: Some(hint.to_owned()), ..error });
        };
        (value.node.what, value.kind) = (Operation::Value(Data::Int(time_ms)), Type::Int);
        Ok((value, literal_ms))
    }

    fn size(&self, at: usize, operand: Typed) -> Result<Typed, CompileError> {
        if operand.kind != Type::String && operand.kind.item().is_none() {
            let what = format!("size() expects a string or a list, found {}", operand.kind.name());
            return Err(self.error_at(at, what));
        }
        self.operation(at, Type::Int, operand.depth, Operation::Size(Box::new(operand.node)))
    }

    /// Parses `.NAME`. `scope` names the fields in messages, and `section` is where a definition
    /// declares them.
    fn field(
        &mut self,
        fields: &[Field],
        scope: &str,
        section: &str,
    ) -> Result<(usize, Type), CompileError> {
        self.expect(".")?;
        let (at, name) = (self.start, self.ident("a field name")?);
        match fields.iter().position(|field| field.name == name) {
            Some(index) => Ok((index, fields[index].kind)),
            None => Err(CompileError {
                hint: Some(format!("declare it under `{section}`")),
                candidates: fields.iter().map(|field| field.name.clone()).collect(),
                ..CompileError::new(at..at + name.len(), format!("unknown {scope} field {name:?}"))
            }),
        }
    }

    fn operation(
        &self,
        at: usize,
        kind: Type,
        below: u32,
        what: Operation,
    ) -> Result<Typed, CompileError> {
        if below >= MAX_EXPRESSION_DEPTH {
            return Err(self.error_at(
                at,
                format!("expression is nested too deeply (limit {MAX_EXPRESSION_DEPTH} levels)"),
            ));
        }
        Ok(Typed { node: Node { at, what }, kind, depth: below + 1 })
    }

    /// Increments the nesting depth and fails above the limit, so that the recursive parser cannot
    /// overflow the stack.
    fn descend(&mut self) -> Result<(), CompileError> {
        self.nesting += 1;
        if self.nesting > 2 * MAX_EXPRESSION_DEPTH {
            return Err(self.error_at(self.start, "expression is nested too deeply".to_owned()));
        }
        Ok(())
    }

    fn require_type(&self, operand: &Typed, kind: Type, what: &str) -> Result<(), CompileError> {
        if operand.kind == kind {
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

    /// Reads the next token.
    fn advance(&mut self) -> Result<(), CompileError> {
        let rest = &self.text[self.end..];
        let trimmed = rest.trim_start();
        self.start = self.end + (rest.len() - trimmed.len());
        let first = trimmed.chars().next();
        let run = |fits: fn(char) -> bool| trimmed.find(|c| !fits(c)).unwrap_or(trimmed.len());
        let (token, length) = match first {
            None => (Token::End, 0),
            Some('0'..='9') => {
                let length = run(|c| c.is_ascii_alphanumeric() || c == '_');
                let number = trimmed[..length]
                    .parse()
                    .map_err(|_| self.error_at(self.start, "invalid 64-bit integer".to_owned()))?;
                (Token::Number(number), length)
            }
            Some(c) if c.is_ascii_alphabetic() || c == '_' => {
                let length = run(|c| c.is_ascii_alphanumeric() || c == '_');
                (Token::Ident(&trimmed[..length]), length)
            }
            Some(quote @ ('\'' | '"')) => self.string_literal(trimmed, quote)?,
            Some(other) => match PUNCTUATION.iter().find(|punct| trimmed.starts_with(**punct)) {
                Some(punct) if *punct != "=" => (Token::Punct(punct), punct.len()),
                Some(_) => {
                    let mut error =
                        self.error_at(self.start, "`=` is not a comparison operator".to_owned());
                    error.hint = Some("use `==`".to_owned());
                    return Err(error);
                }
                None => {
                    return Err(
                        self.error_at(self.start, format!("unexpected character {other:?}"))
                    );
                }
            },
        };
        self.end = self.start + length;
        self.token = token;
        Ok(())
    }

    fn string_literal(&self, text: &str, quote: char) -> Result<(Token<'a>, usize), CompileError> {
        let mut value = String::new();
        let mut chars = text.char_indices().skip(1);
        while let Some((at, c)) = chars.next() {
            match c {
                c if c == quote => return Ok((Token::String(value), at + 1)),
                '\\' => value.push(match chars.next() {
                    Some((_, 'n')) => '\n',
                    Some((_, 't')) => '\t',
                    Some((_, c @ ('\\' | '\'' | '"'))) => c,
                    _ => {
                        let what = "invalid escape sequence; use \\n, \\t, \\', \\\" or \\\\";
                        return Err(self.error_at(self.start + at, what.to_owned()));
                    }
                }),
                c => value.push(c),
            }
        }
        Err(self.error_at(self.start, "unterminated string".to_owned()))
    }

    fn unexpected(&self, expected: &str) -> CompileError {
        let found = if self.token == Token::End {
            "end of expression".to_owned()
        } else {
            format!("`{}`", &self.text[self.start..self.end])
        };
        CompileError::new(self.start..self.end, format!("expected {expected}, found {found}"))
    }

    fn unknown(at: usize, what: &str, name: &str, known: &[&str]) -> CompileError {
        CompileError {
            hint: Some(format!(
                "expected one of {}; to write a string, quote it: '{name}'",
                known.join(", ")
            )),
            candidates: known.iter().map(|name| (*name).to_owned()).collect(),
            ..CompileError::new(at..at + name.len(), format!("unknown {what} {name:?}"))
        }
    }

    /// An error that points to the single character at the byte offset `at`.
    fn error_at(&self, at: usize, what: String) -> CompileError {
        let end = self.text[at..].chars().next().map_or(at, |c| at + c.len_utf8());
        CompileError::new(at..end, what)
    }
}
