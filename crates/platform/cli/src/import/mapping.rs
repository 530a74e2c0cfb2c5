//! What the columns of a file mean, and how cells become values of the declared types.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_api::batch::Mutation;
use quorate_machine::{Definition, Field, Kind, did_you_mean};
use serde_json::Value;

use crate::import::FileKind;
use crate::time::{TimeFormat, now_ms};

/// Columns that `quorate export` writes, and that an import has no use for.
const EXPORT_COLUMNS: [&str; 3] = ["updated_at", "revision", "version"];
/// Columns that tell the output of `quorate export --history` from a log.
pub(crate) const HISTORY_COLUMNS: [&str; 3] = ["revision", "outcome", "time"];
pub(crate) const HISTORY_ERROR: &str = "this is a history export, which cannot be imported; \
    copy instances with `quorate export` without --history, or restore a backup to keep their \
    histories";
/// How far an imported time may be ahead of this host's clock.
const MAX_FUTURE_MS: u64 = 24 * 3_600_000;

/// The flags that say how to read a file.
#[derive(clap::Args, Clone, Default, Debug)]
#[command(next_help_heading = "Reading the file")]
pub(crate) struct Options {
    /// Rename a CSV column, e.g. order_id=id, changed=entered_at or cust=ctx.customer
    #[arg(long, value_name = "OLD=NEW", value_parser = pair, value_delimiter = ',')]
    pub(crate) rename: Vec<(String, String)>,
    /// Leave out a CSV column
    #[arg(long, value_name = "COLUMN", value_delimiter = ',')]
    pub(crate) ignore: Vec<String>,
    /// Translate a status value to a state or an event, e.g. past_due=Active.PastDue
    #[arg(long, value_name = "VALUE=NAME", value_parser = pair, value_delimiter = ',')]
    map: Vec<(String, String)>,
    /// The unquoted cell that represents NULL, e.g. '\N' [default: an empty one]
    #[arg(long, value_name = "TEXT")]
    pub(crate) null: Option<String>,
    #[command(flatten)]
    times: TimeFormat,
}

fn pair(text: &str) -> Result<(String, String), &'static str> {
    let (left, right) = text.rsplit_once('=').ok_or("expected two names with = between them")?;
    Ok((left.to_owned(), right.to_owned()))
}

impl Options {
    /// Translates a cell that names a state or an event. `None` if it stays empty.
    pub(crate) fn name(&self, cell: &str) -> Option<String> {
        let mapped = self.map.iter().find(|(value, _)| value == cell);
        Some(mapped.map_or(cell, |(_, name)| name).to_owned()).filter(|name| !name.is_empty())
    }

    pub(crate) fn time_ms(&self, cell: &str) -> Result<u64, String> {
        let time_ms = self.times.parse_ms(cell)?;
        if time_ms > now_ms() + MAX_FUTURE_MS {
            return Err(format!("`{cell}` is in the future"));
        }
        Ok(time_ms)
    }

    /// A text that differs if the options do.
    pub(crate) fn fingerprint(&self) -> String {
        let Options { rename, ignore, map, null: marker, times } = self;
        let unit = times.time_unit.map(|unit| unit as u8);
        let zone = times
            .time_zone
            .as_ref()
            .map(|zone| (zone.iana_name(), zone.to_offset(jiff::Timestamp::UNIX_EPOCH).seconds()));
        serde_json::json!([rename, ignore, map, marker, zone, unit]).to_string()
    }

    /// Converts a cell to the type of its field. `None` if it holds no value.
    fn value(&self, field: &Field, cell: &str) -> Result<Option<Value>, String> {
        // Writers that quote every cell write NULL as `""`.
        if cell.is_empty() && field.kind.kind() != Kind::String {
            return Ok(None);
        }
        if field.kind.kind() == Kind::Timestamp {
            return Ok(Some(self.times.parse(cell)?.to_string().into()));
        }
        field.parse_text(cell).map(Some).map_err(|error| error.to_string())
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Role {
    Id,
    Event,
    To,
    State,
    Ignored,
    /// `ctx.NAME`
    Context(String),
    /// `data.NAME`, or a bare name that only the event data can have.
    Data(String),
    /// A bare name that the context declares, and no payload does.
    Shared(String),
}

/// Turns the cells of a CSV row into its fields.
#[derive(Debug)]
pub(crate) struct Mapping {
    options: Options,
    /// The name in the header, and the meaning, of each column.
    columns: Vec<(String, Role)>,
    /// The positions of `created_at` and `entered_at` in a table. They may be context fields too.
    times: [Option<usize>; 2],
    is_table: bool,
    /// `None` while the file is checked without the cluster. All values are strings then.
    definition: Option<Arc<Definition>>,
    /// The fields of all payloads, for rows that do not name their event exactly.
    payloads: BTreeMap<String, Field>,
}

impl Mapping {
    /// Interprets a header. The error is a message for the user.
    pub(crate) fn new(
        header: &[String],
        kind: FileKind,
        options: &Options,
        definition: Option<&Arc<Definition>>,
    ) -> Result<Mapping, String> {
        let found = header.join(", ");
        let mut named = options.rename.iter().map(|(old, _)| old).chain(&options.ignore);
        if let Some(missing) = named.find(|name| !header.contains(name)) {
            return Err(format!("missing column `{missing}`; found: {found}"));
        }
        let rename = |name: &'_ String| {
            let renamed = options.rename.iter().find(|(old, _)| old == name);
            (!options.ignore.contains(name)).then(|| renamed.map_or(name, |(_, new)| new).clone())
        };
        let names: Vec<Option<String>> = header.iter().map(rename).collect();
        let position = |name: &str| names.iter().position(|it| it.as_deref() == Some(name));
        let has = |name: &str| position(name).is_some();
        let is_table = !has("event") && !has("to");
        if HISTORY_COLUMNS.into_iter().all(has) {
            return Err(HISTORY_ERROR.to_owned());
        }
        if !has("id") {
            return Err(format!("missing column `id`; found: {found}"));
        }
        if is_table && !has("state") && !has("status") {
            let expected = match kind {
                FileKind::Instances { .. } => "`state` or `status`",
                FileKind::Events { .. } => "`event` or `to`",
            };
            return Err(format!("missing column {expected}; found: {found}"));
        }
        if is_table && has("state") && has("status") {
            return Err("`state` and `status` both name the state; use --rename or --ignore".into());
        }

        let mut payloads = BTreeMap::new();
        for definition in definition.iter().filter(|_| !is_table) {
            let events = definition.events().filter_map(|name| definition.event(name));
            for field in events.filter_map(|event| definition.payload(event)).flatten() {
                payloads.entry(field.name.clone()).or_insert_with(|| field.clone());
            }
        }
        let context = definition.map_or(&[][..], |definition| definition.context());
        let times = ["created_at", "entered_at"].map(|name| position(name).filter(|_| is_table));
        let mut columns = Vec::new();
        for (number, (name, shown)) in names.iter().zip(header).enumerate() {
            let role = match name.as_deref() {
                None => Role::Ignored,
                Some("") => {
                    return Err(format!(
                        "column {} has no name; leave it out with --ignore ''",
                        number + 1
                    ));
                }
                Some(name) if position(name) != Some(number) => {
                    return Err(format!("duplicate column `{name}`"));
                }
                Some("id") => Role::Id,
                Some("event") => Role::Event,
                Some("to") => Role::To,
                Some("state" | "status") if is_table => Role::State,
                Some(name) => match name.split_once('.') {
                    Some(("ctx", name)) => Role::Context(name.to_owned()),
                    Some(("data", name)) => Role::Data(name.to_owned()),
                    _ if payloads.contains_key(name) => Role::Data(name.to_owned()),
                    _ if find(context, name).is_some() && !has(&format!("ctx.{name}")) => {
                        Role::Shared(name.to_owned())
                    }
                    _ if times.contains(&Some(number)) => Role::Ignored,
                    _ if is_table && EXPORT_COLUMNS.contains(&name) => Role::Ignored,
                    _ => Role::Data(name.to_owned()),
                },
            };
            columns.push((shown.clone(), role));
        }
        let options = options.clone();
        let definition = definition.cloned();
        Ok(Mapping { options, columns, times, is_table, definition, payloads })
    }

    /// The columns of a table that map to no field of an instance.
    pub(crate) fn unused(&self) -> impl Iterator<Item = &str> {
        let unused = self.columns.iter().filter(|(_, role)| matches!(role, Role::Data(_)));
        unused.filter(|_| self.is_table).map(|(name, _)| name.as_str())
    }

    /// Converts a row, in which NULL is `None`. The error is a message for the user.
    pub(crate) fn fields(&self, cells: &[Option<&str>]) -> Result<Mutation, String> {
        let mut fields = Mutation::default();
        for ((_, role), cell) in self.columns.iter().zip(cells) {
            let cell = cell.unwrap_or_default();
            match role {
                Role::Id => cell.clone_into(&mut fields.id),
                Role::Event => fields.event = self.options.name(cell),
                Role::To => fields.to = self.options.name(cell),
                Role::State => fields.state = self.options.name(cell),
                Role::Ignored | Role::Context(_) | Role::Data(_) | Role::Shared(_) => {}
            }
        }
        for (number, ((column, role), cell)) in self.columns.iter().zip(cells).enumerate() {
            let Some(cell) = cell else { continue };
            let in_column = |reason| format!("column `{column}`: {reason}");
            for (at, time) in
                self.times.iter().zip([&mut fields.created_ms, &mut fields.entered_ms])
            {
                if *at == Some(number) && !cell.is_empty() {
                    *time = Some(self.options.time_ms(cell).map_err(in_column)?);
                }
            }
            if let Role::Context(name) | Role::Shared(name) = role
                && let Some(value) = self.context_value(name, cell).map_err(in_column)?
            {
                fields.context.get_or_insert_default().insert(name.clone(), value);
            }
            if let Role::Data(name) | Role::Shared(name) = role
                && !self.is_table
                && let Some(value) =
                    self.data_value(&fields, role, name, cell).map_err(in_column)?
            {
                fields.data.get_or_insert_default().insert(name.clone(), value);
            }
        }
        Ok(fields)
    }

    fn context_value(&self, name: &str, cell: &str) -> Result<Option<Value>, String> {
        let Some(definition) = &self.definition else { return Ok(None) };
        let Some(field) = find(definition.context(), name) else {
            let names = definition.context().iter().map(|field| field.name.as_str());
            let hint = did_you_mean(name, names).map(|name| format!("; did you mean `{name}`?"));
            return Err(format!("the context has no such field{}", hint.unwrap_or_default()));
        };
        self.options.value(field, cell)
    }

    fn data_value(
        &self,
        fields: &Mutation,
        role: &Role,
        name: &str,
        cell: &str,
    ) -> Result<Option<Value>, String> {
        let definition = self.definition.as_deref();
        let event = definition.zip(fields.event.as_ref()).and_then(|(it, name)| it.event(name));
        let (field, has_payload) = match definition.zip(event) {
            Some((definition, event)) => {
                let payload = definition.payload(event);
                (payload.and_then(|payload| find(payload, name)), payload.is_some())
            }
            None => (self.payloads.get(name), !self.payloads.is_empty()),
        };
        match field {
            Some(field) => self.options.value(field, cell),
            None if has_payload && (cell.is_empty() || matches!(role, Role::Shared(_))) => Ok(None),
            None => Ok(Some(cell.into())),
        }
    }
}

fn find<'a>(fields: &'a [Field], name: &str) -> Option<&'a Field> {
    fields.iter().find(|field| field.name == name)
}
