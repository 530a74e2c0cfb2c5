//! The data of a proposal, parsed at most once however many events and instances are tried.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use quorate_definition::Definition;
use quorate_definition::expr::Data;
use quorate_definition::field::{FieldErrorKind, read_values};
use quorate_definition::link::{Versions, without_newer_fields};
use quorate_definition::meter::Meter;
use quorate_definition::object::{Object, parse_object};

use crate::error::{FieldSource, Reason};

/// The data of one proposal to one machine.
#[derive(Debug)]
pub struct Payload<'a> {
    text: Option<&'a str>,
    /// The versions of the receiving machine. Set only if an instance has sent the data.
    versions: Option<&'a dyn Versions>,
    object: OnceCell<Result<Object, Reason>>,
    /// Caches the validated field values, by definition version and event index.
    values: RefCell<BTreeMap<(u64, u16), Values>>,
}

type Values = Result<Rc<[Data]>, Reason>;

impl<'a> Payload<'a> {
    /// Wraps the text of a JSON object; `None` stands for `{}`. The text is parsed only if an event
    /// declares a payload.
    pub fn new(text: Option<&'a str>) -> Payload<'a> {
        Payload { text, versions: None, object: OnceCell::new(), values: RefCell::default() }
    }

    /// If `is_message`, makes validation drop unknown fields that are optional in newer `versions`
    /// of the receiver. A client can correct a rejected payload, but a sending instance cannot.
    pub(crate) fn sent_if(self, is_message: bool, versions: &'a dyn Versions) -> Payload<'a> {
        Payload { versions: is_message.then_some(versions), ..self }
    }

    /// Validates the data against the fields that `event` declares, and returns their values, or
    /// `None` if it declares no payload. `name` is the proposed name, as `event` may be a wildcard.
    pub(crate) fn values(
        &self,
        definition: &Definition,
        event: u16,
        name: &str,
        meter: &Meter,
    ) -> Result<Option<Rc<[Data]>>, Reason> {
        let Some(fields) = definition.payload(event) else { return Ok(None) };
        let validate = || {
            let object = self.object.get_or_init(|| read_object(self.text, meter));
            let object = object.as_ref().map_err(Reason::clone)?;
            let values = read_values(fields, object, meter).or_else(|error| {
                let versions = self.versions.filter(|_| error.kind == FieldErrorKind::Unknown);
                let known = versions.and_then(|all| {
                    without_newer_fields(object, fields, name, all.newer_than(definition), meter)
                });
                read_values(fields, &known.ok_or(error)?, meter)
            });
            values.map(Rc::from).map_err(|error| {
                let source =
                    FieldSource::Payload { event: definition.event_name(event).to_owned() };
                Reason::InvalidField { source, error }
            })
        };
        let values = self
            .values
            .borrow_mut()
            .entry((definition.version(), event))
            .or_insert_with(validate)
            .clone();
        values.map(Some)
    }
}

/// Parses the `data` or `context` of a command. `None` stands for `{}`.
pub(crate) fn read_object(text: Option<&str>, meter: &Meter) -> Result<Object, Reason> {
    text.map_or_else(
        || Ok(Object::new()),
        |text| parse_object(text, meter).map_err(|_| Reason::Malformed),
    )
}
