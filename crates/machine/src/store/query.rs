//! Read-only queries. They return the types of the HTTP API.

use std::ops::Bound;
use std::sync::Arc;

use quorate_api::definition::MachineSummary;
use quorate_api::feed::{EventFilter, LogPosition};
use quorate_api::history::{HistoryKind, HistoryPage, HistoryRecord};
use quorate_api::instance::{Count, InstanceSummary};
use quorate_definition::meter::Meter;
use quorate_definition::{BUILT_IN, Definition, StateId, did_you_mean, field};

use crate::apply::condition::Condition;
use crate::command::Trigger;
use crate::registry::Registry;
use crate::store::describe::MAX_SUGGESTION_CANDIDATES;
use crate::store::feed::FeedPage;
use crate::store::indexes::AgeKey;
use crate::store::instance::{Cause, Instance, RejectionRecord, TransitionRecord, history_record};
use crate::store::machine::Machine;

/// Selects the instances that a list query returns.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Filter {
    /// Only instances in this state.
    pub state: Option<String>,
    /// Only instances that entered their state at or before this time, in milliseconds since the
    /// Unix epoch.
    pub before_ms: Option<u64>,
    /// Only instances that satisfy this [expression](https://cel.dev), as in `ctx.amount > 100`.
    pub condition: Option<String>,
    /// The value of `now` in `condition`, in milliseconds since the Unix epoch.
    pub now_ms: u64,
}

/// The error of a query.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum QueryError {
    /// The feed no longer keeps the events after the requested position.
    #[error("the events after this position are no longer retained")]
    Gone,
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

impl Registry {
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
        let info = |machine: &Machine| {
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
        let mut rest =
            self.machines.range::<str, _>((from, Bound::Unbounded)).map(|(_, machine)| machine);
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
        found.versions.get(&version).cloned().ok_or_else(|| QueryError::UnknownVersion {
            machine: machine.to_owned(),
            version,
            latest: latest.version(),
        })
    }

    /// Returns the current state and context of an instance.
    ///
    /// # Errors
    /// If the machine or the instance does not exist.
    pub fn instance(
        &self,
        machine: &str,
        id: &str,
    ) -> Result<quorate_api::instance::Instance, QueryError> {
        let (found, instance) = self.find(machine, id)?;
        let definition = found.definition_of(instance);
        let last = &instance.last_transition().meta;
        Ok(quorate_api::instance::Instance {
            machine: machine.to_owned(),
            id: id.to_owned(),
            state: definition.state_name(instance.state).to_owned(),
            is_final: definition.is_final(instance.state),
            revision: instance.revision,
            version: instance.version,
            allowed: definition.allowed(instance.state).map(str::to_owned).collect(),
            context: field::to_json(definition.context(), &instance.context),
            deadline_ms: instance.deadline_ms,
            created_ms: instance.created_ms,
            since_ms: instance.since_ms,
            changed_ms: last.time_ms,
            index: last.index,
        })
    }

    /// Returns at most `limit` instances that match the filter, sorted by id, or oldest first if
    /// `Filter::before_ms` is set. If more instances may follow, also returns the value of `after`
    /// for the next page. A page may be shorter than `limit`, because one call scans at most
    /// [`MAX_LIST_SCAN`] instances, and fewer if the condition is expensive or the order by age
    /// spans many states.
    ///
    /// # Errors
    /// If the machine or the state does not exist, or the condition is not valid.
    pub fn list(
        &self,
        machine: &str,
        filter: &Filter,
        limit: usize,
        after: Option<&str>,
    ) -> Result<(Vec<InstanceSummary>, Option<String>), QueryError> {
        let found = self.machine(machine)?;
        if let Some(state) = &filter.state {
            found.check_state(state)?;
        }
        let condition =
            Condition::new(filter.condition.as_deref(), found, filter.now_ms, &Meter::default());
        let mut condition = condition.map_err(|error| QueryError::Condition {
            what: error.describe(filter.condition.as_deref().unwrap_or_default()),
        })?;
        let meter = Meter::new(MAX_LIST_SCAN);
        // Finding the next instance by age looks at the index of each state.
        let mut step_cost = 1;
        let by_age = filter.before_ms.map(|before_ms| {
            let states = match &filter.state {
                Some(state) => found.occupied(state),
                None => found.all_occupied(),
            };
            step_cost = states.len();
            self.by_age(found, states, before_ms, after)
        });
        let by_id =
            found.instances.after(after).map(|(id, instance)| (id.to_string(), id, instance));
        let range: Box<dyn Iterator<Item = (String, &Arc<str>, &Arc<Instance>)>> = match by_age {
            Some(by_age) => Box::new(by_age),
            None => Box::new(by_id),
        };
        let (mut page, mut last_scanned) = (Vec::new(), None);
        for (cursor, id, instance) in range {
            meter.charge(step_cost);
            if page.len() >= limit || meter.is_exhausted() {
                // If no instance was scanned (`limit` is 0), return the caller's cursor unchanged.
                return Ok((page, last_scanned.or(after.map(str::to_owned))));
            }
            last_scanned = Some(cursor);
            let definition = found.definition_of(instance);
            let name = definition.state_name(instance.state);
            let in_state = filter.state.as_deref().is_none_or(|state| state == name);
            meter.start_instance();
            let fits = in_state && condition.holds(definition, id, instance, &meter);
            if fits {
                page.push(InstanceSummary {
                    id: id.to_string(),
                    state: name.to_owned(),
                    revision: instance.revision,
                    version: instance.version,
                    since_ms: instance.since_ms,
                    changed_ms: instance.last_transition().meta.time_ms,
                });
            }
        }
        Ok((page, None))
    }

    /// Returns the instances that entered one of `states` at or before `before_ms`, earliest first.
    /// Each comes with its pagination cursor.
    fn by_age<'a>(
        &'a self,
        machine: &'a Machine,
        states: Vec<(u64, StateId)>,
        before_ms: u64,
        after: Option<&str>,
    ) -> impl Iterator<Item = (String, &'a Arc<str>, &'a Arc<Instance>)> + use<'a> {
        let (name, mut last) = (machine.latest().shared_name(), after.and_then(parse_age_cursor));
        std::iter::from_fn(move || {
            let next = self
                .indexes
                .oldest(&name, &states, last.as_ref())
                .filter(|(at_ms, _)| *at_ms <= before_ms)?;
            last = Some(next.clone());
            let instance = machine.instances.get(&next.1).expect("the indexes has only instances");
            Some((format_age_cursor(next), &next.1, instance))
        })
    }

    /// Returns the number of instances in each state, from counters rather than by a scan.
    ///
    /// # Errors
    /// If the machine does not exist.
    pub fn count(&self, machine: &str) -> Result<Count, QueryError> {
        let found = self.machine(machine)?;
        let latest = found.latest();
        let old = found.all_occupied().into_iter();
        let states = (latest.states().map(|state| latest.state_name(state)))
            .chain(old.map(|(version, state)| found.versions[&version].state_name(state)))
            .map(|name| (name.to_owned(), found.count_in(name)))
            .collect();
        let (version, total) = (latest.version(), found.total());
        Ok(Count { machine: machine.to_owned(), version, total, states })
    }

    /// The number of instances in each state, for one version of the machine.
    ///
    /// # Errors
    /// If the machine or the version does not exist.
    pub fn count_version(&self, machine: &str, version: u64) -> Result<Count, QueryError> {
        let definition = self.definition(machine, Some(version))?;
        let counts = &self.machine(machine)?.counts[&version];
        let states = definition.states().zip(counts);
        let states = states.map(|(state, count)| (definition.state_name(state).to_owned(), *count));
        Ok(Count {
            machine: machine.to_owned(),
            version,
            total: counts.iter().sum(),
            states: states.collect(),
        })
    }

    /// Returns one page of an instance's history, by default from the oldest revision. The records
    /// of one revision are never split across pages, so a page may have more than `limit` records.
    ///
    /// # Errors
    /// If the machine or the instance does not exist, or the history no longer has the revision.
    pub fn history(
        &self,
        machine: &str,
        id: &str,
        from_revision: Option<u64>,
        limit: usize,
    ) -> Result<HistoryPage<String>, QueryError> {
        let (found, instance) = self.find(machine, id)?;
        let oldest_revision = instance.oldest_revision();
        let from = from_revision.unwrap_or(oldest_revision).max(1);
        if from < oldest_revision {
            return Err(QueryError::Compacted { from, oldest_revision });
        }
        let mut page = HistoryPage {
            machine: machine.to_owned(),
            id: id.to_owned(),
            records: Vec::new(),
            oldest_revision,
            rejections_dropped: instance.evicted_rejections,
            next: None,
        };
        let transitions = (oldest_revision..)
            .zip(&instance.transitions)
            .filter(|(revision, _)| *revision >= from);
        // If the caller gave no start revision, also include rejections that are older than the
        // oldest transition in the history.
        let expected =
            |rejection: &&RejectionRecord| from_revision.is_none() || rejection.revision >= from;
        let mut rejections = instance.rejections.iter().filter(expected).peekable();
        let (mut bytes, mut counted) = (0, 0);
        for (revision, transition) in transitions {
            while let Some(rejection) =
                rejections.next_if(|rejection| rejection.revision < revision)
            {
                page.records.push(rejection_record(found, rejection));
            }
            let data_bytes = |record: &HistoryRecord<String>| {
                let signed = record.signed.as_ref().map_or(0, |proof| proof.text.len());
                record.data.as_ref().map_or(0, String::len) + signed
            };
            bytes += page.records[counted..].iter().map(data_bytes).sum::<usize>();
            counted = page.records.len();
            if counted >= limit.max(1) || bytes >= HISTORY_PAGE_BYTES {
                page.next = Some(revision);
                return Ok(page);
            }
            page.records.push(transition_record(found, transition, revision));
        }
        page.records.extend(rejections.map(|rejection| rejection_record(found, rejection)));
        Ok(page)
    }

    pub(crate) fn machine(&self, name: &str) -> Result<&Machine, QueryError> {
        self.machines.get(name).ok_or_else(|| QueryError::MachineNotFound {
            machine: name.to_owned(),
            suggestion: did_you_mean(
                name,
                self.machines.keys().take(MAX_SUGGESTION_CANDIDATES).map(AsRef::as_ref),
            )
            .map(str::to_owned),
        })
    }

    fn find(&self, machine: &str, id: &str) -> Result<(&Machine, &Instance), QueryError> {
        let found = self.machine(machine)?;
        match found.instances.get(id) {
            Some(instance) => Ok((found, instance)),
            None => {
                Err(QueryError::InstanceNotFound { machine: machine.to_owned(), id: id.to_owned() })
            }
        }
    }
}

impl Registry {
    /// Returns when the feed started, in Unix milliseconds, or `None` until the first command is
    /// applied.
    pub fn feed_created_ms(&self) -> Option<u64> {
        self.feed.start.map(|_| self.feed.created_ms)
    }

    /// The oldest position from which a reader can continue: the feed still keeps all events after
    /// it.
    pub fn feed_start(&self) -> Option<LogPosition> {
        self.feed.start
    }

    /// Returns the number of feed events after `place`.
    pub fn feed_len_after(&self, place: LogPosition) -> u64 {
        let chunks = &self.feed.chunks;
        let first =
            chunks.partition_point(|chunk| chunk.last().is_some_and(|last| last.place() <= place));
        let later = chunks.range(first..).map(|chunk| chunk.len()).sum::<usize>();
        let before = chunks.get(first).map_or(0, |chunk| {
            let start = if first == 0 { self.feed.skipped } else { 0 };
            start.max(chunk.partition_point(|event| event.place() <= place))
        });
        (later - before) as u64
    }

    /// The position of the newest event. `None` until the first command is applied.
    pub fn feed_end(&self) -> Option<LogPosition> {
        self.feed.end()
    }

    /// Checks that the machine and the state in a feed filter exist. For a state without a machine,
    /// only machines whose name satisfies `is_visible` count.
    ///
    /// # Errors
    /// If the machine or the state does not exist.
    pub fn check_filter(
        &self,
        filter: &EventFilter,
        is_visible: impl Fn(&str) -> bool,
    ) -> Result<(), QueryError> {
        let machine = filter.machine.as_ref().map(|name| self.machine(name)).transpose()?;
        let Some(state) = &filter.state else { return Ok(()) };
        if let Some(machine) = machine {
            return machine.check_state(state);
        }
        let visible =
            self.machines.iter().filter(|(name, _)| is_visible(name)).map(|(_, machine)| machine);
        if visible.clone().any(|machine| machine.has_state(state)) {
            return Ok(());
        }
        let names = visible.flat_map(Machine::state_names).take(MAX_SUGGESTION_CANDIDATES);
        let suggestion = did_you_mean(state, names).map(str::to_owned);
        Err(QueryError::UnknownStateInAnyMachine { state: state.clone(), suggestion })
    }

    /// Returns at most `limit` feed events that come after `place` and match the filter. One call
    /// scans a limited number of events, because no command can be applied while a query runs.
    ///
    /// # Errors
    /// If the feed no longer keeps the next event.
    pub fn feed_after(
        &self,
        place: LogPosition,
        filter: &EventFilter,
        limit: usize,
    ) -> Result<FeedPage, QueryError> {
        if self.feed.start.is_none_or(|start| place < start) {
            return Err(QueryError::Gone);
        }
        let (mut events, mut through) = (Vec::new(), place);
        for event in self.feed.after(place).take(MAX_FEED_SCAN) {
            if events.len() == limit {
                break;
            }
            through = event.place();
            if event.matches(filter) {
                events.push(event.clone());
            }
        }
        Ok(FeedPage { events, through })
    }
}

impl Machine {
    /// Whether `state` exists in the newest version of the machine, or in an older version that
    /// still has instances.
    fn has_state(&self, state: &str) -> bool {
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
            suggestion: did_you_mean(state, self.state_names().take(MAX_SUGGESTION_CANDIDATES))
                .map(str::to_owned),
        })
    }

    /// The states of the newest version.
    fn state_names(&self) -> impl Iterator<Item = &str> {
        self.latest().states().map(|state| self.latest().state_name(state))
    }

    fn name_of(&self, version: u64, state: StateId) -> String {
        let definition = self.versions.get(&version).expect("versions are never removed");
        definition.state_name(state).to_owned()
    }

    fn event_of(&self, version: u64, event: u16) -> String {
        let definition = self.versions.get(&version).expect("versions are never removed");
        definition.event_name(event).to_owned()
    }
}

/// Formats the cursor for a list that is sorted by the time at which instances entered their state.
pub(crate) fn format_age_cursor((at_ms, id): &AgeKey) -> String {
    format!("{at_ms} {id}")
}

pub(crate) fn parse_age_cursor(cursor: &str) -> Option<AgeKey> {
    let (at_ms, id) = cursor.split_once(' ')?;
    Some((at_ms.parse().ok()?, id.into()))
}

fn transition_record(
    machine: &Machine,
    transition: &TransitionRecord,
    revision: u64,
) -> HistoryRecord<String> {
    let to = machine.name_of(transition.version, transition.to);
    let from = || machine.name_of(transition.version, transition.from);
    let what = match transition.cause {
        Cause::Creation => HistoryKind::Created { to },
        Cause::Event(event) => HistoryKind::Committed {
            event: machine.event_of(transition.version, event),
            from: from(),
            to,
        },
        Cause::Timeout => HistoryKind::TimedOut { from: from(), to },
        Cause::Force => HistoryKind::Forced { from: from(), to },
        Cause::Migration => HistoryKind::Migrated { to },
    };
    history_record(what, revision, transition.version, &transition.meta)
}

fn rejection_record(machine: &Machine, rejection: &RejectionRecord) -> HistoryRecord<String> {
    let (event, to) = match &rejection.trigger {
        Trigger::Event(name) => (Some(name.clone()), None),
        Trigger::State(name) | Trigger::Force(name) => (None, Some(name.clone())),
    };
    let state = machine.name_of(rejection.version, rejection.state);
    let what = HistoryKind::Rejected { event, to, state, code: rejection.code };
    history_record(what, rejection.revision, rejection.version, &rejection.meta)
}

/// The maximum number of instances that one call of [`Registry::list`] looks at. It is limited
/// because `apply` waits while a read runs.
pub const MAX_LIST_SCAN: usize = 100_000;
/// A history page ends when its proposal data reaches this size, in bytes. Limiting only the number
/// of records would allow huge pages.
const HISTORY_PAGE_BYTES: usize = 4 << 20;

/// The maximum number of events that one call of [`Registry::feed_after`] looks at.
const MAX_FEED_SCAN: usize = 20_000;
