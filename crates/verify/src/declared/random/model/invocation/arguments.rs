//! Which version and which context the arguments of an item come from.

use super::{Declaration, ItemId, Template};
use crate::declared::random::data::{Context, Field};
use crate::declared::random::model::Model;
use crate::declared::random::model::task::Arguments;

/// The field that the expression of each argument reads, if there is such an expression.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(in crate::declared::random::model) struct Expressions {
    /// For a child, this is the expression of its id.
    input: Field,
    key: Option<Field>,
    priority: Option<Field>,
}

impl Declaration {
    pub(super) fn expressions(&self) -> Expressions {
        let settings = self.chart.tasks.get(self.invoke().work.name());
        Expressions {
            input: self.invoke().input,
            key: settings.and_then(|it| it.key),
            priority: settings.filter(|it| it.has_priority).map(|_| Field::Priority),
        }
    }
}

/// The context of the oldest template that has some expression.
fn oldest(templates: &[Template], has_expression: impl Fn(Expressions) -> bool) -> Context {
    let template = templates.iter().find(|it| has_expression(it.declaration.expressions()));
    template.expect("the last template has the present expressions").context
}

impl Model {
    /// `None` if the input cannot be evaluated.
    pub(super) fn input(&self, id: ItemId, templates: &[Template]) -> Option<u64> {
        let run = &self.runs[&id.run];
        let value = run.values.as_ref()?[id.index as usize];
        let field = run.current.invoke().input;
        Some(oldest(templates, |it| it.input == field)[field]? + 1 + value)
    }

    /// The arguments of an item in the present version. If its task has valid ones already, it keeps those
    /// whose expressions have not changed.
    pub(super) fn arguments(&self, id: ItemId, templates: &[Template]) -> Arguments {
        let run = &self.runs[&id.run];
        let expressions = run.current.expressions();
        let task = run.items[id.index as usize].task;
        let earlier =
            task.map(|task| self.tasks.arguments(task.number)).filter(|it| it.input.is_some());
        let input = match &earlier {
            Some(earlier) if earlier.expressions.input == expressions.input => earlier.input,
            Some(_) | None => self.input(id, templates),
        };
        let key = match (&earlier, expressions.key) {
            (Some(earlier), key) if earlier.expressions.key == key => earlier.key.clone(),
            (_, Some(field)) => field.as_key(oldest(templates, |it| it.key == Some(field))[field]),
            (_, None) => String::new(),
        };
        let priority = match (&earlier, expressions.priority) {
            (Some(earlier), priority) if earlier.expressions.priority == priority => {
                Some(earlier.priority)
            }
            (_, Some(field)) => oldest(templates, |it| it.priority == Some(field))[field],
            (_, None) => None,
        };
        Arguments {
            version: run.current.chart.version,
            expressions,
            key,
            priority: input.and(priority).unwrap_or(0),
            input,
        }
    }
}
