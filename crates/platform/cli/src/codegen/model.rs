//! The types of a machine, in no particular language.
//!
//! They describe JSON, which differs by [`Direction`]. An object has one type for both directions
//! if it can, and two otherwise.

use std::collections::BTreeSet;

use quorate_machine::{Definition, Field, Kind, TaskDefinition, is_built_in_event, is_wildcard};

use crate::codegen::MARKER;
use crate::codegen::names::{Scope, camel, camel_identifier};

/// The type of the context that the cluster returns.
pub(super) const CONTEXT: &str = "Context";
/// The type of the context of a new instance.
pub(super) const INPUT: &str = "Input";

/// Defaults that are longer than this many bytes are not repeated in comments.
const MAX_SHOWN_DEFAULT_BYTES: usize = 60;

pub(super) struct Model {
    pub(super) name: String,
    /// The name as an identifier in `UpperCamelCase`.
    pub(super) identifier: String,
    /// The text of the comment in the first line.
    pub(super) header: String,
    /// The comment on the value that stands for the machine.
    pub(super) usage: String,
    pub(super) states: Vec<State>,
    pub(super) events: Vec<Event>,
    pub(super) tasks: Vec<Task>,
    pub(super) streams: Vec<Stream>,
    /// Each comes after those that it refers to. [`CONTEXT`] and [`INPUT`] are among them.
    pub(super) declarations: Vec<Declaration>,
}

pub(super) struct State {
    pub(super) path: String,
    pub(super) is_leaf: bool,
    /// Whether it is in one of several regions, so that an instance's `state` never has it alone.
    pub(super) is_concurrent: bool,
    pub(super) doc: String,
}

/// An event or a wildcard.
pub(super) struct Event {
    pub(super) name: String,
    /// The name of the declaration of its payload. Without one, it accepts any data.
    pub(super) payload: Option<String>,
}

impl Event {
    pub(super) fn is_wildcard(&self) -> bool {
        is_wildcard(&self.name)
    }
}

pub(super) struct Task {
    pub(super) name: String,
    /// Like the name of a declaration, and different from all of those: `ChargeTask`.
    pub(super) identifier: String,
    pub(super) doc: String,
    /// The name of the declaration of what a handler reads.
    pub(super) input: String,
    /// The name of the declaration of what it returns. Without one, its output is ignored.
    pub(super) output: Option<String>,
}

pub(super) struct Stream {
    pub(super) name: String,
    /// Like that of a task: `TranscriptStream`.
    pub(super) identifier: String,
    pub(super) doc: String,
    /// An item as it is read.
    pub(super) item: Type,
    /// An item as it is appended.
    pub(super) input: Type,
}

pub(super) struct Declaration {
    /// Unique, in `UpperCamelCase`, and without the name of the machine. It starts with `Context`
    /// or `Input`, or has one of `Data`, `Input`, `Item` and `Output` after another word, so it is
    /// none of the names that a language needs itself.
    pub(super) name: String,
    pub(super) doc: String,
    pub(super) body: Body,
}

pub(super) enum Body {
    Enum(Vec<String>),
    Object(Vec<Member>),
}

#[derive(Clone)]
pub(super) struct Member {
    pub(super) name: String,
    pub(super) doc: String,
    pub(super) kind: Type,
    pub(super) may_be_absent: bool,
    pub(super) may_be_null: bool,
}

#[derive(Clone, PartialEq)]
pub(super) enum Type {
    /// Also a timestamp or a duration.
    String,
    Int,
    Double,
    Bool,
    Json,
    List(Box<Type>),
    Map(Box<Type>),
    /// The name of a declaration.
    Declared(String),
}

#[derive(Copy, Clone, PartialEq)]
enum Direction {
    /// To the cluster: fields with a default may be absent, and optional ones absent or null.
    Input,
    /// From the cluster: only optional fields may be absent, and they are never null.
    Output,
}

impl Model {
    pub(super) fn of(definition: &Definition) -> Model {
        let name = definition.name();
        let version = definition.version();
        let mut types = Types { names: Scope::reserving(&[CONTEXT, INPUT]), all: Vec::new() };
        let fields = definition.context();
        let outputs = types.members(fields, None, CONTEXT, "context", Direction::Output);
        let both = fields.iter().cloned().zip(outputs.iter().cloned());
        let (settable, as_read): (Vec<_>, Vec<_>) = both.filter(|it| !it.0.is_internal).unzip();
        let inputs = types.members(&settable, Some(&as_read), INPUT, "context", Direction::Input);
        types.declare(CONTEXT, "The context of an instance.".to_owned(), Body::Object(outputs));
        let doc = "The context of a new instance. Fields with a default may be left out.";
        types.declare(INPUT, doc.to_owned(), Body::Object(inputs));

        let proposable =
            definition.events().zip(0..).filter(|(event, _)| !is_built_in_event(event));
        let events = proposable.map(|(event, number)| Event {
            name: event.to_owned(),
            payload: definition.payload(number).map(|fields| types.payload(event, fields)),
        });
        let events = events.collect();
        let tasks = definition.tasks().iter().map(|it| types.task(definition, it)).collect();
        let streams = definition.streams().iter();
        let streams =
            streams.map(|it| types.stream(&it.name, it.description.clone(), &it.items)).collect();
        let states = definition.states().map(|state| State {
            path: definition.state_name(state).to_owned(),
            is_leaf: definition.is_leaf(state),
            is_concurrent: definition.region(state).is_some()
                && definition.configuration(state).leaves().len() > 1,
            doc: definition.node(state).description.as_deref().unwrap_or_default().to_owned(),
        });
        let description = definition.description().unwrap_or_default();
        Model {
            name: name.to_owned(),
            identifier: camel_identifier(name, "Machine"),
            header: format!("{MARKER} from version {version} of `{name}`. Do not edit."),
            usage: format!("{description} Pass this to a client in place of the machine's name."),
            states: states.collect(),
            events,
            tasks,
            streams,
            declarations: types.all,
        }
    }

    pub(super) fn has_concurrent_states(&self) -> bool {
        self.states.iter().any(|state| state.is_concurrent)
    }

    pub(super) fn members(&self) -> impl Iterator<Item = &Member> {
        self.declarations.iter().flat_map(|declaration| declaration.body.members())
    }
}

impl Body {
    pub(super) fn members(&self) -> &[Member] {
        match self {
            Body::Enum(_) => &[],
            Body::Object(members) => members,
        }
    }
}

impl Type {
    /// The type within all lists and maps.
    pub(super) fn innermost(&self) -> &Type {
        if let Type::List(item) | Type::Map(item) = self { item.innermost() } else { self }
    }
}

/// The name of an event or a wildcard as an identifier: `invoice.*` becomes `InvoiceAny`.
pub(super) fn event_identifier(event: &str) -> String {
    camel_identifier(&event.replace('*', "any"), "Event")
}

/// Collects declarations.
struct Types {
    names: Scope,
    all: Vec<Declaration>,
}

impl Types {
    fn declare(&mut self, name: &str, doc: String, body: Body) {
        self.all.push(Declaration { name: name.to_owned(), doc, body });
    }

    fn payload(&mut self, event: &str, fields: &[Field]) -> String {
        let name = self.names.claim(&format!("{}Data", event_identifier(event)));
        let members = self.members(fields, None, &name, event, Direction::Input);
        self.declare(&name, format!("The data of `{event}`."), Body::Object(members));
        name
    }

    fn task(&mut self, definition: &Definition, task: &TaskDefinition) -> Task {
        let name = &task.name;
        let stem = camel_identifier(name, "Task");

        // The input of a task comes from the cluster, and its output goes there.
        let input = self.names.claim(&format!("{stem}Input"));
        let fields = definition.input_fields(task);
        let path = format!("{name}.input");
        let members = self.members(&fields, None, &input, &path, Direction::Output);
        self.declare(&input, format!("The input of the task `{name}`."), Body::Object(members));

        let output = (!task.output().is_empty()).then(|| {
            let output = self.names.claim(&format!("{stem}Output"));
            let path = format!("{name}.output");
            let members = self.members(task.output(), None, &output, &path, Direction::Input);
            let doc = format!("The output of the task `{name}`.");
            self.declare(&output, doc, Body::Object(members));
            output
        });
        let undone: BTreeSet<_> = definition.undone_by(task).map(|it| &*it.name).collect();
        let doc = if undone.is_empty() {
            format!("The task `{name}`.")
        } else {
            format!("The task `{name}`, which undoes `{}`.", Vec::from_iter(undone).join("`, `"))
        };
        Task {
            name: name.to_string(),
            identifier: self.names.claim(&format!("{stem}Task")),
            doc: task.description.clone().unwrap_or(doc),
            input,
            output,
        }
    }

    fn stream(&mut self, name: &str, description: Option<String>, items: &Field) -> Stream {
        let stem = camel_identifier(name, "Stream");
        let path = format!("streams.{name}[]");
        let item = self.kind(items, None, &format!("{stem}Item"), &path, Direction::Output);
        let input = self.kind(items, Some(&item), &format!("{stem}Input"), &path, Direction::Input);
        Stream {
            name: name.to_owned(),
            identifier: self.names.claim(&format!("{stem}Stream")),
            doc: description.unwrap_or_else(|| format!("The stream `{name}`.")),
            item,
            input,
        }
    }

    /// Converts the fields of the type `owner`, which is at `path` in the definition. `outputs` are
    /// the same fields in the other direction, whose types are reused where they are compatible.
    fn members(
        &mut self,
        fields: &[Field],
        outputs: Option<&[Member]>,
        owner: &str,
        path: &str,
        direction: Direction,
    ) -> Vec<Member> {
        let is_input = direction == Direction::Input;
        let member = |(index, field): (usize, &Field)| {
            let name = format!("{owner}{}", camel(&field.name));
            let output = outputs.map(|it| &it[index].kind);
            let path = format!("{path}.{}", field.name);
            Member {
                name: field.name.clone(),
                doc: doc(field, direction),
                kind: self.kind(field, output, &name, &path, direction),
                may_be_absent: if is_input { !is_required(field) } else { field.is_optional() },
                may_be_null: is_input && field.is_optional(),
            }
        };
        fields.iter().enumerate().map(member).collect()
    }

    fn kind(
        &mut self,
        field: &Field,
        output: Option<&Type>,
        name: &str,
        path: &str,
        direction: Direction,
    ) -> Type {
        if let Some(output) = output.filter(|_| !depends_on_direction(field)) {
            return output.clone();
        }
        let mut item = |suffix: &str| {
            let item = field.item().expect("a list or a map has items");
            let output = match output {
                Some(Type::List(item) | Type::Map(item)) => Some(&**item),
                _ => None,
            };
            let (name, path) = (format!("{name}{suffix}"), format!("{path}[]"));
            Box::new(self.kind(item, output, &name, &path, direction))
        };
        match field.kind.kind() {
            Kind::String if !field.values().is_empty() => {
                let name = self.names.claim(name);
                let body = Body::Enum(field.values().to_vec());
                self.declare(&name, format!("The values of `{path}`."), body);
                Type::Declared(name)
            }
            Kind::Object => {
                let name = self.names.claim(name);
                let outputs = output.map(|it| self.members_of(it));
                let members =
                    self.members(field.members(), outputs.as_deref(), &name, path, direction);
                let usage = match output {
                    Some(_) if path.starts_with("streams.") => " in an append",
                    Some(_) => " in a new instance",
                    None => "",
                };
                self.declare(
                    &name,
                    format!("The value of `{path}`{usage}."),
                    Body::Object(members),
                );
                Type::Declared(name)
            }
            Kind::List => Type::List(item("Item")),
            Kind::Map => Type::Map(item("Value")),
            Kind::String | Kind::Timestamp | Kind::Duration => Type::String,
            Kind::Int => Type::Int,
            Kind::Double => Type::Double,
            Kind::Bool => Type::Bool,
            Kind::Json | Kind::Null => Type::Json,
        }
    }

    fn members_of(&self, object: &Type) -> Vec<Member> {
        let is_it = |it: &&Declaration| matches!(object, Type::Declared(name) if *name == it.name);
        self.all.iter().find(is_it).expect("the object is declared").body.members().to_vec()
    }
}

fn is_required(field: &Field) -> bool {
    field.default.is_none() && field.computed_default.is_none()
}

fn depends_on_direction(field: &Field) -> bool {
    field.item().is_some_and(depends_on_direction)
        || field.members().iter().any(|it| !is_required(it) || depends_on_direction(it))
}

/// The description of a field, and what its type cannot say.
fn doc(field: &Field, direction: Direction) -> String {
    let mut sentences: Vec<String> = field.description.iter().cloned().collect();
    let innermost = std::iter::successors(Some(field), |it| it.item()).last().unwrap_or(field);
    if innermost.kind.kind() == Kind::Timestamp {
        sentences.push("RFC 3339, as in `2030-01-31T09:00:00Z`.".to_owned());
    } else if innermost.kind.kind() == Kind::Duration {
        sentences.push(match direction {
            Direction::Input => "A duration, as in `1h30m`.".to_owned(),
            Direction::Output => "A duration in seconds, as in `5400s`.".to_owned(),
        });
    }
    let literal = field.default.as_ref().filter(|_| !field.is_optional()).map(ToString::to_string);
    let default = literal.or_else(|| Some(field.computed_default.as_ref()?.text().to_owned()));
    let is_shown =
        |text: &String| direction == Direction::Input && text.len() <= MAX_SHOWN_DEFAULT_BYTES;
    sentences.extend(default.filter(is_shown).map(|text| format!("Default: `{text}`.")));
    sentences.join(" ")
}
