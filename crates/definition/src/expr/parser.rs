//! Parses an expression and checks its types.
//!
//! ```text
//! choice  = binary [ "?" choice ":" choice ]
//! binary  = || , && , == != < <= > >= in , + - , * / %   (each level binds tighter than the one before)
//! unary   = "!" unary | "-" unary | primary { "." method "(" choice ")" | "[" choice "]" }
//! primary = number | text | true | false | null | ctx.NAME | event.NAME | state | now | id | actor
//!         | size(choice) | has(choice) | "[" choice, … "]" | "(" choice ")"
//! ```

use crate::data::{Data, Type};
use crate::expression::{Binary, MAX_EXPRESSION_BYTES, MAX_EXPRESSION_DEPTH, Node, Operation};
use crate::fields::Field;
use crate::suggest::did_you_mean;

/// The fields that an expression can use.
#[derive(Copy, Clone)]
pub(crate) struct Names<'a> {
    pub(crate) context: &'a [Field],
    /// The payload. `None` where there is no event, as in a timeout.
    pub(crate) event: Option<&'a [Field]>,
}

/// A syntax error or a type error in an expression, with its byte range.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Mistake {
    pub(crate) start: usize,
    pub(crate) end: usize,
    pub(crate) what: String,
    pub(crate) hint: Option<String>,
}

/// Parses an expression. Returns its operations and its type.
pub(crate) fn parse(text: &str, names: Names<'_>) -> Result<(Node, Type), Mistake> {
    let mistake = |what: &str| Mistake { start: 0, end: text.len(), what: what.to_owned(), hint: None };
    if text.len() > MAX_EXPRESSION_BYTES {
        return Err(mistake("the expression has more than 4,096 bytes"));
    }
    let mut parser = Parser { text, names, start: 0, end: 0, token: Token::End, nested: 0 };
    parser.next()?;
    let whole = parser.choice()?;
    if parser.token != Token::End {
        return Err(parser.unexpected("an operator or the end"));
    }
    Ok((whole.node, whole.kind))
}

#[derive(Clone, PartialEq, Debug)]
enum Token<'a> {
    Number(i64),
    Text(String),
    Word(&'a str),
    Sign(&'static str),
    End,
}

/// The operators and punctuation tokens. Longer tokens come first, so that `<=` is not read as `<`.
const SIGNS: [&str; 23] = [
    "||", "&&", "==", "!=", "<=", ">=", "<", ">", "+", "-", "*", "/", "%", "!", "?", ":", "(", ")", "[", "]",
    ",", ".", "=",
];

/// The binary operators by precedence, lowest first.
const LEVELS: [&[(&str, Binary)]; 5] = [
    &[("||", Binary::Or)],
    &[("&&", Binary::And)],
    &[
        ("==", Binary::Equal),
        ("!=", Binary::NotEqual),
        ("<", Binary::Less),
        ("<=", Binary::LessOrEqual),
        (">", Binary::Greater),
        (">=", Binary::GreaterOrEqual),
        ("in", Binary::In),
    ],
    &[("+", Binary::Add), ("-", Binary::Subtract)],
    &[("*", Binary::Multiply), ("/", Binary::Divide), ("%", Binary::Remainder)],
];

struct Parser<'a, 'n> {
    text: &'a str,
    names: Names<'n>,
    /// The byte offset at which the current token starts.
    start: usize,
    end: usize,
    token: Token<'a>,
    nested: u32,
}

/// A node of the syntax tree, with its type and the depth of its subtree.
struct Typed {
    node: Node,
    kind: Type,
    depth: u32,
}

impl<'a> Parser<'a, '_> {
    fn choice(&mut self) -> Result<Typed, Mistake> {
        self.deeper()?;
        let condition = self.binary(0)?;
        let at = self.start;
        if !self.takes("?")? {
            self.nested -= 1;
            return Ok(condition);
        }
        self.wants(&condition, Type::Bool, "the condition before `?`")?;
        let yes = self.choice()?;
        self.expects(":")?;
        let no = self.choice()?;
        let kind = match yes.kind.common(no.kind) {
            Some(kind) => kind,
            None => {
                return Err(self.mistake_at(
                    at,
                    format!("`? :` chooses between {} and {}", yes.kind.name(), no.kind.name()),
                ));
            }
        };
        self.nested -= 1;
        let depth = condition.depth.max(yes.depth).max(no.depth);
        self.operation(at, kind, depth, Operation::If(Box::new([condition.node, yes.node, no.node])))
    }

    fn binary(&mut self, level: usize) -> Result<Typed, Mistake> {
        let Some(operators) = LEVELS.get(level) else { return self.unary() };
        let mut left = self.binary(level + 1)?;
        loop {
            let sign = match &self.token {
                Token::Sign(sign) => *sign,
                Token::Word("in") => "in",
                Token::Word(_) | Token::Number(_) | Token::Text(_) | Token::End => return Ok(left),
            };
            let Some((_, operator)) = operators.iter().find(|(known, _)| *known == sign) else {
                return Ok(left);
            };
            let at = self.start;
            self.next()?;
            let right = self.binary(level + 1)?;
            left = self.join(at, *operator, left, right)?;
        }
    }

    fn join(&self, at: usize, operator: Binary, left: Typed, right: Typed) -> Result<Typed, Mistake> {
        let both = left.kind.common(right.kind);
        let kind = match operator {
            Binary::Or | Binary::And => both.filter(|kind| *kind == Type::Bool),
            Binary::Equal | Binary::NotEqual => {
                let with_null = left.kind == Type::Null || right.kind == Type::Null;
                (with_null || both.is_some()).then_some(Type::Bool)
            }
            Binary::Less | Binary::LessOrEqual | Binary::Greater | Binary::GreaterOrEqual => {
                both.filter(|kind| matches!(kind, Type::Int | Type::Text)).map(|_| Type::Bool)
            }
            Binary::In => {
                let item = right.kind.item();
                item.filter(|item| *item == left.kind || *item == Type::Null).map(|_| Type::Bool)
            }
            Binary::Add => both.filter(|kind| !matches!(kind, Type::Bool | Type::Null)),
            Binary::Subtract | Binary::Multiply | Binary::Divide | Binary::Remainder => {
                both.filter(|kind| *kind == Type::Int)
            }
            Binary::At => left.kind.item().filter(|item| *item != Type::Null && right.kind == Type::Int),
            Binary::StartsWith | Binary::EndsWith | Binary::Contains => {
                both.filter(|kind| *kind == Type::Text).map(|_| Type::Bool)
            }
        };
        let Some(kind) = kind else {
            let what =
                format!("this operator does not work with {} and {}", left.kind.name(), right.kind.name());
            return Err(self.mistake_at(at, what));
        };
        let depth = left.depth.max(right.depth);
        self.operation(at, kind, depth, Operation::Binary(operator, Box::new([left.node, right.node])))
    }

    fn unary(&mut self) -> Result<Typed, Mistake> {
        self.deeper()?;
        let at = self.start;
        let operation = if self.takes("!")? {
            let operand = self.unary()?;
            self.wants(&operand, Type::Bool, "`!`")?;
            self.operation(at, Type::Bool, operand.depth, Operation::Not(Box::new(operand.node)))
        } else if self.takes("-")? {
            let operand = self.unary()?;
            self.wants(&operand, Type::Int, "`-`")?;
            self.operation(at, Type::Int, operand.depth, Operation::Negate(Box::new(operand.node)))
        } else {
            let primary = self.primary()?;
            self.parts_of(primary)
        };
        self.nested -= 1;
        operation
    }

    /// Parses the method calls and list indexes (`[i]`) that follow a value.
    fn parts_of(&mut self, mut value: Typed) -> Result<Typed, Mistake> {
        loop {
            let at = self.start;
            if self.takes("[")? {
                let place = self.choice()?;
                self.expects("]")?;
                value = self.join(at, Binary::At, value, place)?;
            } else if self.takes(".")? {
                let (at, method) = (self.start, self.word("a method")?);
                let operator = match method {
                    "startsWith" => Binary::StartsWith,
                    "endsWith" => Binary::EndsWith,
                    "contains" => Binary::Contains,
                    "size" => {
                        self.expects("(")?;
                        self.expects(")")?;
                        value = self.size(at, value)?;
                        continue;
                    }
                    other => {
                        let known = ["startsWith", "endsWith", "contains", "size"];
                        return Err(self.unknown(at, "method", other, known));
                    }
                };
                self.expects("(")?;
                let part = self.choice()?;
                self.expects(")")?;
                value = self.join(at, operator, value, part)?;
            } else {
                return Ok(value);
            }
        }
    }

    fn primary(&mut self) -> Result<Typed, Mistake> {
        let (at, token) = (self.start, self.token.clone());
        self.next()?;
        let leaf = |kind, what| Ok(Typed { node: Node { at, what }, kind, depth: 1 });
        match token {
            Token::Number(number) => leaf(Type::Int, Operation::Value(Data::Int(number))),
            Token::Text(text) => leaf(Type::Text, Operation::Value(Data::Text(text.into()))),
            Token::Word("true") => leaf(Type::Bool, Operation::Value(Data::Bool(true))),
            Token::Word("false") => leaf(Type::Bool, Operation::Value(Data::Bool(false))),
            Token::Word("null") => leaf(Type::Null, Operation::Value(Data::Null)),
            Token::Word("state") => leaf(Type::Text, Operation::State),
            Token::Word("now") => leaf(Type::Int, Operation::Now),
            Token::Word("id") => leaf(Type::Text, Operation::Id),
            Token::Word("actor") => leaf(Type::Text, Operation::Actor),
            Token::Word("ctx") => {
                let (place, kind) = self.field(self.names.context, "the context")?;
                leaf(kind, Operation::Context(place))
            }
            Token::Word("event") => {
                let Some(payload) = self.names.event else {
                    return Err(self.mistake_at(at, "`event` is not available here".to_owned()));
                };
                let (place, kind) = self.field(payload, "the payload")?;
                leaf(kind, Operation::Event(place))
            }
            Token::Word(function @ ("size" | "has")) => {
                self.expects("(")?;
                let operand = self.choice()?;
                self.expects(")")?;
                if function == "size" {
                    return self.size(at, operand);
                }
                if !matches!(
                    operand.node.what,
                    Operation::Context(_) | Operation::Event(_) | Operation::Actor
                ) {
                    return Err(self.mistake_at(at, "has() takes a field, as in has(ctx.owner)".to_owned()));
                }
                self.operation(at, Type::Bool, operand.depth, Operation::Has(Box::new(operand.node)))
            }
            Token::Word(other) => {
                let known =
                    ["ctx", "event", "state", "now", "id", "actor", "size", "has", "true", "false", "null"];
                Err(self.unknown(at, "name", other, known))
            }
            Token::Sign("(") => {
                let inner = self.choice()?;
                self.expects(")")?;
                Ok(inner)
            }
            Token::Sign("[") => self.list(at),
            Token::Sign(_) | Token::End => {
                let mut mistake = self.unexpected("a value");
                (mistake.start, mistake.end) = (at, at + 1);
                Err(mistake)
            }
        }
    }

    fn list(&mut self, at: usize) -> Result<Typed, Mistake> {
        let (mut items, mut kind, mut depth) = (Vec::new(), Type::Empty, 0);
        while !self.takes("]")? {
            if !items.is_empty() {
                self.expects(",")?;
            }
            let item = self.choice()?;
            let fits = item.kind.list().and_then(|list| kind.common(list));
            let Some(fits) = fits else {
                let what =
                    format!("a list holds values of one type: bool, int or string, not {}", item.kind.name());
                return Err(self.mistake_at(item.node.at, what));
            };
            (kind, depth) = (fits, depth.max(item.depth));
            items.push(item.node);
        }
        self.operation(at, kind, depth, Operation::List(items))
    }

    fn size(&self, at: usize, operand: Typed) -> Result<Typed, Mistake> {
        if operand.kind != Type::Text && operand.kind.item().is_none() {
            let what = format!("size() takes a string or a list, not {}", operand.kind.name());
            return Err(self.mistake_at(at, what));
        }
        self.operation(at, Type::Int, operand.depth, Operation::Size(Box::new(operand.node)))
    }

    fn field(&mut self, fields: &[Field], of: &str) -> Result<(usize, Type), Mistake> {
        self.expects(".")?;
        let (at, name) = (self.start, self.word("the name of a field")?);
        match fields.iter().position(|field| field.name == name) {
            Some(place) => Ok((place, fields[place].kind)),
            None => {
                let what = format!("{of} has no field {name:?}");
                let close = did_you_mean(name, fields.iter().map(|field| field.name.as_str()));
                let hint = close.map_or_else(
                    || {
                        format!(
                            "declare it under `{}`",
                            if of == "the context" { "context" } else { "events.EVENT.payload" }
                        )
                    },
                    |close| format!("did you mean {close:?}?"),
                );
                Err(Mistake { start: at, end: at + name.len(), what, hint: Some(hint) })
            }
        }
    }

    fn operation(&self, at: usize, kind: Type, below: u32, what: Operation) -> Result<Typed, Mistake> {
        if below >= MAX_EXPRESSION_DEPTH {
            return Err(self.mistake_at(at, format!("more than {MAX_EXPRESSION_DEPTH} nested operations")));
        }
        Ok(Typed { node: Node { at, what }, kind, depth: below + 1 })
    }

    /// Increments the nesting depth and fails above the limit, so that the recursive parser cannot overflow the stack.
    fn deeper(&mut self) -> Result<(), Mistake> {
        self.nested += 1;
        if self.nested > 2 * MAX_EXPRESSION_DEPTH {
            return Err(self.mistake_at(self.start, "too many nested parentheses".to_owned()));
        }
        Ok(())
    }

    fn wants(&self, operand: &Typed, kind: Type, what: &str) -> Result<(), Mistake> {
        if operand.kind == kind {
            return Ok(());
        }
        let what = format!("{what} needs {}, found {}", kind.name(), operand.kind.name());
        Err(self.mistake_at(operand.node.at, what))
    }

    fn takes(&mut self, sign: &str) -> Result<bool, Mistake> {
        if !matches!(&self.token, Token::Sign(found) if *found == sign) {
            return Ok(false);
        }
        self.next()?;
        Ok(true)
    }

    fn expects(&mut self, sign: &str) -> Result<(), Mistake> {
        if self.takes(sign)? { Ok(()) } else { Err(self.unexpected(&format!("`{sign}`"))) }
    }

    fn word(&mut self, what: &str) -> Result<&'a str, Mistake> {
        let Token::Word(word) = self.token else { return Err(self.unexpected(what)) };
        self.next()?;
        Ok(word)
    }

    /// Reads the next token.
    fn next(&mut self) -> Result<(), Mistake> {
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
                    .map_err(|_| self.mistake_at(self.start, "this is not a 64-bit integer".to_owned()))?;
                (Token::Number(number), length)
            }
            Some(c) if c.is_ascii_alphabetic() || c == '_' => {
                let length = run(|c| c.is_ascii_alphanumeric() || c == '_');
                (Token::Word(&trimmed[..length]), length)
            }
            Some(quote @ ('\'' | '"')) => self.quoted(trimmed, quote)?,
            Some(other) => match SIGNS.iter().find(|sign| trimmed.starts_with(**sign)) {
                Some(sign) if *sign != "=" => (Token::Sign(sign), sign.len()),
                Some(_) => {
                    let mut mistake =
                        self.mistake_at(self.start, "`=` is not a comparison operator".to_owned());
                    mistake.hint = Some("write `==`".to_owned());
                    return Err(mistake);
                }
                None => return Err(self.mistake_at(self.start, format!("unexpected {other:?}"))),
            },
        };
        self.end = self.start + length;
        self.token = token;
        Ok(())
    }

    fn quoted(&self, text: &str, quote: char) -> Result<(Token<'a>, usize), Mistake> {
        let mut value = String::new();
        let mut chars = text.char_indices().skip(1);
        while let Some((at, c)) = chars.next() {
            match c {
                c if c == quote => return Ok((Token::Text(value), at + 1)),
                '\\' => value.push(match chars.next() {
                    Some((_, 'n')) => '\n',
                    Some((_, 't')) => '\t',
                    Some((_, c @ ('\\' | '\'' | '"'))) => c,
                    _ => {
                        let what = "a backslash must be followed by n, t, a quote or a backslash";
                        return Err(self.mistake_at(self.start + at, what.to_owned()));
                    }
                }),
                c => value.push(c),
            }
        }
        Err(self.mistake_at(self.start, "the string has no closing quote".to_owned()))
    }

    fn unexpected(&self, wanted: &str) -> Mistake {
        let found = if self.token == Token::End {
            "the end".to_owned()
        } else {
            format!("`{}`", &self.text[self.start..self.end])
        };
        Mistake {
            start: self.start,
            end: self.end,
            what: format!("expected {wanted}, found {found}"),
            hint: None,
        }
    }

    fn unknown<'k>(
        &self,
        at: usize,
        what: &str,
        name: &str,
        known: impl IntoIterator<Item = &'k str> + Clone,
    ) -> Mistake {
        let close = did_you_mean(name, known.clone()).map(|close| format!("did you mean {close:?}?"));
        let all = || {
            let known = known.into_iter().collect::<Vec<_>>().join(", ");
            format!("the known names are {known}; a string needs quotes, as in '{name}'")
        };
        let what = format!("unknown {what} {name:?}");
        Mistake { start: at, end: at + name.len(), what, hint: Some(close.unwrap_or_else(all)) }
    }

    /// An error that points to the single character at the byte offset `at`.
    fn mistake_at(&self, at: usize, what: String) -> Mistake {
        let end = self.text[at..].chars().next().map_or(at, |c| at + c.len_utf8());
        Mistake { start: at, end, what, hint: None }
    }
}
