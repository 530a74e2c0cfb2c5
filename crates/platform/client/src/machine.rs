//! The traits [`Machine`] and [`TaskType`], which give operations and handlers their types.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

/// A machine, with the types of its states, events and context.
///
/// `quorate codegen --lang rust` implements this trait for a definition, so that the compiler finds
/// a misspelled event or a missing field. Strings implement it too: a machine's name works wherever
/// a `Machine` does, with strings and JSON values for types.
///
/// # Examples
///
/// ```
#[doc = connect!()]
/// use serde_json::json;
///
/// let definition = r#"
///     format = 1
///     machine = "order"
///     version = 1
///     initial = "New"
///     context.amount = { type = "int" }
///     states.New.on.pay = "Paid"
///     states.Paid.type = "final"
/// "#;
/// client.apply("order", definition).await?;
/// client.create("order", json!({ "amount": 30 })).id("7").await?;
/// client.propose("order", "7", "pay").await?;
/// assert_eq!(client.get("order", "7").await?.context["amount"], 30);
/// # Ok(()) }
/// ```
pub trait Machine {
    /// A state, as a JSON string with its dotted path. The state of an instance in parallel regions
    /// has several paths, with commas between them; test it with [`in_state`].
    type State: Serialize + DeserializeOwned + Send + 'static;
    /// An event with its data, as `{"event": NAME}` or `{"event": NAME, "data": {…}}`.
    type Event: Serialize;
    /// The context of a new instance, as a JSON object. It may leave out fields that have defaults.
    type Input: Serialize;
    /// The context of an instance, from a JSON object.
    type Context: DeserializeOwned + Send + 'static;

    /// The name of the machine.
    fn name(&self) -> &str;
}

/// Returns whether the state with the full path `path` is active in `state`, the state of an
/// instance. Unlike `==`, this also matches parents, and the states in parallel regions.
///
/// `S` is a string or a [`Machine::State`].
///
/// # Examples
///
/// ```
/// let state = String::from("On.Light.Dim,On.Link.Up");
/// assert!(quorate_client::in_state(&state, "On.Link"));
/// ```
pub fn in_state<S: Serialize>(state: &S, path: impl Into<S>) -> bool {
    let (Ok(Value::String(state)), Ok(Value::String(path))) =
        (serde_json::to_value(state), serde_json::to_value(path.into()))
    else {
        return false;
    };
    path.split(',').all(|path| {
        let mut rests = state.split(',').filter_map(|leaf| leaf.strip_prefix(path));
        rests.any(|rest| rest.is_empty() || rest.starts_with('.'))
    })
}

/// A task of a machine, with the types of its input and output; see
/// [`Worker::task`](crate::Worker::task).
///
/// `quorate codegen --lang rust` implements this trait for each task of a definition. Strings
/// implement it too, with JSON values for types.
pub trait TaskType {
    /// What a handler receives, from a JSON object.
    type Input: DeserializeOwned + Send + 'static;
    /// What a handler returns, as a JSON object. It is ignored if the task declares no output.
    type Output: Serialize + 'static;

    /// The name of the task.
    fn name(&self) -> &str;
}

impl<T: TaskType + ?Sized> TaskType for &T {
    type Input = T::Input;
    type Output = T::Output;

    fn name(&self) -> &str {
        (**self).name()
    }
}

macro_rules! untyped {
    ($name:ty) => {
        impl TaskType for $name {
            type Input = Map<String, Value>;
            type Output = Value;

            fn name(&self) -> &str {
                self
            }
        }

        impl Machine for $name {
            type State = String;
            type Event = AnyEvent;
            type Input = Value;
            type Context = Map<String, Value>;

            fn name(&self) -> &str {
                self
            }
        }
    };
}

untyped!(str);
untyped!(String);

impl<M: Machine + ?Sized> Machine for &M {
    type State = M::State;
    type Event = M::Event;
    type Input = M::Input;
    type Context = M::Context;

    fn name(&self) -> &str {
        (**self).name()
    }
}

/// An event of a machine without types. Convert it from a name, or from a name and a JSON object.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct AnyEvent {
    event: String,
    data: Value,
}

impl From<&str> for AnyEvent {
    fn from(event: &str) -> AnyEvent {
        (event, Value::Null).into()
    }
}

impl From<String> for AnyEvent {
    fn from(event: String) -> AnyEvent {
        (event, Value::Null).into()
    }
}

impl<N: Into<String>> From<(N, Value)> for AnyEvent {
    fn from((event, data): (N, Value)) -> AnyEvent {
        AnyEvent { event: event.into(), data }
    }
}
