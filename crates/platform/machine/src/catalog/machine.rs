//! One machine and its versions.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_definition::Definition;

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
    /// The versions by number. There is at least one.
    versions: Arc<BTreeMap<u64, Version>>,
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

impl Machine {
    pub(super) fn new(first: Version) -> Machine {
        let mut machine =
            Machine { id: first.id, versions: Arc::default(), streams: Arc::default() };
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

    /// Iterates over the versions of the machine, oldest first.
    pub(crate) fn versions(&self) -> impl DoubleEndedIterator<Item = &Version> + ExactSizeIterator {
        self.versions.values()
    }
}
