//! The data of a proposal, parsed at most once however many events and instances are tried.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use crate::data::Data;
use crate::definition::Definition;
use crate::fields::{FieldError, Object, parse_object, read_values};
use crate::meter::Meter;
use crate::reason::{FieldSource, Reason};

/// The data of one proposal to one machine.
#[derive(Debug)]
pub struct Payload<'a> {
    text: Option<&'a str>,
    object: OnceCell<Result<Object, FieldError>>,
    /// The validated values, by version and event.
    values: RefCell<BTreeMap<(u64, u16), Values>>,
}

type Values = Result<Rc<[Data]>, FieldError>;

impl<'a> Payload<'a> {
    /// Wraps the text of a JSON object; `None` stands for `{}`. The text is parsed only if an event declares a payload.
    pub fn new(text: Option<&'a str>) -> Payload<'a> {
        Payload { text, object: OnceCell::new(), values: RefCell::default() }
    }

    /// The values of the fields that `event` declares, or `None` if it declares no payload.
    pub(crate) fn values(
        &self,
        definition: &Definition,
        event: u16,
        meter: &Meter,
    ) -> Result<Option<Rc<[Data]>>, Reason> {
        let Some(fields) = definition.payload(event) else { return Ok(None) };
        let validate = || {
            let object = self.object.get_or_init(|| parse_object(self.text, meter));
            read_values(fields, object.as_ref().map_err(FieldError::clone)?, meter).map(Rc::from)
        };
        let values =
            self.values.borrow_mut().entry((definition.version(), event)).or_insert_with(validate).clone();
        values.map(Some).map_err(|misfit| Reason::InvalidField { of: FieldSource::Payload, misfit })
    }
}
