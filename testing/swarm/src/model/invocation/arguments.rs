//! The arguments of an item, which come from the version and the context that have opened its run.

use super::ItemId;
use crate::definitions::data::{Context, Field, INHERITED};
use crate::model::Model;
use crate::model::observe::Input;
use crate::model::task::Arguments;

impl Model {
    pub(super) fn child_context(&self, run: u64) -> Context {
        let mut context = Context::default();
        for field in INHERITED {
            context[field] = self.runs[&run].context[field];
        }
        context
    }

    /// `None` if the input cannot be evaluated.
    pub(super) fn input(&self, id: ItemId) -> Option<u64> {
        let run = &self.runs[&id.run];
        Some(run.context[run.origin.invoke().input]? + 1 + u64::from(id.index))
    }

    pub(super) fn arguments(&self, id: ItemId) -> Arguments {
        let run = &self.runs[&id.run];
        let settings = &run.origin.chart.tasks[run.origin.invoke().work.name()];
        let input = self.input(id);
        let priority = run.context[Field::Priority].filter(|_| settings.has_priority);
        Arguments {
            version: run.origin.chart.version,
            key: settings.key.map(|field| field.as_key(run.context[field])).unwrap_or_default(),
            priority: input.and(priority).unwrap_or(0),
            input: input.map(Input::Value),
        }
    }
}
