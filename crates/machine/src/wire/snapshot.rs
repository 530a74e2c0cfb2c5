//! The binary form of the registry: all definitions, and all instances with their histories.
//!
//! ```text
//! snapshot = "QREG" | version: u8 (1) | record* | end
//! record   = length: u32 LE | message (as in wire.rs)
//! kinds    = 1 definition: canonical JSON
//!            2 machine: name; the following instances belong to it
//!            3 instance: id, state, history; context, timeout and time in the state (from feature level 3 on)
//!            4 end: the number of definitions and instances, and of principals if there are any
//!            5 principal (from feature level 2 on): name, roles, hash of the token, public key
//!            6 feed (from feature level 4 on): first the position of the newest evicted event, then events
//!            7 webhook (from feature level 4 on)
//! ```
//! Without the end record a snapshot is incomplete. The file of the snapshot has its own checksum.

use std::collections::VecDeque;
use std::io::{self, BufWriter, Read, Write};
use std::sync::Arc;

use quorate_api::outcome::RejectionCode;
use quorate_replica::state_machine::DecodeError;

use crate::agenda::Indexes;
use crate::command::Trigger;
use crate::data::Data;
use crate::definition::{Definition, StateId};
use crate::instance::{Cause, Instance, RejectionRecord, TransitionRecord, put_stamp, take_stamp};
use crate::limits::Limits;
use crate::machine::Machine;
use crate::names::check_id;
use crate::principals;
use crate::registry::Registry;
use crate::wire::{Fields, Writer, fail, put_bytes, put_varint, take_text, take_varint};

const MAGIC: [u8; 5] = *b"QREG\x01";
const KIND_DEFINITION: u8 = 1;
const KIND_MACHINE: u8 = 2;
const KIND_INSTANCE: u8 = 3;
const KIND_END: u8 = 4;
const KIND_PRINCIPAL: u8 = 5;
const KIND_FEED: u8 = 6;
const KIND_WEBHOOK: u8 = 7;

/// The size of the write buffer.
const BUFFER_BYTES: usize = 64 * 1024;

/// The maximum size of one record in a snapshot, in bytes. Even the record of an instance with a full history is much smaller.
const MAX_RECORD_BYTES: u32 = 64 * 1024 * 1024;

/// Writes the registry as a snapshot.
pub(crate) fn write(registry: &Registry, out: &mut dyn Write) -> io::Result<()> {
    let out = &mut BufWriter::with_capacity(BUFFER_BYTES, out);
    out.write_all(&MAGIC)?;
    let mut buffer = Vec::new();
    let (mut definitions, mut instances) = (0, 0);
    for (name, machine) in &registry.machines {
        for definition in machine.versions.values() {
            record(out, &mut buffer, KIND_DEFINITION, |writer| {
                writer.text(1, definition.canonical_json());
            })?;
            definitions += 1;
        }
        record(out, &mut buffer, KIND_MACHINE, |writer| {
            writer.text(1, name);
        })?;
        for (id, instance) in machine.instances.iter() {
            record(out, &mut buffer, KIND_INSTANCE, |writer| put_instance(writer, id, instance))?;
            instances += 1;
        }
    }
    for (name, principal) in registry.principals.iter() {
        record(out, &mut buffer, KIND_PRINCIPAL, |writer| principals::encode(writer, name, principal))?;
    }
    for part in registry.feed.encode().into_iter().flatten() {
        record(out, &mut buffer, KIND_FEED, |writer| {
            writer.bytes(1, &part);
        })?;
    }
    for (name, webhook) in registry.webhooks.iter() {
        record(out, &mut buffer, KIND_WEBHOOK, |writer| webhook.encode(writer, name))?;
    }
    record(out, &mut buffer, KIND_END, |writer| {
        writer.number(1, definitions).number(2, instances);
        if !registry.principals.is_empty() {
            writer.number(3, registry.principals.len() as u64);
        }
    })?;
    out.flush()
}

fn record(
    out: &mut dyn Write,
    buffer: &mut Vec<u8>,
    kind: u8,
    fill: impl FnOnce(&mut Writer<'_>),
) -> io::Result<()> {
    buffer.clear();
    fill(&mut Writer::new(buffer, kind));
    let length = u32::try_from(buffer.len()).ok().filter(|length| *length <= MAX_RECORD_BYTES);
    let length =
        length.ok_or_else(|| io::Error::other("a snapshot record is larger than any instance can be"))?;
    out.write_all(&length.to_le_bytes())?;
    out.write_all(buffer)
}

/// Reads a registry from a snapshot, without reading past its end record. An inconsistent snapshot is refused.
pub(crate) fn read(source: &mut dyn Read, limits: Limits) -> io::Result<Registry> {
    let mut magic = [0; MAGIC.len()];
    source.read_exact(&mut magic)?;
    if magic[..4] == MAGIC[..4] && magic[4] > MAGIC[4] {
        let what = format!("declared machines of format {}: start a newer binary", magic[4]);
        return Err(io::Error::new(io::ErrorKind::Unsupported, what));
    }
    if magic != MAGIC {
        return Err(damaged("this is not a snapshot of declared machines"));
    }
    let registry = Registry::with_limits(limits);
    let mut restoring = Restoring { registry, definitions: 0, machine: None };
    let mut buffer = Vec::new();
    loop {
        read_record(source, &mut buffer)?;
        if restoring.take(&buffer).map_err(|error| damaged(&error.to_string()))? {
            let mut registry = restoring.registry;
            let instances = registry.machines.values().flat_map(|machine| {
                let instances = machine.instances.iter();
                instances.map(|(id, instance)| (&**machine.definition_of(instance), id, &**instance))
            });
            registry.indexes = Indexes::of(instances);
            return Ok(registry);
        }
    }
}

/// Reads the numbers of definitions and instances from the end record of a snapshot. `None` if `last_bytes` does not end with such a record.
pub fn snapshot_totals(last_bytes: &[u8]) -> Option<(u64, u64)> {
    // Find where the last record of the snapshot begins. Each record has a four-byte length prefix. Try each length `n`, and check whether the four
    // bytes before the last `n` bytes hold the value `n`.
    //
    // Bytes inside the last record cannot be mistaken for a prefix. That record is short, so each prefix tried has three zero bytes in a row. The
    // record itself never has three zero bytes in a row.
    (0..=last_bytes.len().checked_sub(4)?).find_map(|length| {
        let (prefix, record) = last_bytes[last_bytes.len().checked_sub(length + 4)?..].split_at(4);
        if prefix != u32::try_from(length).ok()?.to_le_bytes() {
            return None;
        }
        let (kind, mut fields) = Fields::read(record).ok()?;
        (kind == KIND_END).then_some(())?;
        Some((fields.number(1).ok()?, fields.number(2).ok()?))
    })
}

/// A registry of definitions and instances while it is being restored from a snapshot, record by record.
struct Restoring {
    registry: Registry,
    definitions: u64,
    /// The machine to which the following instance records belong.
    machine: Option<Arc<str>>,
}

impl Restoring {
    /// Reads one record. True if it was the last one.
    fn take(&mut self, record: &[u8]) -> Result<bool, DecodeError> {
        let (kind, mut fields) = Fields::read(record)?;
        match kind {
            KIND_DEFINITION => {
                let definition = Definition::from_canonical_json(fields.text(1)?);
                self.registry.put(Arc::new(definition.map_err(|invalid| fail(invalid.detail))?));
                self.definitions += 1;
            }
            KIND_MACHINE => self.machine = Some(fields.text(1)?.into()),
            KIND_INSTANCE => self.take_instance(&mut fields)?,
            KIND_PRINCIPAL => {
                let (name, principal) = principals::decode(&mut fields)?;
                self.registry.principals.restore(&name, principal)?;
            }
            KIND_FEED => self.registry.feed.restore(fields.bytes(1)?)?,
            KIND_WEBHOOK => self.registry.webhooks.restore(&mut fields)?,
            KIND_END => {
                let principals = fields.optional_number(3)?.unwrap_or(0);
                let counted = (fields.number(1)?, fields.number(2)?, principals);
                let found = self.registry.principals.len() as u64;
                if counted != (self.definitions, self.registry.instances, found) {
                    return Err(fail("the number of definitions, instances or principals is wrong"));
                }
            }
            other => return Err(fail(format!("record kind {other} is not known to this version"))),
        }
        fields.end()?;
        Ok(kind == KIND_END)
    }

    fn take_instance(&mut self, fields: &mut Fields<'_>) -> Result<(), DecodeError> {
        let machine = self.machine.as_deref().and_then(|name| self.registry.machines.get(name));
        let machine = machine.ok_or_else(|| fail("an instance before its machine"))?;
        let id: Arc<str> = fields.text(1)?.into();
        let version = fields.number(2)?;
        let occupied = Places { machine };
        let deadline_ms = fields.optional_number(10)?;
        let transitions = occupied.transitions(fields.bytes(7)?)?;
        let since_ms = match fields.optional_number(11)? {
            Some(since_ms) => since_ms,
            None => transitions.back().map_or(0, |last| last.meta.time_ms),
        };
        let instance = Instance {
            version,
            state: occupied.state(version, fields.number(3)?)?,
            revision: fields.number(4)?,
            created_ms: fields.number(5)?,
            since_ms,
            timer_ms: fields.optional_number(12)?.unwrap_or(since_ms),
            context: occupied.context(version, fields.optional(9).unwrap_or_default())?,
            deadline_ms,
            evicted_rejections: fields.number(6)?,
            transitions,
            rejections: occupied.rejections(fields.bytes(8)?)?,
            bytes: 0,
        };
        let instance = instance.restore().ok_or_else(|| fail("an instance does not fit its history"))?;
        let definition = Arc::clone(machine.definition_of(&instance));
        if check_id(&id).is_ok() && self.registry.restore_instance(&definition, id, Arc::new(instance)) {
            return Ok(());
        }
        Err(fail("the id of an instance is invalid or not unique"))
    }
}

fn read_record(source: &mut dyn Read, buffer: &mut Vec<u8>) -> io::Result<()> {
    let mut length = [0; 4];
    source.read_exact(&mut length)?;
    let length = u32::from_le_bytes(length);
    if length > MAX_RECORD_BYTES {
        return Err(damaged("a record is too long"));
    }
    buffer.clear();
    // Do not allocate `length` bytes in advance: in a damaged snapshot, the length may be wrong.
    let read = source.take(u64::from(length)).read_to_end(buffer)?;
    if read as u64 == u64::from(length) { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}

fn put_instance(writer: &mut Writer<'_>, id: &str, instance: &Instance) {
    let mut transitions = Vec::new();
    for record in &instance.transitions {
        put_varint(&mut transitions, u64::from(record.from.0));
        put_varint(&mut transitions, u64::from(record.to.0));
        put_varint(
            &mut transitions,
            match record.cause {
                Cause::Creation => 0,
                Cause::Event(event) => u64::from(event) + 1,
                Cause::Timeout => TIMEOUT,
                Cause::Force => FORCE,
                Cause::Migration => MIGRATION,
            },
        );
        put_varint(&mut transitions, record.version);
        put_stamp(&mut transitions, &record.meta);
    }
    let mut rejections = Vec::new();
    for record in &instance.rejections {
        put_varint(&mut rejections, record.revision);
        put_varint(&mut rejections, u64::from(record.state.0));
        put_varint(&mut rejections, record.version);
        let (kind, name) = match &record.trigger {
            Trigger::Event(name) => (0, name),
            Trigger::State(name) => (1, name),
            Trigger::Force(name) => (2, name),
        };
        rejections.extend([record.code.number(), kind]);
        put_bytes(&mut rejections, name.as_bytes());
        put_stamp(&mut rejections, &record.meta);
    }
    writer.text(1, id).number(2, instance.version).number(3, u64::from(instance.state.0));
    writer.number(4, instance.revision).number(5, instance.created_ms).number(6, instance.evicted_rejections);
    writer.bytes(7, &transitions).bytes(8, &rejections);
    if !instance.context.is_empty() {
        let mut context = Vec::new();
        instance.context.iter().for_each(|value| value.encode(&mut context));
        writer.bytes(9, &context);
    }
    if let Some(deadline_ms) = instance.deadline_ms {
        writer.number(10, deadline_ms);
    }
    if instance.since_ms != instance.last_transition().meta.time_ms {
        writer.number(11, instance.since_ms);
    }
    if instance.timer_ms != instance.since_ms {
        writer.number(12, instance.timer_ms);
    }
}

// Snapshots store the cause of a transition as a number. A timeout, a forced transition and a migration are not events, so they get numbers above all
// event numbers.
const TIMEOUT: u64 = 1 << 16 | 1;
const FORCE: u64 = 1 << 16 | 2;
const MIGRATION: u64 = 1 << 16 | 3;

/// Validates data from a snapshot: each state id and event id must exist in the machine's definition.
struct Places<'a> {
    machine: &'a Machine,
}

impl Places<'_> {
    fn definition(&self, version: u64) -> Result<&Definition, DecodeError> {
        self.machine.versions.get(&version).map(AsRef::as_ref).ok_or_else(|| fail("an unknown version"))
    }

    fn state(&self, version: u64, place: u64) -> Result<StateId, DecodeError> {
        let states = self.definition(version)?.state_count();
        let state = u16::try_from(place).ok().filter(|place| usize::from(*place) < states);
        state.map(StateId).ok_or_else(|| fail("an unknown state"))
    }

    /// Decodes a context and checks each value against its declared field, because expressions rely on the declared types.
    fn context(&self, version: u64, mut rest: &[u8]) -> Result<Box<[Data]>, DecodeError> {
        let fields = self.definition(version)?.context();
        let values = fields.iter().map(|field| {
            let value = Data::decode(&mut rest)?;
            field.check(&value).map_err(|error| fail(format!("ctx.{} {error}", field.name)))?;
            Ok(value)
        });
        let values = values.collect::<Result<_, DecodeError>>()?;
        if rest.is_empty() { Ok(values) } else { Err(fail("a context has too many values")) }
    }

    fn cause(&self, version: u64, place: u64) -> Result<Cause, DecodeError> {
        let place = match place {
            0 => return Ok(Cause::Creation),
            TIMEOUT => return Ok(Cause::Timeout),
            FORCE => return Ok(Cause::Force),
            MIGRATION => return Ok(Cause::Migration),
            place => place - 1,
        };
        let events = self.definition(version)?.event_count();
        let event = u16::try_from(place).ok().filter(|place| usize::from(*place) < events);
        event.map(Cause::Event).ok_or_else(|| fail("an unknown event"))
    }

    fn transitions(&self, mut rest: &[u8]) -> Result<VecDeque<TransitionRecord>, DecodeError> {
        let mut transitions = VecDeque::new();
        while !rest.is_empty() {
            let (from, to) = (take_varint(&mut rest)?, take_varint(&mut rest)?);
            let (event, version) = (take_varint(&mut rest)?, take_varint(&mut rest)?);
            transitions.push_back(TransitionRecord {
                from: self.state(version, from)?,
                to: self.state(version, to)?,
                cause: self.cause(version, event)?,
                version,
                meta: take_stamp(&mut rest)?,
            });
        }
        Ok(transitions)
    }

    fn rejections(&self, mut rest: &[u8]) -> Result<VecDeque<RejectionRecord>, DecodeError> {
        let mut rejections = VecDeque::new();
        while !rest.is_empty() {
            let (revision, state) = (take_varint(&mut rest)?, take_varint(&mut rest)?);
            let version = take_varint(&mut rest)?;
            let [code, kind, after @ ..] = rest else { return Err(fail("a rejection ends early")) };
            rest = after;
            let name = take_text(&mut rest)?.to_owned();
            rejections.push_back(RejectionRecord {
                revision,
                state: self.state(version, state)?,
                version,
                trigger: match kind {
                    0 => Trigger::Event(name),
                    1 => Trigger::State(name),
                    2 => Trigger::Force(name),
                    _ => return Err(fail("an unknown kind of proposal")),
                },
                code: RejectionCode::from_number(*code).ok_or_else(|| fail("an unknown rejection code"))?,
                meta: take_stamp(&mut rest)?,
            });
        }
        Ok(rejections)
    }
}

fn damaged(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}
