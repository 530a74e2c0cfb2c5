//! Read-only queries on a [`View`]. They return the types of the HTTP API.
//!
//! This file has those that need no disk. [`instances`] and [`feed`] read the table,
//! and [`describe`] completes rejections.

pub(crate) mod count;
pub(crate) mod describe;
pub(crate) mod feed;
pub(crate) mod histories;
pub(crate) mod instances;
pub(crate) mod metrics;
pub(crate) mod statistics;

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;

use quorate_api::definition::MachineSummary;
use quorate_api::instance::Count;
use quorate_definition::{BUILT_IN, Definition, ancestor_paths, did_you_mean};
use quorate_replica::state_machine::StorageFailure;

use self::count::add_to_count;
use self::describe::MAX_SUGGESTION_CANDIDATES;
use crate::store::View;
use crate::store::machine::{Machine, Slot};
use crate::store::principals::Principals;
use crate::store::webhooks::Webhooks;

/// A page of events ends when their data and contexts reach this size, in bytes. Limiting only
/// their number would allow huge pages.
pub(crate) const PAGE_BYTES: usize = 4 << 20;

/// The error of a query.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum QueryError {
    /// The feed no longer keeps the events after the requested position.
    #[error("the events after this position are no longer retained")]
    Gone,
    /// The position is not one of this history: it belongs to another cluster, or to a history that
    /// a restore has undone, or this view has not reached it.
    #[error("this position is not in the history of this cluster")]
    UnknownPosition,
    /// The store cannot read data that the query needs. Other queries and other nodes may succeed.
    #[error("cannot read the stored state: {message}")]
    Storage {
        /// `InvalidData` if the store is damaged.
        kind: io::ErrorKind,
        /// The store's description of the error.
        message: String,
    },
    /// No machine has this name.
    #[error("machine {machine:?} not found{}", hint(.suggestion.as_ref()))]
    MachineNotFound {
        /// The requested machine name.
        machine: String,
        /// An existing machine name that is similar to the requested name, for a "did you mean"
        /// hint.
        suggestion: Option<String>,
    },
    /// The machine does not have this version.
    #[error("machine {machine:?} has no version {version}; the latest is {latest}")]
    UnknownVersion {
        /// The name of the machine.
        machine: String,
        /// The requested version.
        version: u64,
        /// The newest version of the machine.
        latest: u64,
    },
    /// The machine has no instance with this id.
    #[error("instance {id:?} not found in machine {machine:?}")]
    InstanceNotFound {
        /// The name of the machine.
        machine: String,
        /// The id of the instance.
        id: String,
    },
    /// Neither the newest version of the machine nor an older version with instances has this
    /// state.
    #[error("machine {machine:?} has no state {state:?}{}", hint(.suggestion.as_ref()))]
    UnknownState {
        /// The name of the machine.
        machine: String,
        /// The requested state name.
        state: String,
        /// An existing state name that is similar to the requested name, for a "did you mean" hint.
        suggestion: Option<String>,
    },
    /// A feed filter names a state but no machine, and no machine has this state.
    #[error("no machine has a state {state:?}{}", hint(.suggestion.as_ref()))]
    UnknownStateInAnyMachine {
        /// The requested state name.
        state: String,
        /// An existing state name that is similar to the requested name, for a "did you mean" hint.
        suggestion: Option<String>,
    },
    /// The machine has no task with this name, or no open task with this id.
    #[error("task {task:?} not found in machine {machine:?}{}", hint(.suggestion.as_ref()))]
    TaskNotFound {
        /// The name of the machine.
        machine: String,
        /// The requested name or id.
        task: String,
        /// An existing name that is similar to the requested one, for a "did you mean" hint.
        suggestion: Option<String>,
    },
    /// The cursor is not one that a page of this list has returned.
    #[error("invalid cursor; pass that of the previous page, unchanged")]
    InvalidCursor,
    /// The `where` expression of a list query is invalid.
    #[error("invalid `where` expression: {what}")]
    Condition {
        /// The error message.
        what: String,
    },
    /// The history no longer has this revision.
    #[error(
        "revision {from} has been compacted; the oldest available revision is {oldest_revision}"
    )]
    Compacted {
        /// The first revision of the instance's history that the query asked for.
        from: u64,
        /// The oldest revision in the history.
        oldest_revision: u64,
    },
}

fn hint(suggestion: Option<&String>) -> String {
    suggestion.map(|name| format!("; did you mean {name:?}?")).unwrap_or_default()
}

/// Runs a query that reads the table. The read functions are shared with `apply`, so they unwind if
/// the store fails; this turns that into an error.
pub(crate) fn reading<T>(query: impl FnOnce() -> Result<T, QueryError>) -> Result<T, QueryError> {
    catch_unwind(AssertUnwindSafe(query)).unwrap_or_else(|payload| {
        let failure = payload.downcast().unwrap_or_else(|other| resume_unwind(other));
        let StorageFailure(error) = *failure;
        Err(QueryError::Storage { kind: error.kind(), message: error.to_string() })
    })
}

impl View {
    /// Returns the number of instances of all machines.
    pub fn instances(&self) -> u64 {
        self.head.totals.instances
    }

    /// Returns a cheap copy of the principals.
    pub fn principals(&self) -> Principals {
        self.head.principals.clone()
    }

    /// Returns a cheap copy of the webhooks.
    pub fn webhooks(&self) -> Webhooks {
        self.head.webhooks.clone()
    }

    /// All machines in byte order of their names.
    pub fn machines(&self) -> Vec<MachineSummary> {
        self.machines_page(usize::MAX, None).0
    }

    /// Returns at most `limit` machines after the name `after`, sorted by name. If more machines
    /// follow, also returns the last name as a cursor.
    pub fn machines_page(
        &self,
        limit: usize,
        after: Option<&str>,
    ) -> (Vec<MachineSummary>, Option<String>) {
        let info = |machine: &Arc<Machine>| {
            let latest = machine.latest();
            MachineSummary {
                machine: latest.name().to_owned(),
                version: latest.version(),
                versions: machine.versions.keys().copied().collect(),
                hash: latest.hash().to_string(),
                description: latest.description().map(str::to_owned),
                instances: machine.total(),
                built_in: latest.name() == BUILT_IN && latest.version() == 1,
            }
        };
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let mut rest = self
            .head
            .machines
            .range::<str, _>((from, Bound::Unbounded))
            .map(|(_, machine)| machine);
        let page = rest.by_ref().take(limit.max(1)).map(info).collect::<Vec<_>>();
        let next = rest.next().and_then(|_| page.last()).map(|last| last.machine.clone());
        (page, next)
    }

    /// Returns a definition of the machine, by default the newest version.
    ///
    /// # Errors
    /// If the machine or the version does not exist.
    pub fn definition(
        &self,
        machine: &str,
        version: Option<u64>,
    ) -> Result<Arc<Definition>, QueryError> {
        let found = self.machine(machine)?;
        let latest = found.latest();
        let Some(version) = version else { return Ok(Arc::clone(latest)) };
        found.find_definition(version).cloned().ok_or_else(|| QueryError::UnknownVersion {
            machine: machine.to_owned(),
            version,
            latest: latest.version(),
        })
    }

    /// Returns whether the `indexes` of the machine's newest version are still being built.
    /// False if the machine does not exist.
    pub fn is_building_indexes(&self, machine: &str) -> bool {
        self.head.machines.get(machine).is_some_and(|machine| machine.indexes.is_building())
    }

    /// Returns the number of instances in each state, from counters rather than by a scan.
    ///
    /// # Errors
    /// If the machine does not exist.
    pub fn count(&self, machine: &str) -> Result<Count, QueryError> {
        let found = self.machine(machine)?;
        Ok(self.count_slots(found, found.latest(), &found.all_occupied()))
    }

    /// The number of instances in each state, for one version of the machine.
    ///
    /// # Errors
    /// If the machine or the version does not exist.
    pub fn count_version(&self, machine: &str, version: u64) -> Result<Count, QueryError> {
        let definition = self.definition(machine, Some(version))?;
        let found = self.machine(machine)?;
        Ok(self.count_slots(found, &definition, &found.occupied_in_version(version)))
    }

    /// Counts the instances in `slots`. The states of `definition` appear even if they have none.
    fn count_slots(&self, machine: &Machine, definition: &Definition, slots: &[Slot]) -> Count {
        let mut count = Count {
            machine: definition.name().to_owned(),
            version: definition.version(),
            total: 0,
            states: BTreeMap::new(),
            parents: BTreeMap::new(),
            position: self.feed_end(),
        };
        let leaves = definition.states().filter(|state| definition.is_leaf(*state));
        let paths = leaves.map(|leaf| definition.state_name(leaf));
        for path in paths.chain(slots.iter().map(|slot| machine.path(*slot))) {
            count.states.insert(path.to_owned(), 0);
            count.parents.extend(ancestor_paths(path).skip(1).map(|it| (it.to_owned(), 0)));
        }
        for slot in slots {
            add_to_count(&mut count, machine.path(*slot), machine.occupants(*slot).count);
        }
        count
    }

    pub(crate) fn machine(&self, name: &str) -> Result<&Machine, QueryError> {
        self.head.machines.get(name).map(AsRef::as_ref).ok_or_else(|| QueryError::MachineNotFound {
            machine: name.to_owned(),
            suggestion: did_you_mean(
                name,
                self.head.machines.keys().take(MAX_SUGGESTION_CANDIDATES).map(AsRef::as_ref),
            )
            .map(str::to_owned),
        })
    }
}

impl Machine {
    /// Whether `state` exists in the newest version of the machine, or in an older version that
    /// still has instances.
    pub(crate) fn has_state(&self, state: &str) -> bool {
        let mut versions = std::iter::once(self.latest()).chain(self.versions_in_use());
        versions.any(|definition| definition.state(state).is_some())
    }

    fn check_state(&self, state: &str) -> Result<(), QueryError> {
        if self.has_state(state) {
            return Ok(());
        }
        Err(QueryError::UnknownState {
            machine: self.latest().name().to_owned(),
            state: state.to_owned(),
            suggestion: self.similar_state(state).map(str::to_owned),
        })
    }

    /// The state of the newest version that `state` may be a misspelling of.
    pub(crate) fn similar_state(&self, state: &str) -> Option<&str> {
        did_you_mean(state, self.state_names().take(MAX_SUGGESTION_CANDIDATES))
    }

    /// The states of the newest version.
    fn state_names(&self) -> impl Iterator<Item = &str> {
        self.latest().states().map(|state| self.latest().state_name(state))
    }
}
