//! What is particular to the items that are children.
//!
//! A transition of one instance never touches another. A child reports through a job, and another job
//! cancels it.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_definition::invocation::{FinalResult, Invocation, OutcomeKind};
use quorate_definition::meter::COPY_BYTES_PER_UNIT;

use super::RevisionKind;
use super::record::{Item, ItemStatus, Phase, Run, RunWork, Target};
use crate::choice::{Choice, RunChoice};
use crate::error::{Failure, HandlerError, Reason, truncated};
use crate::events::Origin;
use crate::instance::{Apply, Instance, LinkStatus, Runs};
use crate::job::{ChildReport, ItemKey, Job, Outcome};
use crate::storage::broken_invariant;

/// The most bytes of the `message` of a final state that its parent gets.
const MAX_ERROR_MESSAGE_BYTES: usize = 2_048;

/// What it takes to cancel a child.
pub(crate) struct Cancellation {
    pub(crate) parent: Origin,
    pub(crate) machine: Arc<str>,
    pub(crate) id: String,
    /// `None` if the child is abandoned instead.
    pub(crate) event: Option<Arc<str>>,
    pub(crate) roles: Vec<String>,
}

impl Apply<'_> {
    /// Tells the parent of an instance that the instance has ended, or that an operator has taken it out
    /// of its final state. The caller must then save the instance.
    pub(crate) fn update_parent(&mut self, child: &mut Instance<'_>, revision: RevisionKind<'_>) {
        let Some(link) = child.parent() else { return };
        let has_moved = matches!(revision, RevisionKind::Transition { exited: Some(_), .. });
        match (link.status, child.is_final()) {
            (LinkStatus::Reported, false) => {
                self.report_to_parent(child, LinkStatus::Awaited, None)
            }
            (LinkStatus::Reported, true) if !has_moved => {}
            (LinkStatus::Awaited | LinkStatus::Reported, true) => {
                let outcome = self.final_outcome(child, revision.actor(self.entry));
                self.report_to_parent(child, LinkStatus::Reported, Some(outcome));
            }
            (LinkStatus::Awaited | LinkStatus::Abandoned, _) => {}
        }
    }

    /// Tells a parent that it will get no outcome from a child, because of `failure`. The caller must
    /// then save or delete the child.
    pub(crate) fn detach_child(&mut self, child: &mut Instance<'_>, failure: Failure) {
        if child.parent().is_some_and(|link| link.status == LinkStatus::Awaited) {
            self.report_to_parent(
                child,
                LinkStatus::Abandoned,
                Some(Outcome::without_output(OutcomeKind::Unknown, failure)),
            );
        }
    }

    pub(super) fn report_to_parent(
        &mut self,
        child: &mut Instance<'_>,
        status: LinkStatus,
        outcome: Option<Outcome>,
    ) {
        let address = child.address();
        let version = child.record.version;
        let awaits_items = status == LinkStatus::Reported && child.record.runs.stopping > 0;
        let link = child.record.relations_mut().parent.as_mut().expect("it is a child");
        link.status = status;
        let report = ChildReport {
            child: address.clone(),
            version,
            parent: link.address.clone(),
            item: link.item,
            outcome,
            awaits_items,
        };
        self.jobs_mut().push(&address.machine, &Job::ReportChild(report.into()));
    }

    /// Returns the outcome of a child that is in a final state.
    pub(super) fn final_outcome(&self, child: &Instance<'_>, actor: Option<&str>) -> Outcome {
        let outcome = self.final_result(child, actor);
        let is_cancelled = child.parent().is_some_and(|link| link.is_cancelled);
        if is_cancelled { Outcome { kind: OutcomeKind::Cancelled, ..outcome } } else { outcome }
    }

    /// Evaluates the `output` or the `error` of the final state that an instance is in.
    fn final_result(&self, child: &Instance<'_>, actor: Option<&str>) -> Outcome {
        let Some(result) = &child.definition.node(child.record.state).result else {
            return Outcome::completed("{}".to_owned());
        };
        self.meter.start_instance();
        let text =
            result.eval(&child.scope(actor, self.entry.timestamp_ms, &self.db.zones, self.meter));
        let FinalResult::Error { code, .. } = result else {
            let result = text
                .map(Option::unwrap_or_default)
                .map_err(|error| Failure::Output(Box::new(error.into())));
            return Outcome { kind: OutcomeKind::Completed, result };
        };
        // The code is what matters, so a message that cannot be evaluated gives way to the default.
        let mut message = text.ok().flatten().unwrap_or_else(|| {
            format!("{}/{} has ended in {}", child.definition.name(), child.id, child.state_name())
        });
        self.meter.charge(message.len() / COPY_BYTES_PER_UNIT);
        message.truncate(truncated(&message, MAX_ERROR_MESSAGE_BYTES).len());
        Outcome::without_output(
            OutcomeKind::Failed,
            Failure::Handler(HandlerError { code: code.to_string(), message, stack: None }),
        )
    }

    /// Reads an item unless it has ended. A job can come after that, or even after the run is removed.
    pub(super) fn open_item(&self, key: ItemKey) -> Option<(Run, Item)> {
        let run = Run::read(&self.db.storage, key.run, self.meter)
            .filter(|run| run.phase != Phase::Ended)?;
        let item = self.item_of(&run, key.index);
        (!matches!(item.status, ItemStatus::Ended(_))).then_some((run, item))
    }

    /// Returns the outcome in a report. Fails while the items that the child has cancelled are at work.
    pub(crate) fn reported_outcome(&self, report: &ChildReport) -> Result<Option<Outcome>, Reason> {
        if report.awaits_items
            && self
                .db
                .load_at(&report.child, self.meter)
                .is_some_and(|it| it.record.runs.stopping > 0)
        {
            return Err(Reason::ChildStopping);
        }
        Ok(report.outcome.clone())
    }

    /// Takes the report of a child, and returns the run if that has changed. The caller must save it.
    ///
    /// The children of a large run end in bursts. The reports that come next in the queue are taken too, so that
    /// the run is read and written once for all of them.
    pub(crate) fn settle_children(
        &mut self,
        first: &ChildReport,
        outcome: Option<Outcome>,
    ) -> Option<Run> {
        let (mut run, item) = self.open_item(first.item)?;
        self.settle_child(&mut run, item, outcome);
        while run.running() > 0
            && !self.meter.is_exhausted()
            && let Some(report) = self.jobs_mut().pop_report(&first.child.machine, run.key)
        {
            (self.on_step)(Choice::Run(run.key.number, RunChoice::TakeReport(report.item.index)));
            let item = self.item_of(&run, report.item.index);
            if !matches!(item.status, ItemStatus::Ended(_)) {
                self.settle_child(&mut run, item, report.outcome);
            }
        }
        Some(run)
    }

    fn settle_child(&mut self, run: &mut Run, mut item: Item, outcome: Option<Outcome>) {
        let Some(outcome) = outcome else { return self.resume_item(run, item) };
        item.reported = outcome.result.as_ref().ok().cloned();
        self.settle_item(run, item, outcome);
    }

    /// Returns `None` if the item has ended meanwhile.
    pub(crate) fn cancellation(&self, key: ItemKey) -> Option<Cancellation> {
        let (run, item) = self.open_item(key)?;
        let (RunWork::Children { machine, cancel_event, roles }, Target::Child { id }) =
            (run.work, item.target)
        else {
            broken_invariant("a cancelled item is no child")
        };
        let roles =
            self.db.catalog.current_send_roles(&run.parent.instance.machine, &machine, &roles);
        Some(Cancellation { parent: run.parent, machine, id, event: cancel_event, roles })
    }

    /// Notes whether a child has taken its cancellation. If it has not, it is asked again later.
    pub(crate) fn settle_cancellation(&mut self, key: ItemKey, result: Result<(), Reason>) {
        let Some((mut run, mut item)) = self.open_item(key) else { return };
        match result {
            Ok(()) if item.hold.is_none() => return,
            Ok(()) => self.blocked_mut().lift(&run.parent().machine, item.hold.take()),
            Err(reason) => {
                let reason = if reason.passes() {
                    reason
                } else {
                    Reason::CancelRejected(reason.code().number())
                };
                item.hold = Some(self.blocked_mut().set_aside(
                    run.subject(Some(&item)),
                    Job::CancelChild(key),
                    reason.into(),
                    item.hold,
                ));
            }
        }
        self.save_item(&mut run, item);
        self.save_run(run);
    }
}

impl Instance<'_> {
    /// The numbers of the runs that create children of `machine` with ids that a message could name.
    pub(crate) fn runs_with_named_children(&self, machine: &str) -> Vec<u64> {
        let names_children = |declared: &Invocation| {
            declared
                .work
                .child()
                .is_some_and(|child| child.id.is_some() && *child.machine == *machine)
        };
        let Runs { active, latest, .. } = &self.record.runs;
        let active = active
            .iter()
            .filter(|run| names_children(self.definition.invocation(run.id)))
            .map(|run| run.number);
        let declared = self.definition.invocations().iter().filter(|it| names_children(it));
        let latest = declared.filter_map(|it| latest.get(&it.name).copied());
        active.chain(latest).collect::<BTreeSet<_>>().into_iter().collect()
    }
}
