//! Reads the `migrate` tables.

use std::collections::{BTreeMap, BTreeSet};

use crate::check::read::data::expressions::Environment;
use crate::check::read::data::fields;
use crate::check::read::reader::Reader;
use crate::check::schema::keys::{MigrationTable, check_keys};
use crate::expr::field::Field;
use crate::foundation::quote::quoted;
use crate::model::definition::{MAX_MIGRATIONS, Migration};
use crate::syntax::members::{find, object, string};
use crate::syntax::tree::{Item, Member, Value};
use crate::syntax::wording::join;

impl Reader<'_, '_> {
    /// Reads one `migrate` table or an array of them, and sorts them by `from`. This `version` has
    /// `invocations` with these names.
    pub(crate) fn migrations(
        &mut self,
        found: &Member,
        version: u64,
        invocations: &BTreeSet<&str>,
    ) -> Vec<Migration> {
        let mut tables = std::slice::from_ref(&found.item);
        if let Value::Array(items) = &found.item.value {
            tables = items;
        }
        if !(1..=MAX_MIGRATIONS).contains(&tables.len()) {
            let message = format!("expected 1 to {MAX_MIGRATIONS} tables");
            self.report.error(found.item.span, "migrate", message, None);
            return Vec::new();
        }
        let mut migrations = BTreeMap::new();
        for table in tables {
            if let Some(migration) = self.migration(table, version, invocations)
                && let Some(Migration { from, .. }) = migrations.insert(migration.from, migration)
            {
                let message = format!("two tables migrate from version {from}");
                let hint = "give each table another `from`".to_owned();
                self.report.error(table.span, "migrate.from", message, Some(hint));
            }
        }
        migrations.into_values().collect()
    }

    fn migration(
        &mut self,
        table: &Item,
        version: u64,
        invocations: &BTreeSet<&str>,
    ) -> Option<Migration> {
        let members = object(table, "migrate", self.report)?;
        check_keys(members, "migrate", &MigrationTable::KEYS, self.report);
        let given = find(members, "from").map(|from| &from.item);
        let from = match given.map(|from| &from.value) {
            None => version - 1,
            Some(Value::Int(from @ 1..)) => from.unsigned_abs(),
            Some(_) => 0,
        };
        if !(1..version).contains(&from) {
            let message = format!("there is no such version before version {version}");
            let hint = "`from` must be at least 1, and lower than `version`".to_owned();
            self.report.error(given.unwrap_or(table).span, "migrate.from", message, Some(hint));
            return None;
        }
        let mut states = BTreeMap::new();
        let renamed = find(members, "states")
            .and_then(|states| object(&states.item, "migrate.states", self.report));
        for member in renamed.unwrap_or_default() {
            let path = join("migrate.states", &member.key);
            if matches!(member.item.value, Value::Object(_)) {
                let hint = r#"put a path in quotes, as in `"Active.Trial" = "Trial"`"#.to_owned();
                self.report.error(member.item.span, &path, "expected a state", Some(hint));
                continue;
            }
            let Some(target) = string(&member.item, &path, self.report) else { continue };
            // A nested state that keeps its path may be an exception to the entry of its parent.
            let has_effect = target != member.key || target.contains('.');
            if self.is_target(target, member.item.span, &path) && has_effect {
                states.insert(member.key.clone(), target.to_owned());
            }
        }
        let context = find(members, "context")
            .map_or_else(Vec::new, |context| fields::read(context, "migrate.context", self.report));
        let is_own = |field: &&Field| context.iter().all(|old| old.name != field.name);
        let mut readable: Vec<Field> =
            context.iter().chain(self.context.iter().filter(is_own)).cloned().collect();
        readable.sort_by(|a, b| a.name.cmp(&b.name));
        let env = Environment::new(&readable);
        let assign = find(members, "assign")
            .map_or_else(Vec::new, |found| self.assignments(found, "migrate", env));
        let invocations = find(members, "invocations")
            .map(|found| self.renamed_invocations(found, invocations))
            .unwrap_or_default();
        Some(Migration { from, states, invocations, context, readable, assign })
    }

    fn renamed_invocations(
        &mut self,
        found: &Member,
        names: &BTreeSet<&str>,
    ) -> BTreeMap<String, String> {
        let mut renames = BTreeMap::new();
        let mut targets = BTreeSet::new();
        for member in object(&found.item, "migrate.invocations", self.report).unwrap_or_default() {
            let path = join("migrate.invocations", &member.key);
            let Some(target) = string(&member.item, &path, self.report) else { continue };
            if !names.contains(target) {
                let hint = self.report.suggestion(target, names.iter().copied());
                let hint = hint.unwrap_or_else(|| {
                    "the key is the old name, and the value the name in this version".to_owned()
                });
                self.report.error(
                    member.item.span,
                    &path,
                    format!("unknown invocation {}", quoted(target)),
                    Some(hint),
                );
            } else if targets.insert(target) {
                renames.insert(member.key.clone(), target.to_owned());
            } else {
                let hint = "an invocation can continue only one other".to_owned();
                self.report.error(
                    member.item.span,
                    &path,
                    format!("two invocations are renamed to {target:?}"),
                    Some(hint),
                );
            }
        }
        renames
    }
}
