//! Reads what a transition, an `entry` or an `exit` does: assignments, `append`, `send` and `spawn`.

use std::sync::Arc;

use crate::check::read::data::expressions::Environment;
use crate::check::read::reader::Reader;
use crate::check::schema::keys::is_effect;
use crate::model::chart::Actions;
use crate::syntax::members::{find, one_or_many};
use crate::syntax::tree::{Item, Member, Value};
use crate::syntax::wording::join;

impl Reader<'_, '_> {
    /// Reads the keys `assign`, `append`, `send` and `spawn` among `members`.
    pub(crate) fn transition_actions(
        &mut self,
        members: &[Member],
        path: &str,
        env: Environment<'_>,
    ) -> Actions {
        let assign = find(members, "assign").map(|found| self.tables(found, path, env));
        let append = find(members, "append").map(|found| self.appends(found, path, env));
        let send = find(members, "send").map(|found| self.send_actions(found, path, env));
        let spawn = find(members, "spawn").map(|found| self.spawn_actions(found, path, env));
        Actions {
            spawn: spawn.unwrap_or_default(),
            assign: assign.map(Arc::from).unwrap_or_default(),
            append: append.map(Arc::from).unwrap_or_default(),
            send: send.map(Arc::from).unwrap_or_default(),
        }
    }

    /// Reads an `entry` or an `exit`: tables of assignments, of which the last can also have
    /// `append`, `send` and `spawn`.
    pub(crate) fn state_actions(
        &mut self,
        found: &Member,
        path: &str,
        env: Environment<'_>,
    ) -> Actions {
        let mut tables = one_or_many(&found.item).to_vec();
        let mut effects = Vec::new();
        if let Some(Item { value: Value::Object(last), .. }) = tables.last_mut() {
            effects.extend(last.extract_if(.., |member| is_effect(member)));
            // A table without assignments must not count towards their limit.
            if last.is_empty() {
                tables.pop();
            }
        }
        let item = Item { value: Value::Array(tables), span: found.item.span };
        let assignments = Member { key: found.key.clone(), key_span: found.key_span, item };
        Actions {
            assign: self.tables(&assignments, path, env).into(),
            ..self.transition_actions(&effects, &join(path, &found.key), env)
        }
    }
}
