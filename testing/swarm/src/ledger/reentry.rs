//! Checks that an active state is entered again only if a transition asks for that. Entering a state
//! restarts its timers and its invocations.
//!
//! The ledger evaluates no guard, so any transition that the revision could have begun with will do.

use quorate_api::history::HistoryKind;
use quorate_definition::Transition;
use quorate_machine::StateId;

use super::feed::Record;
use super::{Account, Check};

const STAYS: &str = "a state is entered again only if a transition leaves it or has `reenter`";

impl Account {
    /// `first` is the first state that `record` has entered. The account still has the states before it.
    pub(super) fn check_reentry(&self, record: &Record, first: StateId) -> Check {
        let Account { definition, states, .. } = self;
        #[expect(clippy::wildcard_enum_match_arm, reason = "the others name no transition")]
        let triggered = match &record.kind {
            HistoryKind::Committed { event, .. } if !event.starts_with('(') => {
                definition.transitions(states, event)
            }
            HistoryKind::TimedOut { timer, .. } => {
                let timers = definition.timers(states).map(|id| definition.timer(id));
                timers.filter(|it| *it.name == **timer).flat_map(|it| &it.transitions).collect()
            }
            _ => return Ok(()),
        };
        // An `always` comes first if the transition of the trigger enters nothing.
        let may_restart = triggered.into_iter().any(|it| self.restarts(it, first, record))
            || self.always().any(|it| self.restarts(it, first, record) || it.source.is_none());
        ensure!(
            may_restart || !definition.is_active(states, first),
            STAYS,
            "it has restarted: {} in {record:?}",
            definition.state_name(first)
        );
        Ok(())
    }

    /// Whether `transition` can exit and enter the active `state`, as the table in
    /// `docs/reference/statecharts.md` says.
    fn restarts(&self, transition: &Transition, state: StateId, record: &Record) -> bool {
        let definition = &self.definition;
        let Some(target) = transition.target else { return false };
        let stays_inside = match transition.source {
            Some(source) => {
                source == state || (definition.is_within(source, state) && target != state)
            }
            None => {
                matches!(record.kind, HistoryKind::Committed { .. })
                    && definition.is_active(&self.states, target)
            }
        };
        if definition.is_within(target, state) {
            transition.reenter || !stays_inside
        } else {
            // A transition from outside into one region restarts the others too.
            let is_from_outside = transition.source.and_then(|it| definition.region(it)).is_none();
            definition.is_within(state, target)
                || (is_from_outside && definition.region(state) == Some(state))
        }
    }
}
