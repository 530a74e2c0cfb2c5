//! Queries for instances and their histories.

use quorate_api::history::HistoryPage;
use quorate_api::instance::{Instance, InstanceSummary};
use quorate_definition::expr::{Data, Expression};
use quorate_definition::meter::Meter;
use quorate_definition::{field, is_within_path};

use super::{PAGE_BYTES, QueryError, reading};
use crate::apply::condition::Condition;
use crate::store::event::Event;
use crate::store::instance::Loaded;
use crate::store::log::EventId;
use crate::store::machine::Machine;
use crate::store::{View, decode, key};

/// The maximum number of instances that one call of [`View::list`] looks at.
pub const MAX_LIST_SCAN: usize = 100_000;

/// What it costs to read an instance that an index refers to, rather than the next one by id.
const RANDOM_READ_COST: usize = 8;
/// The work that a page may spend on sorting the instances with a prefix by age.
const SORT_BUDGET: usize = 10_000;
/// A page ends when its contexts reach this size as JSON, in bytes.
const PAGE_CONTEXT_BYTES: usize = 1 << 20;

/// Selects the instances that a list query returns.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Filter {
    /// Only instances whose id starts with this text.
    pub prefix: String,
    /// Only instances in this state or its descendants.
    pub state: Option<String>,
    /// Only instances that entered their leaf at or before this time, in milliseconds since the
    /// Unix epoch.
    pub before_ms: Option<u64>,
    /// Only instances that satisfy this [expression](https://cel.dev), as in `ctx.amount > 100`.
    pub condition: Option<String>,
    /// The value of `now` in `condition`, in milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// Whether each row includes the context of its instance.
    pub with_context: bool,
}

/// A filter in parsed form, with the budget of one page.
pub(super) struct Selection<'a> {
    prefix: &'a str,
    state: Option<&'a str>,
    condition: Condition<'a>,
    pub(super) equalities: Vec<(&'a str, Data)>,
    /// Whether the condition is nothing but one equality.
    pub(super) is_equality: bool,
    meter: &'a Meter,
}

impl<'a> Selection<'a> {
    pub(super) fn new(
        machine: &'a Machine,
        filter: &'a Filter,
        meter: &'a Meter,
    ) -> Result<Selection<'a>, QueryError> {
        let (state, text) = (filter.state.as_deref(), filter.condition.as_deref());
        state.map_or(Ok(()), |state| machine.check_state(state))?;
        let condition =
            Condition::new(text, machine, filter.now_ms, &Meter::default()).map_err(|error| {
                QueryError::Condition { what: error.describe(text.unwrap_or_default(), machine) }
            })?;
        let (latest, parsed) = (machine.latest(), condition.parsed(machine.latest().version()));
        let equalities = parsed.map(|it| it.equalities(latest.context())).unwrap_or_default();
        let is_equality = parsed.is_some_and(Expression::is_equality);
        Ok(Selection { prefix: &filter.prefix, state, condition, equalities, is_equality, meter })
    }

    /// Passes an instance to `accept` if it matches. Returns whether to go on.
    fn offer(&mut self, loaded: &Loaded<'_>, accept: impl FnOnce(&Loaded<'_>) -> bool) -> bool {
        self.meter.charge(1);
        self.meter.start_instance();
        let is_match = loaded.id.starts_with(self.prefix)
            && self.state.is_none_or(|state| is_within_path(loaded.state_name(), state))
            && self.condition.holds(loaded, self.meter);
        (!is_match || accept(loaded)) && !self.meter.is_exhausted()
    }
}

impl View {
    /// Returns the current state and context of an instance.
    ///
    /// # Errors
    /// If the machine or the instance does not exist, or the store fails.
    pub fn instance(&self, machine: &str, id: &str) -> Result<Instance, QueryError> {
        let Loaded { instance, definition, .. } = reading(|| self.find(machine, id))?;
        Ok(Instance {
            machine: machine.to_owned(),
            id: id.to_owned(),
            state: definition.state_name(instance.state).to_owned(),
            is_final: definition.is_final(instance.state),
            revision: instance.revision,
            version: instance.version,
            allowed: definition.allowed(instance.state).map(str::to_owned).collect(),
            context: field::to_json(definition.context(), &instance.context),
            deadline_ms: instance.deadline_ms(),
            timers: instance.timers.scheduled().map(|timer| timer.describe(&definition)).collect(),
            tasks: reading(|| Ok(self.tasks_of_instance(&instance)))?,
            created_ms: instance.created_ms,
            since_ms: instance.since_ms,
            changed_ms: instance.changed_ms,
            index: instance.index,
            etag: self.etag(&instance),
        })
    }

    /// Returns at most `limit` instances that match the filter, sorted by id, or oldest first if
    /// `Filter::before_ms` is set. If more instances may follow, also returns the value of `after`
    /// for the next page. A page may be shorter than `limit`, because one call scans at most
    /// [`MAX_LIST_SCAN`] instances, and fewer if they are large, the condition is expensive or the
    /// order is by age. In id order, an equality on an indexed field limits the scan to the
    /// instances that satisfy it. So does a prefix, in age order only if few ids have it.
    ///
    /// # Errors
    /// If the machine or the state does not exist, the condition is not valid, or the store fails.
    pub fn list(
        &self,
        machine: &str,
        filter: &Filter,
        limit: usize,
        after: Option<&str>,
    ) -> Result<(Vec<InstanceSummary>, Option<String>), QueryError> {
        let found = self.machine(machine)?;
        let meter = &Meter::new(MAX_LIST_SCAN);
        let selection = &mut Selection::new(found, filter, meter)?;
        let (mut rows, mut json) = (Vec::new(), Vec::new());
        let accept = |loaded: &Loaded<'_>| {
            let Loaded { id, instance, definition, .. } = loaded;
            let context = filter.with_context.then(|| {
                field::write_json(definition.context(), &instance.context, &mut json);
                field::to_json(definition.context(), &instance.context)
            });
            rows.push(InstanceSummary {
                id: (*id).to_owned(),
                state: loaded.state_name().to_owned(),
                revision: instance.revision,
                version: instance.version,
                created_ms: instance.created_ms,
                since_ms: instance.since_ms,
                changed_ms: instance.changed_ms,
                etag: self.etag(instance),
                context,
            });
            rows.len() < limit && json.len() < PAGE_CONTEXT_BYTES
        };
        let next = reading(|| match filter.before_ms {
            _ if limit == 0 => Ok(after.map(str::to_owned)),
            Some(before_ms) => Ok(self.select_by_age(found, selection, before_ms, after, accept)),
            None => Ok(self.select_by_id(found, selection, after, accept)),
        })?;
        Ok((rows, next))
    }

    /// Passes the matching instances to `accept`, until it returns false or the budget is spent.
    /// Returns the cursor for the next page.
    pub(super) fn select_by_id(
        &self,
        machine: &Machine,
        selection: &mut Selection<'_>,
        after: Option<&str>,
        mut accept: impl FnMut(&Loaded<'_>) -> bool,
    ) -> Option<String> {
        let (meter, prefix) = (selection.meter, selection.prefix);
        let start = just_before(prefix);
        let start = after.max(start.as_deref());
        if let Some(found) = self.find_equal(machine, &selection.equalities, selection.state, start)
        {
            let mut found =
                found.take_while(|(id, _)| id.as_str() < prefix || id.starts_with(prefix));
            let (last, _) = found.find(|(id, _)| {
                meter.charge(RANDOM_READ_COST);
                !selection.offer(&self.load_indexed(machine, id, meter), &mut accept)
            })?;
            return found.next().map(|_| last);
        }
        let (from, to) = key::instances(machine.handle, prefix, after);
        let mut all = self.range(&from, &to);
        let (last, _) = all.find(|(key, record)| {
            let loaded = machine.decode_instance(key::id_of(key), key.clone(), record, meter);
            !selection.offer(&loaded, &mut accept)
        })?;
        all.next().map(|_| key::id_of(&last).to_owned())
    }

    /// Like `select_by_id`, for the instances that entered their state at or before `before_ms`.
    fn select_by_age(
        &self,
        machine: &Machine,
        selection: &mut Selection<'_>,
        before_ms: u64,
        after: Option<&str>,
        mut accept: impl FnMut(&Loaded<'_>) -> bool,
    ) -> Option<String> {
        let slots =
            selection.state.map_or_else(|| machine.all_occupied(), |it| machine.occupied(it));
        let after = after.and_then(|cursor| cursor.parse().ok()).map(EventId);
        // Opening the indexes does not count, or a page might end before its first instance.
        let (seeks, mut next) = (Meter::default(), None);
        let few = self.few_by_age(machine, selection.prefix);
        let all = few.is_none().then(|| self.by_age(machine, &slots, after, &seeks));
        let few = few.into_iter().flatten().filter(|(entered, _)| Some(*entered) > after);
        for (entered, id) in few.chain(all.into_iter().flatten()) {
            let loaded = self.load_indexed(machine, &id, selection.meter);
            if self.head.time_resets.since_ms(&loaded.instance) > before_ms {
                break;
            }
            if next.is_some() {
                return next;
            }
            selection.meter.charge(RANDOM_READ_COST);
            next = (!selection.offer(&loaded, &mut accept)).then(|| entered.0.to_string());
        }
        None
    }

    /// Sorts the instances with a prefix by age. Returns `None` if there are too many.
    fn few_by_age(&self, machine: &Machine, prefix: &str) -> Option<Vec<(EventId, String)>> {
        if prefix.is_empty() {
            return None;
        }
        let meter = Meter::new(SORT_BUDGET);
        let (from, to) = key::instances(machine.handle, prefix, None);
        let with_age = self.range(&from, &to).map(|(key, record)| {
            meter.charge(1);
            let loaded = machine.decode_instance(key::id_of(&key), key.clone(), &record, &meter);
            (!meter.is_exhausted()).then(|| (loaded.instance.entered, loaded.id.to_owned()))
        });
        let mut found: Vec<_> = with_age.collect::<Option<_>>()?;
        found.sort_unstable();
        Some(found)
    }

    /// Returns one page of an instance's history, by default from the oldest revision. The records
    /// of one revision are never split across pages, so a page may have more than `limit` records.
    ///
    /// # Errors
    /// If the machine or the instance does not exist, the history no longer has the revision, or
    /// the store fails.
    pub fn history(
        &self,
        machine: &str,
        id: &str,
        from_revision: Option<u64>,
        limit: usize,
    ) -> Result<HistoryPage<String>, QueryError> {
        reading(|| self.read_history(machine, id, from_revision, limit))
    }

    fn read_history(
        &self,
        machine: &str,
        id: &str,
        from_revision: Option<u64>,
        limit: usize,
    ) -> Result<HistoryPage<String>, QueryError> {
        let loaded = self.find(machine, id)?;
        let oldest_revision = loaded.instance.history.oldest_revision;
        let from = from_revision.unwrap_or(oldest_revision).max(1);
        if from < oldest_revision {
            return Err(QueryError::Compacted { from, oldest_revision });
        }
        Ok(self.history_page(&loaded, (from, from_revision.is_none()), limit).0)
    }

    /// Reads a page that starts at the revision `from`, and returns it with the size of its data.
    /// If it `is_first`, it also has the rejections that are older than that revision.
    pub(super) fn history_page(
        &self,
        Loaded { id, instance, definition, .. }: &Loaded<'_>,
        (from, is_first): (u64, bool),
        limit: usize,
    ) -> (HistoryPage<String>, usize) {
        let mut page = HistoryPage {
            machine: definition.name().to_owned(),
            id: (*id).to_owned(),
            records: Vec::new(),
            oldest_revision: instance.history.oldest_revision,
            rejections_dropped: instance.history.first_rejection,
            next: None,
        };
        let rejections: Vec<_> = self.rejections(&instance.history).collect();
        let mut rejections = (rejections.iter().map(|record| decode::<Event<'_>>(record)))
            .filter(|rejection| is_first || rejection.revision >= from)
            .peekable();
        let (mut run, mut bytes) = (Vec::new().into_iter(), 0);
        for revision in from..=instance.revision {
            while let Some(rejection) = rejections.next_if(|it| it.revision < revision) {
                bytes += rejection.payload_bytes();
                page.records.push(rejection.to_record());
            }
            if revision > from && (page.records.len() >= limit || bytes >= PAGE_BYTES) {
                page.next = Some(revision);
                return (page, bytes);
            }
            if run.as_slice().is_empty() {
                run = self.history_run(instance, revision).into_iter();
            }
            let record = run.next().expect("a run starts with the requested revision");
            let event: Event<'_> = decode(&record);
            bytes += event.payload_bytes();
            page.records.push(event.to_record());
        }
        for rejection in rejections {
            bytes += rejection.payload_bytes();
            page.records.push(rejection.to_record());
        }
        (page, bytes)
    }

    fn find<'a>(&self, machine: &str, id: &'a str) -> Result<Loaded<'a>, QueryError> {
        self.load(self.machine(machine)?, id, &Meter::default()).ok_or_else(|| {
            QueryError::InstanceNotFound { machine: machine.to_owned(), id: id.to_owned() }
        })
    }
}

/// Returns a text below `prefix` such that hardly any id lies between them, because an index can
/// only be read from after an id. `None` for the empty prefix.
fn just_before(prefix: &str) -> Option<String> {
    let mut text = prefix.to_owned();
    let last = text.pop()?;
    text.extend(('\0'..last).next_back().into_iter().flat_map(|lower| [lower, char::MAX]));
    Some(text)
}
