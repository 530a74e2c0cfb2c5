//! Computes the context of an instance when it is created or migrated.

use quorate_definition::expr::{Data, Expression, Scope};
use quorate_definition::field::{
    self, Field, FieldErrorKind, RunningSize, check_size, read_values,
};
use quorate_definition::meter::FIELD_COST;
use quorate_definition::{Definition, Migration};

use super::eval::{EvalContext, scope};
use super::payload::read_object;
use crate::cost::MACROSTEP_BUDGET;
use crate::error::{FieldSource, Reason};

/// Reads the context of a new instance from the JSON object `given`, and fills in the defaults.
/// Only an import can give a value to an internal field.
pub(crate) fn initial_context(
    definition: &Definition,
    given: Option<&str>,
    is_import: bool,
    eval: &EvalContext<'_>,
) -> Result<Vec<Data>, Reason> {
    let meter = eval.meter;
    let invalid = |error| Reason::InvalidField { source: FieldSource::Context, error };
    let given = read_object(given, meter)?;
    let is_refused = |it: &&Field| it.is_internal && !is_import && given.contains_key(&it.name);
    if let Some(field) = definition.context().iter().find(is_refused) {
        return Err(invalid(field.error(FieldErrorKind::Internal)));
    }
    let mut values = read_values(definition.context(), &given, meter).map_err(invalid)?;
    let scope = scope(eval, &[]);
    compute_defaults(definition.context(), &mut values, &scope, &FieldSource::Context)?;
    Ok(values)
}

/// Evaluates the `defaultExpr` of each field that has one and is not set.
fn compute_defaults(
    fields: &[Field],
    values: &mut [Data],
    scope: &Scope<'_>,
    source: &FieldSource,
) -> Result<(), Reason> {
    let invalid = |error| Reason::InvalidField { source: source.clone(), error };
    let mut size = RunningSize::default();
    let mut has_changed = false;
    for (index, field) in fields.iter().enumerate() {
        if let (Some(default), Data::Null) = (&field.computed_default, &values[index]) {
            let value = compute(field, default, &Scope { context: values, ..*scope }, source)?;
            values[index] = size.add(&field.name, value).map_err(invalid)?;
            has_changed = true;
        }
    }
    if has_changed {
        scope.meter.charge(field::size_cost(values));
        check_size(fields, values).map_err(invalid)?;
    }
    Ok(())
}

fn compute(
    field: &Field,
    expression: &Expression,
    scope: &Scope<'_>,
    source: &FieldSource,
) -> Result<Data, Reason> {
    let value = expression.eval_optional(scope);
    let value = value.map_err(|error| Reason::eval_failed(expression, error))?;
    let invalid = |error| Reason::InvalidField { source: source.clone(), error };
    field.accept(value, scope.meter).map_err(invalid)
}

/// Returns the index of the field of `old` whose value `field` inherits in a migration.
pub(crate) fn predecessor(old: &Definition, field: &Field) -> Option<usize> {
    let index = field::position(old.context(), &field.name)?;
    field.kind.continues(&old.context()[index].kind).then_some(index)
}

/// Converts the context in `scope` from the version `old` to `new`, by the `migrate` table `rules`.
/// The stream lengths in `scope` must be those of `new`.
pub(crate) fn migrated_context(
    old: &Definition,
    new: &Definition,
    rules: &Migration,
    scope: &Scope<'_>,
) -> Result<Box<[Data]>, Reason> {
    let meter = scope.meter;
    let source = FieldSource::Migration;
    let invalid = |error| Reason::InvalidField { source: FieldSource::Migration, error };
    let inherited = |field: &Field| {
        meter.charge(FIELD_COST);
        let value = predecessor(old, field).map(|index| &scope.context[index]);
        Some(field.inherit(value.filter(|value| **value != Data::Null)?.clone(), meter))
    };
    let (readable, assign) = (&rules.readable, &rules.assign);
    // Limit the cost of building the values that `migrate.assign` can read, but not their total
    // size: they are not stored, and `assign` may shrink them.
    let max_spent = meter.spent().saturating_add(MACROSTEP_BUDGET);
    let read = |field: &Field| {
        if meter.spent() > max_spent {
            return Err(Reason::OverBudget);
        }
        match inherited(field) {
            Some(Ok(value)) => Ok(value),
            // Fail instead of using the default: the old value is valid, and merely too large.
            Some(Err(error)) if error.kind == FieldErrorKind::ContextTooLarge => {
                Err(invalid(error))
            }
            Some(Err(_)) | None => Ok(field.default.clone().unwrap_or(Data::Null)),
        }
    };
    let readable = readable.iter().map(read).collect::<Result<Vec<_>, _>>()?;
    let value = |index: usize, field: &Field| {
        if let Some((_, value)) = assign.iter().find(|(assigned, _)| *assigned == index) {
            return compute(field, value, &Scope { context: &readable, ..*scope }, &source);
        }
        match (inherited(field), &field.default) {
            // If the old value is invalid in the new version, fail instead of silently using the
            // default.
            (Some(value), _) => value.map_err(invalid),
            (None, Some(default)) => Ok(default.clone()),
            (None, None) if field.computed_default.is_some() => Ok(Data::Null),
            (None, None) => Err(invalid(field.error(FieldErrorKind::Missing(field.kind.kind())))),
        }
    };
    let mut size = RunningSize::default();
    let mut context = (new.context().iter().enumerate())
        .map(|(index, field)| size.add(&field.name, value(index, field)?).map_err(invalid))
        .collect::<Result<Box<_>, _>>()?;
    meter.charge(field::size_cost(&context));
    compute_defaults(new.context(), &mut context, scope, &source)?;
    Ok(context)
}
