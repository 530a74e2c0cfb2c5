//! Reads the settings under `tasks`.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::check::read::annotations::description;
use crate::check::read::chart::outline::Source;
use crate::check::read::data::expressions::Environment;
use crate::check::read::data::fields;
use crate::check::read::invocation::spawn::collect_spawns;
use crate::check::read::reader::Reader;
use crate::check::schema::keys::{
    ConcurrencyTable, Keys, RateTable, RetryTable, TaskTable, check_keys,
};
use crate::expr::field::{Field, MAX_TYPE_PARTS};
use crate::expr::{Expression, Type};
use crate::foundation::duration::{duration_ms, format_duration};
use crate::foundation::limits::MAX_TIMEOUT_MS;
use crate::foundation::names::check_name;
use crate::model::task::{
    Concurrency, DEFAULT_LEASE_MS, DEFAULT_RETRY, DEFAULT_TIMEOUT_MS, MAX_COUNT, MAX_TASKS, Rate,
    Retry, Task,
};
use crate::syntax::diagnostic::Report;
use crate::syntax::members::{boolean, find, named, object, one_or_many};
use crate::syntax::tree::{Member, Value};
use crate::syntax::wording::{assignment, join};

/// Shorter leases get a warning. Renewing a lease is a write, which an election can delay until
/// such a lease has expired.
const SHORT_LEASE_MS: u64 = 1_000;

impl Reader<'_, '_> {
    /// Returns each task that the `top` level or a state in `sources` invokes, spawns or names as
    /// `undo`, sorted by name.
    pub(crate) fn read_tasks(&mut self, top: &[Member], sources: &[Source<'_>]) -> Vec<Arc<Task>> {
        let mut invoked: BTreeSet<_> = task_names(top, "task").take(MAX_TASKS).collect();
        let mut undoing = BTreeSet::new();
        for source in sources {
            let was_within_limit = invoked.len() + undoing.len() <= MAX_TASKS;
            invoked.extend(task_names(source.members, "task"));
            undoing.extend(task_names(source.members, "undo"));
            if was_within_limit && invoked.len() + undoing.len() > MAX_TASKS {
                let message = format!("too many different tasks (limit {MAX_TASKS})");
                let hint = "let several states invoke one task, with different `input`".to_owned();
                self.report.error(source.key_span, &source.key_path, message, Some(hint));
            }
        }
        for source in sources {
            if let Some(name) = task_names(source.members, "undo").find(|it| invoked.contains(it)) {
                let message = format!("the undo task {name:?} is also invoked directly");
                let hint = "the two get different inputs, so give them different names".to_owned();
                self.report.error(source.key_span, &source.key_path, message, Some(hint));
            }
        }
        undoing.retain(|name| invoked.insert(name));
        let declared = find(top, "tasks").and_then(|it| object(&it.item, "tasks", self.report));
        let mut tasks = Vec::new();
        let mut undeclared = invoked.clone();
        for Member { key: name, key_span, item } in declared.unwrap_or_default() {
            let path = join("tasks", name);
            let settings = object(item, &path, self.report).unwrap_or_default();
            let task = self.task(name, settings, undoing.contains(name.as_str()));
            if undeclared.remove(name.as_str()) {
                tasks.push(task);
            } else if named(name, *key_span, &path, self.report) {
                // This is an error because a misspelled name would silently lose its settings.
                let hint = self.report.suggestion(name, invoked.iter().copied());
                let hint = hint.unwrap_or_else(|| "name it in an `invoke` or a `spawn`".to_owned());
                let message = "task is declared but never invoked";
                self.report.error(*key_span, &path, message, Some(hint));
            }
        }
        tasks.extend(undeclared.into_iter().map(|name| self.task(name, &[], false)));
        tasks.sort_by(|a, b| a.name.cmp(&b.name));
        tasks.into_iter().map(Arc::new).collect()
    }

    fn task(&mut self, name: &str, members: &[Member], is_undo: bool) -> Task {
        let settings = Settings { members, path: join("tasks", name) };
        let path = &settings.path;
        check_keys(members, path, &TaskTable::KEYS, self.report);
        for key in ["input", "output", "key", "priority"].into_iter().filter(|_| is_undo) {
            let hint = "it gets the input, the output, the key and the priority of the item that it undoes";
            settings.error(
                key,
                &format!("an undo task cannot have `{key}`"),
                hint.into(),
                self.report,
            );
        }
        let has_key = is_undo || settings.has("key");
        let priority = self.task_expression(&settings, "priority", &[Type::Int]);
        let key = self.task_expression(&settings, "key", &[Type::String, Type::Int]);
        let report = &mut *self.report;
        let task = Task {
            name: name.into(),
            description: description(members, path, report),
            retry: settings.retry(report),
            timeout_ms: settings.duration("timeout", 1, report).unwrap_or(DEFAULT_TIMEOUT_MS),
            lease_ms: settings.duration("lease", 1, report).unwrap_or(DEFAULT_LEASE_MS),
            priority,
            key,
            concurrency: settings.concurrency(has_key, report),
            rate: settings.rate(has_key, report),
            ordered: find(members, "ordered").is_some_and(|found| boolean(found, path, report)),
            declared_input: settings.fields("input", report),
            output: settings.output(report),
        };
        settings.check_lease(&task, report);
        settings.check_order(&task, has_key, report);
        task
    }

    fn task_expression(
        &mut self,
        settings: &Settings<'_>,
        key: &str,
        expected: &[Type],
    ) -> Option<Arc<Expression>> {
        let found = find(settings.members, key)?;
        let path = join(&settings.path, key);
        let env = Environment::new(self.context);
        self.expression(&found.item, &path, expected, env)
    }
}

/// Returns the valid names that the invocations and spawns of a state have under `key`.
fn task_names<'a>(members: &'a [Member], key: &'a str) -> impl Iterator<Item = &'a str> {
    let invocations = find(members, "invoke").map_or(&[][..], |it| one_or_many(&it.item));
    let mut tables = invocations.iter().filter_map(|it| it.value.members()).collect();
    collect_spawns(members, &mut tables);
    tables.into_iter().filter_map(move |table| {
        let Value::String(name) = &find(table, key)?.item.value else {
            return None;
        };
        check_name(name).is_ok().then_some(name.as_str())
    })
}

/// Reads the `output` among the `members` of a task or of an `invoke`.
pub(crate) fn declared_output(members: &[Member], path: &str, report: &mut Report) -> Field {
    Settings { members, path: path.to_owned() }.output(report)
}

/// The table of a task, or a nested table such as `retry`. A setting that is invalid is reported,
/// and reads as absent.
struct Settings<'a> {
    members: &'a [Member],
    path: String,
}

impl<'a> Settings<'a> {
    fn has(&self, key: &str) -> bool {
        find(self.members, key).is_some()
    }

    /// Reports an error at `key`, if the table has that key.
    fn error(&self, key: &str, message: &str, hint: String, report: &mut Report) {
        if let Some(found) = find(self.members, key) {
            report.error(found.key_span, &join(&self.path, key), message, Some(hint));
        }
    }

    fn table(&self, key: &str, keys: &Keys, report: &mut Report) -> Option<Settings<'a>> {
        let Some(members) = find(self.members, key)?.item.value.members() else {
            self.error(key, &format!("`{key}` must be a table"), keys.hint(), report);
            return None;
        };
        let path = join(&self.path, key);
        check_keys(members, &path, keys, report);
        Some(Settings { members, path })
    }

    fn count(&self, key: &str, report: &mut Report) -> Option<u32> {
        if let Value::Int(number) = find(self.members, key)?.item.value
            && let Ok(count @ 1..=MAX_COUNT) = u32::try_from(number)
        {
            return Some(count);
        }
        let hint = match key {
            "attempts" => "the first attempt counts, so 1 means no retry",
            _ => "omit it for no limit; to stop all work, use `quorate task pause`",
        };
        let message = format!("`{key}` must be an integer between 1 and {MAX_COUNT}");
        self.error(key, &message, hint.to_owned(), report);
        None
    }

    fn duration(&self, key: &str, min_ms: u64, report: &mut Report) -> Option<u64> {
        if let Value::String(text) = &find(self.members, key)?.item.value
            && let Some(length_ms) = duration_ms(text)
            && (min_ms..=MAX_TIMEOUT_MS).contains(&length_ms)
        {
            return Some(length_ms);
        }
        let message = format!("`{key}` must be a duration between {min_ms}ms and 100 years");
        let hint = "use a number and a unit, such as \"30s\"; it cannot be an expression";
        self.error(key, &message, hint.to_owned(), report);
        None
    }

    fn fields(&self, key: &str, report: &mut Report) -> Option<Vec<Field>> {
        Some(fields::read(find(self.members, key)?, &join(&self.path, key), report))
    }

    /// Expressions read the output as one object, so the limit for one field applies to it.
    fn output(&self, report: &mut Report) -> Field {
        let output = Field::object("output", self.fields("output", report).unwrap_or_default());
        if output.declarations() <= MAX_TYPE_PARTS {
            return output;
        }
        let message = format!("too many declarations in one output (limit {MAX_TYPE_PARTS})");
        let hint = "declare only what the machine reads; the rest is ignored".to_owned();
        self.error("output", &message, hint, report);
        Field::object("output", Vec::new())
    }

    fn retry(&self, report: &mut Report) -> Retry {
        let Some(retry) = self.table("retry", &RetryTable::KEYS, report) else {
            return DEFAULT_RETRY;
        };
        let attempts = retry.count("attempts", report).unwrap_or(DEFAULT_RETRY.attempts);
        let delay_ms = retry.duration("delay", 0, report).unwrap_or(DEFAULT_RETRY.delay_ms);
        let max_delay_ms = retry.duration("maxDelay", 0, report);
        let max_delay_ms = max_delay_ms.unwrap_or(DEFAULT_RETRY.max_delay_ms.max(delay_ms));
        if max_delay_ms < delay_ms {
            let hint = format!("raise it, or set a `delay` below {}", format_duration(delay_ms));
            retry.error("maxDelay", "`maxDelay` is shorter than `delay`", hint, report);
        }
        Retry { attempts, delay_ms, max_delay_ms }
    }

    /// Returns the table of `concurrency` or `rate`, after the checks that they have in common.
    fn limits(
        &self,
        key: &str,
        keys: &Keys,
        has_key: bool,
        report: &mut Report,
    ) -> Option<Settings<'a>> {
        let limits = self.table(key, keys, report)?;
        if !limits.has("max") && !limits.has("perKey") {
            let hint = format!("add a limit such as {}", assignment(report, "max", "10"));
            self.error(key, &format!("`{key}` requires `max` or `perKey`"), hint, report);
        }
        if !has_key {
            let example = assignment(report, "key", "\"ctx.tenant\"");
            let hint = format!("give the task a key, as in {example}, or use `max`");
            limits.error("perKey", "`perKey` requires a `key`", hint, report);
        }
        Some(limits)
    }

    fn concurrency(&self, has_key: bool, report: &mut Report) -> Option<Concurrency> {
        let limits = self.limits("concurrency", &ConcurrencyTable::KEYS, has_key, report)?;
        let max = limits.count("max", report);
        let per_key = limits.count("perKey", report);
        Some(Concurrency { max, per_key })
    }

    fn rate(&self, has_key: bool, report: &mut Report) -> Option<Rate> {
        let limits = self.limits("rate", &RateTable::KEYS, has_key, report)?;
        if !limits.has("per") {
            let hint = format!("add the period, as in {}", assignment(report, "per", "\"1s\""));
            self.error("rate", "`rate` requires `per`", hint, report);
        }
        let max = limits.count("max", report);
        let per_key = limits.count("perKey", report);
        let per_ms = limits.duration("per", 1, report)?;
        Some(Rate { max, per_key, per_ms })
    }

    /// A short lease is only a warning, because short leases are useful in tests.
    fn check_lease(&self, task: &Task, report: &mut Report) {
        if let Some(found) = find(self.members, "lease")
            && task.lease_ms < SHORT_LEASE_MS
        {
            let message = "so short a lease can expire before a healthy worker renews it";
            let hint = "the task would then run twice; allow several seconds".to_owned();
            report.warning(found.key_span, &join(&self.path, "lease"), message, Some(hint));
        }
    }

    /// Warns of settings that `ordered` overrules.
    fn check_order(&self, task: &Task, has_key: bool, report: &mut Report) {
        let Some(found) = find(self.members, "ordered").filter(|_| task.ordered) else { return };
        let at_once = task.concurrency.and_then(|it| if has_key { it.per_key } else { it.max });
        let message = if at_once.is_some_and(|count| count > 1) {
            "ordered tasks of one key run one at a time, whatever `concurrency` allows"
        } else if task.priority.is_some() && !has_key {
            "`priority` has no effect, because all of these tasks run in the order of creation"
        } else {
            return;
        };
        let hint = "only tasks with a different `key` can overlap or overtake each other";
        report.warning(found.key_span, &join(&self.path, "ordered"), message, Some(hint.into()));
    }
}
