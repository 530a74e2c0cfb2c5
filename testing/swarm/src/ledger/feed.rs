//! Follows instances through their revisions.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_api::history::{HistoryKind, HistoryRecord};
use quorate_api::incident::{IncidentAction, WorkKind};
use quorate_api::relations::EventCauseKind;
use quorate_definition::Configuration;
use quorate_definition::invocation::{COMPENSATED_EVENT, UNDONE_EVENT};
use quorate_definition::message::SEND_REJECTED_EVENT;
use quorate_machine::{
    BulkAction, BulkCommand, Command, Definition, EventFilter, Import, ImportCommand, LogPosition,
    StateId, Trigger, View, is_within_path,
};

use super::queues::ALWAYS;
use super::{Account, Address, Case, Check, Counter, Ledger, address, skips_undo};
use crate::abstentions::{Excuse, Subject};
use crate::definitions::MACHINES;
use crate::definitions::chart::STREAM;

pub(super) type Record = HistoryRecord<String>;

/// How a revision has changed the active states.
pub(super) struct Change<'a> {
    pub(super) record: &'a Record,
    pub(super) old_definition: Arc<Definition>,
    pub(super) old_states: Configuration,
    /// The active states that it has entered. `None` stands for the top level.
    pub(super) entered: Vec<Option<StateId>>,
    /// Whether it has entered a state with `commit`, or passed through one.
    pub(super) commits: bool,
}

impl Change<'_> {
    pub(super) fn is_by_operator(&self) -> bool {
        matches!(self.record.kind, HistoryKind::Forced { .. } | HistoryKind::Migrated { .. })
    }

    pub(super) fn is_migration(&self) -> bool {
        matches!(self.record.kind, HistoryKind::Migrated { .. })
    }
}

/// The steps of a transaction, or else the command itself.
pub(super) fn steps_of(command: &Command) -> &[Command] {
    if let Command::Transact(steps) = command { steps } else { std::slice::from_ref(command) }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "no other command can force a state")]
fn forced_state(step: &Command) -> Option<&str> {
    let trigger = match step {
        Command::Propose(proposal) => &proposal.trigger,
        Command::Bulk(BulkCommand { action: BulkAction::Propose { trigger, .. }, .. }) => trigger,
        _ => return None,
    };
    if let Trigger::Force { state, .. } = trigger { Some(state) } else { None }
}

fn forces_deletion(step: &Command) -> bool {
    let is_forced = |it: &BulkAction| {
        matches!(it, BulkAction::Delete { force: true, .. } | BulkAction::Purge { force: true, .. })
    };
    matches!(step, Command::Delete { force: true, .. } | Command::Purge { force: true, .. })
        || matches!(step, Command::Bulk(it) if is_forced(&it.action))
}

/// The states below which forcing `target` exits and enters everything. `None` is the top level.
fn forced_domain(
    definition: &Definition,
    from: &Configuration,
    target: StateId,
) -> Option<StateId> {
    let region = definition.region(target);
    match from.regions().iter().find(|leaf| definition.region(**leaf) == region) {
        Some(_) if region == Some(target) => region,
        leaf => definition.domain(Some(*leaf.unwrap_or(&from.state())), target, true),
    }
}

fn imports_of<'a>(steps: &'a [Command], address: &Address) -> impl Iterator<Item = &'a Import> {
    steps.iter().filter_map(move |step| {
        let Command::Import(ImportCommand::Instance { machine, id, import, .. }) = step else {
            return None;
        };
        (machine == address.0 && *id == address.1).then_some(import)
    })
}

impl Ledger {
    /// Reads the events of a command, or of a wake entry.
    pub(super) fn follow_feed(&mut self, view: &View, command: Option<&Command>) -> Check {
        let all = &EventFilter::default();
        let Some(end) = view.feed_end() else { return Ok(()) };
        let mut position =
            self.position.or_else(|| Some(view.feed_start(all)?.log)).unwrap_or_default();
        let steps = command.map_or(&[][..], steps_of);
        // A bulk job forces all its instances into the same state.
        let job = self.job.as_ref().map(|job| job.command.clone());
        let mut forced = steps.iter().chain(&job).filter_map(forced_state).cycle();
        self.skips_undo = steps.iter().chain(&job).any(skips_undo);
        self.forces_deletion = steps.iter().chain(&job).any(forces_deletion);
        while position < end.log {
            let page =
                view.feed_after(position, all, 1_000).expect("the feed keeps its newest events");
            position = page.through.log;
            for event in page.events.iter().filter(|it| MACHINES.contains(&&*it.machine)) {
                let record = &event.record();
                let address = &address(&event.machine, &event.id);

                match &record.kind {
                    HistoryKind::Created { to } => {
                        self.follow_creation(view, address, record, to, event.position.log)?
                    }
                    HistoryKind::Committed { event, .. } => {
                        self.follow_event(view, address, record, event, command)?
                    }
                    HistoryKind::TimedOut { timer, .. } => {
                        let (latest_ms, may_retry) = (self.latest_ms, self.is_repairing());
                        self.account(address).fire_timer(timer, record, latest_ms, may_retry)?
                    }
                    HistoryKind::Deleted { purged, .. } => {
                        self.follow_deletion(view, address, record, *purged)?
                    }
                    HistoryKind::Incident { action, incident, work, name, .. } => {
                        self.follow_incident(view, address, *action, *incident, *work, name)?
                    }
                    HistoryKind::Forced { .. }
                    | HistoryKind::Migrated { .. }
                    | HistoryKind::Defined
                    | HistoryKind::Rejected { .. }
                    | HistoryKind::Other => {}
                }
                let target = if matches!(record.kind, HistoryKind::Forced { .. }) {
                    forced.next()
                } else {
                    None
                };
                self.follow_revision(view, address, record, target)?;
                // A transaction can create an id again after the retention of its import has ended.
                if let HistoryKind::Created { to } = &record.kind {
                    let imports =
                        imports_of(steps, address).filter(|it| is_within_path(to, &it.state));
                    imports.for_each(|it| self.note_import(address, it));
                }
            }
        }
        self.position = Some(position);
        Ok(())
    }

    pub(super) fn account(&mut self, address: &Address) -> &mut Account {
        self.instances.get_mut(address).expect("the feed has the creation of the instance")
    }

    fn follow_creation(
        &mut self,
        view: &View,
        address: &Address,
        record: &Record,
        state: &str,
        created: LogPosition,
    ) -> Check {
        let definition = view.definition(address.0, Some(record.version)).expect("it is in use");
        let parent = record.cause.as_ref().filter(|it| it.kind == EventCauseKind::Parent);
        if let Some(parent) = parent {
            let cause = (super::address(&parent.machine, &parent.id), parent.revision);
            *self.children_by_cause.entry(cause).or_default() += 1;
        }
        let account = Account {
            created,
            states: definition.parse_configuration(state).expect("the states exist"),
            definition,
            revision: 0,
            journal: Default::default(),
            parent: if parent.is_some() { self.check_new_child(view, address)? } else { None },
            active: Vec::new(),
            spawned: Vec::new(),
            cancelled: Vec::new(),
            log: Vec::new(),
            is_proof_waived: false,
            is_placed: false,
            pools: Vec::new(),
            timers: Default::default(),
            streams: Default::default(),
        };
        self.instances.insert(address.clone(), account);
        Ok(())
    }

    /// Corrects the account of an instance that has just been created by an import.
    fn note_import(&mut self, address: &Address, import: &Import) {
        self.queues.excuse(address);
        let account = self.account(address);
        account.is_placed = true;
        account.streams.reserve(&import.streams);
        if import.entered_ms.is_some() {
            account.timers.backdate();
        }
    }

    /// Finds the work that an event has done. The account still has the state before it.
    fn follow_event(
        &mut self,
        view: &View,
        address: &Address,
        record: &Record,
        event: &str,
        command: Option<&Command>,
    ) -> Check {
        let (counter, result) = match &record.cause {
            Some(cause) if cause.kind == EventCauseKind::Parent => {
                (Counter::ChildCancelled, self.check_cancellation(address))
            }
            Some(cause) => {
                self.count_left_out_fields(address, event, record);
                (
                    Counter::MessageDelivered,
                    self.messages.deliver(
                        cause,
                        address,
                        &self.instances[address],
                        event,
                        record,
                        &mut self.tally,
                    ),
                )
            }
            None if event == SEND_REJECTED_EVENT => {
                self.check_rejection_fits(record)?;
                (
                    Counter::MessageRejected,
                    self.messages.note_return(address, record, &mut self.tally),
                )
            }
            None if event == ALWAYS => (Counter::Dequeued, Ok(())),
            None if event == UNDONE_EVENT => (Counter::RunUndone, Ok(())),
            None if event == COMPENSATED_EVENT => {
                (Counter::Compensated, self.check_compensated(view, address))
            }
            None if self.end_spawned(view, address, event) => (Counter::SpawnEnded, Ok(())),
            None if event.starts_with('(') => {
                (Counter::ParentTold, self.check_outcome(view, address, event, record))
            }
            // Without a caller, it can only be a deferred event that an operator has retried.
            None if record.deferred_ms.is_some()
                || matches!(command, None | Some(Command::Repair(_))) =>
            {
                (
                    Counter::EventReleased,
                    self.deferred.release(address, event, record, &mut self.tally),
                )
            }
            None => return Ok(()),
        };
        self.count(counter);
        result
    }

    /// Notes the work that a revision causes and cancels. `forced` is the target of an operator.
    fn follow_revision(
        &mut self,
        view: &View,
        address: &Address,
        record: &Record,
        forced: Option<&str>,
    ) -> Check {
        let (HistoryKind::Created { to }
        | HistoryKind::Committed { to, .. }
        | HistoryKind::TimedOut { to, .. }
        | HistoryKind::Forced { to, .. }
        | HistoryKind::Migrated { to }) = &record.kind
        else {
            return Ok(());
        };
        let account = self.account(address);
        account.revision += 1;
        ensure!(
            account.revision == record.revision,
            "the feed has each revision once",
            "another was due: {address:?} has {record:?}"
        );
        let definition = view.definition(address.0, Some(record.version)).expect("it is in use");
        let states = definition.parse_configuration(to).expect("the states exist");
        let notes = account.journal.read(record.context.as_ref().expect("it has the journal"));
        account.streams.note_revision(&definition, &notes.appended);
        // Forcing enters states without their assignments.
        let forced = forced.and_then(|paths| definition.parse_states(paths)).unwrap_or_default();
        let is_new = record.revision == 1 || account.is_final();
        if let Some(first) = notes.entered.first().and_then(|path| definition.state(path)) {
            account.check_reentry(record, first)?;
        }
        let is_entered = |state: &StateId| {
            let is_below = |domain: Option<StateId>| {
                domain.is_none_or(|it| it != *state && definition.is_within(*state, it))
            };
            is_new
                || notes.entered.contains(&definition.state_name(*state))
                || forced
                    .iter()
                    .any(|it| is_below(forced_domain(&definition, &account.states, *it)))
        };
        let entered: Vec<_> = definition
            .active_states(&states)
            .filter(is_entered)
            .map(Some)
            .chain(is_new.then_some(None))
            .collect();
        // An `always` can leave a state within the same revision.
        let noted = notes.entered.iter().filter_map(|path| definition.state(path));
        let commits = entered
            .iter()
            .flatten()
            .copied()
            .filter(|_| !forced.is_empty())
            .chain(noted)
            .any(|it| definition.node(it).commit);
        let is_final = definition.is_final(states.state());
        let change = Change {
            record,
            old_definition: std::mem::replace(&mut account.definition, definition),
            old_states: std::mem::replace(&mut account.states, states),
            entered,
            commits,
        };
        // A finished undo and the recorded outcome of spawned work try no `always`.
        let is_outcome = |event: &str| event.starts_with("(done ") || event.starts_with("(error ");
        let only_records =
            |event| event == UNDONE_EVENT || (is_outcome(event) && change.entered.is_empty());
        if !matches!(&record.kind, HistoryKind::Committed { event, .. } if only_records(event)) {
            account.is_placed = matches!(record.kind, HistoryKind::Forced { .. });
        }
        self.update_timers(address, &change);
        self.update_slots(address, &change);
        let first_new = self.runs.len();
        self.follow_runs(view, address, &change)?;
        self.update_log(view, address, &change, first_new)?;
        self.add_spawned(address, record, &notes.spawned)?;
        self.count_regions(address, &change);
        if is_final {
            self.note_child(address, |child| child.has_finished = true);
        }
        self.tally.offer(Subject::Messages, notes.sent.len() as u64);
        for sent in notes.sent {
            self.messages.send(&self.instances, address, sent);
        }
        self.messages.note_state(address, &self.instances[address]);
        self.deferred.note_state(address, &self.instances[address]);
        self.touched.insert(address.clone());
        Ok(())
    }

    /// Counts the revisions in which the checks of runs and timers protect one region from another.
    fn count_regions(&mut self, address: &Address, change: &Change<'_>) {
        let account @ Account { definition, states, active, .. } = &self.instances[address];
        let region = |state: Option<StateId>| definition.region(state?);
        let moved: BTreeSet<_> = change.entered.iter().filter_map(|it| region(*it)).collect();
        let is_sibling =
            |state| !moved.is_empty() && region(state).is_some_and(|it| !moved.contains(&it));
        let counters = [
            (
                Counter::SiblingRunKept,
                active
                    .iter()
                    .map(|id| &self.runs[*id])
                    .any(|it| it.is_wanted() && is_sibling(it.declared().state)),
            ),
            (
                Counter::SiblingTimerKept,
                definition
                    .timers(states)
                    .map(|id| definition.timer(id))
                    .any(|it| account.timers.must_fire(&it.name) && is_sibling(it.state)),
            ),
            (
                Counter::RegionsMovedTogether,
                moved.len() > 1 && !change.entered.contains(&Some(states.state())),
            ),
        ];
        let case = match (change.old_states.regions().len(), states.regions().len()) {
            (old, new) if old == new || !change.is_migration() => None,
            (0, _) => Some(Case::RegionsEntered),
            (_, 0) => Some(Case::RegionsLeft),
            _ => Some(Case::RegionsChanged),
        };
        counters.into_iter().filter(|it| it.1).for_each(|(counter, _)| self.count(counter));
        case.into_iter().for_each(|case| self.count_case(case));
    }

    fn follow_runs(&mut self, view: &View, address: &Address, change: &Change<'_>) -> Check {
        if change.is_migration() {
            return self.migrate_runs(view, address, change);
        }
        if change.is_by_operator() {
            // Deployments do not check a version whose instances have all finished.
            let is_old = view
                .definition(address.0, None)
                .is_ok_and(|it| it.version() > change.record.version);
            self.may_misfit |= is_old && change.old_definition.is_final(change.old_states.state());
        }
        self.update_runs(address, change);
        Ok(())
    }

    fn follow_deletion(
        &mut self,
        view: &View,
        address: &Address,
        record: &Record,
        is_purged: bool,
    ) -> Check {
        self.note_child(address, |child| child.is_detached = true);
        self.deferred.note_deletion(address);
        if let Some(cursor) = self.instances.get(address).and_then(|it| it.streams.cursor(STREAM)) {
            self.orphaned_cursors.insert(address.clone(), cursor);
        }
        self.tally.offer(Subject::Deletions, 1);
        // A purge hides even the revisions that its own entry has found overdue.
        if is_purged && self.instances.get(address).is_some_and(|it| it.revision != record.revision)
        {
            self.messages.note_hidden_revisions(address);
            let has_log = !self.instances[address].log.is_empty();
            self.tally.abstain(Excuse::UndoLogHiddenByPurge, (has_log && !self.skips_undo).into());
        } else {
            self.check_log_may_be_deleted(view, address)?;
        }
        self.check_spawned_may_be_cancelled(address)?;
        for id in self
            .instances
            .remove(address)
            .into_iter()
            .flat_map(|it| [it.active, it.spawned].concat())
        {
            self.runs[id].closed_at = Some(self.step);
            self.runs[id].is_closed_by_operator = true;
        }
        if is_purged || address.1.is_empty() {
            let is_erased = |owner: &Address| {
                owner.0 == address.0 && (address.1.is_empty() || owner.1 == address.1)
            };
            self.messages.erase(is_erased);
            self.forget_abandoning(is_erased);
        }
        Ok(())
    }

    fn follow_incident(
        &mut self,
        view: &View,
        address: &Address,
        action: IncidentAction,
        id: u64,
        kind: WorkKind,
        name: &str,
    ) -> Check {
        self.touched.insert(address.clone());
        // The same entry may have ended the incident.
        let page = view.incidents(address.0, &Default::default(), 1, Some(&id.to_string()));
        let open = page.ok().and_then(|page| page.incidents.into_iter().find(|it| it.id == id));
        open.iter().try_for_each(|it| self.check_incident_fits(it))?;
        if let Some(account) = self.instances.get_mut(address).filter(|_| kind == WorkKind::Timer) {
            account.timers.note_incident(name, open.is_some());
        }
        if action == IncidentAction::Retried
            && kind == WorkKind::Task
            && self.is_repairing()
            && self.repairable.iter().all(|it| it.id != id)
        {
            self.note_unseen_retry(address);
        }
        if action != IncidentAction::Raised {
            self.count(Counter::IncidentRepaired);
        }
        if action != IncidentAction::Discarded {
            return Ok(());
        }
        match kind {
            WorkKind::Message => self.messages.discard(
                self.repairable
                    .iter()
                    .find(|it| it.id == id)
                    .expect("only selected incidents are discarded"),
            ),
            WorkKind::DeferredEvent => self.deferred.discard(address, name),
            WorkKind::Timer => {
                if let Some(account) = self.instances.get_mut(address) {
                    account.timers.discard(name);
                }
            }
            WorkKind::Task | WorkKind::Child | WorkKind::Transition => {
                self.discard_spawned(view, address, name)
            }
        }
        Ok(())
    }
}
