//! Streams: append-only sequences of typed items, which an instance keeps outside its context.
//!
//! ```
//! use quorate_definition::meter::Meter;
//! use quorate_definition::{Format, parse};
//!
//! let source = r#"
//!     format = 1
//!     machine = "sensor"
//!     version = 1
//!     initial = "On"
//!     streams.beats.items = "timestamp"
//!     states.On.on.beat.append.beats = "time"
//! "#;
//! let sensor = parse(source, Format::Toml).definition.ok_or("invalid definition")?;
//! let beats = sensor.stream("beats").ok_or("no such stream")?;
//! let item = beats.read_item(r#""2030-01-31T10:00:00+01:00""#, &Meter::default())?;
//! assert_eq!(item, r#""2030-01-31T09:00:00Z""#);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

use std::sync::Arc;

use crate::expr::Data;
use crate::expr::field::{Field, FieldError, FieldErrorKind};
use crate::expr::object::parse_value;
use crate::foundation::meter::{JSON_BYTES_PER_UNIT, Meter};
use crate::model::definition::Definition;

pub use quorate_api::stream::MAX_ITEM_BYTES;

/// The maximum number of streams of a machine.
pub const MAX_STREAMS: usize = 16;
/// The maximum number of expressions for one stream in an `append`.
pub(crate) const MAX_APPENDED_ITEMS: usize = 16;

/// The declaration of a stream.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Stream {
    /// The key under `streams`. It follows the rules for the name of a field.
    pub name: Arc<str>,
    /// The type and the constraints of each item. The field has the name of the stream.
    pub items: Field,
    /// `retention.maxItems`: how many of the latest items are kept, at least 1.
    pub max_items: Option<u64>,
    /// `retention.maxAge`: how long an item is kept, in milliseconds.
    pub max_age_ms: Option<u64>,
    /// A caller that appends without a transition needs one of these roles, unless the list is
    /// empty.
    pub roles: Vec<String>,
    /// The `description`.
    pub description: Option<String>,
}

impl Stream {
    /// Like [`accept`](Self::accept), for the text of a JSON value.
    ///
    /// # Errors
    /// As `accept`. A text that is not acceptable JSON counts as a value of the wrong type.
    pub fn read_item(&self, json: &str, meter: &Meter) -> Result<String, FieldError> {
        meter.charge(json.len() / JSON_BYTES_PER_UNIT);
        let wrong_type = || self.items.error(FieldErrorKind::WrongType(self.items.kind.kind()));
        self.accept(parse_value(json).ok_or_else(wrong_type)?, meter)
    }

    /// Checks an item, and returns the JSON that is stored: without whitespace, with sorted keys,
    /// and with defaults filled in.
    ///
    /// # Errors
    /// If the item violates its declaration, or exceeds [`MAX_ITEM_BYTES`].
    pub fn accept(&self, item: Data, meter: &Meter) -> Result<String, FieldError> {
        let json = self.items.accept(item, meter)?.to_string();
        meter.charge(json.len() / JSON_BYTES_PER_UNIT);
        if json.len() > MAX_ITEM_BYTES {
            return Err(self.items.error(FieldErrorKind::ContextTooLarge));
        }
        Ok(json)
    }
}

impl Definition {
    /// Returns the streams, sorted by name.
    pub fn streams(&self) -> &[Stream] {
        &self.streams
    }

    /// Looks up a stream by its name.
    pub fn stream(&self, name: &str) -> Option<&Stream> {
        self.streams.iter().find(|stream| *stream.name == *name)
    }
}
