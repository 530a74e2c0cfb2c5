//! Snapshots of the registry.
//!
//! ```text
//! snapshot = "QREG" version:u8 machine* principal* [feed-start feed-event*] webhook* end
//! machine  = definition+ name author* (instance transition+ rejection*)*
//! ```
//!
//! Every item after the version is one of the [`records`], prefixed with its length as a
//! little-endian `u32`. Each history entry and feed event is a record of its own, so a snapshot
//! streams and no record needs much memory. The snapshot file around it has the checksum.

mod records;

use std::collections::BTreeSet;
use std::io::{self, BufWriter, Read, Write};
use std::sync::Arc;

use quorate_definition::{Definition, check_id};
use quorate_replica::state_machine::DecodeError;

use self::records::{
    AuthorProto, EndProto, FeedEventProto, FeedStartProto, InstanceProto, RecordKind, RecordProto,
    RejectionProto, TransitionProto,
};
use super::tables::{PrincipalProto, WebhookProto};
use super::{decode, encode, required};
use crate::limits::Limits;
use crate::registry::Registry;
use crate::store::indexes::Indexes;
use crate::store::instance::Instance;
use crate::store::machine::Machine;

const MAGIC: [u8; 4] = *b"QREG";
const VERSION: u8 = 1;
const BUFFER_BYTES: usize = 64 << 10;
/// The largest valid record is a definition of 1 MiB.
const MAX_RECORD_BYTES: u32 = 2 << 20;
/// The length of the end record: a tag, a length, and three tagged 64-bit fields.
const END_BYTES: u32 = 2 + 3 * 9;

pub(crate) fn write(registry: &Registry, out: &mut dyn Write) -> io::Result<()> {
    let mut writer =
        Writer { out: BufWriter::with_capacity(BUFFER_BYTES, out), buffer: Vec::new(), records: 0 };
    writer.out.write_all(&MAGIC)?;
    writer.out.write_all(&[VERSION])?;
    for (name, machine) in &registry.machines {
        for definition in machine.versions.values() {
            writer.record(RecordKind::Definition(definition.canonical_json().to_owned()))?;
        }
        writer.record(RecordKind::Machine(name.to_string()))?;
        for (&version, principal) in &machine.authors {
            let principal = principal.clone();
            writer.record(RecordKind::Author(AuthorProto { version, principal }))?;
        }
        for (id, instance) in machine.instances.iter() {
            writer.record(RecordKind::Instance(InstanceProto::new(id, instance)))?;
            for transition in &instance.transitions {
                writer.record(RecordKind::Transition(TransitionProto::new(transition)))?;
            }
            for rejection in &instance.rejections {
                writer.record(RecordKind::Rejection(RejectionProto::new(rejection)))?;
            }
        }
    }
    for (name, principal) in registry.principals.iter() {
        writer.record(RecordKind::Principal(PrincipalProto::new(name, principal)))?;
    }
    if let Some(start) = registry.feed.start {
        let created_ms = registry.feed.created_ms;
        writer.record(RecordKind::FeedStart(FeedStartProto {
            start: Some(start.into()),
            created_ms,
        }))?;
    }
    for event in registry.feed.iter() {
        writer.record(RecordKind::FeedEvent(FeedEventProto::new(event)))?;
    }
    for (name, webhook) in registry.webhooks.iter() {
        writer.record(RecordKind::Webhook(WebhookProto::new(name, webhook)))?;
    }
    writer.record(RecordKind::End(totals(registry, writer.records)))?;
    writer.out.flush()
}

fn totals(registry: &Registry, records: u64) -> EndProto {
    let definitions = registry.machines.values().map(|machine| machine.versions.len() as u64).sum();
    EndProto { definitions, instances: registry.instances, records }
}

struct Writer<'a> {
    out: BufWriter<&'a mut dyn Write>,
    buffer: Vec<u8>,
    records: u64,
}

impl Writer<'_> {
    fn record(&mut self, kind: RecordKind) -> io::Result<()> {
        self.buffer.clear();
        encode(&RecordProto { kind: Some(kind) }, &mut self.buffer);
        let length =
            u32::try_from(self.buffer.len()).ok().filter(|length| *length <= MAX_RECORD_BYTES);
        let length = length.ok_or_else(|| io::Error::other("snapshot record is too large"))?;
        self.records += 1;
        self.out.write_all(&length.to_le_bytes())?;
        self.out.write_all(&self.buffer)
    }
}

/// Reads and validates a snapshot. Does not read past its end record.
pub(crate) fn read(source: &mut dyn Read, limits: Limits) -> io::Result<Registry> {
    let mut header = [0; MAGIC.len() + 1];
    source.read_exact(&mut header)?;
    let [magic @ .., version] = header;
    if magic == MAGIC && version > VERSION {
        let message =
            format!("snapshot format {version} of declared machines requires a newer binary");
        return Err(io::Error::new(io::ErrorKind::Unsupported, message));
    }
    if (magic, version) != (MAGIC, VERSION) {
        return Err(corrupt(DecodeError::new("not a snapshot of declared machines")));
    }
    let registry = Registry::with_limits(limits);
    let mut restorer = Restorer {
        registry,
        machine: String::new(),
        instance: None,
        names: BTreeSet::new(),
        records: 0,
    };
    let mut buffer = Vec::new();
    loop {
        let record = read_record(source, &mut buffer)?;
        let is_end = matches!(record, RecordKind::End(_));
        restorer.add(record).map_err(corrupt)?;
        if is_end {
            break;
        }
    }
    let mut registry = restorer.registry;
    registry.indexes = Indexes::of(registry.machines.values().flat_map(|machine| {
        machine
            .instances
            .iter()
            .map(|(id, instance)| (&**machine.definition_of(instance), id, &**instance))
    }));
    Ok(registry)
}

fn read_record(source: &mut dyn Read, buffer: &mut Vec<u8>) -> io::Result<RecordKind> {
    let mut length = [0; 4];
    source.read_exact(&mut length)?;
    let length = u32::from_le_bytes(length);
    if length > MAX_RECORD_BYTES {
        return Err(corrupt(DecodeError::new("snapshot record is too large")));
    }
    buffer.resize(length as usize, 0);
    source.read_exact(buffer)?;
    decode(buffer).and_then(|record: RecordProto| required(record.kind, "record")).map_err(corrupt)
}

/// Returns the numbers of definitions and instances in a snapshot, given at least its last 33
/// bytes.
///
/// Returns `None` if `last_bytes` is not the end of a registry snapshot.
pub fn snapshot_totals(last_bytes: &[u8]) -> Option<(u64, u64)> {
    let end = last_bytes
        .last_chunk::<{ 4 + END_BYTES as usize }>()?
        .strip_prefix(&END_BYTES.to_le_bytes())?;
    let RecordKind::End(end) = decode::<RecordProto>(end).ok()?.kind? else { return None };
    Some((end.definitions, end.instances))
}

/// Rebuilds a registry record by record.
struct Restorer {
    registry: Registry,
    /// The machine to which the next instance belongs.
    machine: String,
    /// The instance whose history is being read.
    instance: Option<(String, Instance)>,
    names: BTreeSet<Arc<str>>,
    records: u64,
}

impl Restorer {
    fn add(&mut self, record: RecordKind) -> Result<(), DecodeError> {
        if !matches!(record, RecordKind::Transition(_) | RecordKind::Rejection(_)) {
            self.finish_instance()?;
        }
        match record {
            RecordKind::Definition(json) => self.add_definition(&json)?,
            RecordKind::Machine(name) => self.machine = name,
            RecordKind::Author(AuthorProto { version, principal }) => {
                let machine = required(self.registry.machines.get_mut(&*self.machine), "machine")?;
                ensure(machine.versions.contains_key(&version), "author of an unknown version")?;
                machine.authors.insert(version, principal);
            }
            RecordKind::Instance(instance) => {
                self.instance = Some(instance.into_entry(self.machine()?)?)
            }
            RecordKind::Transition(transition) => {
                let transition = transition.into_record(self.machine()?)?;
                required(self.instance.as_mut(), "instance")?.1.transitions.push_back(transition);
            }
            RecordKind::Rejection(rejection) => {
                let rejection = rejection.into_record(self.machine()?)?;
                required(self.instance.as_mut(), "instance")?.1.rejections.push_back(rejection);
            }
            RecordKind::Principal(principal) => {
                let (name, principal) = principal.into_entry()?;
                ensure(
                    self.registry.principals.restore(name, principal),
                    "invalid or duplicate principal",
                )?;
            }
            RecordKind::FeedStart(FeedStartProto { start, created_ms }) => {
                let feed = &mut self.registry.feed;
                ensure(feed.start.is_none(), "duplicate start of feed")?;
                (feed.start, feed.created_ms) =
                    (Some(required(start, "position")?.into()), created_ms);
            }
            RecordKind::FeedEvent(event) => {
                let (event, end) = (event.into_event(&mut self.names)?, self.registry.feed.end());
                ensure(
                    end.is_some_and(|end| end.index <= event.meta.index),
                    "feed event out of order",
                )?;
                self.registry.feed.push(event);
            }
            RecordKind::Webhook(webhook) => {
                let (name, webhook) = webhook.into_entry()?;
                ensure(self.registry.webhooks.restore(name, webhook), "duplicate webhook")?;
            }
            RecordKind::End(end) => {
                ensure(
                    end == totals(&self.registry, self.records),
                    "totals do not match the records",
                )?;
            }
        }
        self.records += 1;
        Ok(())
    }

    fn machine(&self) -> Result<&Machine, DecodeError> {
        required(self.registry.machines.get(self.machine.as_str()), "machine")
    }

    fn add_definition(&mut self, json: &str) -> Result<(), DecodeError> {
        let definition = Definition::from_canonical_json(json)
            .map_err(|error| DecodeError::new(error.detail))?;
        let machine = self.registry.machines.get(definition.name());
        // The built-in machine is already there. Replacing a version would invalidate the instances
        // that were checked against it.
        match machine.and_then(|machine| machine.versions.get(&definition.version())) {
            Some(existing) => {
                ensure(existing.hash() == definition.hash(), "conflicting definitions")?
            }
            None => self.registry.add_definition(Arc::new(definition)),
        }
        Ok(())
    }

    fn finish_instance(&mut self) -> Result<(), DecodeError> {
        let Some((id, instance)) = self.instance.take() else { return Ok(()) };
        let instance = instance
            .restore()
            .ok_or_else(|| DecodeError::new("instance does not match its history"))?;
        let definition = Arc::clone(self.machine()?.definition_of(&instance));
        let is_new = check_id(&id).is_ok()
            && self.registry.restore_instance(&definition, id.into(), Arc::new(instance));
        ensure(is_new, "invalid or duplicate instance id")
    }
}

fn ensure(condition: bool, message: &str) -> Result<(), DecodeError> {
    if condition { Ok(()) } else { Err(DecodeError::new(message)) }
}

fn corrupt(error: DecodeError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
