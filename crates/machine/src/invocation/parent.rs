//! Reports the outcome of a child to its parent.

use quorate_definition::fan_out::FinalResult;
use quorate_definition::meter::COPY_BYTES_PER_UNIT;

use super::RevisionKind;
use crate::chart::scope;
use crate::error::{ItemError, truncated};
use crate::instance::{Apply, Instance};
use crate::outbox::{Message, Outcome};

/// The most bytes of the `message` of a final state that its parent gets.
const MAX_ERROR_MESSAGE_BYTES: usize = 2_048;

impl Apply<'_> {
    /// Reports the outcome of a child, unless it has no parent or has reported already. The caller
    /// must then save the child.
    pub(super) fn report_to_parent(&mut self, child: &mut Instance<'_>, outcome: Outcome) {
        let Some(item) = child.record.close_parent_link() else { return };
        let message = Message::Ended { item, outcome };
        self.send(&child.definition.shared_name(), &message);
    }

    /// Lets a child run on without its parent, which learns of that as a failure.
    pub(crate) fn abandon_child(&mut self, child: &mut Instance<'_>) {
        self.report_to_parent(child, Err(ItemError::Abandoned));
        self.save_without_revision(child);
    }

    /// Evaluates the `output` or the `error` of the final state that an instance is in.
    pub(super) fn final_outcome(
        &self,
        instance: &Instance<'_>,
        revision_kind: RevisionKind<'_>,
    ) -> Outcome {
        let Some(result) = &instance.definition.node(instance.record.state).result else {
            return Ok("{}".to_owned());
        };
        self.meter.start_instance();
        let mut eval = self.db.eval_context(instance, self.entry, None, self.meter);
        eval.actor = revision_kind.actor(self.entry);
        let text = result.eval(&scope(&instance.definition, &eval, &[]));
        let FinalResult::Error { code, .. } = result else {
            return text.map(Option::unwrap_or_default).map_err(|it| ItemError::Output(it.into()));
        };
        // The code is what matters, so a message that cannot be evaluated gives way to the default.
        let mut message = text.ok().flatten().unwrap_or_else(|| {
            let Instance { id, definition, .. } = instance;
            format!("{}/{id} has ended in {}", definition.name(), instance.state_name())
        });
        self.meter.charge(message.len() / COPY_BYTES_PER_UNIT);
        message.truncate(truncated(&message, MAX_ERROR_MESSAGE_BYTES).len());
        Err(ItemError::Child { code: code.to_string(), message })
    }
}
