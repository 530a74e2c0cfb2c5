//! The condition of a list or of a take: an expression about the context, for instances of several versions.

use std::collections::BTreeMap;

use crate::data::{Data, Type};
use crate::definition::Definition;
use crate::expression::{Expression, Meter, Scope};
use crate::instance::Instance;
use crate::machine::Machine;
use crate::parse_expression::Names;

/// The text of a condition, with its form for each version that was met.
pub(crate) struct Condition<'a> {
    text: Option<&'a str>,
    /// `None`: the fields of the version do not fit the text.
    versions: BTreeMap<u64, Option<Expression>>,
    now_ms: u64,
}

impl<'a> Condition<'a> {
    /// Checks the text for the newest version. If it fits only an older version that still has instances, it is valid too.
    ///
    /// # Errors
    /// The fault with its place.
    pub(crate) fn new(
        text: Option<&'a str>,
        machine: &Machine,
        now_ms: u64,
    ) -> Result<Condition<'a>, String> {
        let mut versions = BTreeMap::new();
        if let Some(text) = text {
            let latest = machine.latest();
            let (read_latest, mut places) = (read(text, latest), machine.all_places().into_iter());
            if let Err(fault) = &read_latest
                && !places.any(|(version, _)| read(text, &machine.versions[&version]).is_ok())
            {
                return Err(fault.clone());
            }
            versions.insert(latest.version(), read_latest.ok());
        }
        Ok(Condition { text, versions, now_ms })
    }

    /// Whether the instance fulfils the condition. One for which the expression has no value does not.
    pub(crate) fn holds(
        &mut self,
        definition: &Definition,
        id: &str,
        instance: &Instance,
        meter: &Meter,
    ) -> bool {
        let Some(text) = self.text else { return true };
        let found = self.versions.entry(definition.version()).or_insert_with(|| read(text, definition).ok());
        let scope = Scope {
            context: &instance.context,
            event: &[],
            state: definition.state_name(instance.state),
            id,
            actor: None,
            now_ms: self.now_ms,
            meter,
        };
        found.as_ref().is_some_and(|condition| condition.value(&scope) == Ok(Data::Bool(true)))
    }
}

fn read(text: &str, definition: &Definition) -> Result<Expression, String> {
    let names = Names { context: definition.context(), event: None };
    let condition = Expression::read(text, names).map_err(|mistake| {
        let hint = mistake.hint.map(|hint| format!("; {hint}")).unwrap_or_default();
        format!("{}, at character {}{hint}", mistake.what, mistake.start + 1)
    })?;
    if condition.kind != Type::Bool {
        return Err(format!("the condition is {}, not true or false", condition.kind.name()));
    }
    Ok(condition)
}
