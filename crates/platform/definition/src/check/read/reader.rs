//! What all parts of a definition are checked against, and the lookup of state names.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::check::draft::{DraftInvocation, ZonedExpression};
use crate::check::schema::keys::unfinished;
use crate::expr::field::Field;
use crate::foundation::quote::quoted;
use crate::model::chart::{State, StateId, Tree};
use crate::model::stream::Stream;
use crate::model::task::Task;
use crate::syntax::diagnostic::{Report, Span};

/// Reads and validates the parts of a definition. Only `zoned`, `spawns` and `report` change while
/// reading; whatever differs from one part to the next is passed as an argument.
pub(crate) struct Reader<'a, 'r> {
    pub(crate) tree: &'a Tree,
    /// The paths of all states, sorted.
    pub(crate) paths: Vec<Arc<str>>,
    /// The states that have a `limit`.
    pub(crate) limited: BTreeSet<StateId>,
    pub(crate) context: &'a [Field],
    pub(crate) payloads: &'a BTreeMap<String, Vec<Field>>,
    pub(crate) streams: &'a [Stream],
    pub(crate) stream_names: Vec<Arc<str>>,
    pub(crate) tasks: Vec<Arc<Task>>,
    pub(crate) spawns: Vec<DraftInvocation>,
    pub(crate) zoned: Vec<ZonedExpression>,
    pub(crate) report: &'r mut Report,
}

impl Reader<'_, '_> {
    /// Charges for one pass over the types of `fields`. Returns false if the budget is spent.
    pub(crate) fn charge_types(&self, fields: &[Field]) -> bool {
        let meter = &self.report.meter;
        if !meter.is_exhausted() {
            meter.charge(fields.iter().map(|field| 1 + field.kind.cost()).sum());
        }
        !meter.is_exhausted()
    }

    /// Resolves the `target` of a transition that `source` declares.
    pub(crate) fn target(
        &mut self,
        source: Option<StateId>,
        target: &str,
        span: Span,
        path: &str,
    ) -> Option<StateId> {
        let state = self.tree.resolve(source, target);
        if state.is_none() {
            let is_child = source.is_some()
                && !target.starts_with(['#', '.'])
                && self.tree.resolve(source, &format!(".{target}")).is_some();
            let hint = if is_child {
                Some(format!("to enter a child of this state, write \".{target}\""))
            } else {
                self.state_hint(target.trim_start_matches(['#', '.']), "#")
            };
            self.unknown_target(target, span, path, hint);
        }
        state
    }

    /// Checks that `target` is the full path of a state.
    pub(crate) fn is_target(&mut self, target: &str, span: Span, path: &str) -> bool {
        let exists = self.tree.find(target).is_some();
        if !exists {
            self.unknown_target(target, span, path, self.state_hint(target, ""));
        }
        exists
    }

    fn unknown_target(&mut self, target: &str, span: Span, path: &str, hint: Option<String>) {
        if target == "ignore" {
            let hint = "to ignore the event, set it to \"ignore\" instead of a transition, or end its list with \"ignore\"";
            self.report.error(span, path, "`ignore` is not a state", Some(hint.to_owned()));
        } else if target.starts_with("TODO:") {
            unfinished(span, path, self.report);
        } else {
            self.report.error(span, path, format!("unknown target state {}", quoted(target)), hint);
        }
    }

    /// Suggests a state with a similar path, or with a similar name at any depth. If a nested state
    /// is found by its name, the hint puts `prefix` before its full path.
    pub(crate) fn state_hint(&self, text: &str, prefix: &str) -> Option<String> {
        let name = text.rsplit_once('.').map_or(text, |(_, name)| name);
        let at_any_depth = |name: &str| {
            let state = self.tree.states.iter().find(|state| state.name() == name)?;
            let prefix = if state.parent.is_some() { prefix } else { "" };
            Some(format!("did you mean \"{prefix}{}\"?", state.path))
        };
        let similar = self.report.similar(name, self.tree.states.iter().map(State::name));
        let by_path = || self.report.suggestion(text, self.paths.iter().map(AsRef::as_ref));
        if name == text {
            similar.and_then(at_any_depth)
        } else {
            by_path().or_else(|| at_any_depth(similar?))
        }
    }
}
