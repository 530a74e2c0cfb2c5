//! The definitions of all machines, in all their versions.
//!
//! | key | value |
//! |---|---|
//! | `DEFINITION` id | a definition in canonical form, with its author |
//!
//! Definitions stay in memory in compiled form, until a deployment *retires* the old versions that
//! nothing uses. The `define` module decides whether a definition can be added, and
//! `route` finds the versions through which an instance migrates.

mod define;
mod machine;
mod route;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Bound;
use std::sync::Arc;

use quorate_definition::link::Versions;
use quorate_definition::{Definition, did_you_mean};
use serde::{Deserialize, Serialize};

pub(crate) use self::define::verify_and_parse;
pub use self::define::{DefineOutcome, MAX_DEFINITION_BYTES};
use self::machine::Retired;
pub(crate) use self::machine::{DefinitionId, Machine, MachineId, Version};
pub(crate) use self::route::{Edge, Route, Routes};
use crate::error::{MAX_SUGGESTION_CANDIDATES, QueryError, reading};
use crate::storage::audit::Audit;
use crate::storage::key::{Feature, Key, kind};
use crate::storage::record::{decode, to_slice, try_decode};
use crate::storage::{SharedMap, Storage, broken_invariant, inconsistent};

/// The number of retired versions that a machine keeps. Older ones are deleted.
const MAX_RETIRED_VERSIONS: usize = 1_000;

/// The compiled definitions of all machines, and their resource usage.
#[derive(Clone, Debug)]
pub(crate) struct Catalog {
    machines: SharedMap<Arc<str>, Machine>,
    next_id: DefinitionId,
    /// The resource usage of all definitions. `by_author` has that of each principal.
    total: Usage,
    by_author: SharedMap<Arc<str>, Usage>,
    /// The size of the retired versions as canonical JSON. They count only against the storage quota.
    retired_bytes: u64,
}

/// The resources that a set of definitions counts against the limits.
#[derive(Copy, Clone, Debug, Default)]
struct Usage {
    definitions: usize,
    /// The estimated memory of the compiled definitions.
    memory_bytes: u64,
    /// The total size of the definitions as canonical JSON.
    stored_bytes: u64,
}

impl Usage {
    fn add(&mut self, definition: &Definition) {
        self.definitions += 1;
        self.memory_bytes += definition.footprint();
        self.stored_bytes += definition.canonical_json().len() as u64;
    }

    fn remove(&mut self, definition: &Definition) {
        self.definitions -= 1;
        self.memory_bytes -= definition.footprint();
        self.stored_bytes -= definition.canonical_json().len() as u64;
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Metadata {
    next_id: DefinitionId,
    /// The retired versions of each machine that has any.
    retired: Vec<(String, Arc<BTreeMap<u64, Retired>>)>,
}

#[derive(Serialize, Deserialize)]
struct DefinitionRecord<'a> {
    id: DefinitionId,
    author: Option<&'a str>,
    canonical_json: &'a str,
}

fn definition_key(id: DefinitionId) -> Key {
    Key::new(kind::DEFINITION).bytes(&id.to_be_bytes())
}

impl Catalog {
    /// Returns a catalog with only the built-in machine.
    pub(crate) fn new() -> Catalog {
        let mut catalog = Catalog {
            machines: SharedMap::default(),
            next_id: 1,
            total: Usage::default(),
            by_author: SharedMap::default(),
            retired_bytes: 0,
        };
        let definition = Arc::new(Definition::lifecycle());
        catalog.insert(Version { id: 0, definition, author: None });
        catalog
    }

    pub(crate) fn load(storage: &Storage) -> io::Result<Catalog> {
        let mut catalog = Catalog::new();
        let metadata: Metadata = storage.load_metadata(&Feature::Catalog.key())?;
        catalog.next_id = catalog.next_id.max(metadata.next_id);
        let retired = || metadata.retired.iter().flat_map(|(_, versions)| versions.values());
        let retired_ids: BTreeSet<_> = retired().map(|it| it.id).collect();
        catalog.retired_bytes = retired().map(|it| it.stored_bytes).sum();
        let prefix = Key::new(kind::DEFINITION);
        for entry in storage.table.range(&prefix, &prefix.end()) {
            let (_, bytes) = entry?;
            let stored: DefinitionRecord<'_> = try_decode(&bytes).map_err(inconsistent)?;
            if retired_ids.contains(&stored.id) {
                continue;
            }
            let definition = Definition::from_canonical_json(stored.canonical_json)
                .map_err(|error| inconsistent(error.detail))?;
            catalog.insert(Version {
                id: stored.id,
                definition: Arc::new(definition),
                author: stored.author.map(Arc::from),
            });
        }
        for (name, retired) in metadata.retired {
            let machine = catalog.machines.get_mut(name.as_str());
            machine.ok_or_else(|| inconsistent("a machine is missing"))?.retired = retired;
        }
        Ok(catalog)
    }

    pub(crate) fn save(&self, storage: &mut Storage) {
        let machines = self.machines().filter(|machine| !machine.retired.is_empty());
        let retired = machines.map(|it| (it.name().to_owned(), Arc::clone(&it.retired))).collect();
        storage.put(Feature::Catalog.key(), to_slice(&Metadata { next_id: self.next_id, retired }));
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Machine> {
        self.machines.get(name)
    }

    /// Looks up a machine that is known to exist, for example because it has instances.
    pub(crate) fn known(&self, name: &str) -> &Machine {
        self.get(name).unwrap_or_else(|| broken_invariant("a machine is missing"))
    }

    /// Looks up a machine for a query.
    pub(crate) fn find(&self, name: &str) -> Result<&Machine, QueryError> {
        self.get(name).ok_or_else(|| {
            let names = self.machines().take(MAX_SUGGESTION_CANDIDATES).map(Machine::name);
            let suggestion = did_you_mean(name, names).map(str::to_owned);
            QueryError::MachineNotFound { machine: name.to_owned(), suggestion }
        })
    }

    /// Looks up a definition for a query, by default the newest version. A retired version is read
    /// from the table and compiled.
    pub(crate) fn find_definition(
        &self,
        storage: &Storage,
        name: &str,
        version: Option<u64>,
    ) -> Result<Arc<Definition>, QueryError> {
        let machine = self.find(name)?;
        let latest = machine.latest().version();
        let version = version.unwrap_or(latest);
        if let Some(found) = machine.version(version) {
            return Ok(Arc::clone(&found.definition));
        }
        let unknown = || QueryError::UnknownVersion { machine: name.to_owned(), version, latest };
        let key = definition_key(machine.retired.get(&version).ok_or_else(unknown)?.id);
        reading(|| {
            let bytes =
                storage.get(&key).unwrap_or_else(|| broken_invariant("a version is missing"));
            let stored: DefinitionRecord<'_> = decode(&bytes);
            let definition = Definition::from_canonical_json(stored.canonical_json);
            Ok(Arc::new(definition.unwrap_or_else(|_| broken_invariant("a version is invalid"))))
        })
    }

    pub(crate) fn machines(&self) -> impl Iterator<Item = &Machine> {
        self.machines.values()
    }

    /// The machines whose name is greater than `after`, sorted by name.
    pub(crate) fn machines_after<'a>(
        &'a self,
        after: &'a str,
    ) -> impl Iterator<Item = &'a Machine> {
        let bounds = (Bound::Excluded(after), Bound::Unbounded);
        self.machines.range::<str, _>(bounds).map(|(_, machine)| machine)
    }

    /// Filters the `roles` of a message to those that the newest version of `sender` still lists. A
    /// new version thus revokes a role immediately, for all instances and pending messages.
    ///
    /// Returns no roles unless the newest version also names `receiver`, because only then has its
    /// author been authorized to use the roles on that machine.
    pub(crate) fn current_send_roles(
        &self,
        sender: &str,
        receiver: &str,
        roles: &[String],
    ) -> Vec<String> {
        let latest = self.get(sender).map(|machine| machine.latest());
        let current = latest.filter(|it| !roles.is_empty() && it.reaches(receiver));
        let current = current.map_or(&[][..], |it| it.send_roles());
        roles.iter().filter(|role| current.contains(role)).cloned().collect()
    }

    /// The number of definitions: the versions of all machines that are not retired.
    pub(crate) fn definition_count(&self) -> usize {
        self.total.definitions
    }

    /// The bytes that the definitions count against the storage quota.
    pub(crate) fn stored_bytes(&self) -> u64 {
        self.total.stored_bytes + self.retired_bytes
    }

    /// Adds a version that [`check`](Self::check) has found to be new.
    pub(crate) fn add(
        &mut self,
        storage: &mut Storage,
        definition: &Arc<Definition>,
        author: Option<&str>,
    ) {
        let id = self.next_id;
        let stored = DefinitionRecord { id, author, canonical_json: definition.canonical_json() };
        storage.insert(definition_key(id), to_slice(&stored));
        self.add_in_memory(definition, author);
    }

    /// Like [`add`](Self::add), but without writing the table. For a scratch copy of the catalog.
    pub(crate) fn add_in_memory(&mut self, definition: &Arc<Definition>, author: Option<&str>) {
        let id = self.next_id;
        self.next_id += 1;
        self.insert(Version {
            id,
            definition: Arc::clone(definition),
            author: author.map(Arc::from),
        });
    }

    fn insert(&mut self, version: Version) {
        self.total.add(&version.definition);
        if let Some(author) = &version.author {
            let mut held = self.by_author.get(author).copied().unwrap_or_default();
            held.add(&version.definition);
            self.by_author.insert_mut(Arc::clone(author), held);
        }
        let name = version.definition.shared_name();
        match self.machines.get_mut(&name) {
            Some(machine) => machine.add_version(version),
            None => self.machines.insert_mut(name, Machine::new(version)),
        }
    }

    /// Moves these versions of a machine out of memory.
    pub(crate) fn retire(&mut self, name: &str, numbers: &[u64]) {
        for number in numbers {
            let version = self.machines.get_mut(name).expect("it has versions").retire(*number);
            self.retired_bytes += version.definition.canonical_json().len() as u64;
            self.release(&version);
        }
    }

    /// Deletes the oldest retired versions of a machine, if it has too many.
    pub(crate) fn prune(&mut self, storage: &mut Storage, name: &str) {
        self.delete_retired(storage, name, MAX_RETIRED_VERSIONS);
    }

    fn delete_retired(&mut self, storage: &mut Storage, name: &str, kept: usize) {
        let machine = self.machines.get_mut(name).expect("the machine exists");
        while machine.retired.len() > kept
            && let Some((_, oldest)) = Arc::make_mut(&mut machine.retired).pop_first()
        {
            storage.delete(definition_key(oldest.id));
            self.retired_bytes -= oldest.stored_bytes;
        }
    }

    /// Removes a machine that exists, with all its versions.
    pub(crate) fn remove(&mut self, storage: &mut Storage, name: &str) -> Machine {
        self.delete_retired(storage, name, 0);
        let machine = self.known(name).clone();
        self.machines.remove_mut(name);
        for version in machine.versions() {
            storage.delete(definition_key(version.id));
            self.release(version);
        }
        machine
    }

    /// Stops counting a version against the limits on definitions.
    fn release(&mut self, version: &Version) {
        self.total.remove(&version.definition);
        let Some(author) = &version.author else { return };
        let held = self.by_author.get_mut(author).expect("the definition was counted");
        held.remove(&version.definition);
        if held.definitions == 0 {
            self.by_author.remove_mut(author);
        }
    }

    pub(crate) fn audit(&self, audit: &mut Audit) {
        let mut recounted = Usage::default();
        for version in self.machines().flat_map(Machine::versions) {
            recounted.add(&version.definition);
            if version.definition.name() != quorate_definition::BUILT_IN {
                audit.expect_key(definition_key(version.id));
            }
        }
        for retired in self.machines().flat_map(|machine| machine.retired.values()) {
            audit.expect_key(definition_key(retired.id));
            audit.quota_bytes += retired.stored_bytes;
        }
        audit.compare("definitions", self.total.definitions, recounted.definitions);
        audit.compare("memory of definitions", self.total.memory_bytes, recounted.memory_bytes);
        audit.quota_bytes += recounted.stored_bytes;
    }
}

impl Versions for Catalog {
    fn newer_than(&self, definition: &Definition) -> Box<dyn Iterator<Item = &Definition> + '_> {
        let own = definition.version();
        let all = self.get(definition.name()).into_iter().flat_map(|it| it.versions().rev());
        Box::new(all.map(|it| &*it.definition).take_while(move |it| it.version() > own))
    }
}
