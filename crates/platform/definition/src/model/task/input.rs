//! What is computed when a task is created: its input, its key and its priority.

use std::sync::Arc;

use crate::expr::field::{self, Field, FieldError, RunningSize};
use crate::expr::object::Object;
use crate::expr::{Data, EvalError, Expression, Scope, Type};
use crate::foundation::meter::Meter;
use crate::foundation::meter::{FIELD_COST, JSON_BYTES_PER_UNIT};
use crate::foundation::names::check_id;
use crate::foundation::quote::quoted;
use crate::model::definition::Definition;
use crate::model::task::{Input, Task};

/// The maximum length of the key of a task, in bytes.
pub const MAX_KEY_BYTES: usize = 256;

/// A value that a task, a child or a message needs cannot be computed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum InputError {
    /// An expression failed.
    #[error("cannot evaluate {}: {error}", quoted(.expression))]
    Eval {
        /// The text of the expression.
        expression: String,
        /// What went wrong.
        error: EvalError,
    },
    /// A value violates the declaration of the input, or the input is too large.
    #[error("input {0}")]
    Field(#[from] FieldError),
    /// The key has this many bytes, which is more than [`MAX_KEY_BYTES`].
    #[error("key is too long: {0} bytes (limit {MAX_KEY_BYTES})")]
    KeyTooLong(usize),
    /// The value of an expression is not a valid instance id.
    #[error("{} is not a valid id", quoted(.expression))]
    InvalidId {
        /// The text of the expression.
        expression: String,
    },
    /// `forEach` has yielded a count that is negative, or too many items.
    #[error("`forEach` has {count} items (limit {max})")]
    ItemCount {
        /// The number of items.
        count: i64,
        /// The most that the invocation may have.
        max: u32,
    },
}

impl Task {
    /// Computes the key of a new task. An integer becomes its decimal digits. The key is empty if
    /// the task declares none, or if it is an optional field that is not set.
    ///
    /// # Errors
    /// If the expression fails, or the key exceeds [`MAX_KEY_BYTES`].
    pub fn eval_key(&self, scope: &Scope<'_>) -> Result<String, InputError> {
        match self.key.as_ref().map(|key| eval(key, scope)).transpose()? {
            Some(Data::String(text)) if text.len() > MAX_KEY_BYTES => {
                Err(InputError::KeyTooLong(text.len()))
            }
            Some(Data::String(text)) => Ok(text.to_string()),
            Some(Data::Int(number)) => Ok(number.to_string()),
            Some(_) | None => Ok(String::new()),
        }
    }

    /// Computes the priority of a new task; higher ones run first. It is 0 if the task declares
    /// none, or if it is an optional field that is not set.
    ///
    /// # Errors
    /// If the expression fails.
    pub fn eval_priority(&self, scope: &Scope<'_>) -> Result<i64, InputError> {
        match self.priority.as_ref().map(|priority| eval(priority, scope)).transpose()? {
            Some(Data::Int(priority)) => Ok(priority),
            Some(_) | None => Ok(0),
        }
    }

    /// Computes an input from the expressions of an invocation, or else from the context.
    pub(crate) fn eval_input(
        &self,
        input: Option<&Input>,
        context: &[Field],
        scope: &Scope<'_>,
    ) -> Result<String, InputError> {
        let text = match (&self.declared_input, input) {
            (Some(declared), _) => {
                let given = given(declared, input, context, scope)?;
                field::to_text(declared, &field::read_values(declared, &given, scope.meter)?)
            }
            (None, Some(input)) => return eval_fields(input, scope),
            (None, None) => field::to_text(context, scope.context),
        };
        scope.meter.charge(text.len() / JSON_BYTES_PER_UNIT);
        Ok(text)
    }
}

/// Returns the values that an invocation has for the `declared` fields.
fn given(
    declared: &[Field],
    input: Option<&Input>,
    context: &[Field],
    scope: &Scope<'_>,
) -> Result<Object, InputError> {
    let mut given = Object::new();
    if let Some(input) = input {
        for (name, expression) in input {
            given.insert(name.clone(), eval(expression, scope)?);
        }
    } else {
        for Field { name, .. } in declared {
            if let Some(index) = field::position(context, name) {
                given.insert(name.clone(), scope.context[index].clone());
            }
        }
    }
    given.retain(|_, value| *value != Data::Null);
    Ok(given)
}

impl Definition {
    /// Checks an input that an operator has given to `task`, and returns it with its defaults, as the
    /// text of a JSON object.
    ///
    /// # Errors
    /// If the input does not have the fields that a handler of this version expects.
    pub fn accept_input(
        &self,
        task: &Task,
        input: &Object,
        meter: &Meter,
    ) -> Result<String, InputError> {
        meter.charge(self.canonical_json().len() / JSON_BYTES_PER_UNIT);
        let fields = self.input_fields(task);
        Ok(field::to_text(&fields, &field::read_values(&fields, input, meter)?))
    }

    /// Returns the fields that a handler of `task` reads, sorted by name: the declared input, or
    /// else the fields that the invocations pass, or those of an undo task. Only [optional](Field::is_optional) fields can be
    /// absent.
    ///
    /// This is meant for code generators. It is computed on each call.
    pub fn input_fields(&self, task: &Task) -> Vec<Field> {
        if let Some(declared) = &task.declared_input {
            return declared.clone();
        }
        self.invocations()
            .iter()
            .filter(|it| it.work.task().is_some_and(|invoked| invoked.name == task.name))
            .map(|it| it.input_fields(self.context()))
            .chain(self.undone_by(task).map(|it| self.undo_input_fields(it)))
            // Validation has made sure that all invocations pass the same names and types.
            .reduce(|all, next| all.iter().zip(&next).map(|(one, other)| one.or(other)).collect())
            .unwrap_or_default()
    }
}

/// Evaluates a table of expressions, and returns the text of a JSON object without the fields that
/// are not set.
pub(crate) fn eval_fields(
    input: &[(String, Arc<Expression>)],
    scope: &Scope<'_>,
) -> Result<String, InputError> {
    let mut fields = Vec::with_capacity(input.len());
    let mut values = Vec::with_capacity(input.len());
    let mut size = RunningSize::default();
    for (name, expression) in input {
        // The field checks what no static type rules out, such as a reserved key in a map.
        let field = Field::of_type(name, expression.kind()).into_optional();
        scope.meter.charge(FIELD_COST * field.declarations());
        values.push(size.add(name, field.accept(eval(expression, scope)?, scope.meter)?)?);
        // Only the name is needed from here on, and the declaration can be large.
        fields.push(Field { kind: Type::Json, parts: Arc::default(), ..field });
    }
    scope.meter.charge(field::size_cost(&values));
    let text = field::to_text(&fields, &values);
    scope.meter.charge(text.len() / JSON_BYTES_PER_UNIT);
    Ok(text)
}

/// Evaluates the id of an instance. An integer becomes its decimal digits.
pub(crate) fn eval_id(expression: &Expression, scope: &Scope<'_>) -> Result<String, InputError> {
    let value = eval(expression, scope)?;
    if let Data::Int(number) = value {
        return Ok(number.to_string());
    }
    if let Data::String(id) = value
        && check_id(&id).is_ok()
    {
        return Ok(id.to_string());
    }
    Err(InputError::InvalidId { expression: expression.text().to_owned() })
}

pub(crate) fn eval(expression: &Expression, scope: &Scope<'_>) -> Result<Data, InputError> {
    let failed = |error| InputError::Eval { expression: expression.text().to_owned(), error };
    expression.eval_optional(scope).map_err(failed)
}
