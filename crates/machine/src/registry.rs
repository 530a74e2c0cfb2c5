//! The replicated state machine: all definitions and instances. Commands change it in the order of the log.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use quorate_api::outcome::{Committed, Created, Ignored};
use quorate_replica::state_machine::{Context, Snapshot, StateMachine};

use crate::agenda::Indexes;
use crate::canonical::hash_of;
use crate::command::{Command, ProposeCommand};
use crate::data::Data;
use crate::definition::Definition;
use crate::feed::{EventKind, Feed};
use crate::fields::{self, parse_object, read_values};
use crate::fire::{
    Decision, EvalContext, MAX_SUGGESTIONS_FROM, Occupancy, admit, deadline, fire, group_cost, time_out,
};
use crate::hash::Hash;
use crate::instance::{Cause, Instance, RecordMeta, RequestDetails, StateChange};
use crate::limits::Limits;
use crate::machine::Machine;
use crate::meter::{Meter, WRITE_COST};
use crate::payload::Payload;
use crate::principals::{AccessChange, Principals, Requester};
use crate::reason::{FieldSource, Reason};
use crate::reply::{DefineOutcome, Defined, InstanceState, Rejected, Reply, TableChanged};
use crate::snapshot;
use crate::suggest::did_you_mean;
use crate::table_outcome::TableOutcome;
use crate::webhooks::{WebhookChange, Webhooks};

/// The highest feature level that this release of the registry supports.
///
/// A release that adds a command or changes the effect of one must raise it, and must keep the old behavior while the cluster's level is lower.
pub const MAX_FEATURE_LEVEL: u16 = 1;

/// All definitions and instances. It always has the built-in machine `lifecycle`.
///
/// ```
/// let registry = quorate_machine::Registry::new();
/// assert_eq!(registry.count("lifecycle").unwrap().states["Init"], 0);
/// ```
#[derive(Clone, Debug)]
pub struct Registry {
    pub(crate) limits: Limits,
    pub(crate) machines: BTreeMap<Arc<str>, Machine>,
    /// The number of instances. Invariant: the sum over all machines.
    pub(crate) instances: u64,
    pub(crate) principals: Principals,
    /// The secondary indexes of the instances. Invariant: every instance is indexed.
    pub(crate) indexes: Indexes,
    /// The size of all definitions, in bytes.
    pub(crate) definitions_bytes: u64,
    pub(crate) feed: Feed,
    pub(crate) webhooks: Webhooks,
}

impl Default for Registry {
    fn default() -> Registry {
        Registry::new()
    }
}

impl Registry {
    /// A registry with only the built-in machine.
    pub fn new() -> Registry {
        Registry::with_limits(Limits::default())
    }

    /// A new registry with the given limits instead of the defaults.
    pub fn with_limits(limits: Limits) -> Registry {
        let mut registry = Registry {
            limits,
            machines: BTreeMap::new(),
            instances: 0,
            principals: Principals::default(),
            indexes: Indexes::default(),
            definitions_bytes: 0,
            feed: Feed::default(),
            webhooks: Webhooks::default(),
        };
        registry.put(Arc::new(Definition::lifecycle()));
        registry
    }

    /// Adds a version to its machine.
    pub(crate) fn put(&mut self, definition: Arc<Definition>) {
        let machine = self.machines.entry(definition.name().into()).or_default();
        machine.counts.insert(definition.version(), vec![0; definition.state_count()]);
        let bytes = definition.canonical_json().len() as u64;
        if machine.versions.insert(definition.version(), definition).is_none() {
            self.definitions_bytes += bytes;
        }
    }

    fn define(&mut self, context: &Context, canonical_json: &str, hash: Hash) -> Reply {
        let (outcome, machine, version) = match examine(canonical_json, hash) {
            Ok(definition) => {
                let (name, version) = (definition.name().to_owned(), definition.version());
                let outcome = self.outcome_of(&definition);
                if outcome == DefineOutcome::New {
                    self.feed.emit_machine_event(
                        &definition,
                        EventKind::Defined,
                        RecordMeta::new(context, None),
                    );
                    self.put(Arc::new(definition));
                }
                (outcome, name, version)
            }
            Err(outcome) => (outcome, String::new(), 0),
        };
        let (index, term) = (context.entry.index.0, context.entry.term.0);
        Reply::Defined(Defined { outcome, machine, version, hash, index, term })
    }

    /// Decides whether the registry adds a valid definition. The registry does not add it if the same or a newer version of the machine exists, or if
    /// a size limit is reached.
    fn outcome_of(&self, definition: &Definition) -> DefineOutcome {
        if let Some(machine) = self.machines.get(definition.name()) {
            if let Some(existing) = machine.versions.get(&definition.version()) {
                return if existing.hash() == definition.hash() {
                    DefineOutcome::Unchanged
                } else {
                    DefineOutcome::VersionTaken { hash: existing.hash() }
                };
            }
            let latest = machine.latest().version();
            if definition.version() < latest {
                return DefineOutcome::NotNewer { latest };
            }
        }
        if let Some((state, version)) = self.unknown_old_state(definition) {
            return DefineOutcome::UnknownOldState { state, version };
        }
        let definitions: usize = self.machines.values().map(|machine| machine.versions.len()).sum();
        if definitions >= self.limits.max_definitions {
            return DefineOutcome::LimitReached { max_definitions: self.limits.max_definitions };
        }
        if self.bytes() >= self.limits.max_bytes {
            return DefineOutcome::Full { max_bytes: self.limits.max_bytes };
        }
        DefineOutcome::New
    }

    pub(crate) fn create(
        &mut self,
        context: &Context,
        name: String,
        id: String,
        given: Option<&str>,
        meter: &Meter,
    ) -> Reply {
        self.time_out(context, &name, &id, meter);
        meter.start_instance();
        let (instances, max_instances) = (self.instances, self.limits.max_instances);
        let (bytes, max_bytes) = (self.bytes(), self.limits.max_bytes);
        let Some(machine) = self.machines.get(name.as_str()) else {
            return self.machine_not_found(context, &name);
        };
        if let Some(instance) = machine.instances.get(id.as_str()) {
            let instance = state_of(machine.definition_of(instance), instance);
            return reject(context, Reason::AlreadyExists { id }, Some(instance));
        }
        if instances >= self.limits.with_reserve(max_instances, machine.total()) {
            return reject(context, Reason::InstanceLimit { instances, max_instances }, None);
        }
        if bytes >= self.limits.with_reserve(max_bytes, machine.total()) {
            return reject(context, Reason::MemoryLimit { bytes, max_bytes }, None);
        }
        let definition = Arc::clone(machine.latest());
        let (version, state) = (definition.version(), definition.initial());
        let occupancy = Occupancy { machine, indexes: &self.indexes };
        let entered = match begin(&definition, context, &id, given, occupancy, meter) {
            Ok(entered) => entered,
            Err(reason) => return reject(context, reason, None),
        };
        let instance = Instance::create(version, state, entered, RecordMeta::new(context, None));
        meter.charge(write_cost(&definition, &instance));
        let shared_id = id.as_str().into();
        self.feed.emit_transition(&definition, &shared_id, &instance);
        self.put_instance(&definition, shared_id, Arc::new(instance));
        Reply::Created(Created {
            machine: name,
            id,
            state: definition.state_name(state).to_owned(),
            revision: 1,
            version,
            index: context.entry.index.0,
            term: context.entry.term.0,
        })
    }

    /// Applies a proposal to an instance. The callback `meta` receives the proposal's data and returns the metadata for the history record.
    pub(crate) fn propose(
        &mut self,
        context: &Context,
        proposal: ProposeCommand,
        meta: impl FnOnce(Option<String>) -> RecordMeta,
        meter: &Meter,
    ) -> Reply {
        self.time_out(context, &proposal.machine, &proposal.id, meter);
        meter.start_instance();
        let Some(machine) = self.machines.get(proposal.machine.as_str()) else {
            return self.machine_not_found(context, &proposal.machine);
        };
        let Some(instance) = machine.instances.get(proposal.id.as_str()) else {
            let ProposeCommand { machine, id, .. } = proposal;
            return reject(context, Reason::InstanceNotFound { machine, id }, None);
        };
        let ProposeCommand { id, trigger, data, expect, roles, .. } = proposal;
        let definition = Arc::clone(machine.definition_of(instance));
        let occupancy = Occupancy { machine, indexes: &self.indexes };
        let eval = EvalContext::of(&id, instance, context, roles.as_deref(), occupancy, meter);
        match fire(&definition, &eval, &trigger, &Payload::new(data.as_deref()), &expect) {
            Decision::Transition { event, change: step } => {
                let name = definition.shared_name();
                Reply::Committed(self.transition(context, &name, &id, (event, step), meta(data), meter))
            }
            Decision::Ignore { event } => Reply::Ignored(Ignored {
                event: definition.event_name(event).to_owned(),
                state: definition.state_name(instance.state).to_owned(),
                revision: instance.revision,
                version: instance.version,
                index: context.entry.index.0,
                term: context.entry.term.0,
            }),
            Decision::Reject { reason } => {
                let (at, code) = (state_of(&definition, instance), reason.code());
                self.record_rejection(&definition.shared_name(), &id, |instance, limits| {
                    instance.record_rejection(trigger, code, meta(data), limits);
                });
                reject(context, reason, Some(at))
            }
        }
    }

    /// Applies a transition that an event has caused or an operator has forced.
    pub(crate) fn transition(
        &mut self,
        context: &Context,
        machine: &Arc<str>,
        id: &str,
        (event, step): (Option<u16>, StateChange),
        meta: RecordMeta,
        meter: &Meter,
    ) -> Committed {
        let (cause, to) = (event.map_or(Cause::Force, Cause::Event), step.to);
        let (from, revision, version) = self.change(machine, id, meter, |instance, limits| {
            let from = instance.state;
            instance.transition(cause, step, meta, limits);
            (from, instance.revision, instance.version)
        });
        let definition = &self.machines[machine].versions[&version];
        Committed {
            event: event.map_or(FORCED, |event| definition.event_name(event)).to_owned(),
            from: definition.state_name(from).to_owned(),
            to: definition.state_name(to).to_owned(),
            revision,
            version,
            index: context.entry.index.0,
            term: context.entry.term.0,
        }
    }

    /// Applies `change` to an instance, updates the counts and the indexes, and adds an event to the feed.
    pub(crate) fn change<T>(
        &mut self,
        machine: &Arc<str>,
        id: &str,
        meter: &Meter,
        change: impl FnOnce(&mut Instance, &Limits) -> T,
    ) -> T {
        let found = self.machines.get_mut(machine).expect("the machine of an instance stays");
        let (id, shared) = found.instances.get_mut(id).expect("only an existing instance changes");
        let instance = Arc::make_mut(shared);
        let before = (instance.version, instance.state);
        let old = &found.versions[&instance.version];
        meter.charge(index_cost(old, instance));
        self.indexes.remove(old, id, instance);
        let result = change(instance, &self.limits);
        let definition = &found.versions[&instance.version];
        meter.charge(write_cost(definition, instance));
        self.indexes.add(definition, id, instance);
        self.feed.emit_transition(definition, id, instance);
        let after = (instance.version, instance.state);
        if before != after {
            found.count(before, -1);
            found.count(after, 1);
        }
        result
    }

    /// Adds a rejection to the history of an instance. The secondary indexes need no update.
    fn record_rejection(
        &mut self,
        machine: &Arc<str>,
        id: &str,
        record_rejection: impl FnOnce(&mut Instance, &Limits),
    ) {
        let found = self.machines.get_mut(machine).expect("the machine of an instance stays");
        let (_, shared) = found.instances.get_mut(id).expect("only an existing instance refuses");
        let instance = Arc::make_mut(shared);
        self.indexes.bytes -= instance.size();
        record_rejection(instance, &self.limits);
        self.indexes.bytes += instance.size();
    }

    /// Handles the timeout of an instance if it has expired: makes the timeout transition, or deletes the instance if its state is final.
    /// Call it before applying a command to the instance.
    pub(crate) fn time_out(&mut self, context: &Context, machine: &str, id: &str, meter: &Meter) {
        if self.indexes.next_deadline().is_none_or(|(at_ms, ..)| *at_ms > context.timestamp_ms) {
            // Fast path: usually no timeout has expired, so the instance need not be looked up.
            return;
        }
        let Some(found) = self.machines.get(machine) else { return };
        let Some(instance) = found.instances.get(id) else { return };
        if instance.deadline_ms.is_none_or(|deadline_ms| deadline_ms > context.timestamp_ms) {
            return;
        }
        let definition = found.definition_of(instance);
        let name = definition.shared_name();
        let occupancy = Occupancy { machine: found, indexes: &self.indexes };
        meter.start_instance();
        match time_out(definition, &EvalContext::of(id, instance, context, None, occupancy, meter)) {
            Some(step) => {
                let meta = RecordMeta::with(context, RequestDetails::default());
                self.change(&name, id, meter, |instance, limits| {
                    instance.transition(Cause::Timeout, step, meta, limits)
                });
            }
            None => {
                self.delete_with_event(&name, id, RecordMeta::with(context, RequestDetails::default()), meter)
            }
        }
    }

    /// Handles expired timeouts until `MAX_TIMEOUTS_PER_ENTRY` or the evaluation budget is reached. The rest are handled with later log entries.
    pub(crate) fn fire_due_timeouts(&mut self, context: &Context) {
        let meter = Meter::default();
        for _ in 0..MAX_TIMEOUTS_PER_ENTRY {
            let due = self.indexes.next_deadline().filter(|(at_ms, ..)| *at_ms <= context.timestamp_ms);
            let Some((_, id, machine)) = due.cloned() else { return };
            self.time_out(context, &machine, &id, &meter);
            if meter.is_exhausted() {
                return;
            }
        }
    }

    /// Adds an instance.
    pub(crate) fn put_instance(&mut self, definition: &Definition, id: Arc<str>, instance: Arc<Instance>) {
        self.indexes.add(definition, &id, &instance);
        let is_new = self.restore_instance(definition, id, instance);
        assert!(is_new, "nobody adds an instance that exists");
    }

    /// Adds an instance without updating the secondary indexes. Returns false if the id exists already.
    pub(crate) fn restore_instance(
        &mut self,
        definition: &Definition,
        id: Arc<str>,
        instance: Arc<Instance>,
    ) -> bool {
        let machine = self.machines.get_mut(definition.name()).expect("the machine of an instance stays");
        machine.count((instance.version, instance.state), 1);
        self.instances += 1;
        machine.instances.insert(id, instance).is_none()
    }

    /// Deletes an instance with its history, and adds an event to the feed.
    pub(crate) fn delete_with_event(
        &mut self,
        machine: &Arc<str>,
        id: &str,
        meta: RecordMeta,
        meter: &Meter,
    ) {
        let (definition, id, instance) = self.delete_instance(machine, id);
        // Freeing the history takes time too.
        meter.charge(
            write_cost(&definition, &instance) + instance.transitions.len() + instance.rejections.len(),
        );
        self.feed.emit_deletion(&definition, &id, &instance, meta);
    }

    /// Removes an instance with its history. Returns it with its definition.
    pub(crate) fn delete_instance(
        &mut self,
        machine: &Arc<str>,
        id: &str,
    ) -> (Arc<Definition>, Arc<str>, Arc<Instance>) {
        let found = self.machines.get_mut(machine).expect("the machine of an instance stays");
        let (id, instance) = found.instances.remove_entry(id).expect("only an existing instance is deleted");
        let definition = Arc::clone(found.definition_of(&instance));
        self.indexes.remove(&definition, &id, &instance);
        found.count((instance.version, instance.state), -1);
        self.instances -= 1;
        (definition, id, instance)
    }

    /// The number of all instances.
    pub fn instances(&self) -> u64 {
        self.instances
    }

    /// The memory of all instances and definitions, in bytes: an estimate.
    pub fn bytes(&self) -> u64 {
        self.indexes.bytes + self.definitions_bytes
    }

    /// A copy of the table of principals. Later commands do not affect the copy.
    pub fn principals(&self) -> Principals {
        self.principals.clone()
    }

    fn change_access(
        &mut self,
        context: &Context,
        change: Option<AccessChange>,
        requester: Option<&Requester>,
    ) -> Reply {
        let outcome = match change {
            Some(change) => {
                match requester.and_then(|requester| self.principals.authorize(&change, requester)) {
                    Some(rejection) => rejection,
                    None => self.principals.apply(change, self.limits.max_principals),
                }
            }
            None => TableOutcome::Invalid,
        };
        let (index, term) = (context.entry.index.0, context.entry.term.0);
        Reply::Table(TableChanged { outcome, index, term })
    }

    /// A copy of the table of webhooks. Later commands do not affect the copy.
    pub fn webhooks(&self) -> Webhooks {
        self.webhooks.clone()
    }

    fn change_webhook(&mut self, context: &Context, change: Option<(String, WebhookChange)>) -> Reply {
        let (index, term) = (context.entry.index.0, context.entry.term.0);
        let outcome = match (change, self.feed_end()) {
            (Some((name, change)), Some(end)) => self.webhooks.apply(index, name, change, end),
            _ => TableOutcome::Invalid,
        };
        Reply::Table(TableChanged { outcome, index, term })
    }

    pub(crate) fn machine_not_found(&self, context: &Context, name: &str) -> Reply {
        let close = self.suggest_machine(name).map(str::to_owned);
        reject(context, Reason::MachineNotFound { machine: name.to_owned(), close }, None)
    }

    /// Suggests an existing machine name that is similar to `name`. Compares at most `MAX_SUGGESTIONS_FROM` names.
    pub(crate) fn suggest_machine(&self, name: &str) -> Option<&str> {
        did_you_mean(name, self.machines.keys().take(MAX_SUGGESTIONS_FROM).map(AsRef::as_ref))
    }
}

/// Checks that `hash` is the hash of `canonical_json`, then parses that text as a definition.
fn examine(canonical_json: &str, hash: Hash) -> Result<Definition, DefineOutcome> {
    let actual = hash_of(canonical_json);
    if actual != hash {
        return Err(DefineOutcome::HashMismatch { actual });
    }
    Definition::from_canonical_json(canonical_json).map_err(|_| DefineOutcome::Invalid)
}

/// Computes the initial context and deadline of a new instance, and checks the instance limit of the initial state.
fn begin(
    definition: &Definition,
    context: &Context,
    id: &str,
    given: Option<&str>,
    occupancy: Occupancy<'_>,
    meter: &Meter,
) -> Result<(Vec<Data>, Option<u64>), Reason> {
    let values =
        parse_object(given, meter).and_then(|object| read_values(definition.context(), &object, meter));
    let values = values.map_err(|misfit| Reason::InvalidField { of: FieldSource::Context, misfit })?;
    let (now_ms, occupancy) = (context.timestamp_ms, Some(occupancy));
    let eval = EvalContext::at(definition.initial(), 0, meter);
    let eval = EvalContext { id, context: &values, now_ms, occupancy, ..eval };
    admit(definition, &eval)?;
    let deadline_ms = deadline(definition, &eval)?;
    Ok((values, deadline_ms))
}

/// The cost of adding an instance to the secondary indexes, or of removing it.
fn index_cost(definition: &Definition, instance: &Instance) -> usize {
    fields::size_cost(&instance.context) + group_cost(definition, instance.state, &instance.context)
}

fn write_cost(definition: &Definition, instance: &Instance) -> usize {
    WRITE_COST + index_cost(definition, instance)
}

pub(crate) fn state_of(definition: &Definition, instance: &Instance) -> InstanceState {
    InstanceState {
        state: definition.state_name(instance.state).to_owned(),
        revision: instance.revision,
        version: instance.version,
    }
}

pub(crate) fn reject(context: &Context, reason: Reason, instance: Option<InstanceState>) -> Reply {
    let (index, term) = (context.entry.index.0, context.entry.term.0);
    Reply::Rejected(Rejected { reason, instance, index, term })
}

/// The event name that is reported for a forced transition. No declared event can have this name.
const FORCED: &str = "(force)";

/// The maximum number of expired instance timeouts that are handled when one log entry is applied. The limit keeps later proposals from waiting too long.
const MAX_TIMEOUTS_PER_ENTRY: usize = 1_000;

impl Registry {
    /// Validates and applies a command, and returns its reply. Applying a proposal takes about a microsecond.
    fn decide(&mut self, context: &Context, command: Command) -> Reply {
        // The API validates commands before they are proposed. This check is the fallback: it rejects an invalid command in the same way on every node.
        // A signed proposal is checked when it is parsed, in `propose_signed`.
        let checked = if matches!(command, Command::Signed(_)) { Ok(()) } else { command.check() };
        let rejection = checked.err().map(|error| Reason::invalid(&error));
        let meter = &Meter::default();
        match (command, rejection) {
            (Command::Define { canonical_json, hash }, None) => self.define(context, &canonical_json, hash),
            (Command::Define { hash, .. }, Some(_)) => Reply::Defined(Defined {
                outcome: DefineOutcome::Invalid,
                machine: String::new(),
                version: 0,
                hash,
                index: context.entry.index.0,
                term: context.entry.term.0,
            }),
            (Command::Create { machine, id, context: given }, None) => {
                self.create(context, machine, id, given.as_deref(), meter)
            }
            (Command::Propose(proposal), None) => {
                self.propose(context, proposal, |data| RecordMeta::new(context, data), meter)
            }
            (Command::Signed(signed), None) => self.propose_signed(context, signed, meter),
            (Command::Take(take), None) => self.take(context, take, meter),
            (Command::Transact(steps), None) => self.transact(context, steps, meter),
            (Command::Delete { machine, id, force }, None) => self.delete(context, machine, id, force, meter),
            (Command::Drop { machine }, None) => self.drop_machine(context, &machine),
            (Command::Migrate { machine, after }, None) => {
                self.migrate(context, &machine, after.as_deref(), meter)
            }
            (Command::Access(change), rejection) => {
                self.change_access(context, rejection.is_none().then_some(change), None)
            }
            (Command::AccessBy { change, requester }, rejection) => {
                self.change_access(context, rejection.is_none().then_some(change), Some(&requester))
            }
            (Command::Webhook { name, change }, rejection) => {
                self.change_webhook(context, rejection.is_none().then_some((name, change)))
            }
            (
                Command::Create { .. }
                | Command::Propose(_)
                | Command::Signed(_)
                | Command::Take(_)
                | Command::Transact(_)
                | Command::Delete { .. }
                | Command::Drop { .. }
                | Command::Migrate { .. },
                Some(reason),
            ) => reject(context, reason, None),
        }
    }
}

impl StateMachine for Registry {
    type Command = Command;
    type Reply = Reply;

    fn max_feature_level(&self) -> u16 {
        MAX_FEATURE_LEVEL
    }

    fn apply(&mut self, context: &Context, command: Command) -> Reply {
        self.feed.begin(context);
        let reply = self.decide(context, command);
        self.feed.evict_to_fit(self.limits.max_feed_bytes);
        reply
    }

    fn wake_at_ms(&self) -> Option<u64> {
        self.indexes.next_deadline().map(|(at_ms, ..)| *at_ms)
    }

    fn wake(&mut self, context: &Context) {
        self.feed.begin(context);
        self.fire_due_timeouts(context);
        self.feed.evict_to_fit(self.limits.max_feed_bytes);
    }

    /// Takes a cheap copy-on-write snapshot. It copies only pointers to chunks of instances: a few thousand pointers for a million instances. A chunk
    /// or an instance is copied only if it changes before the snapshot is written.
    fn snapshot(&self, _level: u16) -> Snapshot {
        let copy = Registry {
            limits: self.limits.clone(),
            machines: self.machines.clone(),
            instances: self.instances,
            principals: self.principals.clone(),
            // The indexes are not stored: `restore` rebuilds them.
            indexes: Indexes::default(),
            definitions_bytes: 0,
            feed: self.feed.clone(),
            webhooks: self.webhooks.clone(),
        };
        Box::new(move |out| snapshot::write(&copy, out))
    }

    fn restore(&mut self, source: &mut dyn io::Read) -> io::Result<()> {
        *self = snapshot::read(source, self.limits.clone())?;
        Ok(())
    }
}
