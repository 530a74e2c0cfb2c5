//! One machine and its versions.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_definition::{Definition, Hash};
use serde::{Deserialize, Serialize};

use crate::storage::broken_invariant;

/// Identifies one version of one machine in table keys. An id is never reused.
pub(crate) type DefinitionId = u32;

/// Identifies a machine in table keys: the id of its first version. A machine that is deleted and
/// defined again receives a new one.
pub(crate) type MachineId = DefinitionId;

/// A machine with all its versions. A clone is cheap.
#[derive(Clone, Debug)]
pub(crate) struct Machine {
    id: MachineId,
    /// The versions that are in memory, by number. The first and the latest always are.
    versions: Arc<BTreeMap<u64, Version>>,
    /// The versions that are only in the table, by number.
    pub(super) retired: Arc<BTreeMap<u64, Retired>>,
    /// For each stream name, the newest version that declares the stream. That declaration applies
    /// to the instances of all versions.
    streams: Arc<BTreeMap<Arc<str>, Arc<Definition>>>,
}

/// One version of a machine.
#[derive(Clone, Debug)]
pub(crate) struct Version {
    pub(crate) id: DefinitionId,
    pub(crate) definition: Arc<Definition>,
    /// The principal that added the version, if the command had an actor.
    pub(super) author: Option<Arc<str>>,
}

/// A version that nothing uses any more.
#[derive(Copy, Clone, Debug, Serialize, Deserialize)]
pub(super) struct Retired {
    pub(super) id: DefinitionId,
    pub(super) hash: Hash,
    pub(super) stored_bytes: u64,
}

impl Machine {
    pub(super) fn new(first: Version) -> Machine {
        let mut machine = Machine {
            id: first.id,
            versions: Arc::default(),
            retired: Arc::default(),
            streams: Arc::default(),
        };
        machine.add_version(first);
        machine
    }

    pub(super) fn add_version(&mut self, version: Version) {
        let Version { definition, .. } = &version;
        for stream in definition.streams() {
            if self.declaring(&stream.name).is_none_or(|it| it.version() < definition.version()) {
                Arc::make_mut(&mut self.streams).insert(stream.name.clone(), definition.clone());
            }
        }
        Arc::make_mut(&mut self.versions).insert(version.definition.version(), version);
    }

    /// Returns the numbers of the versions that may leave memory. Those from `oldest_in_use` on must
    /// stay, because instances migrate through them, and so do the newest `kept` ones. The first gives
    /// the machine its id, and one that is the newest to declare a stream still applies.
    pub(crate) fn retirable(&self, oldest_in_use: u64, kept: usize) -> Vec<u64> {
        let older = self.versions.keys().skip(1).rev().skip(kept.max(1)).copied();
        let declares_stream = |number| self.streams.values().any(|it| it.version() == number);
        older.filter(|number| *number < oldest_in_use && !declares_stream(*number)).collect()
    }

    /// Moves a version out of memory, and returns it.
    pub(super) fn retire(&mut self, number: u64) -> Version {
        let version = Arc::make_mut(&mut self.versions).remove(&number).expect("it is retirable");
        let Version { id, definition, .. } = &version;
        let stored_bytes = definition.canonical_json().len() as u64;
        let retired = Retired { id: *id, hash: definition.hash(), stored_bytes };
        Arc::make_mut(&mut self.retired).insert(number, retired);
        version
    }

    pub(crate) fn retired_versions(&self) -> impl Iterator<Item = u64> {
        self.retired.keys().copied()
    }

    /// Returns the hash of a version, even of a retired one.
    pub(crate) fn hash_of(&self, number: u64) -> Option<Hash> {
        let retired = self.retired.get(&number).map(|it| it.hash);
        retired.or_else(|| Some(self.version(number)?.definition.hash()))
    }

    /// Returns the newest version of the machine that declares `stream`.
    pub(crate) fn declaring(&self, stream: &str) -> Option<&Arc<Definition>> {
        self.streams.get(stream)
    }

    /// The streams of all versions, each with the newest version that declares it.
    pub(crate) fn streams(&self) -> impl Iterator<Item = (&Arc<str>, &Arc<Definition>)> {
        self.streams.iter()
    }

    pub(crate) fn has_streams(&self) -> bool {
        !self.streams.is_empty()
    }

    pub(crate) fn id(&self) -> MachineId {
        self.id
    }

    pub(crate) fn name(&self) -> &str {
        self.latest().name()
    }

    pub(crate) fn latest_version(&self) -> &Version {
        self.versions.last_key_value().expect("a machine has at least one version").1
    }

    pub(crate) fn latest(&self) -> &Arc<Definition> {
        &self.latest_version().definition
    }

    pub(crate) fn version(&self, number: u64) -> Option<&Version> {
        self.versions.get(&number)
    }

    /// Looks up a version that is known to exist, for example because it has instances.
    pub(crate) fn known_version(&self, number: u64) -> &Version {
        self.version(number).unwrap_or_else(|| broken_invariant("a version is missing"))
    }

    /// The definition of a version that is known to exist.
    pub(crate) fn definition(&self, number: u64) -> &Arc<Definition> {
        &self.known_version(number).definition
    }

    /// Iterates over the versions that are not retired, oldest first.
    pub(crate) fn versions(&self) -> impl DoubleEndedIterator<Item = &Version> + ExactSizeIterator {
        self.versions.values()
    }
}
