//! The [`Machine`] trait, which gives the operations on a machine their types.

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
    /// A state, as a JSON string with its dotted path.
    type State: Serialize + DeserializeOwned + Send + 'static;
    /// An event with its data, as `{"event": NAME}` or `{"event": NAME, "data": {…}}`.
    type Event: Serialize;
    /// An event without its data, as a JSON string.
    type EventName: Serialize;
    /// The context of a new instance, as a JSON object. It may leave out fields that have defaults.
    type Input: Serialize;
    /// The context of an instance, from a JSON object.
    type Context: DeserializeOwned + Send + 'static;

    /// The name of the machine.
    fn name(&self) -> &str;
}

macro_rules! untyped {
    ($name:ty) => {
        impl Machine for $name {
            type State = String;
            type Event = AnyEvent;
            type EventName = String;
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
    type EventName = M::EventName;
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
