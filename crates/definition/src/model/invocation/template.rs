//! The arguments of an item whose invocation has changed in a migration (ADR 101).
//!
//! Each argument is evaluated by the oldest version that has its present expression. So a new version
//! that adds one field to an input leaves the other fields as they were.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use crate::expr::field::{self, Field};
use crate::expr::object::{Object, parse_object};
use crate::expr::{Data, Expression, Scope, Type};
use crate::foundation::meter::{FIELD_COST, JSON_BYTES_PER_UNIT, Meter};
use crate::model::definition::Definition;
use crate::model::invocation::{Invocation, Work};
use crate::model::task::InputError;
use crate::model::task::input::eval;

/// One of the values that are computed for an item.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Argument<'a> {
    /// The field of the input with this name.
    Field(&'a str),
    /// The key of a task.
    Key,
    /// The priority of a task.
    Priority,
    /// The id of a child.
    Id,
}

/// How an invocation computes its arguments, in a form that can be compared between versions.
#[derive(PartialEq, Eq, Debug)]
pub struct Formulas<'a> {
    /// The text and the type of each expression. Without an `input`, a field `a` has `ctx.a`.
    expressions: BTreeMap<Argument<'a>, (Cow<'a, str>, &'a Type)>,
    declared_input: Option<&'a [Field]>,
}

impl<'a> Formulas<'a> {
    /// Describes an invocation of `definition`.
    pub fn of(definition: &'a Definition, invocation: &'a Invocation, meter: &Meter) -> Self {
        let declared_input = invocation.work.task().and_then(|it| it.declared_input.as_deref());
        let describe = |it: &'a Arc<Expression>| (Cow::from(it.text()), it.kind());
        let fields = invocation.input.iter().flatten();
        let mut expressions: BTreeMap<_, _> =
            fields.map(|(name, it)| (Argument::Field(name), describe(it))).collect();
        match &invocation.work {
            Work::Machine(child) => {
                expressions.extend(child.id.iter().map(|id| (Argument::Id, describe(id))))
            }
            Work::Task(task) => {
                expressions.extend(task.key.iter().map(|it| (Argument::Key, describe(it))));
                expressions
                    .extend(task.priority.iter().map(|it| (Argument::Priority, describe(it))));
                let passed = if invocation.input.is_none() { definition.context() } else { &[] };
                for Field { name, kind, .. } in passed {
                    if declared_input.is_none_or(|all| field::position(all, name).is_some()) {
                        expressions
                            .insert(Argument::Field(name), (format!("ctx.{name}").into(), kind));
                    }
                }
            }
        }
        let costs =
            expressions.values().map(|(text, _)| FIELD_COST + text.len() / JSON_BYTES_PER_UNIT);
        meter.charge(costs.sum());
        Formulas { expressions, declared_input }
    }

    /// Whether both compute `argument` with the same expression, or both have none.
    pub fn agree_on(&self, other: &Formulas<'_>, argument: Argument<'_>) -> bool {
        self.expressions.get(&argument) == other.expressions.get(&argument)
    }

    fn fields(&self) -> impl Iterator<Item = (&'a str, &'a Type)> {
        self.expressions.iter().filter_map(|(argument, (_, kind))| {
            if let Argument::Field(name) = argument { Some((*name, *kind)) } else { None }
        })
    }
}

/// An invocation in one version, with what its expressions read.
///
/// The functions take all templates of a run, oldest first. The last one has the present expressions.
#[derive(Copy, Clone, Debug)]
pub struct Template<'a> {
    /// The version.
    pub definition: &'a Definition,
    /// An invocation of that version.
    pub declared: &'a Invocation,
    /// An instance of that version, with the [variables](Invocation::variables) of the item.
    pub scope: Scope<'a>,
}

impl<'a> Template<'a> {
    /// Describes the expressions of this template.
    pub fn formulas(&self) -> Formulas<'a> {
        Formulas::of(self.definition, self.declared, self.scope.meter)
    }

    /// Returns the template that evaluates `argument`.
    ///
    /// # Panics
    /// If there are no templates.
    pub fn choose<'t>(all: &'t [Self], argument: Argument<'_>) -> &'t Self {
        let (last, older) = all.split_last().expect("there is a template");
        older.iter().find(|it| it.formulas().agree_on(&last.formulas(), argument)).unwrap_or(last)
    }

    /// Computes an input, as the text of a JSON object. `earlier` is the input that the item has so
    /// far, with the formulas that have made it.
    ///
    /// # Errors
    /// Like [`Invocation::eval_input`].
    ///
    /// # Panics
    /// If there are no templates.
    pub fn eval_input(
        all: &[Self],
        earlier: Option<(&Formulas<'_>, &str)>,
    ) -> Result<String, InputError> {
        let (last, older) = all.split_last().expect("there is a template");
        if older.is_empty() && earlier.is_none() {
            return last.declared.eval_input(last.definition.context(), &last.scope);
        }
        let meter = last.scope.meter;
        let present = last.formulas();
        let older: Vec<_> = older.iter().map(|it| (it, it.formulas())).collect();
        let mut kept =
            earlier.and_then(|(formulas, text)| Some((formulas, parse_object(text, meter).ok()?)));
        let mut given = Object::new();
        for (name, _) in present.fields() {
            let is_unchanged = |it: &Formulas<'_>| it.agree_on(&present, Argument::Field(name));
            let value = match &mut kept {
                Some((formulas, values)) if is_unchanged(formulas) => {
                    values.remove(name).unwrap_or(Data::Null)
                }
                Some(_) | None => {
                    let oldest = older.iter().find(|(_, formulas)| is_unchanged(formulas));
                    oldest.map_or(last, |(template, _)| template).eval_field(name)?
                }
            };
            if value != Data::Null {
                given.insert(name.to_owned(), value);
            }
        }
        let inferred =
            present.fields().map(|(name, kind)| Field::of_type(name, kind).into_optional());
        let fields = present.declared_input.map_or_else(|| inferred.collect(), Cow::Borrowed);
        meter.charge(FIELD_COST * fields.iter().map(Field::declarations).sum::<usize>());
        let text = field::to_text(&fields, &field::read_values(&fields, &given, meter)?);
        meter.charge(text.len() / JSON_BYTES_PER_UNIT);
        Ok(text)
    }

    fn eval_field(&self, name: &str) -> Result<Data, InputError> {
        if let Some((_, expression)) = self.declared.input.iter().flatten().find(|it| it.0 == name)
        {
            return eval(expression, &self.scope);
        }
        let index = field::position(self.definition.context(), name);
        Ok(self.scope.context[index.expect("the template has a formula for it")].clone())
    }
}
