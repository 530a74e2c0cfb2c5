//! Reads the `input` of an invocation, and checks that each task gets the input that it expects.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::check::draft::{DraftInvocation, DraftState};
use crate::check::read::data::expressions::Environment;
use crate::check::read::data::fields::check_field_name;
use crate::check::read::reader::Reader;
use crate::check::schema::keys::unfinished;
use crate::expr::field::{self, Field, MAX_FIELDS};
use crate::expr::{Expression, Type};
use crate::foundation::meter::Meter;
use crate::foundation::quote::quoted;
use crate::model::task::{Input, Task};
use crate::syntax::diagnostic::Span;
use crate::syntax::members::find;
use crate::syntax::tree::Member;
use crate::syntax::wording::{assignment, join};

impl Reader<'_, '_> {
    /// Checks that all invocations of a task without a declared input pass the same fields, because
    /// one handler serves them all.
    pub(crate) fn check_inferred_inputs(&mut self, top: &DraftState, states: &[DraftState]) {
        // An invalid expression is missing from its input, which would look like a disagreement.
        if self.report.has_faults() {
            return;
        }
        let mut agreed: BTreeMap<&str, InputTypes<'_>> = BTreeMap::new();
        let invocations = std::iter::once(top).chain(states).flat_map(|state| &state.invocations);
        for DraftInvocation { invocation, key_span, key_path, .. } in
            invocations.chain(&self.spawns)
        {
            let Some(task) = invocation.work.task() else { continue };
            if task.declared_input.is_some() || self.report.meter.is_exhausted() {
                continue;
            }
            let name = &*task.name;
            let types = input_types(invocation.input.as_ref(), self.context);
            let Some(others) = agreed.get_mut(name) else {
                agreed.insert(name, types);
                continue;
            };
            if let Err(problem) = merge(others, &types, &self.report.meter) {
                let message = format!("the states that invoke {name:?} disagree: {problem}");
                let hint = format!("pass the same fields, or declare `tasks.{name}.input`");
                self.report.error(*key_span, key_path, message, Some(hint));
            }
        }
    }

    pub(crate) fn input(
        &mut self,
        found: &Member,
        path: &str,
        task: &Task,
        env: Environment<'_>,
    ) -> Input {
        let path = join(path, "input");
        let Some(members) = found.item.value.members().filter(|it| it.len() <= MAX_FIELDS) else {
            let message = format!("`input` must be a table of at most {MAX_FIELDS} expressions");
            let example = assignment(self.report, "card", "\"ctx.card\"");
            let hint = format!("write each field as in {example}, or omit `input` to pass `ctx`");
            self.report.error(found.key_span, &path, message, Some(hint));
            return Vec::new();
        };
        let mut input = Vec::new();
        for member in members {
            let expression = self.input_field(member, &join(&path, &member.key), task, env);
            input.extend(expression.map(|expression| (member.key.clone(), expression)));
        }
        for field in task.declared_input.iter().flatten() {
            if field.default.is_none() && find(members, &field.name).is_none() {
                let message = format!("missing input field {:?}", field.name);
                let hint = format!("pass it, or make it optional in `tasks.{}.input`", task.name);
                self.report.error(found.key_span, &path, message, Some(hint));
            }
        }
        input.sort_by(|a, b| a.0.cmp(&b.0));
        input
    }

    fn input_field(
        &mut self,
        found: &Member,
        path: &str,
        task: &Task,
        env: Environment<'_>,
    ) -> Option<Arc<Expression>> {
        if found.key == "TODO" {
            unfinished(found.key_span, path, self.report);
            return None;
        }
        let Some(declared) = &task.declared_input else {
            check_field_name(found, path, self.report)?;
            // A field of the type `json` accepts any expression.
            return self.expression(&found.item, path, &[Type::Json], env);
        };
        let Some(index) = field::position(declared, &found.key) else {
            let known = declared.iter().map(|field| field.name.as_str());
            let hint = self.report.suggestion(&found.key, known);
            let hint = hint.unwrap_or_else(|| format!("declare it in `tasks.{}.input`", task.name));
            let message = format!("unknown input field {}", quoted(&found.key));
            self.report.error(found.key_span, path, message, Some(hint));
            return None;
        };
        let value = self.field_value(&found.item, path, &declared[index], env)?;
        if value.kind == Type::Null && declared[index].default.is_none() {
            let hint = format!("make it optional in `tasks.{}.input`", task.name);
            self.report.error(found.item.span, path, "a required field cannot be null", Some(hint));
        }
        Some(value)
    }

    /// Without `input`, each declared field gets the context field of the same name.
    pub(crate) fn check_context_as_input(&mut self, task: &Task, span: Span, path: &str) {
        let Some(declared) = &task.declared_input else { return };
        if !self.charge_types(declared) || !self.charge_types(self.context) {
            return;
        }
        for Field { name, kind, default, .. } in declared {
            let given = field::position(self.context, name).map(|index| &self.context[index].kind);
            let message = match given {
                None if default.is_none() => format!("the context lacks the input field {name:?}"),
                Some(given) if !kind.accepts(given) => format!(
                    "the input field {name:?} is {}, but the context has {}",
                    kind.name(),
                    given.name()
                ),
                Some(_) | None => continue,
            };
            let hint = "add `input`, with an expression for each field".to_owned();
            self.report.error(span, path, message, Some(hint));
        }
    }
}

/// The type of each field that an invocation passes.
type InputTypes<'a> = BTreeMap<&'a str, Type>;

fn input_types<'a>(input: Option<&'a Input>, context: &'a [Field]) -> InputTypes<'a> {
    match input {
        Some(input) => input.iter().map(|(name, it)| (name.as_str(), it.kind.clone())).collect(),
        None => context.iter().map(|field| (field.name.as_str(), field.kind.clone())).collect(),
    }
}

/// Widens the types in `all` to cover `next`, or describes why they cannot.
fn merge(all: &mut InputTypes<'_>, next: &InputTypes<'_>, meter: &Meter) -> Result<(), String> {
    if let Some(name) = next.keys().find(|name| !all.contains_key(**name)) {
        return Err(format!("another one does not pass {name:?}"));
    }
    for (name, kind) in all {
        let here = next.get(*name).ok_or_else(|| format!("this one does not pass {name:?}"))?;
        meter.charge(here.cost());
        if here == kind {
            continue;
        }
        // Objects with different members can be unified too, but then neither type is the result.
        let wider = kind.unify(here, meter).filter(|wider| wider == kind || wider == here);
        *kind = wider.ok_or_else(|| {
            format!("{name:?} is {} here, and {} elsewhere", here.name(), kind.name())
        })?;
    }
    Ok(())
}
