//! Reads the `send` of a transition, and writes it back in canonical form.

use std::sync::Arc;

use crate::check::draft::input_value;
use crate::check::read::chart::transitions::one_or_many;
use crate::check::read::data::fields::check_field_name;
use crate::check::read::document::StateReader;
use crate::check::schema::keys::{MessageTable, check_keys};
use crate::expr::field::{Field, MAX_FIELDS};
use crate::expr::{Declarations, Type};
use crate::foundation::names::{check_event, is_built_in_event};
use crate::model::message::{MAX_MESSAGES_PER_TRANSITION, SendAction};
use crate::model::task::Input;
use crate::syntax::members::{find, object, string};
use crate::syntax::tree::{Item, Member, Value};
use crate::syntax::wording::{assignment, join};

impl StateReader<'_, '_> {
    /// Reads one message, or an array of them. Their expressions see `event` like the transition.
    pub(crate) fn send_actions(
        &mut self,
        found: &Member,
        path: &str,
        event: Option<&[Field]>,
    ) -> Vec<SendAction> {
        let path = join(path, "send");
        let items = one_or_many(&found.item);
        if items.len() > MAX_MESSAGES_PER_TRANSITION {
            let message =
                format!("too many messages: {} (limit {MAX_MESSAGES_PER_TRANSITION})", items.len());
            let hint = "to reach many instances, invoke them as children with `forEach`".to_owned();
            self.report.error(found.key_span, &path, message, Some(hint));
            return Vec::new();
        }
        let read = |(index, item): (usize, &Item)| {
            let path = if items.len() > 1 { format!("{path}[{index}]") } else { path.clone() };
            self.send_action(item, &path, event)
        };
        items.iter().enumerate().filter_map(read).collect()
    }

    fn send_action(
        &mut self,
        item: &Item,
        path: &str,
        event: Option<&[Field]>,
    ) -> Option<SendAction> {
        let parts = object(item, path, self.report)?;
        check_keys(parts, path, &MessageTable::KEYS, self.report);
        let mut require = |key: &str, example: &str| {
            let found = find(parts, key);
            if found.is_none() {
                let hint = format!("add it, as in {}", assignment(self.report, key, example));
                self.report.error(item.span, path, format!("missing key `{key}`"), Some(hint));
            }
            found
        };
        let machine = require("machine", "\"order\"");
        let id = require("id", "\"ctx.order_id\"");
        let name = require("event", "\"paid\"");

        let machine = machine.and_then(|found| self.machine_name(found, path));
        let id = id.and_then(|found| self.instance_id(found, path, event));
        let name = name.and_then(|found| self.sent_event(found, &join(path, "event")));
        let data = find(parts, "data").map(|found| self.expressions(found, path, event));
        let create = find(parts, "create").and_then(|found| {
            if let Value::Bool(creates) = found.item.value {
                return creates.then(Input::new);
            }
            Some(self.expressions(found, path, event))
        });
        Some(SendAction {
            machine: machine?,
            id: id?,
            event: name?,
            data: data.unwrap_or_default(),
            create,
        })
    }

    /// Reads the name of an event that is proposed to another instance.
    pub(crate) fn sent_event(&mut self, found: &Member, path: &str) -> Option<Arc<str>> {
        let name = string(&found.item, path, self.report)?;
        let message = match check_event(name) {
            Err(error) => error.to_string(),
            Ok(()) if is_built_in_event(name) => "a built-in event cannot be sent".to_owned(),
            Ok(()) => return Some(name.into()),
        };
        self.report.error(found.item.span, path, message, None);
        None
    }

    /// Reads a table of expressions whose fields another machine declares.
    pub(crate) fn expressions(
        &mut self,
        found: &Member,
        path: &str,
        event: Option<&[Field]>,
    ) -> Input {
        let path = join(path, &found.key);
        let Some(members) = found.item.value.members().filter(|it| it.len() <= MAX_FIELDS) else {
            let message =
                format!("`{}` must be a table of at most {MAX_FIELDS} expressions", found.key);
            let example = assignment(self.report, "sku", "\"ctx.sku\"");
            let hint = format!("write each field as in {example}");
            self.report.error(found.key_span, &path, message, Some(hint));
            return Vec::new();
        };
        let names = Declarations { context: self.context, event };
        let read = |member: &Member| {
            let path = join(&path, &member.key);
            check_field_name(member, &path, self.report)?;
            // A field of the type `json` accepts any expression.
            Some((member.key.clone(), self.expression(&member.item, &path, &[Type::Json], names)?))
        };
        let mut fields: Input = members.iter().filter_map(read).collect();
        fields.sort_by(|a, b| a.0.cmp(&b.0));
        fields
    }
}

pub(crate) fn to_value(action: &SendAction) -> Value {
    MessageTable {
        machine: Some(Value::string(&action.machine)),
        id: Some(Value::string(action.id.text())),
        event: Some(Value::string(&action.event)),
        data: input_value(&action.data).non_empty(),
        create: action.create.as_ref().map(input_value),
    }
    .into_value()
}
