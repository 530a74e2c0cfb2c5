//! Saves the [`Head`] into the table for checkpoints and snapshots, and loads it again.
//!
//! ```text
//! snapshot = "QREG" format:u8 table definitions:u64 instances:u64 "QREG"
//! ```
//!
//! The totals at the end let tools describe a backup without reading it. `format` is
//! [`FORMAT_VERSION`], which must be raised whenever a key or a record of the table changes.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use quorate_api::storage::StorageSettings;
use quorate_definition::Definition;
use quorate_raft::types::FORMAT_VERSION;
use quorate_replica::state_machine::Snapshot;
use quorate_store::Table;
use serde::{Deserialize, Serialize};

use super::epochs::Epochs;
use super::feed::Feed;
use super::index::build::{IndexWork, Indexes};
use super::log::Log;
use super::machine::{Handle, Population, Version};
use super::retention::Sweep;
use super::time_resets::TimeResets;
use super::{Head, Totals, View, encode, inconsistent, key, to_slice};
use crate::task::Tasks;
use crate::time_zone::TimeZones;
use crate::wire::tables;

const MAGIC: [u8; 4] = *b"QREG";
const TRAILER_BYTES: usize = 2 * size_of::<u64>() + MAGIC.len();

/// The head as it is stored, after one byte with the format. Definitions have keys of their own,
/// because they are large and never change.
#[derive(Serialize, Deserialize)]
struct HeadRecord {
    /// For each machine, its size in bytes, its populations and its indexes.
    machines: BTreeMap<Arc<str>, (u64, BTreeMap<u64, Population>, Indexes)>,
    /// The principals and the webhooks, in the encoding that commands use for them.
    tables: Vec<u8>,
    tasks: Tasks,
    epochs: Epochs,
    log: Log,
    feed: Feed,
    sweep: Sweep,
    index_work: Arc<IndexWork>,
    settings: StorageSettings,
    totals: Totals,
    next_handle: Handle,
    signatures_expire_ms: Option<u64>,
    signatures_forgotten_ms: Arc<BTreeMap<String, u64>>,
    time_resets: TimeResets,
    now_ms: u64,
}

#[derive(Serialize, Deserialize)]
struct DefinitionRecord<'a> {
    handle: Handle,
    author: Option<&'a str>,
    canonical_json: &'a str,
}

impl View {
    /// Adds a version to its machine.
    pub(crate) fn add_version(&mut self, definition: &Arc<Definition>, author: Option<&str>) {
        let handle = self.head.add_version(Arc::clone(definition), author.map(str::to_owned));
        self.head.tasks.define(definition);
        let record =
            DefinitionRecord { handle, author, canonical_json: definition.canonical_json() };
        self.table.insert(key::definition(handle), to_slice(&record));
    }

    /// Removes a machine without instances, and returns its definitions.
    pub(crate) fn remove_machine(&mut self, name: &str) -> Vec<Arc<Definition>> {
        self.head.counters.forget(name);
        self.head.tasks.drop_machine(name);
        let machine = Arc::make_mut(&mut self.head.machines).remove(name);
        machine.iter().for_each(|machine| self.remove_statistics(machine));
        let versions = machine.iter().flat_map(|machine| machine.versions.values());
        let remove = |Version { definition, handle, .. }: &Version| {
            self.table.delete(key::definition(*handle));
            self.head.totals.definitions_bytes -= definition.canonical_json().len() as u64;
            Arc::clone(definition)
        };
        versions.map(remove).collect()
    }

    pub(crate) fn save_head(&mut self) {
        self.save_statistics();
        let head = self.head.clone();
        let machines = head.machines.iter().map(|(name, machine)| {
            (
                Arc::clone(name),
                (machine.bytes, machine.populations.clone(), machine.indexes.clone()),
            )
        });
        let record = HeadRecord {
            machines: machines.collect(),
            tables: tables::encode_tables(&head.principals, &head.webhooks),
            tasks: head.tasks,
            epochs: head.epochs,
            log: head.log,
            feed: head.feed,
            sweep: head.sweep,
            index_work: head.index_work,
            settings: head.settings,
            totals: head.totals,
            next_handle: head.next_handle,
            signatures_expire_ms: head.signatures_expire_ms,
            signatures_forgotten_ms: head.signatures_forgotten_ms,
            time_resets: head.time_resets,
            now_ms: head.now_ms,
        };
        let mut bytes = vec![FORMAT_VERSION];
        encode(&record, &mut bytes);
        self.table.put(key::HEAD.into(), bytes.into());
    }

    pub(crate) fn snapshot(mut self) -> Snapshot {
        Box::new(move |out| {
            self.save_head();
            let machines = self.head.machines.values();
            let definitions: u64 = machines.map(|machine| machine.versions.len() as u64).sum();
            out.write_all(&MAGIC)?;
            out.write_all(&[FORMAT_VERSION])?;
            self.table.snapshot()(out)?;
            out.write_all(&definitions.to_le_bytes())?;
            out.write_all(&self.head.totals.instances.to_le_bytes())?;
            out.write_all(&MAGIC)
        })
    }
}

/// Replaces the contents of the table with a snapshot. Does not read past its end.
pub(crate) fn restore(table: &mut Table, source: &mut dyn io::Read) -> io::Result<()> {
    let (mut header, mut trailer) = ([0; MAGIC.len() + 1], [0; TRAILER_BYTES]);
    source.read_exact(&mut header)?;
    let [magic @ .., format] = header;
    if magic != MAGIC {
        return Err(invalid("not a snapshot of declared machines"));
    }
    check_format(format)?;
    table.restore(source)?;
    source.read_exact(&mut trailer)?;
    snapshot_totals(&trailer).map(drop).ok_or_else(|| invalid("the snapshot has no valid end"))
}

/// Returns the numbers of definitions and instances in a snapshot, given at least its last 20
/// bytes.
///
/// Returns `None` if `last_bytes` is not the end of a registry snapshot.
pub fn snapshot_totals(last_bytes: &[u8]) -> Option<(u64, u64)> {
    let (rest, instances) = last_bytes.strip_suffix(&MAGIC)?.split_last_chunk()?;
    Some((u64::from_le_bytes(*rest.last_chunk()?), u64::from_le_bytes(*instances)))
}

/// Loads the head that was saved last, or that of an empty registry.
pub(crate) fn load_head(table: &Table) -> io::Result<Head> {
    let mut head = Head::new();
    let Some(bytes) = table.get(key::HEAD)? else { return Ok(head) };
    let (format, bytes) = bytes.split_first().ok_or_else(|| inconsistent("the head is empty"))?;
    check_format(*format)?;
    let record: HeadRecord = postcard::from_bytes(bytes).map_err(inconsistent)?;
    for entry in table.range(&key::definition(0), &key::definition(Handle::MAX)) {
        let (_, bytes) = entry?;
        let DefinitionRecord { handle, author, canonical_json } =
            postcard::from_bytes(&bytes).map_err(inconsistent)?;
        let definition = Definition::from_canonical_json(canonical_json)
            .map_err(|it| inconsistent(it.detail))?;
        let (definition, author) = (Arc::new(definition), author.map(str::to_owned));
        head.insert_version(Version { definition, author, handle });
    }
    if !head.machines.keys().eq(record.machines.keys()) {
        return Err(inconsistent("the machines do not match their definitions"));
    }
    for (name, (bytes, populations, indexes)) in record.machines {
        let machine = head.machine_mut(&name);
        (machine.bytes, machine.indexes) = (bytes, indexes);
        if !machine.restore(populations) {
            return Err(inconsistent("the counts of a machine do not match its definitions"));
        }
    }
    head.load_statistics(table)?;
    let (principals, webhooks) = tables::decode_tables(&record.tables).map_err(inconsistent)?;
    Ok(Head {
        machines: head.machines,
        principals,
        webhooks,
        tasks: record.tasks,
        epochs: record.epochs,
        log: record.log,
        feed: record.feed,
        sweep: record.sweep,
        index_work: record.index_work,
        settings: record.settings,
        totals: record.totals,
        edges: head.edges,
        counters: head.counters,
        next_handle: record.next_handle,
        signatures_expire_ms: record.signatures_expire_ms,
        signatures_forgotten_ms: record.signatures_forgotten_ms,
        time_resets: record.time_resets,
        time_zones: TimeZones::load(table)?,
        now_ms: record.now_ms,
    })
}

fn check_format(format: u8) -> io::Result<()> {
    if format == FORMAT_VERSION {
        return Ok(());
    }
    let advice = if format > FORMAT_VERSION { "a newer" } else { "an older" };
    let message = format!("format {format} of declared machines requires {advice} binary");
    Err(io::Error::new(io::ErrorKind::Unsupported, message))
}

fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
